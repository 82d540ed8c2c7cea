//! Finds the files that use the most disk space.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// A message about a full disk names no smaller file, because removing it would not help.
pub const NOTABLE_BYTES: u64 = 4 << 20;
/// The maximum number of directory entries to examine.
const ENTRIES_MAX: usize = 1_000_000;
const BLOCK_BYTES: u64 = 512;

/// A file and its disk usage, which is less than its length if the file is sparse.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct LargeFile {
    pub bytes: u64,
    pub path: PathBuf,
}

impl std::fmt::Display for LargeFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "`{}` ({} MiB)", self.path.display(), self.bytes.div_ceil(1 << 20))
    }
}

/// Returns the largest files below a folder, largest first. Stays on the folder's file system, and
/// follows no links.
pub fn largest(folder: &Path, count: usize) -> Vec<LargeFile> {
    largest_except(folder, count, &|_| false)
}

/// Like [`largest`], but skips the folders for which `is_excluded` returns true.
pub fn largest_except(
    folder: &Path,
    count: usize,
    is_excluded: &dyn Fn(&Path) -> bool,
) -> Vec<LargeFile> {
    let mut files = BTreeSet::new();
    walk(folder, is_excluded, |file| {
        files.insert(file);
        if files.len() > count {
            files.pop_first();
        }
    });
    files.into_iter().rev().collect()
}

/// The largest files and the largest groups of files, the largest first. `group` returns the folder
/// under which a file is grouped.
pub fn largest_files_and_folders(
    folder: &Path,
    count: usize,
    group: impl Fn(&Path) -> &Path,
) -> (Vec<LargeFile>, Vec<LargeFile>) {
    let mut sums: BTreeMap<PathBuf, u64> = BTreeMap::new();
    walk(folder, &|_| false, |file| {
        *sums.entry(group(&file.path).to_owned()).or_default() += file.bytes
    });

    let folders: BTreeSet<LargeFile> =
        sums.into_iter().map(|(path, bytes)| LargeFile { bytes, path }).collect();
    (largest(folder, count), folders.into_iter().rev().take(count).collect())
}

fn walk(folder: &Path, is_excluded: &dyn Fn(&Path) -> bool, mut visit: impl FnMut(LargeFile)) {
    let Ok(device) = fs::metadata(folder).map(|folder| folder.dev()) else { return };

    let mut folders = vec![folder.to_owned()];
    let mut visited = 0;
    while let Some(folder) = folders.pop().filter(|_| visited < ENTRIES_MAX) {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            visited += 1;
            let Some(metadata) = entry.metadata().ok().filter(|metadata| metadata.dev() == device)
            else {
                continue;
            };

            if metadata.is_dir() {
                folders.extend(Some(entry.path()).filter(|path| !is_excluded(path)));
            } else if metadata.is_file() {
                visit(LargeFile { bytes: metadata.blocks() * BLOCK_BYTES, path: entry.path() });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_files_are_found_wherever_they_are() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        fs::create_dir_all(path("a/b")).unwrap();
        for (name, kib) in [("small", 4), ("a/b/large", 3_000), ("a/middle", 100)] {
            fs::write(path(name), vec![7; kib * 1024]).unwrap();
        }
        std::os::unix::fs::symlink(path("a"), path("again")).unwrap();
        let found = largest(folder.path(), 2);
        let names: Vec<_> = found.iter().map(|large| large.path.clone()).collect();
        assert_eq!(names, [path("a/b/large"), path("a/middle")]);
        assert!(found[0].to_string().ends_with("large` (3 MiB)"), "{}", found[0]);
        assert_eq!(largest(&path("none"), 2), []);
        let but_b = largest_except(folder.path(), 1, &|left_out| left_out == path("a/b"));
        assert_eq!(but_b[0].path, path("a/middle"));
    }
}
