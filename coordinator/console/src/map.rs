//! Drawings that read every task of a job: the task grid, which the page's script draws ([`grid`]),
//! the same tasks in one line ([`strip`]), their run times ([`times`]) and their dependencies
//! ([`graph`]).
//!
//! Each drawing is computed in short steps and cached. Except for strips, a drawing is reused for
//! twenty times its computation time.

mod graph;
mod grid;
mod strip;
mod times;

use super::address::link;
use super::{Console, PageRequest, guarded, runs};
use actix_web::http::header;
use actix_web::{HttpResponse, web};
pub use grid::letter;
use lote_coordinator::clock;
use lote_coordinator::engine::Turn;
use lote_core::state::{Cluster, TaskRecord};
use lote_types::model::{JobId, JobKey, TaskKey, Timestamp};
use maud::{Markup, PreEscaped};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
pub use strip::{Strips, prepare, strip};

const REST: u32 = 20;
const KEPT_MAX: usize = 100;

struct Made {
    text: Arc<str>,
    again_at: Duration,
}

/// Cached drawings, keyed by job and kind of drawing.
#[derive(Default)]
pub struct DrawingCache(Mutex<BTreeMap<(JobKey, &'static str), Made>>);

impl DrawingCache {
    async fn get(
        &self,
        what: (JobKey, &'static str),
        make: impl Future<Output = String>,
    ) -> Arc<str> {
        let began = clock::monotonic();
        let known = self
            .0
            .lock()
            .get(&what)
            .filter(|made| began < made.again_at)
            .map(|made| Arc::clone(&made.text));
        if let Some(text) = known {
            return text;
        }

        let text = Arc::<str>::from(make.await);
        let now = clock::monotonic();
        let mut kept = self.0.lock();
        if kept.len() >= KEPT_MAX {
            kept.clear();
        }

        let again_at = now + now.saturating_sub(began) * REST;
        kept.insert(what, Made { text: Arc::clone(&text), again_at });
        text
    }
}

fn find(ask: &PageRequest, job: &str) -> Option<JobKey> {
    let id = JobId::new(job).ok()?;
    let account = ask.visitor.caller.account;
    ask.console.api.engine.read(|cluster| cluster.job_by_id(account, &id).map(|job| job.key))
}

/// Visits the first run of each task of a job, in creation order, in short batches.
struct Walk {
    job: JobKey,
    from: TaskKey,
    left: usize,
}

impl Walk {
    fn of(console: &Console, job: JobKey) -> Walk {
        let (from, left) = console.api.engine.read(|cluster| {
            (cluster.first_task(job).unwrap_or_default(), runs::task_count(cluster, job))
        });
        Walk { job, from, left }
    }

    /// The number of tasks not visited yet.
    fn left(&self) -> usize {
        self.left
    }

    /// Applies `copy` to the next batch of tasks under the read lock; `None` after the last task.
    async fn next<T>(
        &mut self,
        console: &Console,
        copy: impl Fn(&Cluster, &TaskRecord) -> T,
    ) -> Option<Vec<T>> {
        if self.left == 0 {
            return None;
        }

        tokio::task::yield_now().await;
        Some(console.api.engine.read(|cluster| {
            let mut part = Vec::new();
            let mut turn = Turn::begin();
            for task in cluster.tasks_from(self.from) {
                self.from = TaskKey(task.key.0 + 1);
                if runs::is_first(cluster, self.job, task) {
                    self.left -= 1;
                    part.push(copy(cluster, task));
                }
                if self.left == 0 || turn.is_over() {
                    return part;
                }
            }

            self.left = 0;
            part
        }))
    }
}

/// Serves the data from which the page's script draws the grid.
pub async fn grid(ask: PageRequest, job: web::Path<String>) -> HttpResponse {
    let Some(key) = find(&ask, &job) else { return HttpResponse::NotFound().finish() };
    let text = ask.console.kept.get((key, "grid"), grid::write(&ask.console, key)).await;
    guarded(HttpResponse::Ok()).content_type("text/plain").body(text.to_string())
}

/// Opens the page of the task at this position in the grid.
pub async fn task(ask: PageRequest, path: web::Path<(String, usize)>) -> HttpResponse {
    let (job, mut number) = path.into_inner();
    let mut found = None;
    if let Some(key) = find(&ask, &job) {
        let mut walk = Walk::of(&ask.console, key);
        while let Some(part) = walk.next(&ask.console, |_, task| task.key).await {
            if let Some(task) = part.get(number) {
                found = ask
                    .console
                    .api
                    .engine
                    .read(|cluster| cluster.task(*task).map(|task| task.id.clone()));
                break;
            }
            number -= part.len();
        }
    }

    match found {
        Some(task) => {
            let there = link(&["jobs", &job, task.as_str()]);
            guarded(HttpResponse::SeeOther()).insert_header((header::LOCATION, there)).finish()
        }
        None => HttpResponse::NotFound().finish(),
    }
}

/// Renders when a job's tasks ran. The cached drawing names inputs, so the visitor must have the
/// right to read the job.
pub async fn times(ask: &PageRequest, job: JobKey, now: Timestamp) -> Markup {
    let make = async { times::draw(ask, job, now).await.into_string() };
    PreEscaped(ask.console.kept.get((job, "times"), make).await.to_string())
}

/// Renders a job's dependency graph.
pub async fn graph(console: &Console, job: JobKey) -> Markup {
    let make = async { graph::draw(console, job).await.into_string() };
    PreEscaped(console.kept.get((job, "graph"), make).await.to_string())
}
