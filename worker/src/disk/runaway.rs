//! Finds the task that is filling the disk, and cuts its logs (`files-and-storage.md` §11).
//!
//! A coordinator on the same disk pauses when the disk is full, and then cannot even cancel that
//! task. The watch remembers when the disk last had room. Once it is nearly full, only files that
//! were written since then count, so a task is not blamed for its large inputs.

use super::layout::TaskLayout;
use super::space::{allocated_bytes, last_reserve_for, usage_by};
use lote_shared::clock::files_ms;
use lote_types::format::size;
use lote_types::model::{FailureInfo, OutputTo};
use parking_lot::Mutex;
use rustix::fs::{CWD, Mode, OFlags, openat, statvfs};
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::Notify;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The clock that stamps files lags behind the system's clock by less than this.
const FILE_CLOCK_LAG_MS: u64 = 20;
/// How much of a log's beginning is kept, and how much of its end.
const KEPT_BYTES: u64 = 1 << 20;

/// Watches the disk for all nodes of a host.
pub(crate) struct DiskWatch {
    data_dir: PathBuf,
    /// The free space that nodes need to accept tasks.
    reserved_bytes: u64,
    tasks: Mutex<Vec<Weak<WatchedTask>>>,
    /// Is locked for a whole check.
    episode: Mutex<Option<Episode>>,
}

/// The time since the disk last had room.
struct Episode {
    began: SystemTime,
    free_bytes: u64,
    /// A disk that stays full must not cost one task after the other.
    is_judged: bool,
}

/// The files of a running attempt.
pub(crate) struct WatchedTask {
    directories: TaskLayout,
    stage: PathBuf,
    /// The files outside `directories` to which the output is redirected.
    redirected_logs: OutputTo,
    since: SystemTime,
    /// Why the task has to stop.
    pub verdict: OnceLock<String>,
    pub blamed: Notify,
}

impl DiskWatch {
    /// Watches until the result is dropped. Must be called on a tokio runtime.
    pub fn start(data_dir: PathBuf, reserved_bytes: u64) -> Arc<DiskWatch> {
        let watch = Arc::new(DiskWatch {
            data_dir,
            reserved_bytes,
            tasks: Mutex::default(),
            episode: Mutex::default(),
        });

        let weak = Arc::downgrade(&watch);
        tokio::spawn(async move {
            while let Some(watch) = weak.upgrade() {
                let _ = tokio::task::spawn_blocking(move || watch.check()).await;
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });
        watch
    }

    /// Watches a task until the result is dropped.
    pub fn add(
        &self,
        directories: TaskLayout,
        stage: PathBuf,
        redirected_logs: OutputTo,
    ) -> Arc<WatchedTask> {
        let task = Arc::new(WatchedTask {
            directories,
            stage,
            redirected_logs,
            since: file_time_now(),
            verdict: OnceLock::new(),
            blamed: Notify::new(),
        });
        self.tasks.lock().push(Arc::downgrade(&task));
        task
    }

    pub fn is_nearly_full(&self) -> bool {
        self.measure().is_some_and(|(free_bytes, last_reserve)| free_bytes < last_reserve)
    }

    /// Cuts the logs of a task whose process has ended, if it has filled the disk. A fast writer
    /// does that between two polls, so this checks once more. Blocking.
    pub fn settle(&self, task: &WatchedTask) {
        self.check();
        if task.verdict.get().is_some()
            && task.cut_logs()
            && let Some(episode) = &mut *self.episode.lock()
        {
            // Another task may use up the freed space before the next poll.
            episode.is_judged = false;
        }
    }

    /// The free bytes, and the number below which the disk is nearly full.
    fn measure(&self) -> Option<(u64, u64)> {
        let disk = statvfs(&self.data_dir).ok()?;
        let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
        Some((bytes(disk.f_bavail), last_reserve_for(bytes(disk.f_blocks))))
    }

    fn check(&self) {
        self.tasks.lock().retain(|task| task.strong_count() > 0);

        let mut episode = self.episode.lock();
        let Some((free_bytes, last_reserve)) = self.measure() else { return };
        if free_bytes >= self.reserved_bytes.max(last_reserve) {
            *episode = None;
        }
        let episode =
            episode.get_or_insert(Episode { began: file_time_now(), free_bytes, is_judged: true });

        let is_nearly_full = free_bytes < last_reserve;
        if is_nearly_full && !episode.is_judged {
            self.blame(episode, free_bytes);
        }
        episode.is_judged = is_nearly_full;
    }

    fn blame(&self, episode: &Episode, free_bytes: u64) {
        let tasks: Vec<_> = self.tasks.lock().iter().filter_map(Weak::upgrade).collect();
        let written: Vec<u64> =
            tasks.iter().map(|task| task.written_since(episode.began)).collect();
        let lost_bytes = episode.free_bytes.saturating_sub(free_bytes);
        let Some(index) = choose_culprit(&written, lost_bytes) else { return };

        tasks[index].verdict.get_or_init(|| {
            format!(
                "{}: it wrote {}, and only {} were free",
                FailureInfo::FILLED_DISK,
                size(written[index]),
                size(free_bytes)
            )
        });
        tasks[index].blamed.notify_one();
    }
}

/// Chooses the task that has written the most, unless other programs took most of the lost space.
fn choose_culprit(written: &[u64], lost_bytes: u64) -> Option<usize> {
    if written.iter().sum::<u64>() <= lost_bytes / 2 {
        return None;
    }
    (0..written.len()).max_by_key(|index| written[*index])
}

fn file_time_now() -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(files_ms().saturating_sub(FILE_CLOCK_LAG_MS))
}

impl WatchedTask {
    /// The size of the task's files that have changed since `time`.
    fn written_since(&self, time: SystemTime) -> u64 {
        let bytes_of = |file: &Metadata| match file.modified() {
            Ok(modified) if modified >= time => allocated_bytes(file),
            _ => 0,
        };

        let folders = [&self.directories.directory, &self.stage];
        let in_folders = folders.into_iter().map(|folder| usage_by(folder, bytes_of).bytes);
        in_folders.chain(self.redirected_on_disk().map(|(_, log)| bytes_of(&log))).sum()
    }

    fn redirected_on_disk(&self) -> impl Iterator<Item = (&Path, Metadata)> {
        let device = fs::metadata(&self.directories.directory).ok().map(|folder| folder.dev());
        let logs = self.redirected_logs.paths().map(Path::new);
        logs.filter_map(|path| Some((path, fs::metadata(path).ok()?)))
            .filter(move |(_, log)| Some(log.dev()) == device)
    }

    /// Returns whether that has freed any space.
    fn cut_logs(&self) -> bool {
        let mut logs = vec![self.directories.stdout(), self.directories.stderr()];
        // An older file to which the attempt appends holds more than its output.
        for (path, log) in self.redirected_on_disk() {
            let is_new = log.created().is_ok_and(|created| created >= self.since);
            if is_new || !self.redirected_logs.append {
                logs.push(path.to_owned());
            }
        }

        let mut has_freed = false;
        for log in logs {
            match cut_middle(&log) {
                Ok(is_cut) => has_freed |= is_cut,
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => tracing::warn!(
                    log = %log.display(),
                    %error,
                    "could not shorten the log of a task that has filled the disk"
                ),
            }
        }
        has_freed
    }
}

/// Replaces the middle of a long log with a note, in place. Returns whether it did.
fn cut_middle(path: &Path) -> io::Result<bool> {
    // The task may have replaced its log with a link to another user's file.
    let flags = OFlags::RDWR | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY;
    let file = File::from(openat(CWD, path, flags | OFlags::CLOEXEC, Mode::empty())?);
    let metadata = file.metadata()?;

    let removed = size(metadata.len().saturating_sub(2 * KEPT_BYTES));
    let note =
        format!("\nlote: {removed} of output were removed here, because the disk was full\n");
    let new_length = 2 * KEPT_BYTES + note.len() as u64;
    if !metadata.is_file() || metadata.nlink() > 1 || metadata.len() <= new_length {
        return Ok(false);
    }

    let mut tail = vec![0; KEPT_BYTES as usize];
    file.read_exact_at(&mut tail, metadata.len() - KEPT_BYTES)?;
    // Truncate first, because some file systems need free space even to overwrite.
    file.set_len(new_length)?;
    file.write_all_at(&[note.as_bytes(), &tail].concat(), KEPT_BYTES)?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_writer_is_blamed_if_tasks_took_the_space() {
        for (written, expected) in [
            (&[1, 900, 3][..], Some(1)),
            (&[300, 300, 400], Some(2)),
            (&[1, 400], None),
            (&[], None),
        ] {
            assert_eq!(choose_culprit(written, 1_000), expected, "{written:?}");
        }
    }

    #[test]
    fn a_log_keeps_both_ends_and_no_link_is_cut() {
        let folder = tempfile::tempdir().unwrap();
        let [log, soft, hard] = ["log", "soft", "hard"].map(|name| folder.path().join(name));
        let [head, middle, tail] = ["1", "#", "3"].map(|text| text.repeat(KEPT_BYTES as usize));
        fs::write(&log, format!("{head}{middle}{tail}")).unwrap();

        std::os::unix::fs::symlink(&log, &soft).unwrap();
        assert!(cut_middle(&soft).is_err());
        fs::hard_link(&log, &hard).unwrap();
        assert!(!cut_middle(&hard).unwrap());
        fs::remove_file(hard).unwrap();

        assert!(cut_middle(&log).unwrap());
        let text = fs::read_to_string(&log).unwrap();
        let note = text.strip_prefix(&head).unwrap().strip_suffix(&tail).unwrap();
        assert!(note.contains("were removed here") && !note.contains('#'), "{note}");
    }
}
