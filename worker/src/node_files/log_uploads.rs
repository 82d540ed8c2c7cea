//! Uploads the logs of a node and its tasks for diagnosis.
//!
//! The node's own log is uploaded first, and an error there is returned to the caller. The other
//! logs follow in the background.

use crate::node_files::{NodeFileView, ServedNode, in_memory};
use crate::transfer::{Error as TransferError, Retries, UploadSink, redact_url, retrying};
use futures::{StreamExt, stream};
use lote_types::model::Timestamp;
use lote_types::protocol::files::Error;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The maximum number of log files in one upload.
const FILES_MAX: usize = 10_000;
const CONCURRENT_UPLOADS_MAX: usize = 4;
/// How long the caller waits for the first file. The upload may still succeed after this timeout.
const FIRST_UPLOAD_TIMEOUT: Duration = Duration::from_secs(5);
/// The log files in a task's directory.
pub(crate) const LOG_FILES: [&str; 4] =
    ["stdout.txt", "stderr.txt", "fileuploadout.txt", "fileuploaderr.txt"];

/// Uploads the logs of nodes. Cheap to clone.
#[derive(Clone)]
pub struct LogUploads {
    pub sink: Arc<dyn UploadSink>,
    pub retries: Retries,
}

impl LogUploads {
    /// Starts an upload and returns the number of files.
    pub async fn begin(
        &self,
        served: &ServedNode,
        container: String,
        directory: String,
        period: (Timestamp, Timestamp),
    ) -> Result<u32, Error> {
        let io_error = |error: io::Error| Error::Io(error.to_string());
        let node = served.clone();
        let node_log =
            in_memory(served.log.text(period.0, period.1).as_bytes()).map_err(io_error)?;
        let log_paths = tokio::task::spawn_blocking(move || find_logs(&node, period)).await;
        let log_paths = log_paths.map_err(|join_error| Error::Io(join_error.to_string()))?;
        let file_count = u32::try_from(log_paths.len()).unwrap_or(u32::MAX).saturating_add(1);

        let uploads = self.clone();
        let target = (container.clone(), directory.clone());
        let first =
            tokio::spawn(
                async move { uploads.send(&target.0, &target.1, "node.log", node_log).await },
            );
        if let Ok(Ok(Err(error))) = tokio::time::timeout(FIRST_UPLOAD_TIMEOUT, first).await
            && !error.is_transient()
        {
            return Err(Error::Refused(format!(
                "cannot upload to `{}`: {error}",
                redact_url(&container)
            )));
        }
        let uploads = self.clone();
        let node = served.clone();
        tokio::spawn(async move {
            let uploads = &uploads;
            let node = &node;
            let container = &container;
            let directory = &directory;
            let sent = log_paths.into_iter().map(|name| async move {
                let sent = match open(node, &name).await {
                    Ok(file) => {
                        uploads.send(container, directory, &name.to_string_lossy(), file).await
                    }
                    Err(error) => Err(TransferError::Read(error)),
                };
                if let Err(error) = sent {
                    let container = redact_url(container);
                    tracing::warn!(
                        log = %name.display(),
                        container,
                        %error,
                        "could not upload a log"
                    );
                }
            });
            stream::iter(sent).buffer_unordered(CONCURRENT_UPLOADS_MAX).collect::<()>().await;
        });
        Ok(file_count)
    }

    async fn send(
        &self,
        container: &str,
        directory: &str,
        name: &str,
        file: File,
    ) -> Result<u64, TransferError> {
        let file = Arc::new(file);
        let blob = format!("{directory}/{name}");
        let upload = || self.sink.upload(container, &blob, Arc::clone(&file), &[], None);
        retrying(self.retries, upload).await
    }
}

/// Opens a log safely: a task may have replaced the file since it was listed.
async fn open(node: &ServedNode, name: &Path) -> io::Result<File> {
    let packs = Arc::clone(&node.packs);
    let name = name.to_string_lossy().into_owned();
    let opened =
        tokio::task::spawn_blocking(move || NodeFileView::open(&packs)?.open_file(&name)).await;
    Ok(opened.map_err(io::Error::other)?.map_err(io::Error::other)?.0)
}

/// Returns the subdirectories of `directories`. All paths are relative to the node's root.
fn subdirectories(root: &Path, directories: &[PathBuf]) -> Vec<PathBuf> {
    let children = directories.iter().flat_map(|directory| {
        let entries = fs::read_dir(root.join(directory)).into_iter().flatten().flatten();
        let folders = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        folders.map(|entry| directory.join(entry.file_name()))
    });
    children.collect()
}

fn job_directories(root: &Path) -> Vec<PathBuf> {
    subdirectories(root, &subdirectories(root, &["workitems".into()]))
}

/// Returns the directories that hold logs, relative to the node's root.
pub(crate) fn directories(root: &Path) -> Vec<PathBuf> {
    [vec!["startup".into()], subdirectories(root, &job_directories(root))].concat()
}

/// Returns the logs that were written to in this period, relative to the node's root.
fn find_logs(node: &ServedNode, (from, until): (Timestamp, Timestamp)) -> Vec<PathBuf> {
    let Ok(files) = NodeFileView::open(&node.packs) else { return Vec::new() };

    let logs = |directory: PathBuf| LOG_FILES.map(|name| directory.join(name));
    let is_in_period = |name: &PathBuf| {
        let Ok(log) = fs::symlink_metadata(node.root.join(name)) else { return false };
        // Skip logs created after the period. Not every file system records the creation time.
        let created = log.created().map_or(Timestamp(0), timestamp);
        log.is_file() && log.modified().map_or(Timestamp(0), timestamp) >= from && created <= until
    };

    // Filter packed logs by modification time only, because a pack does not record creation times.
    let is_packed_in_period = |name: &PathBuf| {
        let log = files.properties(&name.to_string_lossy());
        log.is_ok_and(|log| !log.directory && (from..=until).contains(&log.modified))
    };

    let jobs = job_directories(&node.root);
    let packed = files.packed_tasks(&jobs).flat_map(logs).filter(is_packed_in_period);
    directories(&node.root)
        .into_iter()
        .flat_map(logs)
        .filter(is_in_period)
        .chain(packed)
        .take(FILES_MAX)
        .collect()
}

fn timestamp(time: SystemTime) -> Timestamp {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_of_the_start_task_and_of_tasks_are_found_and_links_are_not() {
        let root = tempfile::tempdir().unwrap();
        let write = |name: &str| {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "x").unwrap();
        };
        write("startup/stdout.txt");
        write("workitems/j/job-1/t/stderr.txt");
        write("workitems/j/job-1/t/wd/stdout.txt");
        let link = root.path().join("workitems/j/job-1/t/stdout.txt");
        std::os::unix::fs::symlink("/etc/hostname", link).unwrap();
        let far = Timestamp(u64::MAX);
        let packs = Arc::new(crate::node_files::Packs::new(root.path().to_owned()));
        let node = ServedNode {
            root: root.path().to_owned(),
            packs,
            log: Default::default(),
            keeper: lote_keeper::protocol::client::KeeperLink::closed(),
            output: None,
        };
        let names = |time| {
            find_logs(&node, time).iter().map(|name| name.display().to_string()).collect::<Vec<_>>()
        };
        assert_eq!(
            names((Timestamp(0), far)),
            ["startup/stdout.txt", "workitems/j/job-1/t/stderr.txt"]
        );
        assert!(names((far, far)).is_empty());
    }
}
