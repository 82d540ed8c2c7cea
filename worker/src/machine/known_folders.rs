//! The folders in which tasks have run on this machine. If tasks can no longer enter one, the
//! machine has probably lost a mount.
//!
//! Mounts go missing at a reboot, so the folders are kept on disk, as hashes.

use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::fs::{File, OpenOptions};
use std::io::{Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// The list is cleared when it exceeds this many folders.
const FOLDERS_MAX: usize = 65_536;

type Hash = [u8; 8];

#[derive(Debug)]
pub struct KnownFolders {
    file: PathBuf,
    hashes: Mutex<BTreeSet<Hash>>,
}

fn hash(folder: &str) -> Hash {
    blake3::hash(folder.as_bytes()).as_bytes().first_chunk().copied().unwrap_or_default()
}

impl KnownFolders {
    /// Loads the list. I/O errors are ignored, because the list is only a hint.
    pub fn open(data_dir: &Path) -> KnownFolders {
        let file = data_dir.join("known-folders");
        let mut bytes = Vec::new();
        let _ = File::open(&file).and_then(|file| {
            file.take((FOLDERS_MAX * size_of::<Hash>()) as u64).read_to_end(&mut bytes)
        });
        KnownFolders { file, hashes: Mutex::new(bytes.as_chunks().0.iter().copied().collect()) }
    }

    pub fn contains(&self, folder: &str) -> bool {
        self.hashes.lock().contains(&hash(folder))
    }

    pub fn add(&self, folder: &str) {
        let hash = hash(folder);
        let mut hashes = self.hashes.lock();
        if hashes.len() >= FOLDERS_MAX {
            hashes.clear();
            let _ = std::fs::remove_file(&self.file);
        }
        if hashes.insert(hash) {
            let file = OpenOptions::new().create(true).append(true).mode(0o600).open(&self.file);
            let _ = file.and_then(|mut file| file.write_all(&hash));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_is_known_after_a_restart() {
        let data = tempfile::tempdir().unwrap();
        KnownFolders::open(data.path()).add("/home/ann");
        let known = KnownFolders::open(data.path());
        assert!(known.contains("/home/ann") && !known.contains("/home/bob"));
    }
}
