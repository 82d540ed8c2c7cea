//! The resource usage of processes (`jobs-and-tasks.md` §11).

use serde::{Deserialize, Serialize};

/// The resource usage of one attempt's processes, or the sum over many attempts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// CPU time in user mode.
    pub user_ms: u64,
    /// CPU time in kernel mode.
    pub kernel_ms: u64,
    /// The number of read calls, on any kind of file.
    pub reads: u64,
    /// The number of write calls, on any kind of file.
    pub writes: u64,
    /// The bytes read from disks.
    pub read_bytes: u64,
    /// The bytes written to disks or queued for writing.
    pub written_bytes: u64,
}

impl Usage {
    pub fn is_nothing(&self) -> bool {
        *self == Usage::default()
    }

    pub fn add(&mut self, other: &Usage) {
        self.user_ms = self.user_ms.saturating_add(other.user_ms);
        self.kernel_ms = self.kernel_ms.saturating_add(other.kernel_ms);
        self.reads = self.reads.saturating_add(other.reads);
        self.writes = self.writes.saturating_add(other.writes);
        self.read_bytes = self.read_bytes.saturating_add(other.read_bytes);
        self.written_bytes = self.written_bytes.saturating_add(other.written_bytes);
    }
}

/// If a task ran at least this long, its worker reports its usage at once, for comparison with the
/// requested resources.
pub const NOTABLE_RUN_MS: u64 = 1_000;

/// The property of an attempt's result that has the mean load of its GPUs.
pub const GPU_PERCENT_PROPERTY: &str = "gpuPercent";

/// The property of an attempt's result that is `true` if the attempt would have seen the free GPUs
/// of its machine, but other tasks held all of them.
pub const SEES_NO_GPU_PROPERTY: &str = "seesNoGpu";
/// The property of a result that says that the cluster's storage has put off an upload.
pub const WAITED_FOR_STORAGE_PROPERTY: &str = "waitedForStorage";
/// The property in which stored results of version 18 name a file of a background process.
pub const STOPPED_WRITER_PROPERTY: &str = "stoppedWriter";
/// The property of an attempt's result that says how many bytes of its inputs and packages it has
/// pulled from other workers. It is missing if there were none.
pub const BYTES_FROM_WORKERS_PROPERTY: &str = "bytesFromWorkers";

/// How long an attempt held its slot for its files, including any wait for the link. A time is
/// missing if there were no such files, or if the worker has restarted since.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TransferTimes {
    pub inputs_ms: Option<u64>,
    pub results_ms: Option<u64>,
}

impl TransferTimes {
    /// The property of an attempt's result that has these times.
    pub const MEMBER: &str = "transferTimes";

    pub fn total_ms(&self) -> u64 {
        self.inputs_ms.unwrap_or(0).saturating_add(self.results_ms.unwrap_or(0))
    }
}

/// A running task's current resource usage on one machine. A worker measures it on request; it is
/// never stored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LiveUsage {
    /// The CPU usage in percent, where 100 means one fully busy core.
    pub cpu_percent: u32,
    #[serde(rename = "memoryMiB")]
    pub memory_mib: u64,
    /// The processor time so far.
    pub cpu_ms: u64,
    /// The peak memory of the largest process that is still running.
    #[serde(rename = "peakKiB")]
    pub peak_kib: u64,
    pub gpus: Vec<GpuUsage>,
}

/// One of a task's GPUs. A value is `None` if the driver does not give it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GpuUsage {
    /// The worker's name of the GPU.
    pub name: String,
    pub load_percent: Option<u32>,
    #[serde(rename = "memoryUsedMiB")]
    pub used_mib: Option<u64>,
    #[serde(rename = "memoryMiB")]
    pub all_mib: Option<u64>,
    /// How long the GPU has been idle. Set only after the task has not used it for an hour.
    pub idle_ms: Option<u64>,
}
