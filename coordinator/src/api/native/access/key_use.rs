//! Finds the running tasks that would fail without one of their account's keys.
//!
//! The leader signs a task's `--store` destination and its token at the launch, with the key that
//! is the newest then. An Azure program signs the destinations of its tasks itself.

use crate::actors::own_urls;
use crate::chunks::identity_url;
use crate::engine::Engine;
use lote_core::state::{Cluster, JobRecord, TaskPlace, TaskRecord};
use lote_types::model::{AccountId, JobKey, TaskKey};

/// The ids of the jobs whose running tasks need `key`. A retry goes by the id of its first run.
/// Reads the store, so it runs on a blocking thread.
pub(super) fn jobs_that_need(engine: &Engine, account: AccountId, key: &[u8]) -> Vec<String> {
    let jobs: Vec<JobKey> = engine
        .read(|cluster| cluster.newest_jobs(account, false, None).map(|job| job.key).collect());
    let name = |cluster: &Cluster, job: JobKey| {
        let job = cluster.job(job)?;
        Some(cluster.job(job.first_run()).unwrap_or(job).id.to_string())
    };

    jobs.into_iter()
        .filter(|job| is_needed_by(engine, *job, key))
        .filter_map(|job| engine.read(|cluster| name(cluster, job)))
        .collect()
}

fn is_needed_by(engine: &Engine, job: JobKey, key: &[u8]) -> bool {
    let (job, tasks) = engine.read(|cluster| {
        let tasks: Vec<TaskRecord> = cluster.tasks_on_nodes(job, TaskKey(0)).cloned().collect();
        (cluster.job(job).filter(|_| !tasks.is_empty()).cloned(), tasks)
    });
    job.is_some_and(|job| tasks.iter().any(|task| task_needs(engine, &job, task, key)))
}

fn task_needs(engine: &Engine, job: &JobRecord, task: &TaskRecord, key: &[u8]) -> bool {
    let has_signed_launch = engine.read(|cluster| has_signed_launch(cluster, task, key));
    if job.spec.faults.is_native() {
        return has_signed_launch && job.spec.store.is_some();
    }

    let Ok(Some(spec)) = engine.task_spec(task.account, task.key) else { return false };
    let needs_for = |url: &str| {
        let has_identity = identity_url::split(url).1.is_some();
        (has_identity && has_signed_launch)
            || engine.read(|cluster| own_urls::is_signed_with(cluster, url, key))
    };
    (has_signed_launch && spec.has_token)
        || spec.output_files.iter().any(|file| needs_for(&file.destination.url))
}

/// Whether `key` may have been the newest key when the task went to its node.
fn has_signed_launch(cluster: &Cluster, task: &TaskRecord, key: &[u8]) -> bool {
    let history = cluster.credential_history(task.account);
    let Some(key_added) = history.and_then(|history| history.key_added) else { return true };
    let launched = match task.place {
        TaskPlace::Assigned { at, .. } | TaskPlace::Preparing { at, .. } => at,
        _ => task.state_changed,
    };

    let keys = cluster.account(task.account).map_or(&[][..], |account| &account.keys);
    if keys.first().is_some_and(|newest| newest == key) {
        launched >= key_added
    } else {
        launched <= key_added
    }
}
