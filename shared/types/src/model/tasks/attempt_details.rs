//! Details that a host reports about an attempt, besides its start and its end.

use super::usage::Usage;
use crate::model::extra_properties::ExtraProperties;
use serde::{Deserialize, Serialize};

/// Details that a host reports about an attempt, such as peak memory. They are for information
/// only: the state machine's decisions do not depend on them, and a host does not resend them. A
/// field that is `None` leaves the stored value unchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedAttemptDetails {
    pub usage: Option<Usage>,
    /// Peak memory of the attempt's largest process, in MiB.
    pub peak_mib: Option<u32>,
    /// The id of the container in which the attempt runs.
    pub container: Option<String>,
    /// The line of stderr that explains why the attempt failed.
    pub failure_line: Option<String>,
    /// Further details as JSON properties, which replace those reported earlier. A new kind of
    /// detail thus needs no new message or command.
    pub others: Option<ExtraProperties>,
}

impl ReportedAttemptDetails {
    pub fn of_usage(usage: Usage) -> ReportedAttemptDetails {
        ReportedAttemptDetails { usage: Some(usage), ..ReportedAttemptDetails::default() }
    }

    pub fn of_peak(peak_mib: u32) -> ReportedAttemptDetails {
        ReportedAttemptDetails { peak_mib: Some(peak_mib), ..ReportedAttemptDetails::default() }
    }

    pub fn of_container(id: String) -> ReportedAttemptDetails {
        ReportedAttemptDetails { container: Some(id), ..ReportedAttemptDetails::default() }
    }

    pub fn of_failure(line: String) -> ReportedAttemptDetails {
        ReportedAttemptDetails { failure_line: Some(line), ..ReportedAttemptDetails::default() }
    }

    pub fn of_others(properties: ExtraProperties) -> ReportedAttemptDetails {
        ReportedAttemptDetails { others: Some(properties), ..ReportedAttemptDetails::default() }
    }
}
