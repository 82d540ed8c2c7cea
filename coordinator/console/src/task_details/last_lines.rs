//! The last line that each task has printed, which is often its result, for the table of tasks.
//!
//! The lines are on the tasks' nodes. They are read in the background and cached; a page waits only
//! briefly, and its live updates bring the rest.

use super::sweep_columns::SortKey;
use crate::PageRequest;
use crate::format::DisplayState;
use crate::job_status::specs::SpecRedaction;
use actix_web::http::header::{HeaderMap, HeaderName, HeaderValue};
use actix_web::rt;
use futures::{StreamExt, TryStreamExt, stream};
use lote_coordinator::api::batch::http_response::BatchResponseBody;
use lote_coordinator::api::batch::operations::Operation;
use lote_coordinator::api::batch::request_context::Query;
use lote_coordinator::clock::monotonic;
use lote_types::model::{AttemptRef, JobKey, TaskKey, TaskState};
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of tasks in a job whose table can be sorted by last lines.
pub const SORTABLE_TASKS_MAX: usize = 1_000;
/// The part of a log that is searched for its last line.
const RANGE: &str = "bytes=-1024";
const LINE_CHARS_MAX: usize = 80;
const CONCURRENT_REQUESTS_MAX: usize = 16;
/// How long a page waits for lines that are not cached.
const PATIENCE: Duration = Duration::from_millis(300);
/// The lifetime of a running task's line, and of a failed read.
const SHORT_LIFETIME: Duration = Duration::from_secs(10);
const ENDED_LIFETIME: Duration = Duration::from_secs(600);
const CACHE_ENTRIES_MAX: usize = 20_000;

#[derive(Default)]
pub struct LastLineCache(Mutex<BTreeMap<LineKey, CachedLine>>);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct LineKey {
    attempt: AttemptRef,
    has_ended: bool,
}

#[derive(Default)]
struct CachedLine {
    expires_at: Duration,
    line: Option<String>,
}

/// A task's latest run that has a log.
#[derive(Clone)]
struct LogSource {
    key: LineKey,
    run: String,
    task: String,
    /// The logs to try, in order.
    names: [&'static str; 2],
}

/// Returns the last line of each of these tasks of `job`, as far as the visitor may read it.
pub async fn for_tasks(
    request: &PageRequest,
    job: JobKey,
    tasks: &[TaskKey],
) -> Vec<Option<String>> {
    let sources: Vec<Option<LogSource>> =
        tasks.iter().map(|task| find_source(request, job, *task)).collect();

    let outdated = claim_outdated(&request.console.last_lines, sources.iter().flatten());
    if !outdated.is_empty() {
        let _ = tokio::time::timeout(PATIENCE, rt::spawn(refresh(request.clone(), outdated))).await;
    }

    let redaction = SpecRedaction::for_job(request, job);
    let cache = request.console.last_lines.0.lock();
    let line = |source: Option<LogSource>| {
        let line = cache.get(&source?.key)?.line.as_deref()?;
        // Redact first, because a URL is not recognised without its beginning.
        Some(shorten(&redaction.redact(line)))
    };
    sources.into_iter().map(line).collect()
}

fn find_source(request: &PageRequest, job: JobKey, task: TaskKey) -> Option<LogSource> {
    request.console.api.engine.read(|cluster| {
        let task = cluster.latest_of(job, cluster.task(task)?);
        let run = cluster.job(task.job)?.id.as_str();
        let has_ended = task.state() == TaskState::Completed;
        let has_log = task.started.is_some() && (has_ended || task.state() == TaskState::Running);

        // A failed task has probably written its last words to stderr.
        let names = match DisplayState::from_task(task) {
            DisplayState::Failed => ["stderr.txt", "stdout.txt"],
            _ => ["stdout.txt", "stderr.txt"],
        };

        (has_log && request.visitor.caller.may_read(cluster, run)).then(|| LogSource {
            key: LineKey { attempt: task.attempt_ref(), has_ended },
            run: run.to_owned(),
            task: task.id.to_string(),
            names,
        })
    })
}

/// Returns the sources that must be read, and keeps other pages from reading them too.
fn claim_outdated<'a>(
    cache: &LastLineCache,
    sources: impl Iterator<Item = &'a LogSource>,
) -> Vec<LogSource> {
    let now = monotonic();
    let mut cache = cache.0.lock();
    if cache.len() >= CACHE_ENTRIES_MAX {
        cache.clear();
    }

    let mut outdated = Vec::new();
    for source in sources {
        let cached = cache.entry(source.key).or_default();
        if cached.expires_at <= now {
            cached.expires_at = now + SHORT_LIFETIME;
            outdated.push(source.clone());
        }
    }
    outdated
}

async fn refresh(request: PageRequest, sources: Vec<LogSource>) {
    let request = &request;
    let refresh_one = |source: LogSource| async move {
        let [first, second] = source.names;
        let Some(log) = read_end(request, &source, first).await else { return };
        let line = match last_line(&log) {
            Some(line) => Some(line),
            None => read_end(request, &source, second).await.as_deref().and_then(last_line),
        };

        let has_ended = source.key.has_ended;
        let expires_at = monotonic() + if has_ended { ENDED_LIFETIME } else { SHORT_LIFETIME };
        request.console.last_lines.0.lock().insert(source.key, CachedLine { expires_at, line });
    };
    stream::iter(sources).for_each_concurrent(CONCURRENT_REQUESTS_MAX, refresh_one).await;
}

/// `None` if the log cannot be read. The task's own page says why.
async fn read_end(request: &PageRequest, source: &LogSource, name: &str) -> Option<Vec<u8>> {
    let mut headers = HeaderMap::new();
    headers.insert(HeaderName::from_static("ocp-range"), HeaderValue::from_static(RANGE));

    let names = [source.run.as_str(), source.task.as_str(), name];
    let query_and_headers = (Query::default(), &headers);
    let response =
        request.perform_with(Operation::TaskFileGet, &names, &Value::Null, query_and_headers).await;
    let BatchResponseBody::File { bytes, .. } = response.ok()?.body else { return None };

    // A running task may have written much more since the length of its log was taken.
    let pieces: Vec<_> = bytes.take(4).try_collect().await.ok()?;
    Some(pieces.concat())
}

/// The last line that is not blank, without colours. A carriage return begins a line too, as in a
/// progress bar.
fn last_line(log: &[u8]) -> Option<String> {
    let text = anstream::adapter::strip_str(&String::from_utf8_lossy(log)).to_string();
    text.rsplit(['\n', '\r']).map(str::trim).find(|line| !line.is_empty()).map(str::to_owned)
}

/// A result usually ends its line, so a long line loses its beginning.
fn shorten(line: &str) -> String {
    match line.char_indices().nth_back(LINE_CHARS_MAX - 1) {
        Some((start @ 1.., _)) => format!("…{}", &line[start..]),
        _ => line.to_owned(),
    }
}

/// Orders lines by their last number, so that `accuracy: 0.9` comes after `accuracy: 0.85`.
/// `None` if the line has no number.
pub fn sort_key(line: &str) -> Option<SortKey> {
    let words = line.rsplit(|c: char| c.is_whitespace() || "=:,;%()[]{}".contains(c));
    let mut keys = words.map(|word| SortKey::from_cell(word.trim_end_matches('.')));
    keys.find(|key| matches!(key, SortKey::Number(_)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_line_is_what_a_terminal_shows_last() {
        assert_eq!(last_line(b"a\n10%\r\x1b[32m90%\x1b[0m\r\n\n").as_deref(), Some("90%"));
        assert_eq!(last_line(b" \n"), None);
    }

    #[test]
    fn lines_sort_by_their_last_number() {
        let lines = ["epoch 9: loss=1e-3", "{'score': 0.85}", "score 0.9.", "12 % done"];
        assert!(lines.map(sort_key).is_sorted());
        assert_eq!(sort_key("no number"), None);
    }
}
