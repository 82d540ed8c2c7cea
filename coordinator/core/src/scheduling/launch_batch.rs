//! Builds the message that sends a node its assigned attempts. Data that a job's attempts share is
//! sent once. Does no I/O: the caller reads the task specs from the store.

use super::GangMember;
use super::owner_slots::owner_slots;
use crate::state::{ChoreKind, Cluster, JobRecord, LatestRun, RunRecordKind, TaskRecord};
use lote_types::model::{
    AccountId, Assignment, AttemptRef, EnvironmentSetting, Grant, JobKey, NodeKey, Span,
    TASK_HOOK_TIMEOUT_MS, VisibleGpus, task_directory,
};
use lote_types::protocol::host::{
    AttemptRole, LeaderMessage, SharedJobData, TaskChunk, TaskLaunch,
};
use lote_types::spec::TaskSpec;
use lote_types::spec::slurm::SlurmJobOptions;

/// Environment variables that hold the directory and the working directory of the job's preparation
/// task.
const PREPARATION_VARIABLES: [&str; 2] = ["AZ_BATCH_JOB_PREP_DIR", "AZ_BATCH_JOB_PREP_WORKING_DIR"];

/// Environment variable that tells a task how often it has started before; unset the first time.
const RESTARTS_VARIABLE: &str = "LOTE_RESTARTS";

/// One attempt's data from the in-memory state, copied out under the read lock.
#[derive(Debug)]
pub struct AttemptLaunch {
    pub launch: AttemptRef,
    pub account: AccountId,
    pub job: JobKey,
    slots: u16,
    wall_clock_ms: Option<u64>,
    retention_ms: Option<u64>,
    last_try: bool,
    grant: Grant,
    /// How often the task has started before.
    restarts: u32,
    /// Details of the assignment; `None` if the worker's release is too old to read them.
    assignment: Option<Box<Assignment>>,
    /// The job's Slurm resource request, if `scontrol update` has changed the job's size.
    resized: Option<Box<SlurmJobOptions>>,
    /// The spec of a job preparation or release task; `None` for an ordinary task, whose spec the
    /// caller reads from the store.
    pub spec: Option<TaskSpec>,
    /// For a multi-node task: the attempt of the whole task, and the data for this node.
    pub member: Option<(AttemptRef, GangMember)>,
}

impl AttemptLaunch {
    /// Returns the attempt whose spec must be read from the store: for a subtask, the attempt of
    /// its multi-node task.
    pub fn whole(&self) -> AttemptRef {
        self.member.as_ref().map_or(self.launch, |(attempt, _)| *attempt)
    }
}

/// The attempts to launch on one node, without the task specs, which are in the store.
#[derive(Debug)]
pub struct LaunchBatch {
    launches: Vec<AttemptLaunch>,
    /// The launch data shared per job. A list is enough, because a batch has few jobs.
    shared_data: Vec<(JobKey, SharedDataRef)>,
}

/// A job's shared launch data, or its index in the message once it has been moved there.
#[derive(Debug)]
enum SharedDataRef {
    Pending(SharedJobData),
    /// The data is in the message, at this index.
    Sent(u32),
}

impl LaunchBatch {
    /// Collects the attempts' data. Omits attempts that are no longer valid or may not start yet.
    pub fn for_attempts(cluster: &Cluster, attempts: &[AttemptRef]) -> LaunchBatch {
        let mut launches: Vec<AttemptLaunch> =
            attempts.iter().filter_map(|attempt| attempt_launch(cluster, *attempt)).collect();
        state_owner_slots(cluster, &mut launches);

        let mut shared_data: Vec<(JobKey, SharedDataRef)> = Vec::with_capacity(1);
        for launch in &launches {
            if shared_data.iter().all(|(known, _)| *known != launch.job) {
                shared_data.extend(
                    shared_job_data(cluster, launch.job)
                        .map(|data| (launch.job, SharedDataRef::Pending(data))),
                );
            }
        }

        LaunchBatch { launches, shared_data }
    }

    /// Builds the `Run` message. `spec` returns an attempt's spec and its role (whole task,
    /// coordination or main command), or `None` to omit the attempt. Returns `None` if no attempt
    /// is left.
    pub fn into_message(
        mut self,
        node: NodeKey,
        mut spec: impl FnMut(&AttemptLaunch) -> Option<(TaskSpec, AttemptRole)>,
    ) -> Option<LeaderMessage> {
        let count = self.launches.len();
        let mut chunk = TaskChunk { node, jobs: Vec::new(), tasks: Vec::with_capacity(count) };
        for launch in self.launches {
            let Some((mut spec, role)) = spec(&launch) else { continue };

            remove_preparation_variables(&mut spec.environment);
            if launch.restarts > 0 {
                let name = RESTARTS_VARIABLE.to_owned();
                let value = launch.restarts.to_string();
                spec.environment.retain(|setting| setting.name != name);
                spec.environment.push(EnvironmentSetting { name, value });
            }

            if let Some(slurm_options) =
                spec.process.as_mut().and_then(|process| process.slurm.as_deref_mut())
            {
                // The time limit and the size may have changed since the task was stored.
                slurm_options.time_limit_s = launch.wall_clock_ms.map(|ms| ms.div_ceil(1_000));
                if let Some(resized) = &launch.resized {
                    *slurm_options = std::mem::take(slurm_options).with_size_of(resized);
                }
            }

            let stored = std::mem::replace(&mut spec.assignment, launch.assignment);
            if let (Some(assignment), Some(stored)) = (&mut spec.assignment, stored) {
                add_prepared_members(assignment, *stored);
            }

            let Some((_, data_ref)) =
                self.shared_data.iter_mut().find(|(known, _)| *known == launch.job)
            else {
                continue;
            };
            let job = match data_ref {
                SharedDataRef::Sent(job) => *job,
                SharedDataRef::Pending(_) => {
                    let job = chunk.jobs.len() as u32;
                    if let SharedDataRef::Pending(data) =
                        std::mem::replace(data_ref, SharedDataRef::Sent(job))
                    {
                        chunk.jobs.push(data);
                    }
                    job
                }
            };

            chunk.tasks.push(TaskLaunch {
                attempt: launch.launch,
                job,
                slots: launch.slots,
                wall_clock_ms: launch.wall_clock_ms,
                retention_ms: launch.retention_ms,
                last_try: launch.last_try,
                part: role,
                grant: launch.grant,
                spec,
            });
        }

        (!chunk.tasks.is_empty()).then_some(LeaderMessage::Run(chunk))
    }
}

/// Adds the members that the caller has set while it prepared the task's spec.
fn add_prepared_members(assignment: &mut Assignment, prepared: Assignment) {
    Assignment {
        mounted: assignment.mounted,
        needed_folder: assignment.needed_folder,
        azure_route: assignment.azure_route,
        store_refusal: assignment.store_refusal,
        is_unprepared: assignment.is_unprepared,
        store_rules: assignment.store_rules,
        stamped_inputs: assignment.stamped_inputs,
        // These come from the cluster's state.
        job: _,
        owner: _,
        outlives_lease: _,
        cut_off_bounds: _,
        restarts: _,
        cause: _,
        gpus: _,
        gpu_type: _,
        forbids_containers: _,
        has_shared_on_path: _,
        private_tmp: _,
        is_of_slurm: _,
        runs_once: _,
        is_read_by_job: _,
        reclaim_idle_s: _,
        owner_slots: _,
        may_free_slots: _,
        is_native: _,
    } = prepared;
}

/// Adds to the launches, which are all for one node, how many slots their owners may fill there.
fn state_owner_slots(cluster: &Cluster, launches: &mut [AttemptLaunch]) {
    let Some(node) = launches.first().and_then(|first| cluster.run(first.launch)?.node) else {
        return;
    };

    let slots = owner_slots(cluster, node);
    for launch in launches {
        if let Some(assignment) = &mut launch.assignment {
            assignment.owner_slots = slots.get(cluster.person(launch.job)).copied();
        }
    }
}

/// Removes user-set values of the preparation directory variables, which only the service may set.
fn remove_preparation_variables(environment: &mut Vec<EnvironmentSetting>) {
    environment.retain(|setting| !PREPARATION_VARIABLES.contains(&setting.name.as_str()));
}

/// Builds the launch data that all attempts of a job share: the job's id and environment.
fn shared_job_data(cluster: &Cluster, job: JobKey) -> Option<SharedJobData> {
    let JobRecord { id, spec, .. } = cluster.job(job)?;
    let inherited = spec.inherited_variables.iter().flat_map(|inherited| &inherited.variables);
    let mut environment: Vec<_> = inherited.chain(&spec.environment).cloned().collect();
    remove_preparation_variables(&mut environment);

    if let Some(preparation) = &spec.preparation {
        // The node expands `$AZ_BATCH_NODE_ROOT_DIR`.
        let directory =
            format!("$AZ_BATCH_NODE_ROOT_DIR/{}", task_directory(id, &preparation.spec.id));
        let working_directory = format!("{directory}/wd");
        let settings = PREPARATION_VARIABLES.into_iter().zip([directory, working_directory]);
        environment.extend(
            settings.map(|(name, value)| EnvironmentSetting { name: name.to_owned(), value }),
        );
    }

    Some(SharedJobData { job_id: id.as_str().into(), environment })
}

/// Collects one attempt's launch data. Returns `None` for an attempt that was taken back or has
/// started since its launch was decided.
fn attempt_launch(cluster: &Cluster, attempt: AttemptRef) -> Option<AttemptLaunch> {
    match cluster.run(attempt).filter(LatestRun::is_to_start)?.kind {
        RunRecordKind::Task => task_launch(cluster, cluster.task(attempt.task)?, attempt),
        RunRecordKind::Chore => chore_launch(cluster, attempt),
        RunRecordKind::Subtask => subtask_launch(cluster, attempt),
    }
}

fn task_launch(cluster: &Cluster, task: &TaskRecord, attempt: AttemptRef) -> Option<AttemptLaunch> {
    let member = GangMember::for_task(cluster, task, None);
    // Deduct the time already used: the time limit of Azure's multi-instance task counts from its
    // coordination command.
    let used_ms = match (&member, task.started) {
        (Some(_), Some(started)) if !cluster.job(task.job)?.spec.faults.is_native() => {
            cluster.clock().since_ms(started)
        }
        _ => 0,
    };

    let restarts = cluster.restart_count(task);
    Some(AttemptLaunch {
        launch: attempt,
        account: task.account,
        job: task.job,
        // A multi-node task's main command needs no slot: its subtask on the same node already
        // holds one.
        slots: if member.is_some() { 0 } else { task.slots },
        wall_clock_ms: task
            .constraints
            .max_wall_clock
            .as_limit_ms()
            .map(|ms| ms.saturating_sub(used_ms)),
        retention_ms: task.constraints.retention.as_limit_ms(),
        last_try: task.constraints.is_last_try(task.retry_count),
        grant: cluster.grant_of(task.key, task.last_node),
        resized: resized_slurm_options(cluster, task),
        restarts,
        assignment: task.last_node.and_then(|node| assignment(cluster, task, node, restarts)),
        spec: None,
        member: member.map(|member| (attempt, member)),
    })
}

/// The job's Slurm options if its size has changed. A divided task has the GPUs of its first part.
fn resized_slurm_options(cluster: &Cluster, task: &TaskRecord) -> Option<Box<SlurmJobOptions>> {
    let mut slurm_options = cluster
        .job(task.job)?
        .spec
        .slurm
        .as_ref()
        .filter(|slurm_options| slurm_options.rare().is_resized)?
        .clone();
    if let Some(first) = cluster.part_on(task.key, task.last_node?) {
        slurm_options.gpus = slurm_options.gpus.and(Some(first.resources.gpus));
    }
    Some(slurm_options)
}

fn assignment(
    cluster: &Cluster,
    task: &TaskRecord,
    node: NodeKey,
    restarts: u32,
) -> Option<Box<Assignment>> {
    Some(Box::new(Assignment {
        outlives_lease: cluster.outlives_lease(task.key, node),
        cut_off_bounds: cluster.cut_off_bounds(task, node),
        restarts,
        cause: cluster.restart_cause(task.key),
        may_free_slots: cluster.may_free_slots(task, node),
        ..job_assignment(cluster, task.job, node)?
    }))
}

/// The assignment data shared by all attempts of a job on a node.
fn job_assignment(cluster: &Cluster, job: JobKey, node: NodeKey) -> Option<Assignment> {
    let node = cluster.node(node)?;
    let spec = &cluster.job(job)?.spec;
    let pool = &cluster.pool(node.pool)?.spec;
    let owner = cluster.owner(job);

    let is_native = spec.faults.is_native();
    let gpus = if spec.slurm.is_some() || (owner.is_some() && (is_native || pool.follows_machines))
    {
        VisibleGpus::Nothing
    } else if is_native {
        VisibleGpus::Free
    } else {
        VisibleGpus::All
    };

    // A type that the operator has named holds for all cards, whatever the driver calls them.
    let is_named_by_driver =
        cluster.host(node.host).is_some_and(|host| host.capacity.gpu_models().is_some());
    let gpu_type = match &spec.request {
        Some(request) if is_named_by_driver => request.gpu_type.clone(),
        _ => None,
    };

    let forbids_containers = owner.is_some() && !pool.others.has_container_configuration();
    Some(Assignment {
        job: job.0,
        owner: cluster.exact_owner(job),
        private_tmp: pool.rules.private_tmp,
        reclaim_idle_s: pool.rules.reclaim_idle_s,
        gpus,
        gpu_type,
        is_native,
        is_of_slurm: spec.slurm.is_some(),
        runs_once: spec.faults.runs_once,
        is_read_by_job: !is_native && (spec.uses_task_dependencies || spec.release.is_some()),
        forbids_containers,
        has_shared_on_path: !cluster.may_have_users(),
        ..Assignment::default()
    })
}

fn subtask_launch(cluster: &Cluster, attempt: AttemptRef) -> Option<AttemptLaunch> {
    let subtask = cluster.subtask(attempt.task)?;
    let task = cluster.task(subtask.task)?;

    // A subtask waits for the prologs of the other machines, which do not count towards the time
    // limit.
    let prolog_ms =
        if cluster.job(task.job)?.spec.faults.is_native() { TASK_HOOK_TIMEOUT_MS } else { 0 };

    Some(AttemptLaunch {
        launch: attempt,
        account: subtask.account,
        job: subtask.job,
        slots: 1,
        wall_clock_ms: task
            .constraints
            .max_wall_clock
            .as_limit_ms()
            .map(|ms| ms.saturating_add(prolog_ms)),
        retention_ms: task.constraints.retention.as_limit_ms(),
        last_try: true,
        grant: cluster.grant_of(task.key, Some(subtask.node)),
        restarts: 0,
        resized: None,
        assignment: assignment(cluster, task, subtask.node, 0),
        spec: None,
        member: Some((
            task.attempt_ref(),
            GangMember::for_task(cluster, task, Some(subtask.number))?,
        )),
    })
}

fn chore_launch(cluster: &Cluster, attempt: AttemptRef) -> Option<AttemptLaunch> {
    let chore = cluster.chore(attempt.task)?;
    let job = &cluster.job(chore.job)?.spec;

    let (spec, wall_clock, retention) = match chore.kind {
        // Tasks and the job release task may use the preparation task's files until the job is
        // deleted.
        ChoreKind::Preparation => {
            let task = job.preparation.as_ref()?;
            (task.spec.clone(), task.constraints.max_wall_clock, Span::UNLIMITED)
        }
        ChoreKind::Release => {
            let task = job.release.as_ref()?;
            (task.spec.clone(), task.max_wall_clock, task.retention)
        }
    };

    Some(AttemptLaunch {
        launch: attempt,
        account: chore.account,
        job: chore.job,
        slots: 0,
        wall_clock_ms: wall_clock.as_limit_ms(),
        retention_ms: retention.as_limit_ms(),
        last_try: true,
        grant: Grant::default(),
        restarts: 0,
        resized: None,
        assignment: job_assignment(cluster, chore.job, chore.node).map(Box::new),
        spec: Some(spec),
        member: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::testing::{World, task_add};
    use lote_types::model::DisableTasks;

    #[test]
    fn a_task_that_was_requeued_knows_how_often() {
        let mut w = World::new();
        w.pool("p", 1, 1);
        w.job("j", "p");
        let task = w.task("j", "t");
        let node = w.nodes("p")[0];
        for expected in [None, Some("1"), Some("2")] {
            let given = w.assign(node, &[task]);
            let spec = |_: &AttemptLaunch| Some((task_add("t").spec, AttemptRole::Whole));
            let message = LaunchBatch::for_attempts(&w.cluster, &given).into_message(node, spec);
            let Some(LeaderMessage::Run(chunk)) = message else { panic!("{message:?}") };
            let environment = &chunk.tasks[0].spec.environment;
            let told = environment.iter().find(|setting| setting.name == RESTARTS_VARIABLE);
            assert_eq!(told.map(|setting| setting.value.as_str()), expected);
            w.report(node, given[0], true, None);
            w.disable("j", DisableTasks::Requeue).unwrap();
            w.obey();
            w.enable("j").unwrap();
        }
    }
}
