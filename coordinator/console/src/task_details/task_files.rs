//! Serves files of tasks and nodes, as log text or as a download. The browser never interprets a
//! task's output as a page.

use super::log_redaction;
use crate::file_storage::results::{ResultLocation, preview};
use crate::page_url::{self, encode};
use crate::{PageRequest, ROOT, format, with_security_headers};
use actix_web::body::SizedStream;
use actix_web::http::StatusCode;
use actix_web::http::header::{self, HeaderMap, HeaderName, HeaderValue};
use actix_web::{HttpResponse, HttpResponseBuilder, web};
use lote_coordinator::api::batch::http_response::BatchResponseBody;
use lote_coordinator::api::batch::operations::Operation;
use lote_coordinator::api::batch::request_context::Query;
use lote_coordinator::api::error::{Code, Error};
use lote_coordinator::auth::blob::sas::{self, ContainerSas};
use lote_coordinator::auth::rights::Right;
use lote_core::state::TaskRecord;
use lote_types::model::{JobId, TaskId, TaskState, Timestamp};
use maud::{Markup, html};
use serde::Deserialize;
use serde_json::Value;

/// A log starts with this many bytes from the end of its file.
const TAIL_BYTES: u64 = 64 * 1024;
const LENGTH_HEADER: &str = "x-lote-length";
/// The response header with [`LogState::attempt`].
const ATTEMPT_HEADER: &str = "x-lote-attempt";
/// The response header that explains why a log could not be read.
const OBSTACLE_HEADER: &str = "x-lote-obstacle";
/// The page size of the Azure Batch API's file lists.
const PAGE_SIZE: usize = 1_000;
/// How long a link to a blob is valid.
const LINK_LIFETIME_MS: u64 = 10 * 60_000;

/// Which attempt a task's log belongs to, and whether it grows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogState {
    /// Differs for each attempt. It is empty while the task waits.
    attempt: String,
    is_running: bool,
}

impl LogState {
    pub fn of(task: &TaskRecord) -> LogState {
        let state = task.state();
        if state == TaskState::Active {
            return LogState::default();
        }

        // Until an attempt has started, its node may still have the log of the one before.
        let started = task.started.unwrap_or_default();
        LogState {
            attempt: format!("{}-{}-{}", task.key, task.attempt.0, started.0),
            is_running: state != TaskState::Completed,
        }
    }

    /// `None` if there is no such task.
    pub fn find(request: &PageRequest, run: &str, task: &str) -> Option<LogState> {
        request.console.api.engine.read(|cluster| {
            let run = cluster.job_by_id(request.visitor.caller.account, &JobId::new(run).ok()?)?;
            Some(LogState::of(cluster.task_by_id(run.key, &TaskId::new(task).ok()?)?))
        })
    }

    pub fn is_waiting(&self) -> bool {
        self.attempt.is_empty()
    }
}

/// Renders the element for a task's log. The page's script loads the text and appends new output.
pub fn render_log(job: &str, task: &str, name: &str, state: &LogState) -> Markup {
    if state.is_waiting() {
        return html! { h2 { (name) } p.note { "There is no log until the task starts." } };
    }
    render_log_in(&format!("{ROOT}/file/{}/{}", encode(job), encode(task)), name, state)
}

/// Renders the element for the log whose two streams are below `folder_url`.
pub fn render_log_in(folder_url: &str, name: &str, state: &LogState) -> Markup {
    let file_url = |name: &str| format!("{folder_url}/{name}");
    html! {
        div.log data-attempt=(state.attempt) {
            div.head {
                h2 { (name) }
                button type="button" data-log=(file_url("stderr.txt")) aria-pressed="true" {
                    "stderr"
                }
                button type="button" data-log=(file_url("stdout.txt")) aria-pressed="false" {
                    "stdout"
                }
                label { "Find " input type="search" data-find; }
                label { input type="checkbox" data-following checked[state.is_running]; " follow" }
                a data-whole href=(format!("{}?whole=yes", file_url("stderr.txt"))) { "whole file" }
            }
            p.note data-obstacle role="status" {}
            pre tabindex="0" role="region" aria-label="Output of the task" { "…" }
        }
    }
}

#[derive(Debug, Default, Deserialize)]
pub(crate) struct FileContentQuery {
    /// The start offset; by default, only the file's tail is sent.
    from: Option<u64>,
    /// If set, the whole file is sent as a download.
    #[serde(default)]
    whole: String,
    /// If set, the file is sent for display in the browser.
    #[serde(default)]
    show: String,
}

/// An entry of a file list.
pub struct TaskFileEntry {
    pub name: String,
    pub length: u64,
    /// The file's modification time and mode.
    pub on_disk: Option<(Timestamp, u32)>,
}

/// Lists a task's files with a prefix, stopping soon after `limit`. Also returns whether more files
/// exist.
pub async fn list(
    request: &PageRequest,
    job: &str,
    task: &str,
    prefix: &str,
    limit: usize,
) -> Result<(Vec<TaskFileEntry>, bool), Error> {
    let page_size = limit.clamp(1, PAGE_SIZE);
    let filter = if prefix.is_empty() {
        String::new()
    } else {
        format!("&$filter=startswith(name,'{prefix}')")
    };
    let mut query = Query::parse(&format!("recursive=true&maxresults={page_size}{filter}"));

    let mut files = Vec::new();
    loop {
        let query_and_headers = (query, &HeaderMap::new());
        let response = request
            .perform_with(Operation::TaskFileList, &[job, task], &Value::Null, query_and_headers)
            .await?;
        let BatchResponseBody::Json(listing) = response.body else {
            return Err(Code::InternalError.into());
        };
        let listing: Value = serde_json::from_slice(&listing).unwrap_or_default();

        files.extend(listing["value"].as_array().into_iter().flatten().filter_map(parse_entry));
        match listing["odata.nextLink"].as_str().and_then(|next| next.split_once('?')) {
            Some((_, next)) if files.len() < limit => query = Query::parse(next),
            next => return Ok((files, next.is_some())),
        }
    }
}

/// Parses a list entry; `None` for a directory.
fn parse_entry(file: &Value) -> Option<TaskFileEntry> {
    let modified = file["properties"]["lastModified"].as_str().and_then(Timestamp::parse);
    let mode = file["properties"]["fileMode"]
        .as_str()
        .and_then(|mode| u32::from_str_radix(mode.trim_start_matches("0o"), 8).ok());

    Some(TaskFileEntry {
        on_disk: modified.zip(mode),
        name: file["name"].as_str().filter(|_| file["isDirectory"] != true)?.to_owned(),
        length: file["properties"]["contentLength"].as_str()?.parse().ok()?,
    })
}

pub async fn serve_task_file(
    request: PageRequest,
    path: web::Path<(String, String, String)>,
    file_query: web::Query<FileContentQuery>,
) -> HttpResponse {
    let (job, task, file) = path.into_inner();
    if !file_query.show.is_empty() {
        return preview::serve(&request, &ResultLocation::Task { job, task }, &file, false).await;
    }

    let operations = FileOperations {
        get_properties: Operation::TaskFileProperties,
        get_content: Operation::TaskFileGet,
    };
    let mut response = respond(&request, operations, &[&job, &task, &file], &file_query).await;

    // Look the attempt up afterwards: if the file has been replaced, the attempt has changed too.
    let state = LogState::find(&request, &job, &task).unwrap_or_default();
    if let Ok(attempt) = HeaderValue::try_from(state.attempt) {
        response.headers_mut().insert(HeaderName::from_static(ATTEMPT_HEADER), attempt);
    }
    response
}

pub async fn serve_node_file(
    request: PageRequest,
    path: web::Path<(String, String, String)>,
    file_query: web::Query<FileContentQuery>,
) -> HttpResponse {
    let (pool, node, file) = path.into_inner();
    let operations = FileOperations {
        get_properties: Operation::NodeFileProperties,
        get_content: Operation::NodeFileGet,
    };
    respond(&request, operations, &[&pool, &node, &file], &file_query).await
}

/// Serves a file of the folder in which a job runs.
pub async fn serve_folder_file(
    request: PageRequest,
    path: web::Path<(String, String)>,
    file_query: web::Query<FileContentQuery>,
) -> HttpResponse {
    let (job, file) = path.into_inner();
    preview::serve(&request, &ResultLocation::Folder { job }, &file, file_query.show.is_empty())
        .await
}

/// The operations that read a file, which differ for tasks and for nodes.
struct FileOperations {
    get_properties: Operation,
    get_content: Operation,
}

async fn respond(
    request: &PageRequest,
    operations: FileOperations,
    names: &[&str],
    file_query: &FileContentQuery,
) -> HttpResponse {
    let response = read(request, operations, names, file_query).await;
    response.unwrap_or_else(|error| respond_with_error(&error, file_query))
}

/// Sends a log that is in memory, and no longer grows.
pub fn respond_with_log(
    name: &str,
    mut log: Vec<u8>,
    file_query: &FileContentQuery,
) -> HttpResponse {
    let length = log.len() as u64;
    let rest = log.split_off(file_query.from.unwrap_or(0).min(length) as usize);
    log_response(name, length, file_query).body(rest)
}

fn log_response(name: &str, length: u64, file_query: &FileContentQuery) -> HttpResponseBuilder {
    let mut response = with_security_headers(HttpResponse::Ok());
    response
        .content_type("text/plain; charset=utf-8")
        .insert_header((LENGTH_HEADER, length.to_string()));
    if !file_query.whole.is_empty() {
        response.insert_header((header::CONTENT_DISPOSITION, preview::attachment(name)));
    }
    response
}

pub fn respond_with_error(error: &Error, file_query: &FileContentQuery) -> HttpResponse {
    if !file_query.whole.is_empty() {
        let status =
            StatusCode::from_u16(error.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        return with_security_headers(HttpResponse::build(status))
            .content_type("text/plain; charset=utf-8")
            .body(format::error_text(error));
    }

    // A log that does not exist yet is not an error, so respond with 200.
    let mut response = with_security_headers(HttpResponse::Ok());
    response.content_type("text/plain; charset=utf-8").insert_header((LENGTH_HEADER, "0"));
    if error.code != Code::FileNotFound || !error.detail.is_empty() {
        response.insert_header((OBSTACLE_HEADER, encode(&format::error_text(error))));
    }
    response.finish()
}

async fn read(
    request: &PageRequest,
    FileOperations { get_properties, get_content }: FileOperations,
    names: &[&str],
    file_query: &FileContentQuery,
) -> Result<HttpResponse, Error> {
    let no_body = Value::Null;
    let no_headers = HeaderMap::new();

    let properties = request
        .perform_with(get_properties, names, &no_body, (Query::default(), &no_headers))
        .await?;
    let BatchResponseBody::File { length, .. } = properties.body else {
        return Ok(HttpResponse::NotFound().finish());
    };

    let from = match file_query.from {
        _ if !file_query.whole.is_empty() => 0,
        // An offset past the end means that the log has restarted, so fall back to its tail.
        Some(from) if from <= length => from,
        _ => length.saturating_sub(TAIL_BYTES),
    };

    let name = names.last().copied().unwrap_or_default();
    let mut response = log_response(name, length, file_query);
    if from == length {
        return Ok(response.finish());
    }

    let is_masked = log_redaction::applies(request, name);
    let context_bytes = if is_masked { from.min(log_redaction::URL_BYTES_MAX) } else { 0 };

    let mut headers = HeaderMap::new();
    let range = format!("bytes={}-{}", from - context_bytes, length - 1);
    if let Ok(range) = HeaderValue::try_from(range) {
        headers.insert(HeaderName::from_static("ocp-range"), range);
    }
    let content =
        request.perform_with(get_content, names, &no_body, (Query::default(), &headers)).await?;

    match content.body {
        BatchResponseBody::File { length, bytes } if is_masked => {
            let bytes = log_redaction::mask_stream(bytes, context_bytes as usize);
            Ok(response.body(SizedStream::new(length.saturating_sub(context_bytes), bytes)))
        }
        BatchResponseBody::File { length, bytes } => {
            Ok(response.body(SizedStream::new(length, bytes)))
        }
        _ => Ok(response.finish()),
    }
}

/// Serves a blob. Downloads redirect to the Blob interface, which can resume them, with a
/// short-lived signature.
pub async fn serve_blob(
    request: PageRequest,
    path: web::Path<(String, String)>,
    file_query: web::Query<FileContentQuery>,
) -> HttpResponse {
    let account = request.visitor.caller.account;
    let record = request.console.api.engine.read(|cluster| cluster.account(account).cloned());
    let (container, blob) = path.into_inner();

    let gets_link = request.visitor.may_act && request.has_container_right(Right::Read, &container);
    let Some(record) = record.filter(|_| gets_link && file_query.show.is_empty()) else {
        return preview::serve(
            &request,
            &ResultLocation::Container(container),
            &blob,
            file_query.show.is_empty(),
        )
        .await;
    };

    let sas = ContainerSas {
        account: &record.name,
        key: record.keys.first().map(Vec::as_slice).unwrap_or_default(),
        container: &container,
        permissions: "r",
        expiry: (request.console.api.clock)().plus_ms(LINK_LIFETIME_MS),
        protocol: None,
    };
    let query = sas::sign_download(&sas, &blob);

    let location = format!(
        "{}/{}/{}/{}?{query}",
        request.console.blob_url,
        record.name,
        encode(&container),
        page_url::encode_path(&blob)
    );
    with_security_headers(HttpResponse::SeeOther())
        .insert_header((header::LOCATION, location))
        .finish()
}
