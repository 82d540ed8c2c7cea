//! What a node remembers of a task's attempts: the ends of the logs that later attempts replace,
//! and each attempt's usage over time. All functions block.
//!
//! ```text
//! <node>/history/workitems/<job>/job-1/<task>/<task key>.<attempt>.started   an empty marker
//!                                             <task key>.<attempt>.stdout
//!                                             <task key>.<attempt>.stderr
//!                                             <task key>.<attempt>.usage
//! ```
//!
//! Only the worker can enter the folder, and it is removed with the task's directory. File names
//! include the task's key, so that a task never gets the history of a deleted one of its name.
//!
//! The task's directory holds the files of the highest attempt that has a file here. A first
//! attempt that succeeds quickly leaves no history, and so costs nothing.

use super::{NodeFileView, open_below};
use crate::disk::layout::{TaskLayout, history_directory, safe_relative_path};
use lote_keeper::remove_tree::remove_tree;
use lote_types::model::{Attempt, AttemptRef, TaskKey, UsageSeries};
use lote_types::protocol::files::{AttemptRecord, Error};
use lote_types::protocol::log_ends::{LOG_END_BYTES_MAX, LogEnd};
use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// The number of earlier attempts that are kept besides the first.
const LAST_ATTEMPTS_KEPT: usize = 3;
const MARKER_EXTENSION: &str = "started";

/// The history of one task on one node.
#[derive(Debug, Clone)]
pub struct TaskHistory {
    node_root: PathBuf,
    task_directories: TaskLayout,
    folder: PathBuf,
    task: TaskKey,
}

/// The folder with the history of the task whose directory is `task_path` below the node's root.
pub fn folder(node_root: &Path, task_path: &Path) -> PathBuf {
    history_directory(node_root, task_path)
}

fn extension(record: AttemptRecord) -> &'static str {
    match record {
        AttemptRecord::Stdout => "stdout",
        AttemptRecord::Stderr => "stderr",
        AttemptRecord::Usage => "usage",
    }
}

/// Answers a coordinator's request for a record of an attempt.
pub fn read(
    files: &NodeFileView<'_>,
    task_path: &str,
    attempt: AttemptRef,
    record: AttemptRecord,
) -> Result<Vec<u8>, Error> {
    let task_path = safe_relative_path(task_path).ok_or(Error::OutsideRoot)?;
    let history = TaskHistory::new(&files.packs.root, &task_path, attempt.task);
    let io_error = |error: io::Error| match error.kind() {
        ErrorKind::NotFound => Error::NotFound,
        _ => Error::Io(error.to_string()),
    };

    // The task's directory is read first, because a new attempt may take it over at any moment. If
    // the directory belongs to this attempt afterwards, it did so before.
    let mut unsaved_log = None;
    if let Some(name) = record.log_name() {
        match files.open_file(&task_path.join(name).to_string_lossy()) {
            Ok((file, _)) => unsaved_log = Some(read_log_end(file).map_err(io_error)?),
            Err(Error::NotFound) => {}
            Err(error) => return Err(error),
        }
    }
    let owns_directory = history.attempts().map_err(io_error)?.last() == Some(&attempt.attempt);

    match history.read_saved(attempt.attempt, record).map_err(io_error) {
        Err(Error::NotFound) if owns_directory => unsaved_log.ok_or(Error::NotFound),
        saved => saved,
    }
}

impl TaskHistory {
    /// `task_path` is the path of the task's directory below the node's root.
    pub fn new(node_root: &Path, task_path: &Path, task: TaskKey) -> TaskHistory {
        TaskHistory {
            node_root: node_root.to_owned(),
            task_directories: TaskLayout { directory: node_root.join(task_path) },
            folder: folder(node_root, task_path),
            task,
        }
    }

    /// Records that the task's directory holds the files of this attempt.
    pub fn mark(&self, attempt: Attempt) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.folder)?;
        File::create(self.path(attempt, MARKER_EXTENSION)).map(drop)
    }

    /// Saves the logs in the task's directory before a new attempt empties it. `next` is that
    /// attempt, if its number is known already.
    pub fn save_logs_before(&self, next: Option<Attempt>) -> io::Result<()> {
        let saved = self.save_current_logs();

        let marked = next.map_or(Ok(()), |next| self.mark(next));
        if marked.is_err() {
            // Without the marker, the new attempt's logs would be taken for those of the old one.
            remove_tree(&self.folder)?;
        }
        saved.and(marked)
    }

    fn save_current_logs(&self) -> io::Result<()> {
        let attempts = self.attempts()?;
        let Some(current) = attempts.last().copied() else { return Ok(()) };

        for attempt in attempts.iter().skip(1).rev().skip(LAST_ATTEMPTS_KEPT) {
            self.remove(*attempt)?;
        }

        for (record, path) in [
            (AttemptRecord::Stdout, self.task_directories.stdout()),
            (AttemptRecord::Stderr, self.task_directories.stderr()),
        ] {
            // The end of a redirected stream was saved when the attempt ended.
            if self.path(current, extension(record)).exists() {
                continue;
            }
            // The task may have deleted its log, or replaced it with something that is not served.
            if let Ok(log) = open_below(&self.node_root, &path) {
                self.save(current, record, &read_log_end(log)?)?;
            }
        }
        Ok(())
    }

    /// Replaces a record. Fails with `NotFound` if the task has no history folder.
    pub fn save(&self, attempt: Attempt, record: AttemptRecord, content: &[u8]) -> io::Result<()> {
        let path = self.path(attempt, extension(record));
        let unfinished = self.path(attempt, &format!("{}-new", extension(record)));
        fs::write(&unfinished, content)?;
        fs::rename(unfinished, path)
    }

    /// Reads an attempt's stored usage; `None` if there is none, or a crash has damaged it.
    pub fn load_usage(&self, attempt: Attempt) -> Option<UsageSeries> {
        serde_json::from_slice(&self.read_saved(attempt, AttemptRecord::Usage).ok()?).ok()
    }

    fn read_saved(&self, attempt: Attempt, record: AttemptRecord) -> io::Result<Vec<u8>> {
        let file = File::open(self.path(attempt, extension(record)))?;
        let mut content = Vec::new();
        file.take(AttemptRecord::BYTES_MAX).read_to_end(&mut content)?;
        Ok(content)
    }

    fn path(&self, attempt: Attempt, extension: &str) -> PathBuf {
        self.folder.join(format!("{}.{}.{extension}", self.task.0, attempt.0))
    }

    /// Lists the files of this task, each with its attempt.
    fn files(&self) -> io::Result<Vec<(Attempt, PathBuf)>> {
        let entries = match fs::read_dir(&self.folder) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };

        let prefix = format!("{}.", self.task.0);
        let attempt_of = |name: &str| name.strip_prefix(&prefix)?.split_once('.')?.0.parse().ok();
        let mut files = Vec::new();
        for entry in entries {
            let entry = entry?;
            if let Some(number) = entry.file_name().to_str().and_then(attempt_of) {
                files.push((Attempt(number), entry.path()));
            }
        }
        Ok(files)
    }

    pub(super) fn attempts(&self) -> io::Result<BTreeSet<Attempt>> {
        Ok(self.files()?.into_iter().map(|(attempt, _)| attempt).collect())
    }

    fn remove(&self, attempt: Attempt) -> io::Result<()> {
        let mut files = self.files()?.into_iter().filter(|(other, _)| *other == attempt);
        files.try_for_each(|(_, path)| fs::remove_file(path))
    }
}

/// Reads the end of a log. If that is not the whole log, a first line says how much is missing.
fn read_log_end(log: File) -> io::Result<Vec<u8>> {
    let mut kept = Vec::new();
    let end = copy_log_end(log, LOG_END_BYTES_MAX, &mut kept)?;
    Ok([end.omission_line().into_bytes(), kept].concat())
}

/// Copies at most the last `bytes_max` bytes of a log.
pub(crate) fn copy_log_end(
    mut log: File,
    bytes_max: u64,
    destination: &mut Vec<u8>,
) -> io::Result<LogEnd> {
    let skipped_bytes = log.metadata()?.len().saturating_sub(bytes_max);
    log.seek(SeekFrom::Start(skipped_bytes))?;

    let kept_bytes = log.take(bytes_max).read_to_end(destination)? as u64;
    Ok(LogEnd { skipped_bytes, kept_bytes })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node_files::Packs;

    const TASK_PATH: &str = "workitems/j/job-1/t";

    struct Node {
        packs: Packs,
        _folder: tempfile::TempDir,
    }

    impl Node {
        fn new() -> Node {
            let folder = tempfile::tempdir().unwrap();
            let root = folder.path().join("root");
            fs::create_dir(&root).unwrap();
            Node { packs: Packs::new(root), _folder: folder }
        }

        /// Runs an attempt that prints `output` and fails.
        fn run(&self, task: u64, attempt: u32, output: &str) -> TaskHistory {
            let history = TaskHistory::new(&self.packs.root, Path::new(TASK_PATH), TaskKey(task));
            if attempt > 1 {
                history.save_logs_before(Some(Attempt(attempt))).unwrap();
            }
            lote_keeper::remove_tree::remove_tree(&history.task_directories.directory).unwrap();
            fs::create_dir_all(history.task_directories.working()).unwrap();
            fs::write(history.task_directories.stdout(), output).unwrap();
            history.mark(Attempt(attempt)).unwrap();
            history
        }

        fn stdout(&self, task: u64, attempt: u32) -> Option<String> {
            let attempt = AttemptRef { task: TaskKey(task), attempt: Attempt(attempt) };
            let files = NodeFileView::open(&self.packs).unwrap();
            let content = read(&files, TASK_PATH, attempt, AttemptRecord::Stdout).ok()?;
            String::from_utf8(content).ok()
        }
    }

    #[test]
    fn the_first_and_the_last_attempts_are_kept() {
        let node = Node::new();
        for attempt in 1..=12 {
            node.run(7, attempt, &attempt.to_string());
        }

        let kept: Vec<String> = (1..=13).filter_map(|attempt| node.stdout(7, attempt)).collect();
        assert_eq!(kept, ["1", "9", "10", "11", "12"]);
    }

    #[test]
    fn an_attempt_on_another_node_leaves_a_gap() {
        let node = Node::new();
        node.run(7, 1, "first");
        assert_eq!(node.stdout(7, 1).as_deref(), Some("first"));

        node.run(7, 3, "third");
        let logs = [1, 2, 3].map(|attempt| node.stdout(7, attempt));
        assert_eq!(logs, [Some("first".to_owned()), None, Some("third".to_owned())]);
    }

    #[test]
    fn a_task_gets_nothing_of_an_earlier_task_of_the_same_name() {
        let node = Node::new();
        node.run(7, 1, "secret");
        assert_eq!(node.stdout(8, 1), None);

        node.run(8, 2, "own");
        assert_eq!(node.stdout(8, 1), None);
    }

    #[test]
    fn a_long_log_keeps_its_end_and_says_so() {
        let node = Node::new();
        node.run(7, 1, &format!("{}the error", "x".repeat(3 << 20)));
        node.run(7, 2, "");

        let kept = node.stdout(7, 1).unwrap();
        assert!(kept.starts_with("[lote: the first 2.0 MiB were not kept]\nxx"));
        assert!(kept.ends_with("the error") && kept.len() < 1_050_000);
    }

    #[test]
    fn a_link_in_the_place_of_a_log_is_not_followed() {
        let node = Node::new();
        let log = node.run(7, 1, "").task_directories.stdout();
        let secret = node.packs.root.with_file_name("secret");
        fs::write(&secret, "secret").unwrap();
        fs::remove_file(&log).unwrap();
        std::os::unix::fs::symlink(secret, log).unwrap();
        assert_eq!(node.stdout(7, 1), None);

        node.run(7, 2, "");
        assert_eq!(node.stdout(7, 1), None);
    }

    #[test]
    fn the_saved_end_of_a_redirected_stream_is_not_replaced() {
        let node = Node::new();
        node.run(7, 1, "").save(Attempt(1), AttemptRecord::Stdout, b"redirected").unwrap();
        node.run(7, 2, "");
        assert_eq!(node.stdout(7, 1).as_deref(), Some("redirected"));
    }
}
