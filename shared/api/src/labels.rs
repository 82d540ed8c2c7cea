//! Changes the Slurm options that are stored with a job: `POST` a [`Label`] to [`path`].

use serde::{Deserialize, Serialize};

/// Returns the path for changing a job's labels. `job` is the URL-encoded job id.
pub fn path(job: &str) -> String {
    format!("/lote/jobs/{job}/label")
}

/// Returns the path at which a `GET` returns the job's script as a JSON string.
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
    /// The job's nice value, which also sets its priority.
    Nice(i32),
    /// The requested memory per node. Can change only before the job starts.
    MemoryPerNode(u64),
    /// The requested memory per CPU. Can change only before the job starts.
    MemoryPerCpu(u64),
    /// The requested CPUs per node. Can change only before the job starts.
    CpusPerNode(u32),
    /// The requested CPUs per task. Can change only before the job starts.
    CpusPerTask(u32),
}
