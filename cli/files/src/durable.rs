//! Makes delivered files and their names survive a power cut. Blocks.

use lote_client::local_cluster::personal_queue::is_on_local_disk;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Beyond this number of paths, syncing their whole file system is faster than syncing each.
const SYNCED_SINGLY_MAX: usize = 32;

/// Syncs these files or folders, which are on the file system of `root`.
pub fn sync_paths(root: &Path, paths: &BTreeSet<PathBuf>) -> io::Result<()> {
    // On a network file system, `syncfs` may neither reach the server nor report its errors.
    if paths.len() > SYNCED_SINGLY_MAX && is_on_local_disk(root) {
        return Ok(rustix::fs::syncfs(File::open(root)?)?);
    }
    paths.iter().try_for_each(|path| sync_path(path))
}

/// Syncs new files and the folders above them, on whichever file systems they are.
pub(crate) fn sync_new_files(files: &[PathBuf]) -> io::Result<()> {
    let paths: BTreeSet<&Path> = files.iter().flat_map(|file| file.ancestors()).collect();

    let mut by_device: BTreeMap<u64, BTreeSet<PathBuf>> = BTreeMap::new();
    for path in paths {
        match File::open(path) {
            Ok(file) => {
                _ = by_device.entry(file.metadata()?.dev()).or_default().insert(path.into())
            }
            // Such a folder is not new, and a file that is gone has nothing to lose.
            Err(error)
                if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::NotFound) => {}
            Err(error) => return Err(error),
        }
    }

    for paths in by_device.values() {
        // The folders above a mount point are not new either, and may be read-only.
        if let Some(file) = files.iter().find(|file| paths.contains(*file)) {
            sync_paths(file, paths)?;
        }
    }
    Ok(())
}

/// Syncs the folders in which files with these names have appeared or disappeared.
pub fn sync_names<'a>(root: &Path, names: impl Iterator<Item = &'a str>) -> io::Result<()> {
    let folders = names.flat_map(|name| Path::new(name).ancestors().skip(1));
    let folders = BTreeSet::from_iter(folders).into_iter().map(|folder| root.join(folder));
    sync_paths(root, &folders.filter(|folder| folder.is_dir()).collect())
}

pub fn sync_path(path: &Path) -> io::Result<()> {
    match File::open(path)?.sync_all() {
        // Some file systems cannot sync a folder.
        Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => {
            Ok(())
        }
        result => result,
    }
}
