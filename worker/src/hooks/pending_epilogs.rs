//! The epilogs that this machine still has to run, as one file for each attempt.
//!
//! The file is written before the prolog and removed after the epilog. So a worker that restarts
//! repeats no finished epilog, and can run the epilogs of attempts that were lost with a keeper or
//! a reboot.

use super::HookJob;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

const FILE_BYTES_MAX: u64 = 4_096;

#[derive(Debug, Clone)]
pub(super) struct PendingEpilogs {
    folder: PathBuf,
}

impl PendingEpilogs {
    pub fn new(data_dir: &Path) -> PendingEpilogs {
        PendingEpilogs { folder: data_dir.join("epilogs") }
    }

    /// Creates the folder. Returns whether it existed, that is, whether the previous worker kept
    /// these records.
    pub fn create(&self) -> bool {
        fs::create_dir(&self.folder)
            .is_err_and(|error| error.kind() == io::ErrorKind::AlreadyExists)
    }

    /// Deletes all records, as they would be incomplete after a time without an epilog.
    pub fn discard(&self) {
        let _ = fs::remove_dir_all(&self.folder);
    }

    fn file(&self, attempt: &str) -> PathBuf {
        self.folder.join(attempt.replace('/', "-"))
    }

    /// Records durably that the attempt needs an epilog. The attempt runs even if that fails.
    pub fn add(&self, attempt: &str, job: &HookJob) {
        let write = || {
            let mut file = File::create(self.file(attempt))?;
            file.write_all(&serde_json::to_vec(job)?)?;
            file.sync_data()?;
            File::open(&self.folder)?.sync_all()
        };
        if let Err(error) = write() {
            tracing::warn!(
                job = job.number,
                %error,
                "could not record that a task's epilog is pending; it may be skipped if the worker \
                 restarts"
            );
        }
    }

    pub fn contains(&self, attempt: &str) -> bool {
        self.file(attempt).exists()
    }

    pub fn remove(&self, attempt: &str) {
        let _ = fs::remove_file(self.file(attempt));
    }

    /// The keys of all attempts that need an epilog.
    pub fn attempts(&self) -> impl Iterator<Item = String> {
        let files = fs::read_dir(&self.folder).into_iter().flatten().flatten();
        files.map(|file| file.file_name().to_string_lossy().replace('-', "/"))
    }

    pub fn read_job(&self, attempt: &str) -> io::Result<HookJob> {
        Ok(serde_json::from_reader(File::open(self.file(attempt))?.take(FILE_BYTES_MAX))?)
    }
}
