//! What a command inside a task reports while it waits for jobs.

use serde::{Deserialize, Serialize};

/// How often a waiting command repeats its report.
pub const REPORT_INTERVAL_MS: u64 = 3_000;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct WaitReport {
    /// The id of the node on which the command runs. It tells the task from one of the same name in
    /// another cluster.
    pub node: String,
    /// The ids of the awaited jobs.
    pub jobs: Vec<String>,
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct WaitVerdict {
    /// Whether the jobs cannot start before this task, or another one that waits, has ended.
    pub is_endless: bool,
}
