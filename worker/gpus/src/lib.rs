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
    pub has_processes: bool,
    /// Whether a process outside Lote computes on the GPU.
    pub has_foreign_process: bool,
    /// The memory that processes outside Lote hold, for computing or for graphics.
    pub foreign_mib: u64,
}
