//! One look at the machine's GPUs. It runs in a child process ([`super::reader`]).

pub mod amd;
mod nvidia;
pub mod reader;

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
pub struct GpuLook {
    /// All GPUs, in the order of their numbers.
    pub cards: Vec<(Card, Reading)>,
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
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reading {
    pub is_lost: bool,
    pub load_percent: Option<u32>,
    pub used_mib: Option<u64>,
    pub all_mib: Option<u64>,
    pub has_processes: bool,
    pub has_foreign_process: bool,
}

/// Looks at the GPUs of one maker, NVIDIA first. `stated` is how many GPUs the operator says there
/// are.
fn look(stated: u32) -> GpuLook {
    let of_nvidia = nvidia::look(stated);
    if !of_nvidia.cards.is_empty() {
        return of_nvidia;
    }

    // Built-in graphics must not hide that the driver of the real cards fails.
    let of_amd = amd::look(Path::new("/"));
    let counts = |(card, _): &(Card, Reading)| !card.is_built_in || of_nvidia.fault.is_none();
    if of_amd.cards.iter().any(counts) { of_amd } else { of_nvidia }
}

/// Whether each maker's kernel module is loaded. This is cheap, and cannot hang.
fn loaded_modules() -> [bool; 2] {
    [nvidia::CARDS, amd::NODES].map(|folder| Path::new("/").join(folder).exists())
}

/// The groups of those files that only their group may use. Root's group is left out, because it
/// opens much else.
fn needed_groups(files: &[impl AsRef<Path>]) -> Vec<u32> {
    let group = |file| {
        let found = stat(AsRef::<Path>::as_ref(file)).ok()?;
        let mode = Mode::from_raw_mode(found.st_mode);
        (mode.contains(Mode::WGRP) && !mode.contains(Mode::WOTH) && found.st_gid != 0)
            .then_some(found.st_gid)
    };
    files.iter().filter_map(group).collect()
}

/// The file `name` of each subfolder, in the order of the subfolders' numbers.
fn texts_below(folder: &Path, name: &str) -> Vec<String> {
    let mut folders: Vec<PathBuf> =
        fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    folders.sort_by_key(|path| (path.as_os_str().len(), path.clone()));
    folders.iter().filter_map(|folder| fs::read_to_string(folder.join(name)).ok()).collect()
}

fn field(text: &str, name: &str) -> Option<u32> {
    text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
}
