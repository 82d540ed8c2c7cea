//! Finds the files that use the most disk space.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The maximum number of directory entries to examine.
const ENTRIES_MAX: usize = 1_000_000;
const BLOCK: u64 = 512;

/// A file and its disk usage, which is less than its length if the file is sparse.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Large {
    pub bytes: u64,
    pub path: PathBuf,
}

impl std::fmt::Display for Large {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "`{}` ({} MiB)", self.path.display(), self.bytes.div_ceil(1 << 20))
    }
}

/// Returns the largest files below a folder, largest first. Stays on the folder's file system, and
/// follows no links.
pub fn below(folder: &Path, count: usize) -> Vec<Large> {
    below_but(folder, count, &|_| false)
}

/// Like [`below`], but skips the folders for which `is_left_out` returns true.
pub fn below_but(folder: &Path, count: usize, is_left_out: &dyn Fn(&Path) -> bool) -> Vec<Large> {
    let mut found = BTreeSet::new();
    walk(folder, is_left_out, |file| {
        found.insert(file);
        if found.len() > count {
            found.pop_first();
        }
    });
    found.into_iter().rev().collect()
}

/// The largest files and the largest groups of files, the largest first. `group` returns the folder
/// under which a file is grouped.
pub fn with_folders(
    folder: &Path,
    count: usize,
    group: impl Fn(&Path) -> &Path,
) -> (Vec<Large>, Vec<Large>) {
    let mut sums: BTreeMap<PathBuf, u64> = BTreeMap::new();
    walk(folder, &|_| false, |file| {
        *sums.entry(group(&file.path).to_owned()).or_default() += file.bytes
    });

    let folders: BTreeSet<Large> =
        sums.into_iter().map(|(path, bytes)| Large { bytes, path }).collect();
    (below(folder, count), folders.into_iter().rev().take(count).collect())
}

fn walk(folder: &Path, is_left_out: &dyn Fn(&Path) -> bool, mut each: impl FnMut(Large)) {
    let Ok(disk) = fs::metadata(folder).map(|folder| folder.dev()) else { return };

    let mut folders = vec![folder.to_owned()];
    let mut seen = 0;
    while let Some(folder) = folders.pop().filter(|_| seen < ENTRIES_MAX) {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            seen += 1;
            let Some(metadata) = entry.metadata().ok().filter(|metadata| metadata.dev() == disk)
            else {
                continue;
            };

            if metadata.is_dir() {
                folders.extend(Some(entry.path()).filter(|path| !is_left_out(path)));
            } else if metadata.is_file() {
                each(Large { bytes: metadata.blocks() * BLOCK, path: entry.path() });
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
        let found = below(folder.path(), 2);
        let names: Vec<_> = found.iter().map(|large| large.path.clone()).collect();
        assert_eq!(names, [path("a/b/large"), path("a/middle")]);
        assert!(found[0].to_string().ends_with("large` (3 MiB)"), "{}", found[0]);
        assert_eq!(below(&path("none"), 2), []);
        let but_b = below_but(folder.path(), 1, &|left_out| left_out == path("a/b"));
        assert_eq!(but_b[0].path, path("a/middle"));
    }
}
