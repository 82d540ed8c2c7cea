//! Names tasks by their input: the file, line or parameters for which a task runs, which is the
//! display name in its spec.
//!
//! Inputs are shown only to visitors who may read the job. These functions lock the state, so do
//! not call them inside `Engine::read`.

use super::specs::SpecRedaction;
use super::sweep::Input;
use super::{PageRequest, guarded, runs};
use actix_web::{HttpResponse, web};
use lote_types::model::{JobId, TaskId, TaskKey};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

const KEPT_MAX: usize = 30_000;

/// Caches each task's input, which never changes. Without the cache, open pages would read task
/// specs from disk twice a second.
#[derive(Default)]
pub struct InputCache(Mutex<BTreeMap<TaskKey, Option<Arc<Input>>>>);

/// Returns a task's input, with its URLs redacted; `None` if it has none, or the visitor may not
/// read its job.
pub fn of_task(ask: &PageRequest, task: TaskKey) -> Option<Arc<Input>> {
    let engine = &ask.console.api.engine;
    let caller = &ask.visitor.caller;
    let cache = &ask.console.inputs.0;

    engine.read(|cluster| {
        let job = cluster.job(cluster.task(task)?.job)?;
        // Skip tasks of an array: they share one spec, so they have no input of their own.
        let has_own_spec = cluster.array_of(task).is_none();
        (has_own_spec && job.account == caller.account && caller.may_read(cluster, job.id.as_str()))
            .then_some(())
    })?;

    if let Some(known) = cache.lock().get(&task) {
        return known.clone();
    }

    let spec = engine.task_spec(caller.account, task).ok()??;
    let name = spec.display_name.as_deref().filter(|name| !name.trim().is_empty());
    // All visitors share the cache, so it holds only the text that a read-only visitor may see.
    let input = name
        .map(|name| Arc::new(Input::new(&SpecRedaction::READ_ONLY.text(name), &spec.command_line)));

    let mut cache = cache.lock();
    if cache.len() >= KEPT_MAX {
        cache.clear();
    }
    cache.insert(task, input.clone());
    input
}

/// Returns `IMG_4300.jpg (2)` for a task with an input that the visitor may see, and `2` otherwise.
pub fn name(ask: &PageRequest, task: TaskKey, id: &str) -> String {
    match of_task(ask, task) {
        Some(input) if input.text != id => format!("{} ({id})", input.text),
        _ => id.to_owned(),
    }
}

/// Like [`name`], for callers that know only the ids.
pub fn name_by_id(ask: &PageRequest, job: &str, task: &str) -> String {
    let key = ask.console.api.engine.read(|cluster| {
        let job = cluster.job_by_id(ask.visitor.caller.account, &JobId::new(job).ok()?)?;
        Some(runs::first(cluster, job.key, &TaskId::new(task).ok()?)?.key)
    });
    key.map_or_else(|| task.to_owned(), |key| name(ask, key, task))
}

/// Serves a task's name for the tooltip of the grid.
pub async fn serve(ask: PageRequest, path: web::Path<(String, String)>) -> HttpResponse {
    guarded(HttpResponse::Ok())
        .content_type("text/plain; charset=utf-8")
        .body(name_by_id(&ask, &path.0, &path.1))
}
