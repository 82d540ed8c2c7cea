//! Remembers which files a task found in its working directory, so that a wildcard does not store
//! them as results. The record is a file, because a task outlives its worker. All functions block.
//!
//! The task can change the record. That affects only which of its own files it stores.

use super::store_rules::may_store_input;
use crate::disk::layout::TaskLayout;
use crate::node_files::open_below;
use lote_types::model::OutputFile;
use lote_types::model::files::result_stamp::{Digest, DigestHasher};
use std::collections::BTreeSet;
use std::fs::{File, Metadata};
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

const FILE_NAME: &str = ".lote-inputs";
/// Room for at least four million inputs.
const RECORD_BYTES_MAX: u64 = 64 << 20;
/// The coarsest clock of a file system has steps of two seconds.
const CLOCK_POLLS_MAX: u32 = 2_000;
const CLOCK_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A hash of the path, the length and the time of each input. A program can keep the length and
/// restore the time, so an input that may be stored is also recorded with a hash of its bytes.
#[derive(Debug, Default)]
pub(crate) struct InputRecord(BTreeSet<Digest>);

impl InputRecord {
    /// Records all files of the working directory, before the task can enter it.
    pub fn write(task: &TaskLayout, results: &[OutputFile]) -> io::Result<()> {
        let working_dir = task.working();
        let mut record = Vec::new();
        let mut newest = UNIX_EPOCH;
        for entry in walkdir::WalkDir::new(&working_dir).min_depth(1) {
            let entry = entry?;
            let metadata = entry.metadata()?;
            if let Ok(relative) = entry.path().strip_prefix(&working_dir) {
                let identity = identify(relative, &metadata);
                let may_be_stored = |file| may_store_input(file, &relative.to_string_lossy());
                if metadata.is_file() && results.iter().any(may_be_stored) {
                    let content = with_content(identity, open_below(&working_dir, entry.path())?)?;
                    record.extend(needs_content(identity).0.to_le_bytes());
                    record.extend(content.0.to_le_bytes());
                } else {
                    record.extend(identity.0.to_le_bytes());
                }
                newest = newest.max(metadata.modified()?);
            }
        }

        let mut file = File::create(task.directory.join(FILE_NAME))?;
        file.write_all(&record)?;

        // A change within the clock's current step would leave an input's time as it is. An input
        // from the future keeps nothing waiting, because any change gives it another time.
        for _ in 0..CLOCK_POLLS_MAX {
            if file.metadata()?.modified()? != newest {
                break;
            }
            std::thread::sleep(CLOCK_POLL_INTERVAL);
            file.set_len(record.len() as u64)?;
        }
        Ok(())
    }

    pub fn read(task: &TaskLayout) -> io::Result<InputRecord> {
        let mut record = Vec::new();
        let file = open_below(&task.directory, &task.directory.join(FILE_NAME))?;
        file.take(RECORD_BYTES_MAX).read_to_end(&mut record)?;

        let (digests, _) = record.as_chunks::<8>();
        Ok(InputRecord(digests.iter().map(|bytes| Digest(u64::from_le_bytes(*bytes))).collect()))
    }

    pub fn has_unchanged(&self, working_dir: &Path, relative: &Path) -> bool {
        let path = working_dir.join(relative);
        let Ok(metadata) = path.symlink_metadata() else { return false };
        let identity = identify(relative, &metadata);
        if !self.0.contains(&needs_content(identity)) {
            return self.0.contains(&identity);
        }

        // A file that cannot be read counts as changed, and its upload reports the error.
        let content = open_below(working_dir, &path).and_then(|file| with_content(identity, file));
        content.is_ok_and(|content| self.0.contains(&content))
    }
}

/// The entry that says that this input's bytes have been recorded.
fn needs_content(identity: Digest) -> Digest {
    DigestHasher::default().add_digest(identity).finish()
}

fn with_content(identity: Digest, file: File) -> io::Result<Digest> {
    let content = blake3::Hasher::new().update_reader(file)?.finalize();
    Ok(DigestHasher::default().add_digest(identity).add(content.as_bytes()).finish())
}

fn identify(relative: &Path, metadata: &Metadata) -> Digest {
    DigestHasher::default()
        .add(relative.as_os_str().as_encoded_bytes())
        .add(metadata.len().to_le_bytes())
        .add(metadata.mtime().to_le_bytes())
        .add(metadata.mtime_nsec().to_le_bytes())
        .finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_input_that_is_rewritten_at_once_counts_as_changed() {
        let folder = tempfile::tempdir().unwrap();
        let task = TaskLayout { directory: folder.path().to_owned() };
        let working_dir = task.working();
        std::fs::create_dir_all(working_dir.join("in")).unwrap();
        for name in ["in/kept", "rewritten"] {
            std::fs::write(working_dir.join(name), "old").unwrap();
        }

        InputRecord::write(&task, &[]).unwrap();
        for name in ["rewritten", "made"] {
            std::fs::write(working_dir.join(name), "new").unwrap();
        }

        let record = InputRecord::read(&task).unwrap();
        let are_unchanged = ["in/kept", "rewritten", "made"]
            .map(|name| record.has_unchanged(&working_dir, Path::new(name)));
        assert_eq!(are_unchanged, [true, false, false]);
    }
}
