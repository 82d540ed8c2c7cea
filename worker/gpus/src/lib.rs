//! Probes the machine's GPUs. The probe runs in a child process ([`reader_process`]).

pub mod amd;
mod kernel_files;
mod makers;
mod nvidia;
pub mod reader_process;

use lote_types::model::{GpuProblem, MachineFault};
use serde::{Deserialize, Serialize};

/// The variable that lists the GPUs that a task has reserved.
pub const GPUS: &str = "LOTE_GPUS";
/// The variable that lists the UUIDs of the GPUs in [`GPUS`].
pub const GPU_UUIDS: &str = "LOTE_GPU_UUIDS";
/// The environment variable that tells programs which AMD GPUs they may use.
pub const AMD_GPUS: &str = "ROCR_VISIBLE_DEVICES";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GpuProbe {
    /// All GPUs, in the order of their numbers.
    pub cards: Vec<(Card, GpuReading)>,
    pub is_amd: bool,
    /// After a fatal fault no GPU can be used, and `cards` may be incomplete.
    pub fault: Option<MachineFault>,
}

/// A GPU as its driver knows it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Card {
    pub index: u32,
    pub uuid: Option<String>,
    pub model: Option<String>,
    /// The major and minor number of the GPU's device file.
    pub device: Option<(u32, u32)>,
    /// The Unix groups that a process needs to open the GPU.
    pub groups: Vec<u32>,
    /// Whether this is a processor's built-in graphics, which is too small to be offered as a GPU.
    pub is_built_in: bool,
    /// Whether the GPU is divided with MIG.
    pub is_partitioned: bool,
    /// Whether NVIDIA's driver says that persistence mode is off. Each probe then initialises an
    /// unused card, and may measure the load of that.
    #[serde(default)]
    pub lacks_persistence: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GpuReading {
    pub is_lost: bool,
    /// Why the GPU cannot compute, although the driver reaches it.
    pub defect: Option<GpuProblem>,
    pub load_percent: Option<u32>,
    pub used_mib: Option<u64>,
    pub all_mib: Option<u64>,
    /// `None` if the driver has not listed them. AMD's never does, and NVIDIA's does not on some
    /// cards and in some containers.
    pub processes: Option<CardProcesses>,
}

/// What the driver's lists say about the processes on a card.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CardProcesses {
    /// Whether any process computes on the GPU.
    pub has_computing: bool,
    /// Whether a process outside Lote computes on the GPU.
    pub has_foreign: bool,
    /// The memory that processes outside Lote hold, for computing or for graphics.
    pub foreign_mib: u64,
}

/// How sure it is that some process uses a card, the least sure first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Occupancy {
    Vacant,
    /// The processes are unknown, and the memory does not show that there are any.
    Unknown,
    /// The processes are unknown, but at least half of the memory is in use.
    MemoryInUse,
    Computing,
}

impl GpuReading {
    pub fn occupancy(&self) -> Occupancy {
        let memory = self.used_mib.zip(self.all_mib);
        let is_half_used = memory.is_some_and(|(used, all)| used > 0 && used >= all / 2);
        match self.processes {
            Some(processes) if processes.has_computing => Occupancy::Computing,
            Some(_) => Occupancy::Vacant,
            None if is_half_used => Occupancy::MemoryInUse,
            None => Occupancy::Unknown,
        }
    }

    /// Whether a process outside Lote is known to compute on the GPU.
    pub fn shows_foreign_process(&self) -> bool {
        self.processes.is_some_and(|processes| processes.has_foreign)
    }
}
