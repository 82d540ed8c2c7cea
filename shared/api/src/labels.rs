//! Changes the options that Slurm's commands keep with a job: `POST` to [`path`], with a [`Label`].

use serde::{Deserialize, Serialize};

/// `job` is the job's id, encoded for a path.
pub fn path(job: &str) -> String {
    format!("/lote/jobs/{job}/label")
}

/// A `GET` returns the job's script as a JSON string.
pub fn script_path(job: &str) -> String {
    format!("/lote/jobs/{job}/script")
}

/// `None` removes the label.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Label {
    Comment(Option<String>),
    Account(Option<String>),
    Qos(Option<String>),
    Name(String),
    /// Also sets the job's priority.
    Nice(i32),
    /// This and the following variants change the resource request of a job that has not started.
    MemoryPerNode(u64),
    MemoryPerCpu(u64),
    CpusPerNode(u32),
    CpusPerTask(u32),
}
