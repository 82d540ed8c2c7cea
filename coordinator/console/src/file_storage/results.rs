//! Finds the result files of tasks: in a task's folder or, if the folder is gone, in the containers
//! that `outputFiles` names.
//!
//! ```text
//! a task ─► its folder, without its input files ───┐
//!       └─► or the containers that it stored in ───┴─► pictures and a list (gallery)
//!                                                  └─► one zip (zip)
//! ```

mod folder;
pub mod gallery;
mod input_files;
pub mod preview;
pub mod stored_folder_zip;
pub mod zip;

use self::input_files::InputFiles;
use crate::page_url::{encode, encode_path};
use crate::task_details::task_files::TaskFileEntry;
use crate::task_details::{log_redaction, task_files};
use crate::{PageRequest, ROOT};
use actix_web::http::header::{HeaderMap, HeaderName, HeaderValue};
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use lote_coordinator::api::batch::http_response::BatchResponseBody;
use lote_coordinator::api::batch::operations::Operation;
use lote_coordinator::api::batch::request_context::Query;
use lote_coordinator::api::error::{Code, Error};
use lote_coordinator::api::retries;
use lote_coordinator::auth::rights::Right;
use lote_core::state::TaskRecord;
use lote_core::state::blobs::BlobListEntry;
use lote_shared::chunks::read;
use lote_types::model::{JobKey, TaskId, Timestamp};
use lote_types::spec::stored_job::StoredFolder;
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

/// The path of a task's working directory inside its folder.
const WORKING_DIR: &str = "wd/";
/// Maximum number of files examined per container.
pub const BLOBS_MAX: usize = 10_000;

/// Where a file is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ResultLocation {
    Task {
        job: String,
        task: String,
    },
    Container(String),
    /// The user's folder in which the job runs.
    Folder {
        job: String,
    },
}

/// A result file of a task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResultFile {
    pub location: ResultLocation,
    /// The path in the task's folder or in the container.
    pub path: String,
    pub length: u64,
    /// The file's modification time and mode, if the file is on the task's node.
    pub on_disk: Option<(Timestamp, u32)>,
}

impl ResultFile {
    pub fn new(location: ResultLocation, path: String, length: u64) -> ResultFile {
        ResultFile { location, path, length, on_disk: None }
    }

    /// The file's display name.
    pub fn name(&self) -> &str {
        match self.location {
            ResultLocation::Task { .. } => {
                self.path.strip_prefix(WORKING_DIR).unwrap_or(&self.path)
            }
            ResultLocation::Container(_) | ResultLocation::Folder { .. } => &self.path,
        }
    }

    /// The URL that serves the file's content.
    pub fn url(&self) -> String {
        let path = encode_path(&self.path);
        match &self.location {
            ResultLocation::Task { job, task } => {
                format!("{ROOT}/file/{}/{}/{path}", encode(job), encode(task))
            }
            ResultLocation::Container(container) => {
                format!("{ROOT}/blob/{}/{path}", encode(container))
            }
            ResultLocation::Folder { job } => format!("{ROOT}/folder/{}/{path}", encode(job)),
        }
    }
}

/// A stream of a file's bytes.
pub type FileStream = BoxStream<'static, io::Result<Bytes>>;

/// Opens a file, and returns a byte count and a stream of these bytes. `limit` limits the read to
/// the file's first bytes.
pub async fn open(
    request: &PageRequest,
    location: &ResultLocation,
    path: &str,
    limit: Option<u64>,
) -> Result<(u64, FileStream), Error> {
    let empty = || (0, futures::stream::empty().boxed());
    match location {
        ResultLocation::Task { job, task } => {
            let mut headers = HeaderMap::new();
            if let Some(range) =
                limit.and_then(|limit| HeaderValue::try_from(format!("bytes=0-{}", limit - 1)).ok())
            {
                headers.insert(HeaderName::from_static("ocp-range"), range);
            }

            let is_masked = log_redaction::applies(request, path);
            let query_and_headers = (Query::default(), &headers);
            match request
                .perform_with(
                    Operation::TaskFileGet,
                    &[job, task, path],
                    &Value::Null,
                    query_and_headers,
                )
                .await
            {
                // An empty file rejects every range, so return an empty stream.
                Err(error) if error.code == Code::InvalidRange => Ok(empty()),
                Err(error) => Err(error),
                Ok(response) => match response.body {
                    BatchResponseBody::File { length, bytes } if is_masked => {
                        Ok((length, log_redaction::mask_stream(bytes, 0)))
                    }
                    BatchResponseBody::File { length, bytes } => Ok((length, bytes)),
                    _ => Ok(empty()),
                },
            }
        }
        ResultLocation::Folder { job } => folder::open(request, job, path, limit).await,
        ResultLocation::Container(container)
            if !request.has_container_right(Right::Read, container) =>
        {
            Err(Code::FileNotFound.into())
        }
        ResultLocation::Container(container) => {
            let account = request.visitor.caller.account;
            let find = |cluster: &lote_core::state::Cluster| {
                cluster.blobs().blob(account, container, path).ok().map(|blob| blob.content)
            };
            let content = request.console.api.engine.read(find).ok_or(Code::FileNotFound)?;

            let length = limit.map_or(content.length, |limit| limit.min(content.length));
            let chunks = request.console.blobs.storage.chunks.clone();
            Ok((length, read::stream(chunks, content, 0..length).map_err(io::Error::other).boxed()))
        }
    }
}

/// Returns the folder that has a stored job's results, or `None` for any other job. A resumed job
/// may have results that none of its remaining tasks made, so only the folder is complete.
fn stored_job_folder(request: &PageRequest, job: JobKey) -> Option<StoredFolder> {
    request.console.api.engine.read(|cluster| {
        retries::parts(cluster, job).next_back()?.spec.stored.as_ref()?.results.clone()
    })
}

/// Locations in which several tasks of a job may have stored files, each as a container and a name
/// prefix.
pub type SharedFolders = BTreeSet<(String, String)>;

/// The result files that were found for a task.
#[derive(Debug, Default)]
pub struct TaskResults {
    pub files: Vec<ResultFile>,
    pub has_more: bool,
    /// Whether the place with the files was too large to be searched completely.
    pub is_cut: bool,
    /// Places where this task and other tasks have stored files. Which task stored which file is
    /// not known.
    pub shared: SharedFolders,
}

/// The time span in which one or more tasks ran.
#[derive(Debug, Clone, Copy)]
pub struct RunSpan {
    pub from: Timestamp,
    pub until: Timestamp,
}

impl RunSpan {
    /// The time in which a task stored its files; `None` until it has ended. Blobs are dated by the
    /// leader's clock, so the span ends when the leader recorded the task's end. The host's own end
    /// time may be earlier, because its clock lags by the network's delay.
    fn from_task(task: &TaskRecord) -> Option<RunSpan> {
        task.started
            .zip(task.ended)
            .map(|(from, ended)| RunSpan { from, until: ended.max(task.state_changed) })
    }

    /// Merges two spans: from the earlier start to the later end.
    fn merge(self, other: RunSpan) -> RunSpan {
        RunSpan { from: self.from.min(other.from), until: self.until.max(other.until) }
    }
}

/// Finds the result files of the tasks of a job and its retries.
pub struct ResultFinder<'a> {
    request: &'a PageRequest,
    job: &'a str,
    /// The id of each run, or why the visitor may not read it.
    runs: BTreeMap<JobKey, Result<String, Error>>,
    /// Two sample tasks of the job. If a task stores into the same folder as a sample, all tasks
    /// share that folder.
    sample_tasks: Vec<TaskId>,
    /// Caches the input files, keyed by the tasks' `resourceFiles`.
    input_cache: Mutex<BTreeMap<String, Arc<InputFiles>>>,
}

impl<'a> ResultFinder<'a> {
    pub fn new(request: &'a PageRequest, job: &'a str, key: JobKey) -> ResultFinder<'a> {
        let engine = &request.console.api.engine;
        let sample_tasks = engine.read(|cluster| {
            cluster.tasks_of(key, None).take(2).map(|task| task.id.clone()).collect()
        });

        let ids: Vec<(JobKey, String)> = engine
            .read(|cluster| cluster.runs(key).map(|run| (run.key, run.id.to_string())).collect());
        let runs =
            ids.into_iter().map(|(run, id)| (run, request.check(Right::Read, &id).map(|()| id)));
        ResultFinder {
            request,
            job,
            runs: runs.collect(),
            sample_tasks,
            input_cache: Mutex::default(),
        }
    }

    /// The id of one of the job's runs, if the visitor may read that run.
    pub fn run_id(&self, run: JobKey) -> Result<&str, Error> {
        self.runs.get(&run).ok_or(Code::JobNotFound)?.as_deref().map_err(Error::clone)
    }

    async fn spec(&self, run: &str, task: &str) -> Result<Value, Error> {
        self.request.perform(Operation::TaskGet, &[run, task], &Value::Null).await
    }

    /// Finds the result files of a task of `run` that ran during `run_span`. Stops soon after
    /// `limit` files.
    pub async fn find(
        &self,
        run: JobKey,
        task: &str,
        run_span: RunSpan,
        limit: usize,
    ) -> Result<TaskResults, Error> {
        let run = self.run_id(run)?;
        let listed = match task_files::list(self.request, run, task, WORKING_DIR, limit).await {
            // The list is also empty if the task's whole folder is gone, so check for that.
            Ok((files, _)) if files.is_empty() => {
                task_files::list(self.request, run, task, "", 1).await.map(|_| (Vec::new(), false))
            }
            listed => listed,
        };

        match listed {
            Ok((files, _)) if files.is_empty() => Ok(TaskResults::default()),
            Ok((files, has_more)) => {
                let spec = self.spec(run, task).await?;
                let inputs = self.input_files(&spec["resourceFiles"]);
                let location = ResultLocation::Task { job: run.to_owned(), task: task.to_owned() };
                let to_result = |file: TaskFileEntry| ResultFile {
                    location: location.clone(),
                    path: file.name,
                    length: file.length,
                    on_disk: file.on_disk,
                };
                let files = files.into_iter().map(to_result).collect();
                let files = inputs.remove_unchanged(self.request, files).await;
                Ok(TaskResults { files, has_more, ..TaskResults::default() })
            }
            Err(error) => {
                let stored = self.find_stored(task, &self.spec(run, task).await?, run_span).await?;
                let is_empty =
                    stored.files.is_empty() && stored.shared.is_empty() && !stored.is_cut;
                if is_empty { Err(error) } else { Ok(stored) }
            }
        }
    }

    fn input_files(&self, resource_files: &Value) -> Arc<InputFiles> {
        let key = resource_files.to_string();
        if let Some(cached) = self.input_cache.lock().get(&key) {
            return Arc::clone(cached);
        }

        let inputs = Arc::new(InputFiles::of(self.request, resource_files));
        self.input_cache.lock().insert(key, Arc::clone(&inputs));
        inputs
    }

    async fn find_stored(
        &self,
        task: &str,
        spec: &Value,
        run_span: RunSpan,
    ) -> Result<TaskResults, Error> {
        let outputs = destinations(self.request, &spec["outputFiles"]);
        let mut found = TaskResults::default();
        if outputs.is_empty() {
            return Ok(found);
        }

        let sample_outputs = match self.sample_tasks.iter().find(|other| other.as_str() != task) {
            Some(other) => {
                let sample = self.spec(self.job, other.as_str()).await?;
                destinations(self.request, &sample["outputFiles"])
            }
            None => BTreeSet::new(),
        };
        for output in outputs {
            if output.is_folder && sample_outputs.contains(&output) {
                found.shared.insert((output.container, output.path));
                continue;
            }

            let listed =
                list_stored_blobs(self.request, &output.container, &output.path, Some(run_span));
            // A single blob is the first of those that have its name as their prefix.
            found.is_cut |= listed.is_cut && output.is_folder;
            let files = listed
                .blobs
                .into_iter()
                .filter(|(name, _)| output.is_folder || *name == output.path);
            found.files.extend(files.map(|(path, length)| {
                let location = ResultLocation::Container(output.container.clone());
                ResultFile::new(location, path, length)
            }));
        }

        Ok(found)
    }
}

/// Where a task stores its output: either a single blob, or a folder of blobs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct OutputDestination {
    container: String,
    path: String,
    is_folder: bool,
}

/// The output destinations that are in the account's own storage.
fn destinations(request: &PageRequest, outputs: &Value) -> BTreeSet<OutputDestination> {
    let destination = |output: &Value| {
        let container = &output["destination"]["container"];
        let path = container["path"].as_str().unwrap_or_default();
        let container_name = own_container(request, container["containerUrl"].as_str()?)?;
        let (path, is_folder) = blob_path(output["filePattern"].as_str()?, path);
        Some(OutputDestination { container: container_name, path, is_folder })
    };
    outputs.as_array().into_iter().flatten().filter_map(destination).collect()
}

/// Returns an output file's blob name and `false`, or the name prefix of several blobs and `true`.
fn blob_path(pattern: &str, path: &str) -> (String, bool) {
    let is_folder = pattern.contains(['*', '?', '[']) || path.ends_with('/');
    match (path.trim_matches('/'), is_folder) {
        ("", false) => (pattern.rsplit('/').next().unwrap_or_default().to_owned(), false),
        ("", true) => (String::new(), true),
        (path, false) => (path.to_owned(), false),
        (path, true) => (format!("{path}/"), true),
    }
}

fn own_container(request: &PageRequest, url: &str) -> Option<String> {
    let (account, container, _) = request.console.status.inputs.resolve_url(url)?;
    (account == request.visitor.caller.account).then_some(container)
}

/// The names and lengths of some blobs.
#[derive(Debug, Default)]
pub struct BlobListing {
    pub blobs: Vec<(String, u64)>,
    /// Whether more than [`BLOBS_MAX`] blobs have the prefix. The others were not examined.
    pub is_cut: bool,
}

/// Lists the blobs with `prefix` that were written during `written`.
pub fn list_stored_blobs(
    request: &PageRequest,
    container: &str,
    prefix: &str,
    written: Option<RunSpan>,
) -> BlobListing {
    if !request.has_container_right(Right::Read, container) {
        return BlobListing::default();
    }

    let is_in_span = |at: Timestamp| written.is_none_or(|span| span.from <= at && at <= span.until);
    request.console.api.engine.read(|cluster| {
        let account = request.visitor.caller.account;
        let page = cluster.blobs().list_blobs(account, container, prefix, None, "", BLOBS_MAX);
        let blob = |item: BlobListEntry| match item {
            BlobListEntry::Blob(name, blob) if is_in_span(blob.version.modified) => {
                Some((name.to_owned(), blob.content.length))
            }
            _ => None,
        };
        let Ok(page) = page else { return BlobListing::default() };
        BlobListing {
            is_cut: page.next.is_some(),
            blobs: page.items.into_iter().filter_map(blob).collect(),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_belongs_to_its_task_though_the_clock_of_its_host_lags() {
        use lote_core::state::Action;
        use lote_core::state::testing::{World, exited};
        use lote_types::protocol::host::{AttemptEnd, AttemptReport};
        let mut w = World::new();
        w.pool("p", 1, 1);
        w.job("j", "p");
        let node = w.nodes("p")[0];
        let task = w.task("j", "t");
        let attempt = w.run(node, task);
        assert!(RunSpan::from_task(w.record(task)).is_none());
        let end = Some(AttemptEnd { at: w.now.plus_ms(50), outcome: exited(0) });
        w.pass_ms(80);
        let stored = w.now;
        w.ok(Action::Report {
            node,
            attempts: vec![AttemptReport { attempt, started: None, end }],
        });
        assert!(
            RunSpan::from_task(w.record(task))
                .is_some_and(|span| span.from <= stored && stored <= span.until)
        );
    }

    #[test]
    fn outputs_have_names_or_folders() {
        let path = |pattern, path| blob_path(pattern, path);
        assert_eq!(path("out/a.png", ""), ("a.png".to_owned(), false));
        assert_eq!(path("out/a.png", "frames/7.png"), ("frames/7.png".to_owned(), false));
        assert_eq!(path("out/a.png", "frames/"), ("frames/".to_owned(), true));
        assert_eq!(path("*.png", "/frames"), ("frames/".to_owned(), true));
        assert_eq!(path("**/*", ""), (String::new(), true));
    }
}
