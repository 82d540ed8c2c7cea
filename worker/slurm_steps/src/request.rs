//! The step that `srun` asks for.

use super::placement::StepDemand;
use super::state_machine::EndingRules;
use std::time::Duration;

/// Where a stream of the tasks goes, or comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StreamTarget {
    All,
    None,
    One(u32),
    /// A file name, which may contain patterns.
    File(String),
}

impl StreamTarget {
    pub fn read(text: &str) -> StreamTarget {
        match text.to_lowercase().as_str() {
            "all" => StreamTarget::All,
            "none" => StreamTarget::None,
            _ => {
                text.parse().map_or_else(|_| StreamTarget::File(text.to_owned()), StreamTarget::One)
            }
        }
    }

    /// Whether this rank is connected to the stream of `srun` itself.
    pub(crate) fn is_own_for(&self, rank: u32) -> bool {
        *self == StreamTarget::All || *self == StreamTarget::One(rank)
    }
}

#[derive(Debug)]
pub struct StepRequest {
    /// The program and its arguments; never empty.
    pub command: Vec<String>,
    pub is_multi_prog: bool,
    pub name: Option<String>,
    pub demand: StepDemand,
    /// Whether the tasks are bound to the cores that the step has reserved.
    pub is_exact: bool,
    /// How long the step waits for free resources.
    pub patience: Option<Duration>,
    pub rules: EndingRules,
    pub folder: Option<String>,
    pub exports: Vec<String>,
    pub keeps_job_sizes: bool,
    pub offers_mpi: bool,
    pub input: StreamTarget,
    pub outputs: [StreamTarget; 2],
    pub appends: bool,
    pub is_labelled: bool,
    pub wants_terminal: bool,
}
