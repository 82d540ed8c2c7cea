//! The first cluster version that can store each spec.
//!
//! An older coordinator would silently drop a member that it does not know. So each function names
//! every field of its spec, and a new field does not compile until it has a version here.

use super::{ClusterVersion, OLDEST};
use crate::state::command::{JobWithTasks, TaskAdd};
use crate::state::stored_formats::since::{AWAITED_COPIES, POWER_CUTS};
use lote_types::spec::stored_job::StoredJob;
use lote_types::spec::{JobPatch, JobSpec, PoolSpec, TaskSpec};

pub(super) fn jobs_since(jobs: &[JobWithTasks]) -> ClusterVersion {
    let since = |job: &JobWithTasks| job_since(&job.spec).max(tasks_since(job.tasks.specs()));
    jobs.iter().map(since).max().unwrap_or(OLDEST)
}

pub(super) fn job_since(job: &JobSpec) -> ClusterVersion {
    let JobSpec {
        auto_pool,
        stored,
        manager,
        preparation,
        release,
        notification: _,
        request: _,
        worker_protocol: _,
        uses_azure_names: _,
        start: _,
        met_dependencies,
        retry_of: _,
        slurm: _,
        snapshot: _,
        is_partial: _,
        is_interactive: _,
        failure_limit: _,
        store,
        remotes: _,
        faults,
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
        inherited_variables,
        description,
        metadata: _,
        is_resumed: _,
        may_idle: _,
        later_owner_id: _,
        others: _,
    } = job;

    let parts = [
        faults.may_overlap.then_some(AWAITED_COPIES),
        met_dependencies.is_some().then_some(POWER_CUTS),
        store.as_ref().and_then(|store| store.takes_all_results.then_some(POWER_CUTS)),
        auto_pool.as_ref().map(|auto_pool| pool_since(&auto_pool.pool)),
        stored.as_deref().map(stored_job_since),
        manager.as_ref().map(|task| task_since(&task.spec)),
        preparation.as_ref().map(|task| task_since(&task.spec)),
        release.as_ref().map(|task| task_since(&task.spec)),
        inherited_variables.is_some().then_some(ClusterVersion::V20),
        description.is_some().then_some(ClusterVersion::V20),
    ];
    parts.into_iter().flatten().max().unwrap_or(OLDEST)
}

fn stored_job_since(stored: &StoredJob) -> ClusterVersion {
    let StoredJob {
        is_each_folder: _,
        has_parameters: _,
        is_narrowed: _,
        project: _,
        inputs: _,
        id: _,
        command: _,
        each: _,
        patterns: _,
        results: _,
        digest: _,
        values: _,
        dropped: _,
        as_is,
        has_pipefail,
        checks_at_launch,
        observation,
    } = stored;
    if !as_is.is_empty() || *has_pipefail || *checks_at_launch || observation.is_some() {
        return ClusterVersion::V19;
    }
    OLDEST
}

pub(super) fn job_patch_since(patch: &JobPatch) -> ClusterVersion {
    let JobPatch {
        slurm: _,
        display_name: _,
        request: _,
        may_idle: _,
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
    if faults.is_some_and(|faults| faults.may_overlap) { AWAITED_COPIES } else { OLDEST }
}

pub(super) fn tasks_since(tasks: &[TaskAdd]) -> ClusterVersion {
    tasks.iter().map(|task| task_since(&task.spec)).max().unwrap_or(OLDEST)
}

pub(super) fn task_since(task: &TaskSpec) -> ClusterVersion {
    let TaskSpec {
        process,
        table_row: _,
        command_template: _,
        file_templates,
        has_whole_inputs,
        value: _,
        implied_variables: _,
        assignment: _,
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

    if process.as_ref().is_some_and(|it| it.batch_script.is_some() || it.journal.is_some()) {
        return ClusterVersion::V20;
    }

    let has_collected = process.as_ref().is_some_and(|process| !process.collected.is_empty());
    if has_collected || file_templates.is_some() || *has_whole_inputs {
        return ClusterVersion::V19;
    }
    OLDEST
}

pub(super) fn pool_since(pool: &PoolSpec) -> ClusterVersion {
    let PoolSpec {
        follows_machines: _,
        uses_azure_names: _,
        system: _,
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
        rules,
        image_servable: _,
        start_task: _,
        packages: _,
        registries: _,
        identity_opens_containers: _,
        metadata: _,
        others: _,
    } = pool;
    if rules.may_overlap { AWAITED_COPIES } else { OLDEST }
}
