//! Reads the files in which the kernel describes the GPUs of any maker.

use rustix::fs::{Mode, stat};
use std::fs;
use std::path::{Path, PathBuf};

/// The groups of those files that only their group may use. Root's group is left out, because it
/// opens much else.
pub(crate) fn needed_groups(files: &[impl AsRef<Path>]) -> Vec<u32> {
    let group = |file| {
        let metadata = stat(AsRef::<Path>::as_ref(file)).ok()?;
        let mode = Mode::from_raw_mode(metadata.st_mode);
        (mode.contains(Mode::WGRP) && !mode.contains(Mode::WOTH) && metadata.st_gid != 0)
            .then_some(metadata.st_gid)
    };
    files.iter().filter_map(group).collect()
}

/// The file `name` of each subfolder, in the order of the subfolders' numbers.
pub(crate) fn read_in_subdirectories(directory: &Path, name: &str) -> Vec<String> {
    let mut subdirectories: Vec<PathBuf> =
        fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    subdirectories.sort_by_key(|path| (path.as_os_str().len(), path.clone()));
    subdirectories
        .iter()
        .filter_map(|directory| fs::read_to_string(directory.join(name)).ok())
        .collect()
}

pub(crate) fn parse_field(text: &str, name: &str) -> Option<u32> {
    text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
}
