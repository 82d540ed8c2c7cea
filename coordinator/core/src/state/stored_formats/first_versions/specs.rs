//! The version that added each member of a spec, up to version 18. **Frozen.**

use crate::state::cluster_version::{ClusterVersion, OLDEST};
use crate::state::command::{JobWithTasks, TaskAdd};
use lote_types::model::FaultRules;
use lote_types::model::pools::node_system::SystemChoice;
use lote_types::spec::process::ImpliedVariables;
use lote_types::spec::stored_job::{InputPath, StoredJob};
use lote_types::spec::{JobPatch, JobSpec, PoolSpec, TaskSpec};

/// What a command does with a job's spec. Up to version 15, some commands checked only some fields,
/// and their logs must still apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum JobUse {
    Create,
    DryRun,
    Schedule,
    PatchSchedule,
}

/// The newest version among the features that are used.
fn newest_used(features: &[(bool, ClusterVersion)]) -> ClusterVersion {
    let used = features.iter().filter(|(is_used, _)| *is_used);
    used.map(|(_, version)| *version).max().unwrap_or(OLDEST)
}

pub(super) fn jobs_since(jobs: &[JobWithTasks], usage: JobUse) -> ClusterVersion {
    let since =
        |job: &JobWithTasks| job_since(&job.spec, usage).max(tasks_since(job.tasks.specs()));
    jobs.iter().map(since).max().unwrap_or(OLDEST)
}

pub(super) fn job_since(job: &JobSpec, usage: JobUse) -> ClusterVersion {
    let JobSpec {
        auto_pool,
        request,
        worker_protocol,
        uses_azure_names,
        manager,
        preparation,
        release,
        notification,
        start,
        retry_of,
        slurm,
        snapshot,
        is_partial,
        is_interactive,
        failure_limit,
        store,
        stored,
        remotes,
        faults,
        ..
    } = job;
    let is_job = matches!(usage, JobUse::Create | JobUse::DryRun);
    let is_new = usage != JobUse::PatchSchedule;

    let pool = auto_pool.as_ref().map(|auto_pool| pool_since(&auto_pool.pool));
    let parts = [
        pool,
        stored.as_deref().map(stored_job_since),
        manager.as_ref().map(|task| task_since(&task.spec)),
        preparation.as_ref().map(|task| task_since(&task.spec)),
        release.as_ref().map(|task| task_since(&task.spec)),
    ];
    let newest_part = parts.into_iter().flatten().max().unwrap_or(OLDEST);

    let has_new_request = request.as_ref().is_some_and(|request| {
        request.gpu_type.is_some()
            || request.is_exclusive
            || request.is_preemptible
            || request.ranks.is_some()
    });
    let has_ranks = request.as_ref().is_some_and(|request| request.ranks.is_some());
    newest_used(&[
        (is_new && has_new_request, ClusterVersion::V11),
        (is_job && (start.is_some() || retry_of.is_some() || *is_partial), ClusterVersion::V11),
        (is_job && (snapshot.is_some() || slurm.is_some()), ClusterVersion::V11),
        (is_job && (*worker_protocol > 0 || *faults != FaultRules::default()), ClusterVersion::V11),
        (usage == JobUse::Create && (*is_interactive || has_ranks), ClusterVersion::V12),
        (!is_job && notification.is_some(), ClusterVersion::V12),
        (is_job && (failure_limit.is_some() || remotes.is_some()), ClusterVersion::V13),
        (is_new && (*uses_azure_names || store.is_some()), ClusterVersion::V14),
        (is_new && pool == Some(ClusterVersion::V14), ClusterVersion::V14),
        (is_job && stored.is_some(), ClusterVersion::V15),
        (newest_part > ClusterVersion::V15, newest_part),
    ])
}

fn stored_job_since(stored: &StoredJob) -> ClusterVersion {
    let is_placed = |input: &String| InputPath::parse(input).is_placed();
    let is_of_version_16 = stored.is_each_folder
        || stored.has_parameters
        || stored.is_narrowed
        || stored.project.is_some()
        || stored.inputs.iter().any(is_placed);
    if is_of_version_16 { ClusterVersion::V16 } else { ClusterVersion::V15 }
}

pub(super) fn job_patch_since(patch: &JobPatch) -> ClusterVersion {
    let JobPatch { slurm, display_name, request, may_idle, faults, .. } = patch;

    newest_used(&[
        (slurm.is_some() || display_name.is_some() || request.is_some(), ClusterVersion::V11),
        (may_idle.is_some() || faults.is_some(), ClusterVersion::V12),
    ])
}

pub(super) fn tasks_since(tasks: &[TaskAdd]) -> ClusterVersion {
    tasks.iter().map(|task| task_since(&task.spec)).max().unwrap_or(OLDEST)
}

pub(super) fn task_since(task: &TaskSpec) -> ClusterVersion {
    let TaskSpec { process, table_row, command_template, value, implied_variables, .. } = task;

    newest_used(&[
        (process.is_some(), ClusterVersion::V11),
        (table_row.is_some() || command_template.is_some(), ClusterVersion::V13),
        (value.is_some() || *implied_variables != ImpliedVariables::default(), ClusterVersion::V15),
    ])
}

pub(super) fn pool_since(pool: &PoolSpec) -> ClusterVersion {
    let PoolSpec { follows_machines, uses_azure_names, system, .. } = pool;

    newest_used(&[
        (*follows_machines, ClusterVersion::V10),
        (*uses_azure_names || *system != SystemChoice::Machine, ClusterVersion::V14),
    ])
}
