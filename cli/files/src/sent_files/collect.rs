//! Downloads files of a job's tasks. Local files that changed after the job was submitted are kept.
//! It is an error if a file that was asked for does not arrive.

use crate::checksums::fingerprint_file;
use crate::durable;
use crate::sent_files::{self, keep_attributes};
use anyhow::{Context, anyhow, ensure};
use futures::future::LocalBoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use lote_api::job_control::submission::NextRun;
use lote_api::routes;
use lote_api::task_details::task_views::{TaskPart, TaskQuery, TaskStatus};
use lote_client::jobs::views;
use lote_client::reporting::api_error::format_error;
use lote_client::{Client, azure_routes, error_status};
use lote_shared::clock;
use lote_shared::file_pattern::{FilePattern, matches_pattern};
use lote_terminal::note;
use lote_types::model::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, FileTimes, Metadata, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const CONCURRENT_DOWNLOADS_MAX: usize = 8;
/// The working directory, relative to the task's directory.
const WORKING_DIR_PREFIX: &str = "wd/";
/// A message lists at most this many files by name.
const NAMES_SHOWN_MAX: usize = 5;
/// The nanosecond part of a downloaded file's modification time. An edit changes the time, so a
/// file that still has this value is unedited.
const DOWNLOAD_MARKER_NS: u32 = 107_430_941;

/// The settings for downloading a job's files.
#[derive(Debug)]
struct FileCollector<'a> {
    client: &'a Client,
    job: &'a str,
    patterns: &'a [String],
    /// The files that were sent with the job.
    sent: BTreeMap<String, sent_files::SentFile>,
    /// Local files that changed after this time are not overwritten.
    since: Timestamp,
    /// The time that all downloaded files get.
    modified: SystemTime,
}

/// The result of downloading one task's files.
#[derive(Debug, Default)]
struct TaskDownloads {
    downloaded: Vec<PathBuf>,
    kept: Vec<PathBuf>,
    /// The patterns that matched at least one file.
    matched: BTreeSet<String>,
    /// The errors about files that the cluster no longer has.
    missing: Vec<anyhow::Error>,
}

/// Downloads all files that match a pattern. If the job has several tasks, each gets a subfolder.
/// `since` is the submission time by this machine's clock, if known.
pub fn collect_files<'a>(
    client: &'a Client,
    job: &'a str,
    patterns: &'a [String],
    destination: &'a Path,
    since: Option<Timestamp>,
) -> LocalBoxFuture<'a, anyhow::Result<()>> {
    Box::pin(download_matches(client, job, patterns, destination, since))
}

async fn download_matches(
    client: &Client,
    job: &str,
    patterns: &[String],
    destination: &Path,
    since: Option<Timestamp>,
) -> anyhow::Result<()> {
    if patterns.is_empty() {
        return Ok(());
    }

    // The job is read last, so that it has the run of every task.
    let tasks = views::tasks(client, job, TaskQuery::all(TaskPart::State)).await?;
    let view = views::job(client, job).await?;

    let mut sent = BTreeMap::new();
    for run in &view.runs {
        let files = match &run.sent_files {
            Some(container) => {
                sent_files::list_sent_files(client, container).await.unwrap_or_default()
            }
            None => BTreeMap::new(),
        };
        sent.insert(run.id.as_str(), files);
    }

    let since = since.unwrap_or(Timestamp(view.created));
    let modified = marked_mtime(clock::wall());
    let collector_for_run =
        |(job, sent)| (job, FileCollector { client, job, patterns, sent, since, modified });
    let runs: &BTreeMap<&str, FileCollector> = &sent.into_iter().map(collector_for_run).collect();
    let is_single_task = tasks.len() == 1;

    let downloads = stream::iter(&tasks).map(|task| async move {
        let run = runs.get(task.run.as_str()).context("a retry of the job has been deleted")?;
        let task = task.id.as_str();
        let destination =
            if is_single_task { destination.to_owned() } else { destination.join(task) };
        let downloads = run.collect_task(task, &destination).await;
        match downloads.with_context(|| format!("could not download the files of task {task}")) {
            Err(error) if is_missing(&error) => Ok(TaskDownloads {
                missing: vec![error],
                // The files are missing, so no pattern is reported as unmatched.
                matched: patterns.iter().cloned().collect(),
                ..TaskDownloads::default()
            }),
            downloads => downloads,
        }
    });
    let downloads: Vec<TaskDownloads> =
        downloads.buffered(CONCURRENT_DOWNLOADS_MAX).try_collect().await?;

    let files: Vec<PathBuf> =
        downloads.iter().flat_map(|downloads| downloads.downloaded.clone()).collect();
    let count = files.len();
    tokio::task::spawn_blocking(move || durable::sync_new_files(&files))
        .await?
        .with_context(|| format!("could not write the files to {}", destination.display()))?;

    let noun = if count == 1 { "file" } else { "files" };
    note!("{count} {noun} downloaded to {}", destination.display());

    let outcomes = tasks.iter().zip(&downloads).map(|(task, downloads)| TaskMatches {
        task: &task.id,
        has_succeeded: task.status == TaskStatus::Done,
        matched: &downloads.matched,
    });
    let outcomes: Vec<TaskMatches<'_>> = outcomes.collect();
    let mut errors = Vec::new();
    for pattern in patterns {
        if let Some(task) = find_lacking_task(pattern, &outcomes)
            && !is_in_own_folder(client, job, pattern).await
        {
            errors.push(anyhow!(
                "no file matches `{pattern}` in task {task}; `lote job files {job} {task}` lists \
                 its files, with the prefix wd/ for its working folder"
            ));
        }
    }

    let kept: Vec<String> = downloads
        .iter()
        .flat_map(|downloads| &downloads.kept)
        .map(|path| path.display().to_string())
        .collect();
    if !kept.is_empty() {
        let more = if kept.len() > NAMES_SHOWN_MAX { ", …" } else { "" };
        errors.push(anyhow!(
            "did not overwrite {} local {} that changed after the job was submitted: {}{more}; \
             `lote job collect {job} PATTERN --to FOLDER` downloads the task's versions",
            kept.len(),
            if kept.len() == 1 { "file" } else { "files" },
            kept[..kept.len().min(NAMES_SHOWN_MAX)].join(", ")
        ));
    }
    errors.extend(downloads.into_iter().flat_map(|task| task.missing));
    report_missing(errors)
}

struct TaskMatches<'a> {
    task: &'a str,
    has_succeeded: bool,
    matched: &'a BTreeSet<String>,
}

/// Each successful task must have a literal name, but only some task a match of a wildcard.
fn find_lacking_task<'a>(pattern: &str, tasks: &[TaskMatches<'a>]) -> Option<&'a str> {
    let has_wildcard = FilePattern::parse(pattern, Path::new("/")).has_wildcard();
    if has_wildcard && tasks.iter().any(|task| task.matched.contains(pattern)) {
        return None;
    }
    tasks
        .iter()
        .find(|task| task.has_succeeded && !task.matched.contains(pattern))
        .map(|it| it.task)
}

/// Whether the tasks ran in a folder of this machine that has such a file.
async fn is_in_own_folder(client: &Client, job: &str, pattern: &str) -> bool {
    // The cluster describes only the runs of the caller's own jobs.
    let Ok(NextRun { successes, .. }) = client.ask(routes::NEXT_RUN.at([job])).await else {
        return false;
    };
    successes.iter().filter_map(|run| run.folder.as_deref()).any(|folder| {
        let pattern = FilePattern::parse(pattern, Path::new(folder));
        let is_folder = !pattern.has_wildcard() && pattern.base.is_dir();
        is_folder || !pattern.find(&|_| false).matches.is_empty()
    })
}

/// Whether a file is gone, or its task has no files because it never ran or has lost its node.
fn is_missing(error: &anyhow::Error) -> bool {
    matches!(error_status(error), Some(404 | 409 | 410))
}

fn report_missing(mut errors: Vec<anyhow::Error>) -> anyhow::Result<()> {
    if errors.len() > NAMES_SHOWN_MAX {
        note!("{} downloads failed; the first {NAMES_SHOWN_MAX} follow", errors.len());
        errors.truncate(NAMES_SHOWN_MAX);
    }

    let last = errors.pop();
    errors.iter().for_each(|error| note!("{}", format_error(error)));
    last.map_or(Ok(()), Err)
}

impl FileCollector<'_> {
    async fn collect_task(&self, task: &str, destination: &Path) -> anyhow::Result<TaskDownloads> {
        let files = azure_routes::LIST_TASK_FILES.at([self.job, task]);
        let working_files = azure_routes::with_name_prefix(files, WORKING_DIR_PREFIX);
        let listed = self.client.ask_list(working_files, usize::MAX).await?;

        let mut downloads = TaskDownloads::default();
        for file in listed.iter().filter(|file| !file.is_directory) {
            let Some(name) = file.name.strip_prefix(WORKING_DIR_PREFIX) else { continue };

            let matching: Vec<&String> =
                self.patterns.iter().filter(|pattern| matches_pattern(pattern, name)).collect();
            if matching.is_empty() {
                continue;
            }
            downloads.matched.extend(matching.into_iter().cloned());

            let is_inside =
                Path::new(name).components().all(|part| matches!(part, Component::Normal(_)));
            ensure!(is_inside, "`{name}` would be written outside {}", destination.display());
            let target = destination.join(name);
            let source = azure_routes::TASK_FILE.at([self.job, task, &file.name]);
            match self.download_file(&source, name, file.properties.mode(), &target).await {
                Ok(DownloadOutcome::Downloaded(file)) => downloads.downloaded.push(file),
                Ok(DownloadOutcome::Unchanged) => {}
                Ok(DownloadOutcome::KeptLocal) => downloads.kept.push(target),
                Err(error) if is_missing(&error) => {
                    let context = format!("could not download `{name}` of task {task}");
                    downloads.missing.push(error.context(context));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(downloads)
    }

    /// Downloads a task's file, and replaces the local file once the download is complete.
    async fn download_file(
        &self,
        source: &routes::FileRequest,
        name: &str,
        task_mode: Option<u32>,
        target: &Path,
    ) -> anyhow::Result<DownloadOutcome> {
        let context = || format!("could not write {}", target.display());
        // If the target is a symbolic link, the file that it points to is replaced.
        let target = &fs::canonicalize(target).unwrap_or_else(|_| target.to_owned());
        let folder = target.parent().with_context(context)?;
        fs::create_dir_all(folder).with_context(context)?;

        let mut temporary = tempfile::Builder::new()
            .prefix(".lote-")
            .permissions(Permissions::from_mode(0o666))
            .tempfile_in(folder)
            .with_context(context)?;

        // Every sent file is executable in its task, so its mode there says nothing.
        let sent = self.sent.get(name);
        let task_mode = task_mode.filter(|_| sent.is_none());
        let replaced = fs::metadata(target).ok().filter(Metadata::is_file);
        keep_attributes::apply(temporary.as_file(), task_mode, replaced.as_ref())
            .with_context(context)?;
        self.client.get_after(source, &mut 0, &mut temporary).await?;

        let is_as_sent = |file: &Path| sent.map_or(Ok(false), |sent| sent.is_same(file));
        if is_as_sent(temporary.path())? {
            return Ok(DownloadOutcome::Unchanged);
        }

        if let Ok(existing) = fs::metadata(target) {
            ensure!(
                existing.is_file(),
                "{} already exists and is not a regular file",
                target.display()
            );
            if !is_untouched(&existing, self.since) && !is_as_sent(target)? {
                let is_same = fingerprint_file(target)? == fingerprint_file(temporary.path())?;
                return Ok(if is_same {
                    DownloadOutcome::Unchanged
                } else {
                    DownloadOutcome::KeptLocal
                });
            }
        }

        temporary
            .as_file()
            .set_times(FileTimes::new().set_modified(self.modified))
            .with_context(context)?;
        // New files are synced together at the end, but a power cut must not replace a whole file
        // with an empty one.
        if replaced.is_some() {
            temporary.as_file().sync_all().with_context(context)?;
        }
        temporary.persist(target).with_context(context)?;
        Ok(DownloadOutcome::Downloaded(fs::canonicalize(target).with_context(context)?))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum DownloadOutcome {
    /// The file is at this path, which has no symbolic links.
    Downloaded(PathBuf),
    /// The task's file equals the file that was sent, or the local file.
    Unchanged,
    KeptLocal,
}

/// The modification time for a downloaded file: the previous second, with the nanoseconds that mark
/// a download.
fn marked_mtime(now: Timestamp) -> SystemTime {
    UNIX_EPOCH + Duration::new((now.0 / 1000).saturating_sub(1), DOWNLOAD_MARKER_NS)
}

/// Whether a local file is unchanged since the time `since`, or since it was downloaded.
fn is_untouched(file: &Metadata, since: Timestamp) -> bool {
    // Check ctime too: a file that was moved here may have an old mtime.
    let changed = (file.mtime(), file.mtime_nsec()).max((file.ctime(), file.ctime_nsec()));
    let since = Duration::from_millis(since.0);
    let is_older = changed < (since.as_secs().cast_signed(), since.subsec_nanos().into());
    is_older || file.mtime_nsec() == i64::from(DOWNLOAD_MARKER_NS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    #[test]
    fn folders_are_meant_by_their_names() {
        for (pattern, name, expected) in [
            ("results", "results/deep/.a", true),
            ("./results/", "results/a", true),
            ("results", "results.txt", false),
            (".", "a/b", true),
            ("", "a", false),
            ("*", "a/b", false),
            ("*", "a", true),
            ("a/*.txt", "a/b.txt", true),
            ("../a", "a", false),
        ] {
            assert_eq!(matches_pattern(pattern, name), expected, "{pattern} {name}");
        }
    }

    #[test]
    fn what_was_changed_here_is_known() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let is_untouched = |since| is_untouched(&file.as_file().metadata().unwrap(), since);
        let now = clock::wall();
        assert!(is_untouched(now.plus_ms(1_000)), "it is older");
        assert!(!is_untouched(Timestamp(now.0 - 60_000)));
        let set = |time| file.as_file().set_times(FileTimes::new().set_modified(time)).unwrap();
        set(UNIX_EPOCH);
        assert!(
            !is_untouched(Timestamp(now.0 - 60_000)),
            "an old file that was moved here a moment ago"
        );
        set(marked_mtime(now));
        assert!(is_untouched(Timestamp(now.0 - 60_000)), "we have brought it");
        std::fs::write(file.path(), "changed").unwrap();
        assert!(!is_untouched(Timestamp(now.0 - 60_000)));
    }

    #[tokio::test]
    async fn the_files_after_a_missing_one_are_downloaded() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = lote_client::testing::client_of(&listener).unwrap();
        let folder = tempfile::tempdir().unwrap();
        let collector = FileCollector {
            client: &client,
            job: "j",
            patterns: &["*".to_owned()],
            sent: BTreeMap::new(),
            since: clock::wall(),
            modified: UNIX_EPOCH,
        };

        let server = tokio::spawn(async move {
            while let Ok((mut connection, _)) = listener.accept().await {
                let mut request = [0; 4_096];
                let _ = connection.read(&mut request).await.unwrap();
                let is_gone = String::from_utf8_lossy(&request).contains("/wd%2Fgone");
                let status = if is_gone { "404 Not Found" } else { "200 OK" };
                let listing = r#"{"value": [{"name": "wd/gone"}, {"name": "wd/there"}]}"#;
                let answer = format!("HTTP/1.1 {status}\r\nconnection: close\r\n\r\n{listing}");
                connection.write_all(answer.as_bytes()).await.unwrap();
            }
        });
        let downloads = collector.collect_task("1", folder.path()).await.unwrap();
        server.abort();

        assert!(folder.path().join("there").exists());
        let error = report_missing(downloads.missing).unwrap_err();
        assert_eq!(error.to_string(), "could not download `gone` of task 1");
    }

    #[tokio::test]
    async fn a_download_that_breaks_off_leaves_the_file_here() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = lote_client::testing::client_of(&listener).unwrap();
        let folder = tempfile::tempdir().unwrap();
        let target = folder.path().join("result");
        fs::write(&target, "of yesterday").unwrap();
        let since = clock::wall().plus_ms(1_000);
        let collect = FileCollector {
            client: &client,
            job: "j",
            patterns: &[],
            sent: BTreeMap::new(),
            since,
            modified: UNIX_EPOCH,
        };
        // The listener closes with the connection, so that the client's next try fails at once.
        let serve = async move {
            let (mut connection, _) = listener.accept().await.unwrap();
            let _ = connection.read(&mut [0; 4_096]).await.unwrap();
            connection
                .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 99\r\n\r\nhalf")
                .await
                .unwrap();
        };
        let source = azure_routes::TASK_FILE.at(["j", "1", "wd/result"]);
        let (downloads, ()) =
            tokio::join!(collect.download_file(&source, "result", None, &target), serve);
        assert!(downloads.is_err());
        assert_eq!(fs::read_to_string(&target).unwrap(), "of yesterday");
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }
}
