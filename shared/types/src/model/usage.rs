//! What processes used of a machine (`jobs-and-tasks.md` §11).

use serde::{Deserialize, Serialize};

/// Of the processes of an attempt, or of many together.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// Time of processors, in their own code and in the kernel's.
    pub user_ms: u64,
    pub kernel_ms: u64,
    /// Calls that read and wrote, whatever it was.
    pub reads: u64,
    pub writes: u64,
    /// What came from disks and what is to go there.
    pub read_bytes: u64,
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

/// A task that ran this long is worth comparing with what it asked for, so its worker reports its usage at once.
pub const NOTABLE_RUN_MS: u64 = 1_000;

/// The member of an attempt's result that has the mean load of its GPUs.
pub const GPU_PERCENT: &str = "gpuPercent";

/// What a running task uses on one machine at this moment. A worker measures it on request; it is never stored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LiveUse {
    /// 100 is one busy core.
    pub cpu_percent: u32,
    #[serde(rename = "memoryMiB")]
    pub memory_mib: u64,
    /// The processor time so far.
    pub cpu_ms: u64,
    /// The peak memory of the largest process that is still running.
    #[serde(rename = "peakKiB")]
    pub peak_kib: u64,
    pub gpus: Vec<GpuUse>,
}

/// One of a task's GPUs. A value is `None` if the driver does not give it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GpuUse {
    /// The worker's name of the GPU.
    pub name: String,
    pub load_percent: Option<u32>,
    #[serde(rename = "memoryUsedMiB")]
    pub used_mib: Option<u64>,
    #[serde(rename = "memoryMiB")]
    pub all_mib: Option<u64>,
    /// Set once the task has left the GPU idle for an hour.
    pub idle_ms: Option<u64>,
}
