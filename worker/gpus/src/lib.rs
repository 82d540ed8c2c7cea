//! Probes the machine's GPUs. The probe runs in a child process ([`reader_process`]).

pub mod amd;
mod nvidia;
pub mod reader_process;

use lote_types::model::MachineFault;
use rustix::fs::{Mode, stat};
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::{Path, PathBuf};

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
    /// The driver's name for the GPUs, if all are of one model.
    pub model: Option<String>,
    /// After a fatal fault no GPU can be used, and `cards` may be incomplete.
    pub fault: Option<MachineFault>,
}

/// A GPU as its driver knows it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Card {
    pub index: u32,
    pub uuid: Option<String>,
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
    pub load_percent: Option<u32>,
    pub used_mib: Option<u64>,
    pub all_mib: Option<u64>,
    pub has_processes: bool,
    pub has_foreign_process: bool,
}

/// Probes the GPUs of one maker, NVIDIA first. `configured_count` is how many GPUs the operator
/// says there are.
fn probe(configured_count: u32) -> GpuProbe {
    let nvidia_probe = nvidia::probe(configured_count);
    if !nvidia_probe.cards.is_empty() {
        return nvidia_probe;
    }

    // Built-in graphics must not hide that the driver of the real cards fails.
    let amd_probe = amd::probe(Path::new("/"));
    let is_relevant =
        |(card, _): &(Card, GpuReading)| !card.is_built_in || nvidia_probe.fault.is_none();
    if amd_probe.cards.iter().any(is_relevant) { amd_probe } else { nvidia_probe }
}

/// Whether each maker's kernel module is loaded. This is cheap, and cannot hang.
fn loaded_modules() -> [bool; 2] {
    [nvidia::GPUS_DIR, amd::TOPOLOGY_NODES_DIR]
        .map(|directory| Path::new("/").join(directory).exists())
}

/// The groups of those files that only their group may use. Root's group is left out, because it
/// opens much else.
fn needed_groups(files: &[impl AsRef<Path>]) -> Vec<u32> {
    let group = |file| {
        let metadata = stat(AsRef::<Path>::as_ref(file)).ok()?;
        let mode = Mode::from_raw_mode(metadata.st_mode);
        (mode.contains(Mode::WGRP) && !mode.contains(Mode::WOTH) && metadata.st_gid != 0)
            .then_some(metadata.st_gid)
    };
    files.iter().filter_map(group).collect()
}

/// The file `name` of each subfolder, in the order of the subfolders' numbers.
fn read_in_subdirectories(directory: &Path, name: &str) -> Vec<String> {
    let mut subdirectories: Vec<PathBuf> =
        fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    subdirectories.sort_by_key(|path| (path.as_os_str().len(), path.clone()));
    subdirectories
        .iter()
        .filter_map(|directory| fs::read_to_string(directory.join(name)).ok())
        .collect()
}

fn parse_field(text: &str, name: &str) -> Option<u32> {
    text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
}
