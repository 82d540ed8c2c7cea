//! Drawings that read every task of a job: the task grid, which the page's script draws ([`grid`]),
//! the same tasks in one line ([`strip`]), their run times ([`machine_lanes`]) and their
//! dependencies ([`graph`]).
//!
//! Each drawing is computed in short steps and cached. Except for strips, a drawing is reused for
//! twenty times its computation time.

mod graph;
mod grid;
mod machine_lanes;
mod strip;

use crate::page_url::link;
use crate::task_details::shown_tasks::ShownTasks;
use crate::{Console, PageRequest, with_security_headers};
use actix_web::http::header;
use actix_web::{HttpResponse, web};
pub use grid::group_letter;
use lote_coordinator::clock;
use lote_coordinator::engine::ReadBudget;
use lote_core::state::{Cluster, TaskRecord};
use lote_types::model::{JobId, JobKey, TaskKey, Timestamp};
use maud::{Markup, PreEscaped};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
pub use strip::{StripCache, refresh_strips, render_strip};

const REUSE_FACTOR: u32 = 20;
const CACHED_DRAWINGS_MAX: usize = 100;

struct CachedDrawing {
    text: Arc<str>,
    expires_at: Duration,
}

/// Cached drawings, keyed by job and kind of drawing.
#[derive(Default)]
pub struct DrawingCache(Mutex<BTreeMap<(JobKey, &'static str), CachedDrawing>>);

impl DrawingCache {
    async fn get_or_render(
        &self,
        key: (JobKey, &'static str),
        render: impl Future<Output = String>,
    ) -> Arc<str> {
        let started = clock::monotonic();
        let cached = self
            .0
            .lock()
            .get(&key)
            .filter(|drawing| started < drawing.expires_at)
            .map(|drawing| Arc::clone(&drawing.text));
        if let Some(text) = cached {
            return text;
        }

        let text = Arc::<str>::from(render.await);
        let now = clock::monotonic();
        let mut cache = self.0.lock();
        if cache.len() >= CACHED_DRAWINGS_MAX {
            cache.clear();
        }

        let expires_at = now + now.saturating_sub(started) * REUSE_FACTOR;
        cache.insert(key, CachedDrawing { text: Arc::clone(&text), expires_at });
        text
    }
}

fn find_job(request: &PageRequest, job: &str) -> Option<JobKey> {
    let id = JobId::new(job).ok()?;
    let account = request.visitor.caller.account;
    request.console.api.engine.read(|cluster| cluster.job_by_id(account, &id).map(|job| job.key))
}

/// Visits the first run of each task of a job, in creation order, in short batches.
struct TaskScan {
    shown: ShownTasks,
    from: TaskKey,
    remaining: usize,
}

impl TaskScan {
    fn new(console: &Console, job: JobKey) -> TaskScan {
        console.api.engine.read(|cluster| {
            let shown = console.former_tasks.shown(cluster, job);
            let from = cluster.first_task(job).unwrap_or_default();
            TaskScan { from, remaining: shown.count(cluster), shown }
        })
    }

    /// The number of tasks not visited yet.
    fn remaining(&self) -> usize {
        self.remaining
    }

    /// Applies `copy` to the next batch of tasks under the read lock; `None` after the last task.
    async fn next_batch<T>(
        &mut self,
        console: &Console,
        copy: impl Fn(&Cluster, &TaskRecord) -> T,
    ) -> Option<Vec<T>> {
        if self.remaining == 0 {
            return None;
        }

        tokio::task::yield_now().await;
        Some(console.api.engine.read(|cluster| {
            let mut batch = Vec::new();
            let mut budget = ReadBudget::begin();
            for task in cluster.tasks_from(self.from) {
                self.from = TaskKey(task.key.0 + 1);
                if self.shown.includes(cluster, task) {
                    self.remaining -= 1;
                    batch.push(copy(cluster, task));
                }
                if self.remaining == 0 || budget.is_over() {
                    return batch;
                }
            }

            self.remaining = 0;
            batch
        }))
    }
}

/// Serves the data from which the page's script draws the grid.
pub async fn serve_grid(request: PageRequest, job: web::Path<String>) -> HttpResponse {
    let Some(key) = find_job(&request, &job) else { return HttpResponse::NotFound().finish() };
    let text = request
        .console
        .drawings
        .get_or_render((key, "grid"), grid::encode(&request.console, key))
        .await;
    with_security_headers(HttpResponse::Ok()).content_type("text/plain").body(text.to_string())
}

/// Opens the page of the task at this position in the grid.
pub async fn redirect_to_task(
    request: PageRequest,
    path: web::Path<(String, usize)>,
) -> HttpResponse {
    let (job, mut position) = path.into_inner();
    let mut found = None;
    if let Some(key) = find_job(&request, &job) {
        let mut scan = TaskScan::new(&request.console, key);
        while let Some(batch) = scan.next_batch(&request.console, |_, task| task.key).await {
            if let Some(task) = batch.get(position) {
                found = request
                    .console
                    .api
                    .engine
                    .read(|cluster| cluster.task(*task).map(|task| task.id.clone()));
                break;
            }
            position -= batch.len();
        }
    }

    match found {
        Some(task) => {
            let location = link(&["jobs", &job, task.as_str()]);
            with_security_headers(HttpResponse::SeeOther())
                .insert_header((header::LOCATION, location))
                .finish()
        }
        None => HttpResponse::NotFound().finish(),
    }
}

/// Renders when a job's tasks ran. The cached drawing names inputs, so the visitor must have the
/// right to read the job.
pub async fn render_times(request: &PageRequest, job: JobKey, now: Timestamp) -> Markup {
    let render = async { machine_lanes::draw(request, job, now).await.into_string() };
    PreEscaped(request.console.drawings.get_or_render((job, "times"), render).await.to_string())
}

/// Renders a job's dependency graph.
pub async fn render_graph(console: &Console, job: JobKey) -> Markup {
    let render = async { graph::draw(console, job).await.into_string() };
    PreEscaped(console.drawings.get_or_render((job, "graph"), render).await.to_string())
}
