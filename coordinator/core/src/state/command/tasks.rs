//! Command payloads that describe new jobs and tasks.

use lote_types::model::{
    JobConstraints, JobEnd, JobId, Span, TaskConstraints, TaskDependencyRules,
};
use lote_types::spec::{JobSpec, TaskSpec};
use serde::{Deserialize, Serialize};

/// One task in a request to add tasks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskAdd {
    pub spec: TaskSpec,
    pub slots: u16,
    /// The task's time limit. The API layer has filled in the default if the request omitted the
    /// limit.
    pub max_wall_clock: Span,
    /// How long the task's directory is kept. The API layer has filled in the default here too.
    pub retention: Span,
    /// Maximum number of retries; `None` uses the job's setting.
    pub max_retry_count: Option<i32>,
    pub ties: TaskDependencyRules,
}

/// Computes a new task's constraints, with the job's default filled in.
impl TaskAdd {
    pub fn constraints(&self, job: &JobConstraints) -> TaskConstraints {
        TaskConstraints {
            max_wall_clock: self.max_wall_clock,
            retention: self.retention,
            max_retry_count: self.max_retry_count.unwrap_or(job.max_task_retry_count),
        }
    }
}

/// An array of tasks, one per number, with the number as its id. The tasks are identical, except
/// that the number replaces `{}` ([`TaskArray::spec`]).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskArray {
    pub numbers: SteppedRange,
    /// The template for all tasks; its id is ignored.
    pub task: TaskAdd,
}

/// A new job with its dependencies and first tasks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobWithTasks {
    pub spec: JobSpec,
    /// The job starts when these jobs have ended.
    pub after: Vec<(JobId, JobEnd)>,
    pub tasks: FirstTasks,
}

/// The tasks that a job is made with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FirstTasks {
    /// At most 100 tasks, accepted or refused together.
    Few(Vec<TaskAdd>),
    Array(Box<TaskArray>),
}

impl FirstTasks {
    /// The tasks, or the template of the array.
    pub fn specs(&self) -> &[TaskAdd] {
        match self {
            FirstTasks::Few(tasks) => tasks,
            FirstTasks::Array(array) => std::slice::from_ref(&array.task),
        }
    }
}

/// A sequence of `count` numbers that starts at `first` and rises by `step`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SteppedRange {
    pub first: u32,
    pub step: u32,
    pub count: u32,
}
