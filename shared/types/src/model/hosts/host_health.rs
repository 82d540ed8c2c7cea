//! The health of a worker's machine, reported whenever it changes. It excludes load samples, to
//! keep the log small.

use crate::model::ids::TaskKey;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostHealth {
    /// Whether the kernel enforces tasks' memory and core limits. Otherwise the keeper measures
    /// each task's memory and sets its CPU affinity.
    pub has_kernel_limits: bool,
    /// Whether the kernel can block a task's access to the GPUs that it has not requested.
    pub has_gpu_filter: bool,
    /// Whether the keeper runs an earlier release than the worker.
    pub has_old_keeper: bool,
    /// The number of GPUs that can be assigned to tasks.
    pub usable_gpus: u32,
    /// The problems of GPUs, each with the worker's name for the GPU.
    pub gpu_troubles: Vec<(String, GpuProblem)>,
}

/// A problem with a GPU. Variants are encoded by position, so add new variants only at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum GpuProblem {
    /// The driver no longer reaches the GPU.
    Lost,
    /// A process outside Lote computes on the GPU.
    Foreign,
    /// This task holds the GPU, and has not used it for an hour.
    Idle(TaskKey),
}

impl HostHealth {
    const PROBLEMS_MAX: usize = 256;
    const NAME_MAX: usize = 128;

    pub fn is_bounded(&self) -> bool {
        self.gpu_troubles.len() <= Self::PROBLEMS_MAX
            && self.gpu_troubles.iter().all(|(name, _)| name.len() <= Self::NAME_MAX)
    }
}
