//! The names that Lote keeps for itself in a local folder of results (`--store-in ./out`).
//! Projects and inputs skip them, so that results never run their own stage again.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Names the folder's stage, and lists the files that Lote has delivered.
pub const RECORD_FILE: &str = ".lote-stage";
/// Receives the delivered files that are no longer results.
pub const REMOVED_FOLDER: &str = ".lote-removed";
/// Has the files that are still being written.
pub const PARTIAL_FOLDER: &str = ".lote-partial";

const REMOVED_SUFFIX: &str = ".removed";
/// The longest name that Linux's file systems allow.
const NAME_BYTES_MAX: usize = 255;

/// The path of a former result in the [`REMOVED_FOLDER`]. Its suffix keeps a search such as
/// `find out -name '*.csv'` from finding it.
pub fn removed_name(path: &str) -> String {
    let name = path.rsplit('/').next().unwrap_or(path);
    if name.len() + REMOVED_SUFFIX.len() > NAME_BYTES_MAX {
        return path.to_owned();
    }
    format!("{path}{REMOVED_SUFFIX}")
}

pub fn is_reserved(name: &str) -> bool {
    [RECORD_FILE, REMOVED_FOLDER, PARTIAL_FOLDER].contains(&name)
}

/// Whether a stage delivers its results into this folder. Blocks.
pub fn is_marked(folder: &Path) -> bool {
    folder.join(RECORD_FILE).is_file()
}

/// Finds the [`REMOVED_FOLDER`] of a folder of results that has some of these files. Blocks.
pub fn find_removed_results(files: &BTreeSet<String>) -> Option<PathBuf> {
    let folders: BTreeSet<&Path> =
        files.iter().flat_map(|file| Path::new(file).ancestors().skip(1)).collect();
    folders.into_iter().map(|folder| folder.join(REMOVED_FOLDER)).find(|removed| removed.is_dir())
}
