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
    /// Processes outside Lote hold at least half of the GPU's memory. This variant and the
    /// following ones exist since version 20.
    HalfOccupied,
    /// Processes outside Lote hold at least nine tenths of the GPU's memory.
    Occupied,
    /// The GPU's compute mode lets no process use it.
    Prohibited,
    /// The GPU has had uncorrectable memory errors since its last reset.
    MemoryErrors,
}

impl GpuProblem {
    /// Says why tasks do not get the GPU `gpu` of `host`, or only rarely; `None` if they do.
    pub fn describe_withheld(self, gpu: &str, host: &str) -> Option<String> {
        let state = match self {
            GpuProblem::Foreign | GpuProblem::Idle(_) => return None,
            GpuProblem::Lost => "has fallen off the bus, and is not assigned to tasks",
            GpuProblem::HalfOccupied => {
                "is skipped if the machine has enough other GPUs, because a process outside Lote \
                 holds half of its memory or more"
            }
            GpuProblem::Occupied => {
                "is not assigned to tasks while a process outside Lote holds nine tenths of its \
                 memory"
            }
            GpuProblem::Prohibited => {
                "is not assigned to tasks, because its compute mode is Prohibited (change it with \
                 `nvidia-smi -c DEFAULT`)"
            }
            GpuProblem::MemoryErrors => {
                "is not assigned to tasks, because it has had uncorrectable memory errors (reset \
                 it with `nvidia-smi -r`)"
            }
        };
        Some(format!("GPU {gpu} of {host} {state}"))
    }
}

impl HostHealth {
    const PROBLEMS_MAX: usize = 256;
    const NAME_MAX: usize = 128;

    pub fn is_bounded(&self) -> bool {
        self.gpu_troubles.len() <= Self::PROBLEMS_MAX
            && self.gpu_troubles.iter().all(|(name, _)| name.len() <= Self::NAME_MAX)
    }

    /// The number of cards that have this problem.
    pub fn count_gpus(&self, problem: GpuProblem) -> u32 {
        let cards = self.gpu_troubles.iter().filter(|(_, known)| *known == problem);
        cards.count().try_into().unwrap_or(u32::MAX)
    }

    /// Replaces each problem that version 19 cannot decode by the closest one that it can.
    #[must_use]
    pub fn for_version_19(mut self) -> HostHealth {
        for (_, problem) in &mut self.gpu_troubles {
            *problem = match *problem {
                GpuProblem::HalfOccupied | GpuProblem::Occupied => GpuProblem::Foreign,
                GpuProblem::Prohibited | GpuProblem::MemoryErrors => GpuProblem::Lost,
                known @ (GpuProblem::Lost | GpuProblem::Foreign | GpuProblem::Idle(_)) => known,
            };
        }
        self
    }
}
