//! Parses a form's task selection: ticked checkboxes and typed entries. `7` and `100-150` select
//! tasks by number, and `first..last` by position in the grid.

use crate::PageRequest;
use crate::button_actions::SubmittedForm;
use crate::task_details::retried_tasks;
use futures::{StreamExt, TryStreamExt, stream};
use lote_api::actions;
use lote_coordinator::api::error::{Code, Error};
use lote_core::state::{Cluster, TaskRecord};
use lote_types::model::{JobId, JobKey, TaskId, TaskKey};
use std::ops::{ControlFlow, RangeInclusive};

/// Maximum number of tasks that are cancelled concurrently.
const CONCURRENCY_MAX: usize = 64;

/// One entry of a task selection.
#[derive(Debug, PartialEq, Eq)]
enum TaskSelectionEntry {
    /// A range of tasks in the order in which they were added.
    Keys(RangeInclusive<TaskKey>),
    /// The tasks whose ids are numbers in this range.
    Numbers(RangeInclusive<u64>),
}

impl TaskSelectionEntry {
    fn parse(cluster: &Cluster, job: JobKey, text: &str) -> Result<TaskSelectionEntry, Error> {
        let task = |id: &str| {
            Some(retried_tasks::first_run(cluster, job, &TaskId::new(id.trim()).ok()?)?.key)
        };
        let keys = |(first, last)| Some((task(first)?, task(last)?));
        let number = |text: &str| text.trim().parse::<u64>().ok();
        let numbers = |(first, last)| Some((number(first)?, number(last)?));

        // Try the text as a task id first, because an id may look like a range.
        if let Some((first, last)) = keys((text, text)).or_else(|| keys(text.split_once("..")?)) {
            return Ok(TaskSelectionEntry::Keys(first.min(last)..=first.max(last)));
        }
        if let Some((first, last)) = text.split_once('-').and_then(numbers) {
            return Ok(TaskSelectionEntry::Numbers(first.min(last)..=first.max(last)));
        }
        Err(Error::property(
            "tasks",
            text,
            "the job has no such task. To select several tasks, enter a list such as 100-150, 200",
        ))
    }

    fn contains(&self, task: &TaskRecord) -> bool {
        match self {
            TaskSelectionEntry::Keys(keys) => keys.contains(&task.key),
            TaskSelectionEntry::Numbers(numbers) => {
                task.id.as_str().parse().is_ok_and(|number: u64| numbers.contains(&number))
            }
        }
    }
}

/// The tasks of `job` that this form selects.
pub async fn selected_tasks(
    request: &PageRequest,
    form: &SubmittedForm,
    job: &str,
) -> Result<Vec<TaskId>, Error> {
    let id = JobId::new(job).map_err(|_| Code::JobNotFound)?;
    let engine = &request.console.api.engine;

    let typed = form.get("tasks").split(',').map(str::trim).filter(|entry| !entry.is_empty());
    let (job, entries) = engine.read(|cluster| {
        let job =
            cluster.job_by_id(request.visitor.caller.account, &id).ok_or(Code::JobNotFound)?.key;
        let entries = form
            .get_all("task")
            .chain(typed)
            .map(|entry| TaskSelectionEntry::parse(cluster, job, entry));
        Ok::<_, Error>((job, entries.collect::<Result<Vec<TaskSelectionEntry>, Error>>()?))
    })?;

    let mut cursor = None;
    let mut selected = Vec::new();
    let scan = engine.read_in_batches(|cluster, read_budget| {
        for task in cluster.latest_tasks(job, cursor.clone().as_ref()) {
            let task = retried_tasks::first_run(cluster, job, &task.id).unwrap_or(task);
            if entries.iter().any(|entry| entry.contains(task)) {
                selected.push(task.id.clone());
            }
            if read_budget.is_over() {
                cursor = Some(task.id.clone());
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(())
    });
    scan.await;

    if selected.is_empty() {
        Err(Error::property(
            "tasks",
            form.get("tasks"),
            "no tasks are selected. Tick the tasks in the list, or enter a range such as 100-150",
        ))
    } else {
        Ok(selected)
    }
}

/// Cancels these tasks, and returns how many had not already ended.
pub async fn cancel(request: &PageRequest, job: &str, tasks: &[TaskId]) -> Result<usize, Error> {
    let cancellations = stream::iter(tasks).map(|task| {
        let run = request.console.api.engine.read(|cluster| {
            let job = cluster.job_by_id(request.visitor.caller.account, &JobId::new(job).ok()?)?;
            Some(cluster.job(cluster.latest_task(job.key, task)?.job)?.id.clone())
        });
        async move {
            let run = run.as_ref().map_or(job, |run| run.as_str());
            actions::cancel_task(request, run, task.as_str()).await
        }
    });

    cancellations
        .buffer_unordered(CONCURRENCY_MAX)
        .try_fold(0, |sum, was_open| async move { Ok(sum + usize::from(was_open)) })
        .await
}
