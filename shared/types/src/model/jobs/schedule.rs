//! States and times of job schedules (`jobs-and-tasks.md` §10).

use crate::model::duration::Span;
use crate::model::time::Timestamp;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ScheduleState {
    Active,
    Completed,
    Disabled,
    Terminating,
    Deleting,
}

impl ScheduleState {
    /// Returns the state's name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            ScheduleState::Active => "active",
            ScheduleState::Completed => "completed",
            ScheduleState::Disabled => "disabled",
            ScheduleState::Terminating => "terminating",
            ScheduleState::Deleting => "deleting",
        }
    }
}

/// When a schedule creates its jobs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recurrence {
    /// Time of the first run; absent = the creation of the schedule.
    pub not_before: Option<Timestamp>,
    pub not_after: Option<Timestamp>,
    /// How long after its due time a job may still be created; absent = until the next run is due.
    pub start_window: Option<Span>,
    /// Time between runs; absent = the schedule runs once.
    pub interval: Option<Span>,
}
