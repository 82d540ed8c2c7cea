//! Changes the options that Slurm's commands keep with a job: `POST` to [`path`], with a [`Label`].

use serde::{Deserialize, Serialize};

/// Returns the path for changing a job's labels. `job` is the URL-encoded job id.
pub fn path(job: &str) -> String {
    format!("/lote/jobs/{job}/label")
}

/// A `GET` returns the job's script as a JSON string.
pub fn script_path(job: &str) -> String {
    format!("/lote/jobs/{job}/script")
}

/// A new value for one Slurm option of a job. A value of `None` removes the option.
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
