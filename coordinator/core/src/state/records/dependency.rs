//! What a task can wait for within its job.

use lote_types::model::TaskId;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A task id that another task depends on.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Dependency {
    /// Any task whose id is this integer, ignoring leading zeros.
    Number(i32),
    /// The task of exactly this id.
    Id(TaskId),
}

impl fmt::Display for Dependency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Dependency::Number(number) => write!(f, "task {number}"),
            Dependency::Id(id) => write!(f, "task `{id}`"),
        }
    }
}

/// Returns the id as an integer if it is in canonical form: `7`, but not `007`.
pub fn canonical_number(id: &TaskId) -> Option<i32> {
    id.number().filter(|number| number.to_string() == id.as_str())
}
