//! The first cluster version that can store each spec.
//!
//! An older coordinator would silently drop a member that it does not know. So each function names
//! every field of its spec, and a new field does not compile until it has a version here.

use super::{ClusterVersion, OLDEST};
use crate::state::command::{JobWithTasks, TaskAdd};
use lote_types::model::FaultRules;
use lote_types::model::pools::node_system::SystemChoice;
use lote_types::spec::process::ImpliedVariables;
use lote_types::spec::stored_job::StoredJob;
use lote_types::spec::{JobPatch, JobSpec, PoolSpec, TaskSpec};

/// What a command does with a job's spec. Up to version 15, some commands checked only some fields,
/// and their logs must still apply. A newer field needs its version in every command.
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
        // Every supported version has these, or the API checks the version for them.
        id: _,
        display_name: _,
        pool: _,
        priority: _,
        max_parallel_tasks: _,
        constraints: _,
        on_all_tasks_complete: _,
        on_task_failure: _,
        uses_task_dependencies: _,
        allow_task_preemption: _,
        environment: _,
        metadata: _,
        is_resumed: _,
        may_idle: _,
        later_owner_id: _,
        others: _,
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

    let has_new_request = request.as_ref().is_some_and(|request| !request.is_released());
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
    let StoredJob {
        // `needs_version_16` examines these.
        is_each_folder: _,
        has_parameters: _,
        is_narrowed: _,
        project: _,
        inputs: _,
        // Version 15 has these.
        id: _,
        command: _,
        each: _,
        patterns: _,
        results: _,
        digest: _,
        values: _,
        dropped: _,
    } = stored;
    if stored.needs_version_16() { ClusterVersion::V16 } else { ClusterVersion::V15 }
}

pub(super) fn job_patch_since(patch: &JobPatch) -> ClusterVersion {
    let JobPatch {
        slurm,
        display_name,
        request,
        may_idle,
        faults,
        priority: _,
        max_parallel_tasks: _,
        allow_task_preemption: _,
        constraints: _,
        pool: _,
        auto_pool: _,
        on_all_tasks_complete: _,
        metadata: _,
        others: _,
    } = patch;

    newest_used(&[
        (slurm.is_some() || display_name.is_some() || request.is_some(), ClusterVersion::V11),
        (may_idle.is_some() || faults.is_some(), ClusterVersion::V12),
    ])
}

pub(super) fn tasks_since(tasks: &[TaskAdd]) -> ClusterVersion {
    tasks.iter().map(|task| task_since(&task.spec)).max().unwrap_or(OLDEST)
}

pub(super) fn task_since(task: &TaskSpec) -> ClusterVersion {
    let TaskSpec {
        process,
        table_row,
        command_template,
        value,
        implied_variables,
        // This is never stored.
        assignment: _,
        // Every supported version has these, or the API checks the version for them.
        id: _,
        display_name: _,
        command_line: _,
        container: _,
        multi_instance: _,
        packages: _,
        resource_files: _,
        output_files: _,
        environment: _,
        user_identity: _,
        is_person_optional: _,
        has_token: _,
        affinity_id: _,
        others: _,
    } = task;

    newest_used(&[
        (process.is_some(), ClusterVersion::V11),
        (table_row.is_some() || command_template.is_some(), ClusterVersion::V13),
        (value.is_some() || *implied_variables != ImpliedVariables::default(), ClusterVersion::V15),
    ])
}

pub(super) fn pool_since(pool: &PoolSpec) -> ClusterVersion {
    let PoolSpec {
        follows_machines,
        uses_azure_names,
        system,
        // Every supported version has these, or the API checks the version for them.
        id: _,
        display_name: _,
        vm_size: _,
        target_dedicated: _,
        target_low_priority: _,
        auto_scale: _,
        resize_timeout: _,
        task_slots_per_node: _,
        fill_type: _,
        job_order: _,
        inter_node_communication: _,
        rules: _,
        image_servable: _,
        start_task: _,
        packages: _,
        registries: _,
        identity_opens_containers: _,
        metadata: _,
        others: _,
    } = pool;

    newest_used(&[
        (*follows_machines, ClusterVersion::V10),
        (*uses_azure_names || *system != SystemChoice::Machine, ClusterVersion::V14),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::testing::job_spec;
    use serde_json::json;

    #[test]
    fn each_field_has_its_version_in_each_command() {
        let uses = [JobUse::Create, JobUse::DryRun, JobUse::Schedule, JobUse::PatchSchedule];
        for (member, value, expected) in [
            ("priority", json!(5), [8, 8, 8, 8]),
            ("workerProtocol", json!(10), [11, 11, 8, 8]),
            ("isInteractive", json!(true), [12, 8, 8, 8]),
            ("notification", json!(job_spec("n", "p")), [8, 8, 12, 12]),
            ("failureLimit", json!({ "max": 1 }), [13, 13, 8, 8]),
            ("usesAzureNames", json!(true), [14, 14, 14, 8]),
            ("stored", json!(StoredJob::default()), [15, 15, 8, 8]),
            ("stored", json!({ "project": {} }), [16; 4]),
            ("stored", json!(StoredJob { is_each_folder: true, ..StoredJob::default() }), [16; 4]),
        ] {
            let mut job = json!(job_spec("j", "p"));
            job[member] = value;
            let job: JobSpec = serde_json::from_value(job).unwrap();

            assert_eq!(uses.map(|usage| job_since(&job, usage).0), expected, "{member}");
        }
    }
}
