//! The records of a job's steps. Each `srun` appends a record to a log in the task's directory when
//! its step starts, and another when it ends. So a step needs no coordinator. The worker reports
//! the records with the end of the task.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The folder for the steps' files, relative to the task's directory.
pub const FOLDER: &str = "slurm-steps";
/// The log of step records, relative to the task's directory.
pub const LOG: &str = "slurm-steps/log";
pub const PIPE_SUFFIX: &str = ".signals";
/// The maximum size of a step log that the cluster stores. A longer log is read from the task's
/// machine.
pub const REPORTED_BYTES_MAX: u64 = 48 << 10;

/// The pipe of a running step. Its `srun` reads each byte as a signal number to send to the step's
/// tasks.
pub fn signal_pipe(step: u64) -> String {
    format!("{FOLDER}/{step}{PIPE_SUFFIX}")
}

/// The record of one `srun` step. Times are in milliseconds since 1970.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StepRecord {
    pub number: u64,
    pub name: String,
    /// The step's hosts in Slurm's compact form, such as `n[01-03]`.
    pub hosts: String,
    pub nodes: u32,
    pub tasks: u32,
    pub cpus: u32,
    pub gpus: u32,
    pub started: u64,
    /// How the step ended; `None` while the step runs, or if its `srun` was killed.
    pub end: Option<StepEnd>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StepEnd {
    pub at: u64,
    /// The worst exit status among the step's tasks.
    pub exit: StepExit,
    pub cause: StepCause,
    pub user_ms: u64,
    pub kernel_ms: u64,
    /// The total and the kernel CPU time on the job's other machines. The script's own usage does
    /// not include them.
    pub elsewhere_ms: (u64, u64),
    /// The peak memory of the largest process.
    pub peak_kib: u64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum StepCause {
    #[default]
    Itself,
    Cancelled,
    TimeLimit,
    Memory,
}

/// The record that a job exceeded its memory on one machine. The keeper writes it to a file in the
/// task's directory. `srun` copies the file to the first machine, whose worker reports the job's
/// end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OverMemory {
    pub used_mib: u64,
    pub limit_mib: u64,
}

impl OverMemory {
    pub const FILE: &str = "slurm-over-memory";
    pub const BYTES_MAX: u64 = 256;
}

/// How a process ended: with a code, or by a signal.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepExit {
    pub code: u8,
    pub signal: u8,
}

impl StepExit {
    pub fn of_code(code: u8) -> StepExit {
        StepExit { code, signal: 0 }
    }

    /// The code that a shell reports.
    pub fn shell_code(self) -> u8 {
        if self.signal > 0 { self.signal.saturating_add(128) } else { self.code }
    }
}

impl std::fmt::Display for StepExit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.code, self.signal)
    }
}

/// The steps in the result of an attempt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ReportedSteps {
    All(Vec<StepRecord>),
    /// The log exceeds [`REPORTED_BYTES_MAX`], so the steps must be read from the task's machine.
    OnlyInLog,
}

impl ReportedSteps {
    pub const MEMBER: &str = "steps";
}

/// The latest record of each step, in order. Skips a line that is still being written.
pub fn read_log(log: &[u8]) -> Vec<StepRecord> {
    let records =
        log.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok());
    let latest: BTreeMap<u64, StepRecord> =
        records.map(|step: StepRecord| (step.number, step)).collect();
    latest.into_values().collect()
}
