//! The tasks of a job together with its retries. A task keeps the position of its first run, and
//! `--resume` can add tasks at the end.

use crate::PageRequest;
use crate::job_status::shown_job::ShownJob;
use crate::task_details::task_attempts::TaskAttempts;
use lote_core::state::{Cluster, TaskRecord};
use lote_types::model::{JobKey, TaskId, TaskKey};

/// Counts each task once, however often it was retried.
pub fn task_count(cluster: &Cluster, job: JobKey) -> usize {
    match cluster.job(job).filter(|_| cluster.runs(job).nth(1).is_some()) {
        Some(job) => {
            let counts = cluster.latest_counts(job);
            (counts.active + counts.running + counts.completed()) as usize
        }
        None => cluster.task_count(job),
    }
}

/// Returns the task with this id from the earliest run of the job that contains it.
pub fn first_run<'a>(cluster: &'a Cluster, job: JobKey, id: &TaskId) -> Option<&'a TaskRecord> {
    cluster.runs(job).find_map(|run| cluster.task_by_id(run.key, id))
}

/// Whether `task` is the first run of one of the job's tasks.
pub fn is_first_run(cluster: &Cluster, job: JobKey, task: &TaskRecord) -> bool {
    task.job == job
        || cluster.runs(job).any(|run| run.key == task.job)
            && first_run(cluster, job, &task.id).is_some_and(|first| first.key == task.key)
}

/// How often a task has started again, in any run of its job. May read from disk.
pub fn retry_count(request: &PageRequest, job: &ShownJob, task: TaskKey) -> u32 {
    let repeated = request.console.api.engine.read(|cluster| {
        let task = cluster.task(task)?;
        let mut runs =
            cluster.runs(job.key).filter_map(|run| cluster.task_by_id(run.key, &task.id));
        (task.attempt.0 > 1 || runs.nth(1).is_some()).then(|| task.id.clone())
    });

    let Some(id) = repeated else { return 0 };
    TaskAttempts::read(request, job.id(), id.as_str()).start_count().saturating_sub(1)
}
