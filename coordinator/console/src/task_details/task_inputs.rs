//! Names tasks by their input: the file, line or parameters for which a task runs, which is the
//! display name in its spec.
//!
//! Inputs are shown only to visitors who may read the job. These functions lock the state, so do
//! not call them inside `Engine::read`.

use super::sweep_columns::TaskInput;
use crate::job_status::specs::SpecRedaction;
use crate::task_details::retried_tasks;
use crate::{PageRequest, with_security_headers};
use actix_web::{HttpResponse, web};
use lote_types::model::{JobId, TaskId, TaskKey};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

const CACHE_ENTRIES_MAX: usize = 30_000;

/// Caches each task's input, which never changes. Without the cache, open pages would read task
/// specs from disk twice a second.
#[derive(Default)]
pub struct InputCache(Mutex<BTreeMap<TaskKey, Option<Arc<TaskInput>>>>);

/// Returns a task's input, with its URLs redacted; `None` if it has none, or the visitor may not
/// read its job.
pub fn for_task(request: &PageRequest, task: TaskKey) -> Option<Arc<TaskInput>> {
    let engine = &request.console.api.engine;
    let caller = &request.visitor.caller;
    let cache = &request.console.inputs.0;

    engine.read(|cluster| {
        let job = cluster.job(cluster.task(task)?.job)?;
        // Skip tasks of an array: they share one spec, so they have no input of their own.
        let has_own_spec = cluster.array_of(task).is_none();
        (has_own_spec && job.account == caller.account && caller.may_read(cluster, job.id.as_str()))
            .then_some(())
    })?;

    if let Some(cached) = cache.lock().get(&task) {
        return cached.clone();
    }

    let spec = engine.task_spec(caller.account, task).ok()??;
    let name = spec.display_name.as_deref().filter(|name| !name.trim().is_empty());
    // All visitors share the cache, so it holds only the text that a read-only visitor may see.
    let input = name.map(|name| {
        Arc::new(TaskInput::new(&SpecRedaction::READ_ONLY.redact(name), &spec.command_line))
    });

    let mut cache = cache.lock();
    if cache.len() >= CACHE_ENTRIES_MAX {
        cache.clear();
    }
    cache.insert(task, input.clone());
    input
}

/// Returns `IMG_4300.jpg (2)` for a task with an input that the visitor may see, and `2` otherwise.
pub fn name(request: &PageRequest, task: TaskKey, id: &str) -> String {
    match for_task(request, task) {
        Some(input) if input.text != id => format!("{} ({id})", input.describe()),
        _ => id.to_owned(),
    }
}

/// Like [`name`], for callers that know only the ids.
pub fn name_by_id(request: &PageRequest, job: &str, task: &str) -> String {
    let key = request.console.api.engine.read(|cluster| {
        let job = cluster.job_by_id(request.visitor.caller.account, &JobId::new(job).ok()?)?;
        Some(retried_tasks::first_run(cluster, job.key, &TaskId::new(task).ok()?)?.key)
    });
    key.map_or_else(|| task.to_owned(), |key| name(request, key, task))
}

/// Serves a task's name for the tooltip of the grid.
pub async fn serve(request: PageRequest, path: web::Path<(String, String)>) -> HttpResponse {
    with_security_headers(HttpResponse::Ok())
        .content_type("text/plain; charset=utf-8")
        .body(name_by_id(&request, &path.0, &path.1))
}
