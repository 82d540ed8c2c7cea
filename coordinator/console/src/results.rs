//! Finds the result files of tasks: in a task's folder or, if the folder is gone, in the containers
//! that `outputFiles` names.
//!
//! ```text
//! a task ─► its folder, without its input files ───┐
//!       └─► or the containers that it stored in ───┴─► a sheet of pictures and a list (sheet)
//!                                                  └─► one zip (zip)
//! ```

pub mod look;
pub mod sheet;
pub mod zip;

use super::address::{encoded, path};
use super::files::{self, Listed};
use super::{PageRequest, ROOT};
use actix_web::http::header::{HeaderMap, HeaderName, HeaderValue};
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use lote_coordinator::api::batch::call::Query;
use lote_coordinator::api::batch::errors::{Code, Error};
use lote_coordinator::api::batch::operations::Operation;
use lote_coordinator::api::batch::response::Body;
use lote_coordinator::auth::rights::Right;
use lote_core::state::TaskRecord;
use lote_core::state::blobs::Item;
use lote_shared::chunks::read;
use lote_types::model::{JobKey, TaskId, Timestamp};
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

/// The path of a task's working directory inside its folder.
const WORKING: &str = "wd/";
/// Maximum number of files examined per container.
const BLOBS_MAX: usize = 10_000;

/// Where a file is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ResultLocation {
    Task { job: String, task: String },
    Container(String),
}

/// A result file of a task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Made {
    pub place: ResultLocation,
    /// The path in the task's folder or in the container.
    pub path: String,
    pub length: u64,
    /// The file's modification time and mode, if the file is on the task's node.
    pub on_disk: Option<(Timestamp, u32)>,
}

impl Made {
    pub fn new(place: ResultLocation, path: String, length: u64) -> Made {
        Made { place, path, length, on_disk: None }
    }

    /// The file's display name.
    pub fn name(&self) -> &str {
        self.path.strip_prefix(WORKING).unwrap_or(&self.path)
    }

    /// The URL that serves the file's content.
    pub fn url(&self) -> String {
        let path = path(&self.path);
        match &self.place {
            ResultLocation::Task { job, task } => {
                format!("{ROOT}/file/{}/{}/{path}", encoded(job), encoded(task))
            }
            ResultLocation::Container(container) => {
                format!("{ROOT}/blob/{}/{path}", encoded(container))
            }
        }
    }
}

/// A stream of a file's bytes.
pub type Pieces = BoxStream<'static, io::Result<Bytes>>;

/// Opens a file, and returns a byte count and a stream of these bytes. `most` limits the read to
/// the file's first bytes.
pub async fn open(
    ask: &PageRequest,
    place: &ResultLocation,
    path: &str,
    most: Option<u64>,
) -> Result<(u64, Pieces), Error> {
    let nothing = || (0, futures::stream::empty().boxed());
    match place {
        ResultLocation::Task { job, task } => {
            let mut headers = HeaderMap::new();
            if let Some(range) =
                most.and_then(|most| HeaderValue::try_from(format!("bytes=0-{}", most - 1)).ok())
            {
                headers.insert(HeaderName::from_static("ocp-range"), range);
            }

            let with = (Query::default(), &headers);
            match ask
                .perform_with(Operation::TaskFileGet, &[job, task, path], &Value::Null, with)
                .await
            {
                // An empty file rejects every range, so return an empty stream.
                Err(error) if error.code == Code::InvalidRange => Ok(nothing()),
                Err(error) => Err(error),
                Ok(answer) => match answer.body {
                    Body::File { length, bytes } => Ok((length, bytes)),
                    _ => Ok(nothing()),
                },
            }
        }
        ResultLocation::Container(container) if !ask.has_container(Right::Read, container) => {
            Err(Code::FileNotFound.into())
        }
        ResultLocation::Container(container) => {
            let account = ask.visitor.caller.account;
            let find = |cluster: &lote_core::state::Cluster| {
                cluster.blobs().blob(account, container, path).ok().map(|blob| blob.content)
            };
            let content = ask.console.api.engine.read(find).ok_or(Code::FileNotFound)?;

            let length = most.map_or(content.length, |most| most.min(content.length));
            let chunks = ask.console.blobs.storage.chunks.clone();
            Ok((length, read::stream(chunks, content, 0..length).map_err(io::Error::other).boxed()))
        }
    }
}

/// Locations in which several tasks of a job may have stored files, each as a container and a name
/// prefix.
pub type Shared = BTreeSet<(String, String)>;

/// The result files that were found for a task.
#[derive(Debug, Default)]
pub struct TaskResults {
    pub files: Vec<Made>,
    pub has_more: bool,
    /// Places where this task and other tasks have stored files. Which task stored which file is
    /// not known.
    pub shared: Shared,
}

/// The time span in which one or more tasks ran.
#[derive(Debug, Clone, Copy)]
pub struct Span {
    pub from: Timestamp,
    pub until: Timestamp,
}

impl Span {
    /// The time in which a task stored its files; `None` until it has ended. Blobs are dated by the
    /// leader's clock, so the span ends when the leader recorded the task's end. The host's own end
    /// time may be earlier, because its clock lags by the network's delay.
    fn of(task: &TaskRecord) -> Option<Span> {
        task.started
            .zip(task.ended)
            .map(|(from, ended)| Span { from, until: ended.max(task.state_changed) })
    }

    /// Merges two spans: from the earlier start to the later end.
    fn with(self, other: Span) -> Span {
        Span { from: self.from.min(other.from), until: self.until.max(other.until) }
    }
}

/// Finds the result files of a job's tasks.
pub struct Finder<'a> {
    ask: &'a PageRequest,
    job: &'a str,
    /// Two sample tasks of the job. If a task stores into the same folder as a sample, all tasks
    /// share that folder.
    some: Vec<TaskId>,
    /// Caches the names and lengths of input files, keyed by the tasks' `resourceFiles`.
    given: Mutex<BTreeMap<String, Arc<BTreeMap<String, u64>>>>,
}

impl<'a> Finder<'a> {
    pub fn new(ask: &'a PageRequest, job: &'a str, key: JobKey) -> Finder<'a> {
        let some = ask.console.api.engine.read(|cluster| {
            cluster.tasks_of(key, None).take(2).map(|task| task.id.clone()).collect()
        });
        Finder { ask, job, some, given: Mutex::default() }
    }

    async fn spec(&self, task: &str) -> Result<Value, Error> {
        self.ask.perform(Operation::TaskGet, &[self.job, task], &Value::Null).await
    }

    /// Finds the result files of a task that ran during `ran`. Stops soon after `most` files.
    pub async fn find(&self, task: &str, ran: Span, most: usize) -> Result<TaskResults, Error> {
        let listed = match files::list(self.ask, (self.job, task), WORKING, most).await {
            // The list is also empty if the task's whole folder is gone, so check for that.
            Ok((files, _)) if files.is_empty() => {
                files::list(self.ask, (self.job, task), "", 1).await.map(|_| (Vec::new(), false))
            }
            listed => listed,
        };

        match listed {
            Ok((files, _)) if files.is_empty() => Ok(TaskResults::default()),
            Ok((files, has_more)) => {
                let spec = self.spec(task).await?;
                let given = self.given(&spec["resourceFiles"]);
                let is_given = |file: &Listed| {
                    let name = file.name.strip_prefix(WORKING).unwrap_or(&file.name);
                    given.get(name) == Some(&file.length)
                };

                let place =
                    ResultLocation::Task { job: self.job.to_owned(), task: task.to_owned() };
                let made = |file: Listed| Made {
                    place: place.clone(),
                    path: file.name,
                    length: file.length,
                    on_disk: file.on_disk,
                };
                let files = files.into_iter().filter(|file| !is_given(file)).map(made).collect();
                Ok(TaskResults { files, has_more, shared: Shared::new() })
            }
            Err(error) => {
                let stored = self.stored(task, &self.spec(task).await?, ran).await?;
                let is_nothing = stored.files.is_empty() && stored.shared.is_empty();
                if is_nothing { Err(error) } else { Ok(stored) }
            }
        }
    }

    /// Returns the names and lengths of the input files from the account's own storage. A different
    /// length shows that a task changed a file.
    fn given(&self, files: &Value) -> Arc<BTreeMap<String, u64>> {
        let key = files.to_string();
        if let Some(known) = self.given.lock().get(&key) {
            return Arc::clone(known);
        }

        let mut given = BTreeMap::new();
        for file in files.as_array().into_iter().flatten() {
            let text = |name: &str| file[name].as_str().unwrap_or_default();
            let to = text("filePath").trim_matches('/');
            let url = text("storageContainerUrl");
            let container = match text("autoStorageContainerName") {
                "" => own_container(self.ask, url),
                name => Some(name.to_owned()),
            };

            let folder = if to.is_empty() { String::new() } else { format!("{to}/") };
            let blobs =
                container.map(|container| stored(self.ask, &container, text("blobPrefix"), None));
            for (name, length) in blobs.into_iter().flatten() {
                given.insert(format!("{folder}{name}"), length);
            }

            let blob = self.ask.console.watch.inputs.named(text("httpUrl"));
            let length = blob.and_then(|(account, container, name)| {
                let own = (account == self.ask.visitor.caller.account).then_some(container)?;
                stored(self.ask, &own, &name, None).into_iter().find(|(found, _)| *found == name)
            });
            given.extend(length.map(|(_, length)| (to.to_owned(), length)));
        }

        let given = Arc::new(given);
        self.given.lock().insert(key, Arc::clone(&given));
        given
    }

    async fn stored(&self, task: &str, spec: &Value, ran: Span) -> Result<TaskResults, Error> {
        let outputs = destinations(self.ask, &spec["outputFiles"]);
        let mut found = TaskResults::default();
        if outputs.is_empty() {
            return Ok(found);
        }

        let others = match self.some.iter().find(|other| other.as_str() != task) {
            Some(other) => destinations(self.ask, &self.spec(other.as_str()).await?["outputFiles"]),
            None => BTreeSet::new(),
        };
        for output in outputs {
            if output.is_folder && others.contains(&output) {
                found.shared.insert((output.container, output.path));
                continue;
            }

            let files = stored(self.ask, &output.container, &output.path, Some(ran)).into_iter();
            let files = files.filter(|(name, _)| output.is_folder || *name == output.path);
            found.files.extend(files.map(|(path, length)| {
                let place = ResultLocation::Container(output.container.clone());
                Made::new(place, path, length)
            }));
        }

        Ok(found)
    }
}

/// Where a task stores its output: either a single blob, or a folder of blobs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Destination {
    container: String,
    path: String,
    is_folder: bool,
}

/// The output destinations that are in the account's own storage.
fn destinations(ask: &PageRequest, outputs: &Value) -> BTreeSet<Destination> {
    let destination = |output: &Value| {
        let container = &output["destination"]["container"];
        let path = container["path"].as_str().unwrap_or_default();
        let named = own_container(ask, container["containerUrl"].as_str()?)?;
        let (path, is_folder) = blob_path(output["filePattern"].as_str()?, path);
        Some(Destination { container: named, path, is_folder })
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

fn own_container(ask: &PageRequest, url: &str) -> Option<String> {
    let (account, container, _) = ask.console.watch.inputs.named(url)?;
    (account == ask.visitor.caller.account).then_some(container)
}

/// Names and lengths of the blobs with `prefix` that were written during `written`.
pub fn stored(
    ask: &PageRequest,
    container: &str,
    prefix: &str,
    written: Option<Span>,
) -> Vec<(String, u64)> {
    if !ask.has_container(Right::Read, container) {
        return Vec::new();
    }

    let is_then = |at: Timestamp| written.is_none_or(|span| span.from <= at && at <= span.until);
    ask.console.api.engine.read(|cluster| {
        let account = ask.visitor.caller.account;
        let page = cluster.blobs().list_blobs(account, container, prefix, None, "", BLOBS_MAX);
        let blob = |item: Item| match item {
            Item::Blob(name, blob) if is_then(blob.version.modified) => {
                Some((name.to_owned(), blob.content.length))
            }
            _ => None,
        };
        page.map(|page| page.items.into_iter().filter_map(blob).collect()).unwrap_or_default()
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
        assert!(Span::of(w.record(task)).is_none());
        let end = Some(AttemptEnd { at: w.now.plus_ms(50), outcome: exited(0) });
        w.pass_ms(80);
        let stored = w.now;
        w.ok(Action::Report {
            node,
            attempts: vec![AttemptReport { attempt, started: None, end }],
        });
        assert!(
            Span::of(w.record(task))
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
