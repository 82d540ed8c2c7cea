//! Words the notes about what a copy leaves: the empty folders of an upload, and the local files
//! that a download does not replace. Blocking.

use super::local_folder::LocalFolder;
use super::partial_file;
use lote_api::file_storage::job_files::count_files;
use lote_terminal::output::one_line;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use walkdir::{DirEntry, WalkDir};

/// A download may go into a folder of any size, so the search stops after this many entries more
/// than the download has.
const OTHER_ENTRIES_MAX: usize = 10_000;

pub(super) fn empty_folders(source: &LocalFolder) -> Option<String> {
    // An empty source is the usual way to create a container.
    let folders = source.empty_folders.iter().filter(|name| !name.as_os_str().is_empty());
    let folders: Vec<PathBuf> = folders.map(|name| source.root.join(name)).collect();

    let subject = match folders.len() {
        1 => "1 empty folder".to_owned(),
        count => format!("{count} empty folders"),
    };
    Some(format!("left out {subject} ({}), because only files are stored", name_first(&folders)?))
}

/// Names the files in `destination` that are not among the `targets` of a download. The current
/// folder is expected to have such files.
pub(super) fn local_files(destination: &Path, targets: &BTreeSet<&Path>) -> Option<String> {
    if destination.canonicalize().ok()? == Path::new(".").canonicalize().unwrap_or_default() {
        return None;
    }

    let expected: BTreeSet<&Path> = targets.iter().flat_map(|path| path.ancestors()).collect();
    let is_other = |entry: &DirEntry| {
        !entry.file_type().is_dir()
            && !expected.contains(entry.path())
            && !entry.file_name().to_string_lossy().ends_with(partial_file::SUFFIX)
    };
    let mut entries = WalkDir::new(destination).min_depth(1).into_iter().flatten();
    let searched = entries.by_ref().take(expected.len() + OTHER_ENTRIES_MAX);
    let mut others: Vec<PathBuf> = searched.filter(is_other).map(DirEntry::into_path).collect();
    others.sort();

    let bound = if entries.next().is_some() { "at least " } else { "" };
    Some(format!(
        "the destination has {bound}{} ({}) that the source lacks; a download deletes nothing",
        count_files(others.len() as u64),
        name_first(&others)?
    ))
}

fn name_first(paths: &[PathBuf]) -> Option<String> {
    let first = one_line(&paths.first()?.to_string_lossy());
    let more = if paths.len() > 1 { ", …" } else { "" };
    Some(format!("`{first}`{more}"))
}
