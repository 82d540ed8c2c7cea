//! A disk of a few KiB for tests of what happens when it is full.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A tmpfs, mounted until this is dropped.
#[derive(Debug)]
pub struct SmallDisk {
    directory: tempfile::TempDir,
}

impl SmallDisk {
    /// Mounts the disk, which needs root.
    pub fn mount(kib: u32) -> SmallDisk {
        let directory = tempfile::tempdir().unwrap();
        let size = format!("size={kib}k");
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &size, "tmpfs"])
            .arg(directory.path())
            .output();
        assert!(mounted.as_ref().is_ok_and(|output| output.status.success()), "{mounted:?}");
        SmallDisk { directory }
    }

    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    fn filler_path(&self) -> PathBuf {
        self.path().join("filler")
    }

    /// Fills the disk, leaving about `free_bytes` bytes free.
    pub fn fill(&self, free_bytes: usize) {
        let mut filler = fs::File::create(self.filler_path()).unwrap();
        while filler.write_all(&[7; 512]).is_ok() {}
        let length = filler.metadata().unwrap().len();
        // Round up, because a tmpfs frees only whole pages.
        filler.set_len(length.saturating_sub(free_bytes.next_multiple_of(4096) as u64)).unwrap();
    }

    pub fn make_room(&self) {
        fs::remove_file(self.filler_path()).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.path()).output();
    }
}
