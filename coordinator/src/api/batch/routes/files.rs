//! Files of tasks and nodes (`files-and-storage.md` §7). Both are files below a directory of some
//! node; only the directory differs. If a task's node does not answer, the output that it has
//! stored in the cluster is read instead.

use super::{field, list_response};
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::http_response::{BatchResponse, BatchResponseBody, row};
use crate::api::batch::lookup;
use crate::api::batch::request_context::BatchCall;
use crate::api::batch::requests::common::stays_inside;
use crate::api::batch::responses::file as answers;
use crate::api::odata::{FilterField, FilterFieldKind, FilterOperators};
use crate::auth::rights::{Right, is_allowed};
use crate::node_files::host_requests::NodeFileListRequest;
use crate::node_files::host_requests::{NodeFileAccess, NodeFileContent};
use crate::node_files::{ArchivedFiles, StoredLog};
use futures::StreamExt;
use lote_core::state::{Cluster, TaskPlace};
use lote_types::model::{
    AttemptRef, NodeKey, OldOutput, TaskConstraints, TaskState, task_directory,
};
use lote_types::protocol::files::{
    AttemptRecord, Error as FileError, NodeFileEntry, NodeFileProperties,
};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::sync::Arc;

const FILTER_FIELDS: [FilterField; 1] =
    [field("name", FilterFieldKind::Text, FilterOperators::Prefix)];
/// The characters that are percent-encoded in a file's URL.
const PATH_ENCODE_SET: AsciiSet =
    NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/');
/// The characters that are percent-encoded in a header that carries a URL.
const HEADER_ENCODE_SET: AsciiSet =
    NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// The node and directory that hold the requested files.
#[derive(Debug)]
pub struct FileLocation {
    node: NodeKey,
    /// The attempt that the directory belongs to; `None` for the files of a node.
    attempt: Option<AttemptRef>,
    /// The directory, relative to the node's root; empty for the root itself.
    directory: String,
    /// URL of the file operations of this task or node.
    url: String,
    /// Whether the retention time of the task has passed.
    is_retention_over: bool,
    /// Whether the task's directory may have been deleted to make room.
    is_old: bool,
    /// The file path that the client requested; empty for list requests.
    path: String,
}

/// Locates a task's files: the directory of its latest attempt.
pub async fn locate_for_task(call: &BatchCall<'_>) -> Result<FileLocation, Error> {
    let find_task = |cluster: &Cluster| {
        let task = lookup::task(cluster, call.account, call.parameter(0), call.parameter(1))?;
        match cluster.ran_in(task.record.key) {
            None => Ok(task),
            Some(warm_task) => Err(Error::new(Code::TaskFilesUnavailable)
                .because(format!("The call ran in task {}, which has its output.", warm_task.id))),
        }
    };
    let task = call.read(find_task).await??;

    let is_completed = matches!(task.record.place, TaskPlace::Completed { .. });
    // Fall back to the last assigned node: a task that was terminated right after starting may
    // never have reported its start.
    let last_node = task.record.last_node.filter(|_| is_completed);
    let node = task
        .place
        .as_ref()
        .and_then(|node| node.key)
        .or(last_node)
        .ok_or_else(|| no_node_error(task.record.state()))?;

    let ended = task.record.ended.filter(|_| is_completed);
    let retention_ms = task.record.constraints.retention.as_limit_ms();
    let has_expired = |ended: lote_types::model::Timestamp| {
        retention_ms.is_some_and(|ms| ended.plus_ms(ms) < call.now)
    };
    let is_old = TaskConstraints::WHILE_THERE_IS_ROOM.contains(&task.record.constraints.retention)
        && ended.is_some_and(|ended| OldOutput::if_old(false, ended, call.now).is_some());

    Ok(FileLocation {
        node,
        is_old,
        attempt: Some(task.record.attempt_ref()),
        directory: task_directory(&task.job, &task.record.id),
        url: format!("{}/jobs/{}/tasks/{}/files", call.base, task.job, task.record.id),
        is_retention_over: ended.is_some_and(has_expired),
        path: normalise_path(call.parameter(2))?,
    })
}

/// The error for the files of a task that is on no node.
fn no_node_error(state: TaskState) -> Error {
    let error = Error::new(Code::TaskFilesUnavailable);
    if state != TaskState::Active {
        return error;
    }

    // These are Azure's words. Programs look for them to decide whether to wait.
    let reason =
        "The files of the specified task cannot be accessed as the task state is still active";
    error.because(format!("{reason}.")).with("Reason", reason)
}

/// Locates a node's files: its root directory.
pub async fn locate_for_node(call: &BatchCall<'_>) -> Result<FileLocation, Error> {
    let find_node = |cluster: &Cluster| {
        let (pool, node) =
            lookup::node_record(cluster, call.account, call.parameter(0), call.parameter(1))?;
        let url = super::super::responses::node::url(&call.base, pool.id.as_str(), &node.id);
        Ok::<_, Error>((node.key, format!("{url}/files")))
    };
    let (node, url) = call.read(find_node).await??;

    let path = normalise_path(call.parameter(2))?;
    Ok(FileLocation {
        node,
        attempt: None,
        directory: String::new(),
        url,
        is_retention_over: false,
        is_old: false,
        path,
    })
}

/// Collapses repeated slashes, and refuses a path that leaves its directory. The result is empty
/// for the directory itself. Backslashes are kept, because a file name may contain them.
fn normalise_path(requested: &str) -> Result<String, Error> {
    if !stays_inside(requested.trim_start_matches(['/', '\\'])) {
        return Err(
            Error::new(Code::InvalidUri).because("The path of a file must not contain `..`.")
        );
    }

    let path = collapse_separators(requested, &['/']);
    Ok(if path.chars().all(|c| c == '\\') { String::new() } else { path })
}

fn collapse_separators(path: &str, separators: &[char]) -> String {
    let parts = path.split(separators).filter(|part| !part.is_empty() && *part != ".");
    parts.collect::<Vec<_>>().join("/")
}

/// Sharing a job does not share its project, so only a caller who does not depend on the sharing
/// gets the files that equal the project's.
fn files_for_caller(call: &BatchCall<'_>) -> Arc<dyn NodeFileAccess> {
    let files = &call.api.files;
    let has_owners_right = is_allowed(&call.who, Right::Read, call.subject.owner.as_ref(), false);

    let for_owner = if has_owners_right { files.for_owner() } else { None };
    for_owner.unwrap_or_else(|| Arc::clone(files))
}

impl FileLocation {
    /// The requested file's path below the node's root. The base directory itself does not count as
    /// a file.
    fn requested_file(&self) -> Result<String, Error> {
        if self.path.is_empty() {
            return Err(Code::FileNotFound.into());
        }
        Ok(self.path_from_root(&self.path))
    }

    /// Calls `with_file` for the requested file. If no file has that exact name, treats backslashes
    /// as the directory separators of a Windows client.
    async fn ask<T>(
        &self,
        with_file: impl AsyncFn(String) -> Result<T, FileError>,
    ) -> Result<T, Error> {
        let result = match with_file(self.requested_file()?).await {
            Err(FileError::NotFound) if self.path.contains('\\') => {
                with_file(self.path_from_root(&collapse_separators(&self.path, &['/', '\\']))).await
            }
            result => result,
        };
        result.map_err(|error| self.to_api_error(error))
    }

    async fn stat(&self, call: &BatchCall<'_>) -> Result<NodeFileProperties, Error> {
        let files = files_for_caller(call);
        let on_node = self.ask(async |path| files.stat(self.node, &path).await).await;
        match self.or_archived(call, on_node, |archived| archived.stat(&self.path)).await {
            Err(error) => Ok(self.stored_log(call, &self.path, error).await?.properties()),
            properties => properties,
        }
    }

    async fn read(
        &self,
        call: &BatchCall<'_>,
        start: u64,
        end: Option<u64>,
    ) -> Result<NodeFileContent, Error> {
        let files = files_for_caller(call);
        let on_node = self.ask(async |path| files.read(self.node, &path, start, end).await).await;
        let read_archived = |archived: ArchivedFiles| archived.read(&self.path, start, end);
        match self.or_archived(call, on_node, read_archived).await {
            Err(error) => {
                let log = self.stored_log(call, &self.path, error).await?;
                log.read(start, end).map_err(|error| self.to_api_error(error))
            }
            content => content,
        }
    }

    /// Returns the node's answer, or else that of its archives if the node is gone or silent.
    async fn or_archived<T>(
        &self,
        call: &BatchCall<'_>,
        on_node: Result<T, Error>,
        answer: impl FnOnce(ArchivedFiles) -> Result<T, FileError>,
    ) -> Result<T, Error> {
        let is_unavailable = matches!(&on_node, Err(e) if e.code == Code::TaskFilesUnavailable);
        let Some(attempt) = self.attempt.filter(|_| is_unavailable && !self.is_retention_over)
        else {
            return on_node;
        };

        let archived = files_for_caller(call).archived_files(self.node, attempt).await;
        archived.and_then(answer).map_err(|error| self.stored_output_error(error))
    }

    /// The stored log `name`, for a request that the node has failed with `node_error`. Returns
    /// that error if the node did answer, or has stored no such log.
    async fn stored_log(
        &self,
        call: &BatchCall<'_>,
        name: &str,
        node_error: Error,
    ) -> Result<StoredLog, Error> {
        let log = self.attempt.zip(AttemptRecord::from_log_name(name));
        let Some((attempt, record)) = log else { return Err(node_error) };
        if node_error.code != Code::TaskFilesUnavailable || self.is_retention_over {
            return Err(node_error);
        }

        call.api.files.stored_log(attempt, record).await.map_err(|error| match error {
            FileError::NotFound => node_error,
            error => self.stored_output_error(error),
        })
    }

    /// Converts an error of the cluster's copy of the output, which refuses only what it has lost.
    fn stored_output_error(&self, error: FileError) -> Error {
        match error {
            FileError::Refused(loss) => Error::new(Code::TaskFilesUnavailable).because(loss),
            error => self.to_api_error(error),
        }
    }

    /// Converts `path` into a path relative to the node's root.
    fn path_from_root(&self, path: &str) -> String {
        match (self.directory.is_empty(), path.is_empty()) {
            (true, _) => path.to_owned(),
            (false, true) => self.directory.clone(),
            (false, false) => format!("{}/{path}", self.directory),
        }
    }

    fn file_url(&self, path: &str) -> String {
        format!("{}/{}", self.url, utf8_percent_encode(path, &PATH_ENCODE_SET))
    }

    fn to_api_error(&self, error: FileError) -> Error {
        match error {
            FileError::NotFound if self.is_retention_over => Code::TaskFilesCleanedup.into(),
            FileError::NotFound
                if self.is_old && AttemptRecord::from_log_name(&self.path).is_some() =>
            {
                Code::TaskFilesCleanedup.into()
            }
            FileError::NotFound => Code::FileNotFound.into(),
            FileError::NodeUnavailable if self.directory.is_empty() => {
                Error::new(Code::OperationNotValidOnNode).because("The node is not responding.")
            }
            FileError::NodeUnavailable => Code::TaskFilesUnavailable.into(),
            FileError::NotEmpty => Error::new(Code::OperationInvalidForCurrentState).because(
                "The directory is not empty; set recursive=true to delete it with its contents.",
            ),
            FileError::InvalidRange { length } => {
                Error::new(Code::InvalidRange).with("ContentLength", length.to_string())
            }
            FileError::OutsideRoot => {
                Error::new(Code::InvalidUri).because("The path is outside the node's directory.")
            }
            FileError::Io(why) | FileError::Refused(why) => {
                tracing::warn!(
                    node = %self.node,
                    %why,
                    "a request failed, because a node could not read the requested file"
                );
                Error::new(Code::InternalError).because("The node could not read the file.")
            }
            FileError::Removed(file) => Error::new(Code::FileNotFound).because(format!(
                "The node removed this file to make room, because it was a copy of the stored file \
                 `{}`, which has been replaced or deleted.",
                file.blob
            )),
            // A file request never involves a login.
            FileError::LoginExists | FileError::LoginNotFound => Code::InternalError.into(),
        }
    }

    /// Adds the response headers that describe a file.
    fn add_file_headers(
        &self,
        response: BatchResponse,
        properties: &NodeFileProperties,
    ) -> BatchResponse {
        let encoded =
            utf8_percent_encode(&self.file_url(&self.path), &HEADER_ENCODE_SET).to_string();
        response
            .header("last-modified", properties.modified.to_http_date())
            // Send the modification time: Linux does not report a creation time, but .NET clients
            // fail without this header.
            .header("ocp-creation-time", properties.modified.to_http_date())
            .header("etag", format!("0x{:X}{:X}", properties.modified.0, properties.length))
            .header(
                "ocp-batch-file-isdirectory",
                if properties.directory { "True" } else { "False" },
            )
            .header("ocp-batch-file-mode", answers::mode_text(properties.mode))
            .header("ocp-batch-file-url", encoded)
            .header("content-type", answers::CONTENT_TYPE)
    }
}

/// A byte range: a start with an exclusive end, or a number of bytes at the end of the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RequestedFileRange {
    From(u64, Option<u64>),
    Last(u64),
}

/// Parses the header `ocp-range: bytes=a-b`, whose bounds are inclusive.
fn requested_range(call: &BatchCall) -> Result<Option<RequestedFileRange>, Error> {
    let Some(text) = call.headers.get("ocp-range").and_then(|value| value.to_str().ok()) else {
        return Ok(None);
    };
    parse_range(text)
        .map(Some)
        .ok_or_else(|| Error::new(Code::InvalidRange).with("HeaderValue", text))
}

fn parse_range(text: &str) -> Option<RequestedFileRange> {
    let (unit, range) = text.trim().split_once('=')?;
    let (first, last) = range.split_once('-')?;
    if !unit.trim().eq_ignore_ascii_case("bytes") {
        return None;
    }

    match (first.trim(), last.trim()) {
        ("", last) => last.parse().ok().filter(|count| *count > 0).map(RequestedFileRange::Last),
        (first, "") => Some(RequestedFileRange::From(first.parse().ok()?, None)),
        (first, last) => {
            let first: u64 = first.parse().ok()?;
            let last: u64 = last.parse().ok()?;
            (first <= last).then(|| RequestedFileRange::From(first, Some(last.saturating_add(1))))
        }
    }
}

/// Checks the two date conditions of a file read. An unmet condition gives 304 or 412.
fn check_dates(call: &BatchCall, properties: &NodeFileProperties) -> Result<(), Error> {
    let condition = call.condition()?;
    let seconds = |time: lote_types::model::Timestamp| time.0 / 1000;
    let modified = seconds(properties.modified);
    if condition.if_modified_since.is_some_and(|since| modified <= seconds(since)) {
        return Err(Error::not_modified());
    }
    if condition.if_unmodified_since.is_some_and(|since| modified > seconds(since)) {
        return Err(Code::ConditionNotMet.into());
    }
    Ok(())
}

/// Streams a file. The status is 200 even for a range (`batch-wire.md` §5).
pub async fn get(call: &BatchCall<'_>, location: &FileLocation) -> Result<BatchResponse, Error> {
    let requested = requested_range(call)?;
    let (start, end) = match requested {
        None => (0, None),
        Some(RequestedFileRange::From(start, end)) => (start, end),
        Some(RequestedFileRange::Last(count)) => {
            let properties = location.stat(call).await?;
            (properties.length.saturating_sub(count), None)
        }
    };

    let content = location.read(call, start, end).await?;
    if content.properties.directory {
        return Err(Code::FileNotFound.into());
    }
    check_dates(call, &content.properties)?;

    let body = BatchResponseBody::File { length: content.length, bytes: content.bytes };
    Ok(location.add_file_headers(
        BatchResponse { status: 200, headers: Vec::new(), body },
        &content.properties,
    ))
}

/// Responds with only the file's headers, including its real length.
pub async fn properties(
    call: &BatchCall<'_>,
    location: &FileLocation,
) -> Result<BatchResponse, Error> {
    let properties = location.stat(call).await?;
    check_dates(call, &properties)?;

    let length = if properties.directory { 0 } else { properties.length };
    let body = BatchResponseBody::File { length, bytes: futures::stream::empty().boxed() };
    Ok(location
        .add_file_headers(BatchResponse { status: 200, headers: Vec::new(), body }, &properties))
}

pub async fn delete(call: &BatchCall<'_>, location: &FileLocation) -> Result<BatchResponse, Error> {
    let recursive = call.query.boolean("recursive")?;
    location.ask(async |path| call.api.files.delete(location.node, &path, recursive).await).await?;
    Ok(BatchResponse::empty(200))
}

/// Lists the directory, recursively if requested. A prefix with slashes selects a subdirectory.
pub async fn list(call: &BatchCall<'_>, location: &FileLocation) -> Result<BatchResponse, Error> {
    let limit = call.query.max_results(super::PAGE_MAX)?;
    let cursor = call.query.after()?;
    let recursive = call.query.boolean("recursive")?;
    let filter = call.query.filter(&FILTER_FIELDS)?;

    let prefix = match &filter {
        None => String::new(),
        Some(filter) => {
            filter.only_prefix("name").map(|prefix| prefix.replace('\\', "/")).ok_or_else(|| {
                let reason = "the only supported filter for files is a single startswith(name, …)";
                Error::query(Code::InvalidQueryParameterValue, "$filter", "", reason)
            })?
        }
    };

    if !stays_inside(&prefix) {
        // Return an empty list: no file that this request may list has such a prefix.
        return Ok(list_response(call, "files", &[], None));
    }

    let (subdirectory, prefix) = match prefix.rsplit_once('/') {
        Some((directory, rest)) => (format!("{directory}/"), rest.to_owned()),
        None => (String::new(), prefix),
    };
    let listing = NodeFileListRequest {
        path: location.path_from_root(subdirectory.trim_end_matches('/')),
        prefix: prefix.clone(),
        recursive,
        after: cursor
            .map(|name| name.strip_prefix(&subdirectory).map(str::to_owned).unwrap_or(name)),
        max: u32::try_from(limit).unwrap_or(u32::MAX),
    };

    let on_node = match files_for_caller(call).list(location.node, listing.clone()).await {
        // Return an empty list if the prefix names a missing directory.
        Err(FileError::NotFound) if !subdirectory.is_empty() => Ok((Vec::new(), false)),
        page => page.map_err(|error| location.to_api_error(error)),
    };
    let list_archived = |archived: ArchivedFiles| archived.list(&subdirectory, &listing);
    let (entries, has_more) = match location.or_archived(call, on_node, list_archived).await {
        Ok(page) => page,
        // Without its node, only a log's whole name has a complete answer.
        Err(error) => {
            let name = format!("{subdirectory}{prefix}");
            let log = location.stored_log(call, &name, error).await?;
            (vec![NodeFileEntry { name: prefix, properties: log.properties() }], false)
        }
    };

    let select = call.query.select();
    let mut rows = Vec::with_capacity(entries.len());
    let mut last = None;
    for entry in entries {
        let name = format!("{subdirectory}{}", entry.name);
        rows.push(row(select.as_ref(), |object| {
            answers::write(object, &location.file_url(&name), &name, &entry.properties);
        }));
        last = Some(name);
    }

    Ok(list_response(call, "files", &rows, last.filter(|_| has_more)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges() {
        let check = |text: &str, expected: Option<RequestedFileRange>| {
            assert_eq!(parse_range(text), expected, "{text}")
        };
        check("bytes=0-1023", Some(RequestedFileRange::From(0, Some(1024))));
        check("Bytes = 5-5", Some(RequestedFileRange::From(5, Some(6))));
        check("bytes=7-", Some(RequestedFileRange::From(7, None)));
        check("bytes=-9", Some(RequestedFileRange::Last(9)));
        check("bytes=0-18446744073709551615", Some(RequestedFileRange::From(0, Some(u64::MAX))));
        for bad in [
            "",
            "bytes",
            "bytes=",
            "bytes=-",
            "bytes=-0",
            "bytes=5-4",
            "bytes=a-b",
            "lines=1-2",
            "bytes=1-2,4-5",
        ] {
            check(bad, None);
        }
    }

    #[test]
    fn paths_keep_inside() {
        assert_eq!(normalise_path("wd\\out.txt").unwrap(), "wd\\out.txt");
        assert_eq!(normalise_path("/wd//a/").unwrap(), "wd/a");
        assert_eq!(normalise_path("./wd/./a").unwrap(), "wd/a");
        for directory in ["", "/", ".", "./", "\\"] {
            assert_eq!(normalise_path(directory).unwrap(), "", "{directory}");
        }
        for bad in ["..", "a/../b", "a\\..\\..\\b"] {
            assert_eq!(normalise_path(bad).unwrap_err().code, Code::InvalidUri, "{bad}");
        }
    }
}
