//! Task dependencies, and the exit conditions that decide how a task's end affects its dependents
//! and its job (`jobs-and-tasks.md` §6).

use crate::model::ids::TaskId;
use serde::{Deserialize, Serialize};

/// An inclusive range of numeric task ids. Leading zeros in ids are ignored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TaskIdRange {
    pub start: i32,
    pub end: i32,
}

/// `dependsOn`: all entries must be satisfied before the task may start.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DependsOn {
    pub ids: Vec<TaskId>,
    pub ranges: Vec<TaskIdRange>,
}

impl DependsOn {
    /// Whether there is nothing to wait for.
    pub fn is_empty(&self) -> bool {
        self.ids.is_empty() && self.ranges.is_empty()
    }

    /// Whether a task of this id would wait for itself.
    pub fn names(&self, id: &TaskId) -> bool {
        let number = id.number();
        let in_range =
            |range: &TaskIdRange| number.is_some_and(|n| range.start <= n && n <= range.end);
        self.ids.contains(id) || self.ranges.iter().any(in_range)
    }
}

/// The effect of a task's end on its dependent tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DependencyAction {
    Satisfy,
    Block,
}

impl DependencyAction {
    /// Returns the action's name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            DependencyAction::Satisfy => "satisfy",
            DependencyAction::Block => "block",
        }
    }
}

/// The effect of a task's end on its job. If two actions apply, the later variant wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ExitJobAction {
    None,
    Disable,
    Terminate,
}

impl ExitJobAction {
    /// Returns the action's name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            ExitJobAction::None => "none",
            ExitJobAction::Disable => "disable",
            ExitJobAction::Terminate => "terminate",
        }
    }
}

/// The actions to take when a task ends. An absent field gets the default of §6.2 for that kind of
/// end.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ExitOptions {
    pub job: Option<ExitJobAction>,
    pub dependency: Option<DependencyAction>,
}

/// An inclusive range of exit codes, and the actions for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ExitCodeRange {
    pub start: i32,
    pub end: i32,
    pub options: ExitOptions,
}

/// `exitConditions`, in the order of the request.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ExitConditions {
    pub codes: Vec<(i32, ExitOptions)>,
    pub ranges: Vec<ExitCodeRange>,
    pub pre_processing_error: Option<ExitOptions>,
    pub file_upload_error: Option<ExitOptions>,
    pub default: Option<ExitOptions>,
}

impl ExitConditions {
    /// The exit options of all conditions.
    pub fn options(&self) -> impl Iterator<Item = &ExitOptions> {
        let codes = self.codes.iter().map(|(_, options)| options);
        let ranges = self.ranges.iter().map(|range| &range.options);
        let single = [&self.pre_processing_error, &self.file_upload_error, &self.default];
        codes.chain(ranges).chain(single.into_iter().flatten())
    }
}

/// A task's stored dependencies and exit conditions. The state machine acts on them, and the API
/// returns them.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TaskDependencyRules {
    pub depends_on: DependsOn,
    pub exit_conditions: Option<ExitConditions>,
}

impl TaskDependencyRules {
    /// Whether the task has neither dependencies nor exit conditions.
    pub fn is_empty(&self) -> bool {
        self.depends_on.is_empty() && self.exit_conditions.is_none()
    }
}
