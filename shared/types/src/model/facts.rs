//! Details that a host reports about an attempt, besides its start and its end.

use super::others::Others;
use super::usage::Usage;
use serde::{Deserialize, Serialize};

/// Details that a host reports about an attempt, such as peak memory. They are for information
/// only: the state machine's decisions do not depend on them, and a host does not resend them. A
/// field that is `None` leaves the stored value unchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptFacts {
    pub usage: Option<Usage>,
    /// Peak memory of the attempt's largest process, in MiB.
    pub peak_mib: Option<u32>,
    /// The id of the container in which the attempt runs.
    pub container: Option<String>,
    /// The line of stderr that explains why the attempt failed.
    pub failure_line: Option<String>,
    /// Further details as JSON properties, which replace those reported earlier. A new kind of
    /// detail thus needs no new message or command.
    pub others: Option<Others>,
}

impl AttemptFacts {
    pub fn of_usage(usage: Usage) -> AttemptFacts {
        AttemptFacts { usage: Some(usage), ..AttemptFacts::default() }
    }

    pub fn of_peak(peak_mib: u32) -> AttemptFacts {
        AttemptFacts { peak_mib: Some(peak_mib), ..AttemptFacts::default() }
    }

    pub fn of_container(id: String) -> AttemptFacts {
        AttemptFacts { container: Some(id), ..AttemptFacts::default() }
    }

    pub fn of_failure(line: String) -> AttemptFacts {
        AttemptFacts { failure_line: Some(line), ..AttemptFacts::default() }
    }

    pub fn of_others(others: Others) -> AttemptFacts {
        AttemptFacts { others: Some(others), ..AttemptFacts::default() }
    }
}
