//! Streams all results of a job as one zip. If files are missing, a page lists them before the
//! download.

use super::{Finder, Made, ResultLocation, Shared, Span, open, stored};
use crate::address::{encoded, link};
use crate::words::{Kind, count, counted};
use crate::{PageRequest, guarded, layout};
use actix_web::http::header;
use actix_web::{HttpResponse, error, rt, web};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use lote_coordinator::auth::rights::Right;
use lote_core::state::JobRecord;
use lote_types::model::{JobId, TaskKey, Timestamp};
use lote_types::words::size;
use maud::html;
use serde::Deserialize;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::ops::ControlFlow;
use std::rc::Rc;
use tokio::sync::mpsc;
use zip::write::SimpleFileOptions;
use zip::{CompressionMethod, ZipWriter};

/// Maximum number of tasks in a zip, because their nodes are queried before the download starts.
const TASKS_MAX: usize = 50_000;
/// Maximum number of files in a zip, because their names stay in memory until it is sent.
const FILES_MAX: usize = 200_000;
const FILES_OF_A_TASK: usize = 100_000;
/// Maximum number of concurrent requests to nodes.
const AT_ONCE: usize = 32;
/// Number of files that are opened in advance.
const AHEAD: usize = 16;
/// Maximum number of tasks named in the list of missing results.
const NAMED: usize = 200;
/// Files from this size on use the ZIP64 format.
const LARGE: u64 = 1 << 31;

#[derive(Debug, Deserialize)]
pub struct Agreed {
    /// The number of tasks with missing results that the user has accepted.
    without: Option<usize>,
}

/// The contents of a zip: the files with their names in the archive, and the tasks that are left
/// out.
#[derive(Default)]
struct Plan {
    files: BTreeMap<String, Made>,
    /// Tasks that have ended, and why their files are missing.
    missing: Vec<(String, String)>,
    running: u64,
    is_too_much: bool,
}

/// Sanitises a file name, so that unpacking the zip cannot write outside the target folder.
fn inside(name: &str) -> String {
    let parts = name.split(['/', '\\']).filter(|part| !matches!(*part, "" | "." | ".."));
    parts.collect::<Vec<_>>().join("/")
}

async fn plan(ask: &PageRequest, job: &JobRecord) -> Plan {
    let finder = &Finder::new(ask, job.id.as_str(), job.key);
    let mut plan = Plan::default();
    let mut shared = Shared::new();
    let mut ran_in_all = None::<Span>;

    let engine = &ask.console.api.engine;
    let (first, tasks) =
        engine.read(|cluster| (cluster.first_task(job.key), cluster.task_count(job.key)));
    plan.is_too_much = tasks > TASKS_MAX;
    let mut from = first.unwrap_or_default();
    let mut left = tasks;

    while left > 0 && !plan.is_too_much {
        let mut some = Vec::new();
        let looking = engine.by_turns(|cluster, turn| {
            for task in cluster.tasks_from(from) {
                from = TaskKey(task.key.0 + 1);
                if task.job == job.key {
                    left -= 1;
                    plan.running += u64::from(Kind::of(task) == Kind::Running);
                    let ran = Span::of(task);
                    some.extend(ran.map(|ran| (task.id.to_string(), ran)));
                }

                if left == 0 || some.len() == AT_ONCE * 8 {
                    return ControlFlow::Break(());
                }
                if turn.is_over() {
                    return ControlFlow::Continue(());
                }
            }

            left = 0;
            ControlFlow::Break(())
        });
        looking.await;

        let found = stream::iter(some).map(|(task, ran)| async move {
            let found = finder.find(&task, ran, FILES_OF_A_TASK).await;
            (task, ran, found)
        });
        let mut found = found.buffered(AT_ONCE);
        while let Some((task, ran, found)) = found.next().await {
            let found = match found {
                Ok(found) => found,
                Err(error) => {
                    plan.missing.push((task, error.text()));
                    continue;
                }
            };

            let folder = if tasks == 1 { String::new() } else { format!("{task}/") };
            let named = found
                .files
                .into_iter()
                .map(|made| (inside(&format!("{folder}{}", made.name())), made));
            plan.files.extend(named);
            plan.is_too_much |= found.has_more;

            if !found.shared.is_empty() {
                ran_in_all = Some(ran_in_all.map_or(ran, |span: Span| span.with(ran)));
                shared.extend(found.shared);
            }
        }

        plan.is_too_much |= plan.files.len() > FILES_MAX;
    }

    for (container, prefix) in shared {
        for (path, length) in stored(ask, &container, &prefix, ran_in_all) {
            let made = Made::new(ResultLocation::Container(container.clone()), path, length);
            plan.files.insert(inside(&format!("{container}/{}", made.path)), made);
        }
    }

    plan
}

pub async fn of_job(
    ask: PageRequest,
    job: web::Path<String>,
    agreed: web::Query<Agreed>,
) -> HttpResponse {
    if let Err(why) = ask.check(Right::Read, &job) {
        return guarded(HttpResponse::Forbidden()).body(why.text());
    }

    let account = ask.visitor.caller.account;
    let find =
        |id: JobId| ask.console.api.engine.read(|cluster| cluster.job_by_id(account, &id).cloned());
    let Some(job) = JobId::new(&job).ok().and_then(find) else {
        return HttpResponse::NotFound().finish();
    };

    let plan = plan(&ask, &job).await;
    let is_agreed =
        plan.missing.is_empty() && plan.running == 0 || agreed.without == Some(plan.missing.len());
    if plan.is_too_much || plan.files.is_empty() || !is_agreed {
        return told(&job, &plan);
    }

    let name = format!("attachment; filename*=UTF-8''{}.zip", encoded(job.id.as_str()));
    let (sender, receiver) = mpsc::channel(AHEAD);
    rt::spawn(async move {
        if let Err(error) = write(&ask, plan.files, &sender).await {
            tracing::warn!(job = %job.id, %error, "could not finish the zip of a job's files; the download fails");
            // Abort the response, so that the browser reports a failed download.
            let _ = sender.send(Err(error::ErrorInternalServerError(error))).await;
        }
    });

    let pieces =
        stream::unfold(receiver, |mut receiver| async { Some((receiver.recv().await?, receiver)) });
    guarded(HttpResponse::Ok())
        .content_type("application/zip")
        .insert_header((header::CONTENT_DISPOSITION, name))
        .streaming(pieces)
}

/// Renders the page that lists the missing results before the download.
fn told(job: &JobRecord, plan: &Plan) -> HttpResponse {
    let id = job.id.as_str();
    let files = plan.files.len() as u64;
    let missing = plan.missing.len();
    let bytes: u64 = plan.files.values().map(|made| made.length).sum();

    let body = html! {
        h1 { "Files of " a href=(format!("{}?view=results", link(&["jobs", id]))) { (id) } }
        @if plan.is_too_much {
            p { "There are too many for one zip. " code { "lote job collect " (id) " '*' --to FOLDER" } " downloads them." }
        } @else {
            @if plan.running > 0 { p { "The zip does not contain the files of " (counted(plan.running, "running task")) "." } }
            @if missing > 0 {
                p.warning { "Files of " (counted(missing as u64, "task")) " are missing:" }
                ul { @for (task, why) in plan.missing.iter().take(NAMED) { li { a href=(link(&["jobs", id, task])) { (task) } ": " (why) } } }
                @if missing > NAMED { p { "And " (count((missing - NAMED) as u64)) " more." } }
            }
            @if files == 0 { p { "There are no other files." } }
            @else { p { a href=(format!("{}?without={missing}", link(&["zip", id]))) { "Download the other " (counted(files, "file")) ", " (size(bytes)) } } }
        }
    };
    layout::still("Files", &body)
}

/// Buffers the bytes of a zip until they are sent.
#[derive(Clone, Default)]
struct Written(Rc<RefCell<Vec<u8>>>);

impl Write for Written {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.borrow_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

type Sender = mpsc::Sender<Result<Bytes, actix_web::Error>>;

/// When a stored file was written.
fn written_at(ask: &PageRequest, made: &Made) -> Timestamp {
    let ResultLocation::Container(container) = &made.place else {
        return lote_coordinator::clock::wall();
    };
    ask.console.api.engine.read(|cluster| {
        let blob = cluster.blobs().blob(ask.visitor.caller.account, container, &made.path);
        blob.map_or(cluster.clock(), |blob| blob.version.modified)
    })
}

/// Converts a time for the zip, in UTC because the format has no time zone.
fn zip_time(at: Timestamp) -> zip::DateTime {
    let (year, [month, day, hour, minute, second]) = at.to_parts();
    zip::DateTime::from_date_and_time(year, month, day, hour, minute, second).unwrap_or_default()
}

async fn write(
    ask: &PageRequest,
    files: BTreeMap<String, Made>,
    sender: &Sender,
) -> io::Result<()> {
    let written = Written::default();
    let send = async || {
        let piece = Bytes::from(written.0.take());
        let is_gone = |_| io::Error::new(io::ErrorKind::BrokenPipe, "the browser has gone");
        if piece.is_empty() { Ok(()) } else { sender.send(Ok(piece)).await.map_err(is_gone) }
    };

    let mut zip = ZipWriter::new_stream(written.clone());
    let opened = stream::iter(files).map(|(name, made)| async move {
        let pieces = open(ask, &made.place, &made.path, None).await;
        let (_, pieces) =
            pieces.map_err(|error| io::Error::other(format!("{name}: {}", error.text())))?;
        Ok::<_, io::Error>((name, made, pieces))
    });
    let mut opened = opened.buffered(AHEAD);

    while let Some((name, made, mut pieces)) = opened.try_next().await? {
        let (modified, mode) = made.on_disk.unwrap_or_else(|| (written_at(ask, &made), 0o644));
        let options = SimpleFileOptions::default()
            .compression_method(CompressionMethod::Deflated)
            .compression_level(Some(1))
            .last_modified_time(zip_time(modified))
            .unix_permissions(mode)
            .large_file(made.length >= LARGE);

        zip.start_file(&name, options)?;
        while let Some(piece) = pieces.try_next().await? {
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
            assert_eq!(inside(name), expected);
        }
    }
}
