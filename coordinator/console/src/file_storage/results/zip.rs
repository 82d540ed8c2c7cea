//! Streams all results of a job as one zip, from the latest run of each task. If files are missing,
//! a page lists them before the download.

use super::{
    ResultFile, ResultFinder, ResultLocation, RunSpan, SharedFolders, list_stored_blobs, open,
    stored_folder_zip, stored_job_folder,
};
use crate::format::{DisplayState, count, counted, error_text};
use crate::page_url::{encode, link};
use crate::task_details::retried_tasks;
use crate::{PageRequest, layout, with_security_headers};
use actix_web::http::header;
use actix_web::{HttpResponse, error, rt, web};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use lote_coordinator::auth::rights::Right;
use lote_core::state::{JobRecord, TaskRecord};
use lote_types::format::size;
use lote_types::model::{JobId, TaskId, Timestamp};
use maud::html;
use serde::Deserialize;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::rc::Rc;
use tokio::sync::mpsc;
use zip::write::SimpleFileOptions;
use zip::{CompressionMethod, ZipWriter};

/// Maximum number of tasks in a zip, because their nodes are queried before the download starts.
const TASKS_MAX: usize = 50_000;
/// Maximum number of files in a zip, because their names stay in memory until it is sent.
pub(super) const FILES_MAX: usize = 200_000;
const FILES_PER_TASK_MAX: usize = 100_000;
/// Maximum number of concurrent requests to nodes.
const CONCURRENT_REQUESTS_MAX: usize = 32;
/// Number of tasks that are read each time the state's lock is taken.
const BATCH_SIZE: usize = 256;
/// Number of files that are opened in advance.
const PREFETCHED_FILES: usize = 16;
/// Maximum number of tasks named in the list of missing results.
const MISSING_NAMES_MAX: usize = 200;
/// Files from this size on use the ZIP64 format.
const ZIP64_THRESHOLD: u64 = 1 << 31;

#[derive(Debug, Deserialize)]
pub struct ZipQuery {
    /// The number of tasks with missing results that the user has accepted.
    without: Option<usize>,
}

/// The contents of a zip: the files with their names in the archive, and the tasks that are left
/// out.
#[derive(Default)]
struct ZipPlan {
    files: BTreeMap<String, ResultFile>,
    /// Tasks that have ended, and why their files are missing.
    missing: Vec<(String, String)>,
    running: u64,
    is_too_large: bool,
}

/// Sanitises a file name, so that unpacking the zip cannot write outside the target folder.
pub(super) fn sanitise_path(name: &str) -> String {
    let parts = name.split(['/', '\\']).filter(|part| !matches!(*part, "" | "." | ".."));
    parts.collect::<Vec<_>>().join("/")
}

async fn plan_zip(request: &PageRequest, job: &JobRecord) -> ZipPlan {
    let finder = &ResultFinder::new(request, job.id.as_str(), job.key);
    let mut plan = ZipPlan::default();
    let mut shared = SharedFolders::new();
    let mut total_span = None::<RunSpan>;

    let engine = &request.console.api.engine;
    let task_count = engine.read(|cluster| retried_tasks::task_count(cluster, job.key));
    plan.is_too_large = task_count > TASKS_MAX;
    let mut position = None::<TaskId>;

    while !plan.is_too_large {
        let batch: Vec<TaskRecord> = engine.read(|cluster| {
            cluster.latest_tasks(job.key, position.as_ref()).take(BATCH_SIZE).cloned().collect()
        });
        let Some(last) = batch.last() else { break };
        position = Some(last.id.clone());

        let is_running =
            |task: &&TaskRecord| DisplayState::from_task(task) == DisplayState::Running;
        plan.running += batch.iter().filter(is_running).count() as u64;

        let ended = batch.iter().filter_map(|task| Some((task, RunSpan::from_task(task)?)));
        let found = stream::iter(ended).map(|(task, run_span)| async move {
            let found = finder.find(task.job, task.id.as_str(), run_span, FILES_PER_TASK_MAX).await;
            (task.id.to_string(), run_span, found)
        });
        let mut found = found.buffered(CONCURRENT_REQUESTS_MAX);
        while let Some((task, run_span, found)) = found.next().await {
            let found = match found {
                Ok(found) => found,
                Err(error) => {
                    plan.missing.push((task, error_text(&error)));
                    continue;
                }
            };

            let folder = if task_count == 1 { String::new() } else { format!("{task}/") };
            let entries = found
                .files
                .into_iter()
                .map(|file| (sanitise_path(&format!("{folder}{}", file.name())), file));
            plan.files.extend(entries);
            plan.is_too_large |= found.has_more || found.is_cut;

            if !found.shared.is_empty() {
                total_span =
                    Some(total_span.map_or(run_span, |span: RunSpan| span.merge(run_span)));
                shared.extend(found.shared);
            }
        }

        plan.is_too_large |= plan.files.len() > FILES_MAX;
        tokio::task::yield_now().await;
    }

    for (container, prefix) in shared {
        let listed = list_stored_blobs(request, &container, &prefix, total_span);
        plan.is_too_large |= listed.is_cut;
        for (path, length) in listed.blobs {
            let file = ResultFile::new(ResultLocation::Container(container.clone()), path, length);
            plan.files.insert(sanitise_path(&format!("{container}/{}", file.path)), file);
        }
    }

    plan
}

pub async fn serve(
    request: PageRequest,
    job: web::Path<String>,
    query: web::Query<ZipQuery>,
) -> HttpResponse {
    if let Err(reason) = request.check(Right::Read, &job) {
        return with_security_headers(HttpResponse::Forbidden()).body(reason.text());
    }

    let account = request.visitor.caller.account;
    let find = |id: JobId| {
        request.console.api.engine.read(|cluster| cluster.job_by_id(account, &id).cloned())
    };
    let Some(job) = JobId::new(&job).ok().and_then(find) else {
        return HttpResponse::NotFound().finish();
    };

    if let Some(folder) = stored_job_folder(&request, job.key) {
        let url = stored_folder_zip::url(&folder.container, &folder.prefix);
        return HttpResponse::SeeOther().insert_header((header::LOCATION, url)).finish();
    }

    let plan = plan_zip(&request, &job).await;
    let is_confirmed =
        plan.missing.is_empty() && plan.running == 0 || query.without == Some(plan.missing.len());
    if plan.is_too_large || plan.files.is_empty() || !is_confirmed {
        return confirmation_page(&job, &plan);
    }

    download(request, job.id.to_string(), plan.files)
}

/// Responds with the archive `NAME.zip`. The keys of `files` are their names in the archive.
pub(super) fn download(
    request: PageRequest,
    name: String,
    files: BTreeMap<String, ResultFile>,
) -> HttpResponse {
    let disposition = format!("attachment; filename*=UTF-8''{}.zip", encode(&name));
    let (sender, receiver) = mpsc::channel(PREFETCHED_FILES);
    rt::spawn(async move {
        if let Err(error) = write_zip(&request, files, &sender).await {
            tracing::warn!(
                archive = name,
                %error,
                "could not finish writing a zip archive, so the download failed"
            );
            // Abort the response, so that the browser reports a failed download.
            let _ = sender.send(Err(error::ErrorInternalServerError(error))).await;
        }
    });

    let content =
        stream::unfold(receiver, |mut receiver| async { Some((receiver.recv().await?, receiver)) });
    with_security_headers(HttpResponse::Ok())
        .content_type("application/zip")
        .insert_header((header::CONTENT_DISPOSITION, disposition))
        .streaming(content)
}

/// Renders the page that lists the missing results before the download.
fn confirmation_page(job: &JobRecord, plan: &ZipPlan) -> HttpResponse {
    let id = job.id.as_str();
    let files = plan.files.len() as u64;
    let missing = plan.missing.len();
    let bytes: u64 = plan.files.values().map(|file| file.length).sum();

    let body = html! {
        h1 { "Files of " a href=(format!("{}?view=results", link(&["jobs", id]))) { (id) } }
        @if plan.is_too_large {
            p {
                "The job has too many files for one zip archive. "
                code { "lote job collect " (id) " '*' --to FOLDER" }
                " downloads them."
            }
        } @else {
            @if plan.running > 0 {
                p {
                    "The zip does not contain the files of "
                    (counted(plan.running, "running task")) "."
                }
            }
            @if missing > 0 {
                p.warning { "Files of " (counted(missing as u64, "task")) " are missing:" }
                ul {
                    @for (task, reason) in plan.missing.iter().take(MISSING_NAMES_MAX) {
                        li { a href=(link(&["jobs", id, task])) { (task) } ": " (reason) }
                    }
                }
                @if missing > MISSING_NAMES_MAX {
                    p { "And " (count((missing - MISSING_NAMES_MAX) as u64)) " more." }
                }
            }
            @if files == 0 { p { "There are no other files." } }
            @else {
                p {
                    a href=(format!("{}?without={missing}", link(&["zip", id]))) {
                        "Download the other " (counted(files, "file")) ", " (size(bytes))
                    }
                }
            }
        }
    };
    layout::static_page("Files", &body)
}

/// Buffers the bytes of a zip until they are sent.
#[derive(Clone, Default)]
struct ZipBuffer(Rc<RefCell<Vec<u8>>>);

impl Write for ZipBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.borrow_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

type Sender = mpsc::Sender<Result<Bytes, actix_web::Error>>;

/// When a stored file was written.
fn written_at(request: &PageRequest, file: &ResultFile) -> Timestamp {
    let ResultLocation::Container(container) = &file.location else {
        return lote_coordinator::clock::wall();
    };
    request.console.api.engine.read(|cluster| {
        let blob = cluster.blobs().blob(request.visitor.caller.account, container, &file.path);
        blob.map_or(cluster.clock(), |blob| blob.version.modified)
    })
}

/// Converts a time for the zip, in UTC because the format has no time zone.
fn zip_time(at: Timestamp) -> zip::DateTime {
    let (year, [month, day, hour, minute, second]) = at.to_parts();
    zip::DateTime::from_date_and_time(year, month, day, hour, minute, second).unwrap_or_default()
}

async fn write_zip(
    request: &PageRequest,
    files: BTreeMap<String, ResultFile>,
    sender: &Sender,
) -> io::Result<()> {
    let buffer = ZipBuffer::default();
    let send = async || {
        let piece = Bytes::from(buffer.0.take());
        let is_gone =
            |_| io::Error::new(io::ErrorKind::BrokenPipe, "the browser closed the connection");
        if piece.is_empty() { Ok(()) } else { sender.send(Ok(piece)).await.map_err(is_gone) }
    };

    let mut zip = ZipWriter::new_stream(buffer.clone());
    let opened = stream::iter(files).map(|(name, file)| async move {
        let content = open(request, &file.location, &file.path, None).await;
        let (_, content) =
            content.map_err(|error| io::Error::other(format!("{name}: {}", error.text())))?;
        Ok::<_, io::Error>((name, file, content))
    });
    let mut opened = opened.buffered(PREFETCHED_FILES);

    while let Some((name, file, mut content)) = opened.try_next().await? {
        let (modified, mode) = file.on_disk.unwrap_or_else(|| (written_at(request, &file), 0o644));
        let options = SimpleFileOptions::default()
            .compression_method(CompressionMethod::Deflated)
            .compression_level(Some(1))
            .last_modified_time(zip_time(modified))
            .unix_permissions(mode)
            .large_file(file.length >= ZIP64_THRESHOLD);

        zip.start_file(&name, options)?;
        while let Some(piece) = content.try_next().await? {
            zip.write_all(&piece)?;
            send().await?;
        }
    }

    zip.finish()?;
    send().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_unpacked_inside() {
        let cases = [
            ("7/out/a.png", "7/out/a.png"),
            ("/etc/passwd", "etc/passwd"),
            ("../..\\x", "x"),
            ("a//./b", "a/b"),
        ];
        for (name, expected) in cases {
            assert_eq!(sanitise_path(name), expected);
        }
    }
}
