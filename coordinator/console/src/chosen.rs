//! Parses a form's task selection: ticked checkboxes and typed entries. `7` and `100-150` select
//! tasks by number, and `first..last` by position in the grid.

use super::actions::Form;
use super::{PageRequest, runs};
use futures::{StreamExt, TryStreamExt, stream};
use lote_coordinator::api::batch::errors::{Code, Error};
use lote_coordinator::api::batch::operations::Operation;
use lote_core::state::{Cluster, TaskRecord};
use lote_types::model::{JobId, JobKey, TaskId, TaskKey};
use serde_json::Value;
use std::ops::{ControlFlow, RangeInclusive};

/// Maximum number of tasks that are terminated concurrently.
const AT_ONCE: usize = 64;

/// One entry of a task selection.
#[derive(Debug, PartialEq, Eq)]
enum Part {
    /// A range of tasks in the order in which they were added.
    Keys(RangeInclusive<TaskKey>),
    /// The tasks whose ids are numbers in this range.
    Numbers(RangeInclusive<u64>),
}

impl Part {
    fn read(cluster: &Cluster, job: JobKey, text: &str) -> Result<Part, Error> {
        let task = |id: &str| Some(runs::first(cluster, job, &TaskId::new(id.trim()).ok()?)?.key);
        let keys = |(first, last)| Some((task(first)?, task(last)?));
        let number = |text: &str| text.trim().parse::<u64>().ok();
        let numbers = |(first, last)| Some((number(first)?, number(last)?));

        // Try the text as a task id first, because an id may look like a range.
        if let Some((first, last)) = keys((text, text)).or_else(|| keys(text.split_once("..")?)) {
            return Ok(Part::Keys(first.min(last)..=first.max(last)));
        }
        if let Some((first, last)) = text.split_once('-').and_then(numbers) {
            return Ok(Part::Numbers(first.min(last)..=first.max(last)));
        }
        Err(Error::property(
            "tasks",
            text,
            "the job has no such task. Several are written as 100-150, 200",
        ))
    }

    fn has(&self, task: &TaskRecord) -> bool {
        match self {
            Part::Keys(keys) => keys.contains(&task.key),
            Part::Numbers(numbers) => {
                task.id.as_str().parse().is_ok_and(|number: u64| numbers.contains(&number))
            }
        }
    }
}

/// The tasks of `job` that this form selects.
pub async fn tasks(ask: &PageRequest, form: &Form, job: &str) -> Result<Vec<TaskId>, Error> {
    let id = JobId::new(job).map_err(|_| Code::JobNotFound)?;
    let engine = &ask.console.api.engine;

    let written = form.get("tasks").split(',').map(str::trim).filter(|part| !part.is_empty());
    let (job, parts) = engine.read(|cluster| {
        let job = cluster.job_by_id(ask.visitor.caller.account, &id).ok_or(Code::JobNotFound)?.key;
        let parts = form.all("task").chain(written).map(|part| Part::read(cluster, job, part));
        Ok::<_, Error>((job, parts.collect::<Result<Vec<Part>, Error>>()?))
    })?;

    let mut from = None;
    let mut chosen = Vec::new();
    let looking = engine.by_turns(|cluster, turn| {
        for task in cluster.latest_tasks(job, from.clone().as_ref()) {
            let task = runs::first(cluster, job, &task.id).unwrap_or(task);
            if parts.iter().any(|part| part.has(task)) {
                chosen.push(task.id.clone());
            }
            if turn.is_over() {
                from = Some(task.id.clone());
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(())
    });
    looking.await;

    if chosen.is_empty() {
        Err(Error::property(
            "tasks",
            form.get("tasks"),
            "no task is chosen. Tick some, or write 100-150",
        ))
    } else {
        Ok(chosen)
    }
}

/// Terminates these tasks, and returns how many had not already ended.
pub async fn end(ask: &PageRequest, job: &str, tasks: &[TaskId]) -> Result<usize, Error> {
    let nothing = Value::Null;
    let ending = stream::iter(tasks).map(|task| {
        let nothing = &nothing;
        let run = ask.console.api.engine.read(|cluster| {
            let job = cluster.job_by_id(ask.visitor.caller.account, &JobId::new(job).ok()?)?;
            Some(cluster.job(cluster.latest_task(job.key, task)?.job)?.id.clone())
        });
        async move {
            let job = run.as_ref().map_or(job, |run| run.as_str());
            match ask.perform(Operation::TaskTerminate, &[job, task.as_str()], nothing).await {
                Ok(_) => Ok(1),
                // Do not count a task that has already ended.
                Err(error) if error.code == Code::TaskCompleted => Ok(0),
                Err(error) => Err(error),
            }
        }
    });

    ending.buffer_unordered(AT_ONCE).try_fold(0, |sum, one| async move { Ok(sum + one) }).await
}
