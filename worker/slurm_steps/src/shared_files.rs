//! The files that the steps of a job share on its first machine: their numbers, claims, records and
//! signal pipes.
//!
//! A step locks the file that lists its claims (reserved cores and GPUs). The kernel releases the
//! lock however the step ends, which frees the cores and GPUs.

use super::placement::{JobNode, NodeClaim, StepShape};
use lote_types::spec::slurm::steps;
use lote_types::spec::slurm::steps::StepRecord;
use rustix::fs::{CWD, FileType, Mode, mknodat};
use std::fs::{self, File, OpenOptions};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const CLAIMS_EXTENSION: &str = "claims";

/// A running step's registration in the files that the job's steps share. It lasts until this value
/// is dropped.
#[derive(Debug)]
pub struct LedgerEntry {
    pub number: u64,
    pub claims: Vec<NodeClaim>,
    task_directory: PathBuf,
    lock: Option<(PathBuf, File)>,
}

impl LedgerEntry {
    /// Waits for free resources, unless the step may overlap other steps. Returns `None` if
    /// `timeout` runs out.
    pub fn acquire(
        task_directory: &Path,
        shape: &StepShape,
        nodes: &[JobNode],
        overlaps: bool,
        timeout: Option<Duration>,
    ) -> io::Result<Option<LedgerEntry>> {
        let folder = task_directory.join(steps::FOLDER);
        let started = Instant::now();
        fs::create_dir_all(&folder)?;

        // A loop may start thousands of identical steps, so only one step polls for resources while
        // the rest sleep.
        let mut hasher = DefaultHasher::new();
        shape.hash(&mut hasher);
        let queue = folder.join(format!("{:x}.queue", hasher.finish()));
        let _queue_lock =
            (!overlaps && timeout.is_none()).then(|| open_locked(&queue)).transpose()?;

        loop {
            let counter = open_locked(&folder.join("steps"))?;
            let claimed = if overlaps { Vec::new() } else { running_claims(&folder)? };
            if let Some(claims) = shape.place(nodes, &claimed) {
                let number: u64 = io::read_to_string(&counter)?.trim().parse().unwrap_or(0);
                counter.write_all_at((number + 1).to_string().as_bytes(), 0)?;

                let mut entry = LedgerEntry {
                    number,
                    claims,
                    task_directory: task_directory.to_owned(),
                    lock: None,
                };

                if !overlaps {
                    let path = folder.join(format!("{number}.{CLAIMS_EXTENSION}"));
                    let mut file = open_locked(&path)?;
                    file.write_all(&serde_json::to_vec(&entry.claims)?)?;
                    entry.lock = Some((path, file));
                }

                return Ok(Some(entry));
            }

            drop(counter);
            if timeout.is_some_and(|timeout| started.elapsed() >= timeout) {
                return Ok(None);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Makes the pipe of [`steps::signal_pipe`]. It is open for writing too, so that reading never
    /// ends.
    pub fn signal_pipe(&self) -> io::Result<File> {
        let path = self.task_directory.join(steps::signal_pipe(self.number));
        mknodat(CWD, &path, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0)?;
        OpenOptions::new().read(true).write(true).open(path)
    }

    pub fn record(&self, record: &StepRecord) -> io::Result<()> {
        let mut log = OpenOptions::new()
            .append(true)
            .create(true)
            .open(self.task_directory.join(steps::LOG))?;
        log.write_all((serde_json::to_string(record)? + "\n").as_bytes())
    }
}

impl Drop for LedgerEntry {
    fn drop(&mut self) {
        let _ = fs::remove_file(self.task_directory.join(steps::signal_pipe(self.number)));
        if let Some((path, _)) = &self.lock {
            let _ = fs::remove_file(path);
        }
    }
}

fn open_locked(path: &Path) -> io::Result<File> {
    let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
    file.lock()?;
    Ok(file)
}

/// The claims of all running steps.
fn running_claims(folder: &Path) -> io::Result<Vec<NodeClaim>> {
    let mut claims = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.extension().is_none_or(|extension| extension != CLAIMS_EXTENSION) {
            continue;
        }

        match File::open(&path) {
            Ok(file) if file.try_lock().is_ok() => drop(fs::remove_file(path)),
            Ok(file) => claims
                .extend(serde_json::from_reader::<_, Vec<NodeClaim>>(io::BufReader::new(file))?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(claims)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::placement::StepDemand;

    #[test]
    fn a_core_is_free_again_when_its_step_is_killed() {
        let folder = tempfile::tempdir().unwrap();
        let nodes = [JobNode { cores: 2, ..JobNode::default() }];
        let shape = StepDemand::default().shape(&nodes).unwrap();
        let take = |overlaps| {
            LedgerEntry::acquire(folder.path(), &shape, &nodes, overlaps, Some(Duration::ZERO))
                .unwrap()
        };
        let _first = take(false).unwrap();
        let mut second = take(false).unwrap();
        assert!(take(false).is_none());
        assert_eq!(take(true).unwrap().number, 2);
        // Simulate a killed step: its file stays, but the lock is released.
        second.lock = None;
        assert_eq!(take(false).unwrap().claims[0].cores, [1]);
    }
}
