//! Serves files of tasks and nodes, as log text or as a download. The browser never interprets a
//! task's output as a page.

use super::address::{self, encoded};
use super::results::{ResultLocation, look};
use super::{PageRequest, ROOT, guarded};
use actix_web::body::SizedStream;
use actix_web::http::StatusCode;
use actix_web::http::header::{self, HeaderMap, HeaderName, HeaderValue};
use actix_web::{HttpResponse, web};
use lote_coordinator::api::batch::call::Query;
use lote_coordinator::api::batch::errors::{Code, Error};
use lote_coordinator::api::batch::operations::Operation;
use lote_coordinator::api::batch::response::Body;
use lote_coordinator::auth::blob::sas::{self, ContainerSas};
use lote_coordinator::auth::rights::Right;
use lote_types::model::Timestamp;
use maud::{Markup, html};
use serde::Deserialize;
use serde_json::Value;

/// A log starts with this many bytes from the end of its file.
const TAIL: u64 = 64 * 1024;
const LENGTH: &str = "x-lote-length";
/// The response header that explains why a log could not be read.
const OBSTACLE: &str = "x-lote-obstacle";
/// The page size of the Azure Batch API's file lists.
const PAGE: usize = 1_000;
/// How long a link to a blob is valid.
const LINK_MS: u64 = 10 * 60_000;

/// Renders the element for a task's log. The page's script loads the text and appends new output.
pub fn log(job: &str, task: &str, name: &str, is_running: bool) -> Markup {
    let file = |name: &str| format!("{ROOT}/file/{}/{}/{name}", encoded(job), encoded(task));
    html! {
        div.log data-follow=[is_running.then_some("yes")] {
            div.head {
                h2 { (name) }
                button type="button" data-log=(file("stderr.txt")) aria-pressed="true" { "stderr" }
                button type="button" data-log=(file("stdout.txt")) aria-pressed="false" { "stdout" }
                label { "Find " input type="search" data-find; }
                label { input type="checkbox" data-following checked[is_running]; " follow" }
                a data-whole href=(format!("{}?whole=yes", file("stderr.txt"))) { "whole file" }
            }
            p.note data-obstacle role="status" {}
            pre tabindex="0" aria-label="What the task wrote" { "…" }
        }
    }
}

#[derive(Debug, Default, Deserialize)]
pub(super) struct Part {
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
pub struct Listed {
    pub name: String,
    pub length: u64,
    /// The file's modification time and mode.
    pub on_disk: Option<(Timestamp, u32)>,
}

/// Lists a task's files with a prefix, stopping soon after `most`. Also returns whether more files
/// exist.
pub async fn list(
    ask: &PageRequest,
    (job, task): (&str, &str),
    prefix: &str,
    most: usize,
) -> Result<(Vec<Listed>, bool), Error> {
    let page = most.clamp(1, PAGE);
    let filter = if prefix.is_empty() {
        String::new()
    } else {
        format!("&$filter=startswith(name,'{prefix}')")
    };
    let mut query = Query::parse(&format!("recursive=true&maxresults={page}{filter}"));

    let mut files = Vec::new();
    loop {
        let with = (query, &HeaderMap::new());
        let answer =
            ask.perform_with(Operation::TaskFileList, &[job, task], &Value::Null, with).await?;
        let Body::Json(found) = answer.body else { return Err(Code::InternalError.into()) };
        let found: Value = serde_json::from_slice(&found).unwrap_or_default();

        files.extend(found["value"].as_array().into_iter().flatten().filter_map(listed));
        match found["odata.nextLink"].as_str().and_then(|next| next.split_once('?')) {
            Some((_, next)) if files.len() < most => query = Query::parse(next),
            next => return Ok((files, next.is_some())),
        }
    }
}

/// Parses a list entry; `None` for a directory.
fn listed(file: &Value) -> Option<Listed> {
    let modified = file["properties"]["lastModified"].as_str().and_then(Timestamp::parse);
    let mode = file["properties"]["fileMode"]
        .as_str()
        .and_then(|mode| u32::from_str_radix(mode.trim_start_matches("0o"), 8).ok());

    Some(Listed {
        on_disk: modified.zip(mode),
        name: file["name"].as_str().filter(|_| file["isDirectory"] != true)?.to_owned(),
        length: file["properties"]["contentLength"].as_str()?.parse().ok()?,
    })
}

pub async fn of_task(
    ask: PageRequest,
    path: web::Path<(String, String, String)>,
    part: web::Query<Part>,
) -> HttpResponse {
    let (job, task, file) = path.into_inner();
    if !part.show.is_empty() {
        return look::serve(&ask, &ResultLocation::Task { job, task }, &file, false).await;
    }

    let operations = (Operation::TaskFileProperties, Operation::TaskFileGet);
    answer(&ask, operations, &[&job, &task, &file], &part).await
}

pub async fn of_node(
    ask: PageRequest,
    path: web::Path<(String, String, String)>,
    part: web::Query<Part>,
) -> HttpResponse {
    let (pool, node, file) = path.into_inner();
    let operations = (Operation::NodeFileProperties, Operation::NodeFileGet);
    answer(&ask, operations, &[&pool, &node, &file], &part).await
}

async fn answer(
    ask: &PageRequest,
    operations: (Operation, Operation),
    names: &[&str],
    part: &Part,
) -> HttpResponse {
    read(ask, operations, names, part).await.unwrap_or_else(|error| {
        if !part.whole.is_empty() {
            let status =
                StatusCode::from_u16(error.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
            return guarded(HttpResponse::build(status))
                .content_type("text/plain; charset=utf-8")
                .body(error.text());
        }

        // A log that does not exist yet is not an error, so respond with 200.
        let mut response = guarded(HttpResponse::Ok());
        response.content_type("text/plain; charset=utf-8").insert_header((LENGTH, "0"));
        if error.code != Code::FileNotFound {
            response.insert_header((OBSTACLE, encoded(&error.text())));
        }
        response.finish()
    })
}

async fn read(
    ask: &PageRequest,
    (look, get): (Operation, Operation),
    names: &[&str],
    part: &Part,
) -> Result<HttpResponse, Error> {
    let nothing = Value::Null;
    let plain = HeaderMap::new();

    let found = ask.perform_with(look, names, &nothing, (Query::default(), &plain)).await?;
    let Body::File { length, .. } = found.body else {
        return Ok(HttpResponse::NotFound().finish());
    };

    let from = match part.from {
        _ if !part.whole.is_empty() => 0,
        // An offset past the end means that the log has restarted, so fall back to its tail.
        Some(from) if from <= length => from,
        _ => length.saturating_sub(TAIL),
    };

    let mut response = guarded(HttpResponse::Ok());
    response.content_type("text/plain; charset=utf-8").insert_header((LENGTH, length.to_string()));
    if !part.whole.is_empty() {
        let name = look::attachment(names.last().copied().unwrap_or_default());
        response.insert_header((header::CONTENT_DISPOSITION, name));
    }

    if from == length {
        return Ok(response.finish());
    }

    let mut headers = HeaderMap::new();
    if let Ok(range) = HeaderValue::try_from(format!("bytes={from}-{}", length - 1)) {
        headers.insert(HeaderName::from_static("ocp-range"), range);
    }
    let content = ask.perform_with(get, names, &nothing, (Query::default(), &headers)).await?;

    match content.body {
        Body::File { length, bytes } => Ok(response.body(SizedStream::new(length, bytes))),
        _ => Ok(response.finish()),
    }
}

/// Serves a blob. Downloads redirect to the Blob interface, which can resume them, with a
/// short-lived signature.
pub async fn blob(
    ask: PageRequest,
    path: web::Path<(String, String)>,
    part: web::Query<Part>,
) -> HttpResponse {
    let account = ask.visitor.caller.account;
    let record = ask.console.api.engine.read(|cluster| cluster.account(account).cloned());
    let (container, blob) = path.into_inner();

    let gets_link = ask.visitor.may_act && ask.has_container(Right::Read, &container);
    let Some(record) = record.filter(|_| gets_link && part.show.is_empty()) else {
        return look::serve(
            &ask,
            &ResultLocation::Container(container),
            &blob,
            part.show.is_empty(),
        )
        .await;
    };

    let sas = ContainerSas {
        account: &record.name,
        key: record.keys.first().map(Vec::as_slice).unwrap_or_default(),
        container: &container,
        permissions: "r",
        expiry: (ask.console.api.clock)().plus_ms(LINK_MS),
        protocol: None,
    };
    let query = sas::sign_download(&sas, &blob);

    let there = format!(
        "{}/{}/{}/{}?{query}",
        ask.console.blob_url,
        record.name,
        encoded(&container),
        address::path(&blob)
    );
    guarded(HttpResponse::SeeOther()).insert_header((header::LOCATION, there)).finish()
}
