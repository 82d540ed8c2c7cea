//! The warnings of `lote show` about a stored job, on the job's page and above its results.
//!
//! Judging a job reads all its inputs and results. So the job is judged each time its page is
//! loaded, but the page's live updates reuse that answer for a while.

use crate::PageRequest;
use crate::format::{error_text, sentence, warning};
use lote_api::job_files::JobFiles;
use lote_coordinator::api::native::job_files;
use lote_shared::clock;
use lote_types::model::{JobKey, Owner};
use maud::{Markup, html};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

/// Live updates reuse an answer for this long, or for longer if it was slow to find.
const REUSE_TIME_MIN: Duration = Duration::from_secs(2);
/// An open page keeps a thread busy for at most one part in this many.
const REUSE_TIME_FACTOR: u32 = 20;
const CACHED_JOBS_MAX: usize = 1_000;

/// The rendered warnings, after the monotonic time at which they expire.
type CachedWarnings = (Duration, Markup);

/// The warnings for each job and visitor.
#[derive(Default)]
pub struct WarningCache(Mutex<BTreeMap<(JobKey, Option<Owner>), CachedWarnings>>);

/// Returns `None` unless the job is a stored job.
pub async fn render(request: &PageRequest, job: JobKey, id: &str) -> Option<Markup> {
    let console = &request.console;
    let caller = &request.visitor.caller;
    if !console.api.engine.read(|cluster| Some(cluster.job(job)?.spec.stored.is_some()))? {
        return None;
    }

    let cache = &console.stored_job_warnings.0;
    let key = (job, caller.person.clone());
    let started = clock::monotonic();
    let cached = cache.lock().get(&key).cloned();
    if let Some((expiry, warnings)) = cached
        && request.wants_event_stream()
        && started < expiry
    {
        return Some(warnings);
    }

    let files = &console.blobs.storage;
    let warnings =
        match job_files::find_with_stages(&console.api, files, caller, id.to_owned()).await {
            Ok(files) => render_files(&files, id),
            Err(error) => {
                warning(&format!("The job's results could not be checked. {}", error_text(&error)))
            }
        };

    let now = clock::monotonic();
    let expiry = now + REUSE_TIME_MIN.max(now.saturating_sub(started) * REUSE_TIME_FACTOR);
    let mut cache = cache.lock();
    cache.retain(|_, (expiry, _)| now < *expiry);
    if cache.len() < CACHED_JOBS_MAX {
        cache.insert(key, (expiry, warnings.clone()));
    }
    Some(warnings)
}

fn render_files(files: &JobFiles, job: &str) -> Markup {
    let results = files.results.iter();
    let leftovers = results.flat_map(|own| [own.orphaned_message(job), own.outdated_message(job)]);
    html! {
        @for text in leftovers.flatten() { (warning(&text)) }
        @for text in &files.warnings { (warning(text)) }
        @for text in &files.notes { p.note { (sentence(text)) } }
        @for program in files.local_programs.keys() {
            p.note {
                "The console cannot check whether " code { (program) } " has changed. If it has, \
                 repeat the job's command in a terminal, instead of retrying or resuming it here."
            }
        }
    }
}
