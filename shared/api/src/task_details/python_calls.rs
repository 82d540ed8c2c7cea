//! What `lote.Executor` asks about its jobs, whose tasks each stand for one call.

use crate::job_control::task_ranges::TaskRanges;
use serde::{Deserialize, Serialize};

/// The states of all tasks of a job, in a form that stays short.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CallStates {
    /// This is read first, so a job that has ended lists all its ended tasks.
    pub has_ended: bool,
    pub has_snapshot: bool,
    pub succeeded: TaskRanges,
    pub failed: TaskRanges,
    /// The attempts on nodes. They are read last, so they lack a warm task whose end has ended one
    /// of the tasks above.
    pub attempts: Vec<CallAttempt>,
    /// The number of tasks that wait only for room.
    pub waiting: u64,
    /// A sentence about a machine that has long been silent, and what ends the wait for it.
    pub silent_machine: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CallAttempt {
    pub task: u64,
    pub attempt: u32,
    pub phase: CallPhase,
    #[serde(default)]
    pub demand: Option<DemandOnTask>,
}

/// What the jobs of all accounts want of a task that may stay warm.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DemandOnTask {
    /// Whether another job waits for something that the task holds, or its node is being emptied.
    pub is_awaited: bool,
    /// If the task has overtaken a job that reserves its machine, the time until that job could
    /// start.
    pub gap_ms: Option<u64>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum CallPhase {
    /// The attempt may be waiting for a slot of its node.
    Prefetched,
    /// The attempt has a slot, but its start has not been reported.
    Starting,
    Running,
    /// The attempt was cancelled, but its process may still run.
    Ending,
}

/// Ends loans of a warm task's attempt, and then takes new ones.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LoanRequest {
    pub attempt: u32,
    pub succeeded: TaskRanges,
    pub failed: TaskRanges,
    /// The exit code of the `failed` tasks.
    pub exit_code: u8,
    /// Whether the tasks end only when the warm task's files are stored.
    pub awaits_files: bool,
    pub given_back: TaskRanges,
    /// How many more tasks to borrow.
    pub wanted: u32,
    /// The tasks that must not be borrowed.
    pub except: TaskRanges,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Loans {
    /// All tasks that the attempt has borrowed and not ended.
    pub borrowed: TaskRanges,
    /// The number of the job's tasks that still wait only for room.
    pub waiting: u64,
    /// Whether the attempt may take further calls.
    pub may_continue: bool,
    pub time_limit_ms: Option<u64>,
    pub demand: Option<DemandOnTask>,
}
