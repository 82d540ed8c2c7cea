//! Trees: a folder, or a task's changes to a folder, as a single blob
//! (`docs/development/decisions/0035-the-folder-comes-along.md`).
//!
//! * [`index`] lists a tree's entries, and [`archive`] reads and writes the blob.
//! * [`conflict_rule`] judges one path, [`delivery_plan`] a whole result, and [`deliver`] orders
//!   the changes. They ask the [`delivery_ledger`] what Lote wrote before.
//! * [`write_back`] is the user's folder as their destination, and [`in_memory`] the folder with
//!   which a later task starts.
//! * [`sync_patterns`], [`sqlite_files`] and [`unfinished_files`] are what workers and deliveries
//!   share about the rounds of `--sync`.

pub mod archive;
pub mod conflict_rule;
pub mod deliver;
pub mod delivery_ledger;
pub mod delivery_plan;
pub mod in_memory;
pub mod index;
pub mod open_writers;
pub mod sqlite_files;
pub mod sync_patterns;
pub mod unfinished_files;
pub mod write_back;

use std::fs::{self, Metadata};
use std::io;
use std::path::{Path, PathBuf};

/// The subfolder for conflict copies.
pub(crate) const CONFLICTS_FOLDER: &str = "lote-conflicts";
/// Names that are not part of a snapshot.
pub const PRIVATE_NAMES: [&str; 6] = [".aws", ".git", ".gnupg", ".lote", ".netrc", ".ssh"];
/// The folder in which `lote make` keeps its record of a pipeline.
pub const RECORD_FOLDER: &str = ".lote-make";
/// The folder in [`index::TreeIndex::home`] below which the changes in folders of `--with` lie, by
/// their absolute paths.
pub const WITH_FOLDERS: &[u8] = b".with";

/// Whether a name is [`CONFLICTS_FOLDER`], or its variant with a user id.
pub fn is_conflicts_folder(name: &[u8]) -> bool {
    match name.strip_prefix(CONFLICTS_FOLDER.as_bytes()) {
        Some([b'-', user @ ..]) => user.iter().all(u8::is_ascii_digit),
        rest => rest.is_some_and(<[u8]>::is_empty),
    }
}

/// Whether a folder is a virtualenv or a conda environment.
pub fn is_python_environment(folder: &Path) -> bool {
    has_environment_marker(folder, fs::metadata)
}

/// Like [`is_python_environment`], for a worker. It follows no link, which would tell the folder's
/// user whether a file exists where only root may look.
pub fn is_unpacked_python_environment(folder: &Path) -> bool {
    has_environment_marker(folder, fs::symlink_metadata)
}

fn has_environment_marker(folder: &Path, look_up: fn(PathBuf) -> io::Result<Metadata>) -> bool {
    look_up(folder.join("pyvenv.cfg")).is_ok_and(|found| found.is_file())
        || look_up(folder.join("conda-meta")).is_ok_and(|found| found.is_dir())
}

#[cfg(test)]
mod tests;
