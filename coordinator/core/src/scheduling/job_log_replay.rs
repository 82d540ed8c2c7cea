//! Replays a job log through the production state machine and dispatcher, from event to event.
//!
//! There are no hosts, no network and no heartbeats: a task starts the moment it is assigned, and
//! ends after its recorded run time. A preempted task takes its whole grace time, and later starts
//! from the beginning. So a year of a real cluster takes seconds.

mod machine_loads;
mod waits_within_limits;

use self::machine_loads::MachineLoads;
use self::waits_within_limits::tasks_waiting_within_limits;
use super::{DispatchDecision, Dispatcher};
use crate::state::attempts::preemption::RUN_BEFORE_PREEMPTION_MS;
use crate::state::cluster_version::NEWEST;
use crate::state::command::{AdmissionRequest, FirstTasks, JobWithTasks, TaskAdd};
use crate::state::pools::per_machine_pools::{SLOTS_MAX, WHOLE_MACHINE};
use crate::state::{
    Action, Cluster, Command, CommandOutcome, INSTANCES_MAX, IdempotencyKey, LogStamp, Refusal,
    ReplacementMode, StateEvent, WriteBatch,
};
use lote_types::model::{
    AccountId, AllTasksAction, AttemptOutcome, AttemptRef, BootId, HostCapacity, IdleQuestion,
    IdleReport, IdleSpan, JobId, Machine, MemberRole, NodeKey, PoolId, PoolRules, Resources, Span,
    TaskConstraints, TaskDependencyRules, TaskId, TaskKey, TaskResources, Timestamp,
};
use lote_types::protocol::host::{AttemptEnd, AttemptReport, KillReason, NodePhase};
use lote_types::spec::{JobProperties, JobSpec, MultiInstance, PoolRulesPatch, PoolSpec, TaskSpec};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

const ACCOUNT: AccountId = AccountId(1);
/// The start time of a replay. The value is arbitrary, but must not be the default, which means
/// "never" in the state.
const START_TIME: Timestamp = Timestamp(1_700_000_000_000);
/// While jobs wait, a plan is made at least this often, because jobs become overdue without an
/// event.
const PLAN_INTERVAL_MS: u64 = 600_000;
/// The default grace time of a worker.
const GRACE_MS: u64 = 5_000;
/// Maximum number of tasks in one command.
const TASKS_PER_COMMAND: usize = 100;

/// One job of a log, or one element of an array.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LoggedJob {
    pub user: String,
    /// When the job began to wait for machines, in milliseconds from the start of the log.
    pub submit_ms: u64,
    pub run_ms: u64,
    pub limit_ms: Option<u64>,
    /// How long the job uses its GPUs before it leaves them idle, if the log says it.
    pub busy_ms: Option<u64>,
    /// The job's total resources, summed over its machines.
    pub resources: Resources,
    /// The number of machines on which the job ran, if the log says it.
    pub machines: Option<u32>,
    /// The number of the job's array.
    pub array: Option<u64>,
    pub is_preemptible: bool,
    pub is_interactive: bool,
}

impl LoggedJob {
    fn time_limit(&self) -> Span {
        self.limit_ms.and_then(|ms| i64::try_from(ms).ok()).map_or(Span::UNLIMITED, Span::from_ms)
    }

    /// Whether the two are elements of one array that can be tasks of one job.
    fn is_sibling_of(&self, other: &LoggedJob) -> bool {
        self.array.is_some()
            && LoggedJob { run_ms: other.run_ms, busy_ms: other.busy_ms, ..self.clone() } == *other
    }
}

/// The operator's settings during a replay.
#[derive(Debug, Clone, Default)]
pub struct ReplayPolicy {
    pub rules: PoolRulesPatch,
    /// The limits for each person, by name.
    pub limits: Vec<(String, u32)>,
}

/// How a job ran in a replay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplayedJob {
    /// The start of the job's last run.
    pub start_ms: u64,
    /// The job's run time, up to its time limit or until it was ended as idle.
    pub run_ms: u64,
    pub machines: u16,
    pub preemptions: u32,
    /// The total time of the runs that were preempted.
    pub lost_ms: u64,
    pub is_reclaimed: bool,
    /// How long the job waited within its owner's limits while another user was beyond a limit.
    /// Only one job of each user counts at a time.
    pub wait_within_limits_ms: u64,
}

/// Why a job did not run in a replay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NotRunReason {
    TooLarge,
    /// The job fits only on more than [`INSTANCES_MAX`] machines.
    TooManyMachines,
    /// The job's time limit is above the pool's longest.
    TooLong,
    /// The machines could hold the job, but a limit or a rule never let it start.
    NeverStarted,
}

#[derive(Debug, thiserror::Error)]
pub enum ReplayError {
    #[error("internal error: the simulated cluster refused a command during the replay: {0}")]
    Refused(#[from] Refusal),
    #[error("internal error: could not set up the simulated cluster for the replay")]
    SetUp,
}

/// Divides a job's resources evenly among machines: as many as in the log if possible, or else the
/// fewest that can hold them. Returns their number and the share of each.
fn divide_among_machines(
    job: &LoggedJob,
    machines: &[Resources],
) -> Result<(u16, Resources), NotRunReason> {
    let share = |count: u32| Resources {
        cores: job.resources.cores.max(1).div_ceil(count),
        memory_mib: job.resources.memory_mib.div_ceil(count.into()),
        gpus: job.resources.gpus.div_ceil(count),
    };
    let fits = |count: &u32| {
        let per_machine = share(*count);
        machines
            .iter()
            .filter(|resources| per_machine.fit_in(resources))
            .nth(*count as usize - 1)
            .is_some()
    };

    // A program that ran on one machine may not be able to use several.
    let machines_max = if job.machines == Some(1) { 1 } else { machines.len() };
    let logged = job.machines.filter(|count| (1..=INSTANCES_MAX.into()).contains(count));
    let count = logged
        .into_iter()
        .chain((1..).take(machines_max))
        .find(fits)
        .ok_or(NotRunReason::TooLarge)?;
    let instances = u16::try_from(count).ok().filter(|count| *count <= INSTANCES_MAX);
    Ok((instances.ok_or(NotRunReason::TooManyMachines)?, share(count)))
}

/// Runs the jobs on these machines. Returns how each ran, in the order given.
pub fn replay(
    machines: &[Resources],
    policy: &ReplayPolicy,
    jobs: &[LoggedJob],
) -> Result<Vec<Result<ReplayedJob, NotRunReason>>, ReplayError> {
    let mut replay = ReplayRunner::new(machines, jobs)?;
    replay.set_policy(policy)?;
    let rules = PoolRules::default().patched(&policy.rules);

    let mut indexes: Vec<usize> = (0..jobs.len()).collect();
    indexes.sort_by_key(|index| jobs[*index].submit_ms);
    let mut arrivals =
        indexes.chunk_by(|first, second| jobs[*first].is_sibling_of(&jobs[*second])).peekable();
    let arrival_time = |elements: &&[usize]| START_TIME.plus_ms(jobs[elements[0]].submit_ms);

    while let Some(now) = replay.next_time(arrivals.peek().map(arrival_time)) {
        replay.advance_to(now);
        replay.end_due_attempts()?;
        replay.send_due_idle_reports()?;

        // Each submission gets its own plan, even if the log gives several the same second: a real
        // cluster has started the first one before it sees the next.
        if let Some(elements) = arrivals.next_if(|elements| arrival_time(elements) <= now) {
            let job = &jobs[elements[0]];
            let is_too_long = rules.exceeded_by(rules.time_limit(job.time_limit())).is_some();
            let share = if is_too_long {
                Err(NotRunReason::TooLong)
            } else {
                divide_among_machines(job, machines)
            };
            match share {
                Ok(share) => replay.submit(elements, share)?,
                Err(reason) => {
                    elements.iter().for_each(|index| replay.results[*index] = Err(reason))
                }
            }
        }

        replay.dispatch()?;
    }

    Ok(replay.results)
}

struct ReplayRunner<'a> {
    cluster: Cluster,
    dispatcher: Dispatcher,
    pool: PoolId,
    now: Timestamp,
    command_count: u64,
    /// The state's events that have not been acted on.
    events: VecDeque<StateEvent>,
    jobs: &'a [LoggedJob],
    /// The index in `jobs` of each task.
    indexes: BTreeMap<TaskKey, usize>,
    /// The resources that each task holds on each of its machines.
    shares: BTreeMap<TaskKey, Resources>,
    loads: MachineLoads,
    pending_ends: BTreeMap<(Timestamp, NodeKey, AttemptRef), AttemptOutcome>,
    /// The times from which running tasks may be preempted.
    preemptible_from: BTreeSet<Timestamp>,
    reclaim_idle_ms: Option<u64>,
    /// When workers report that an attempt is idle.
    idle_reports: BTreeSet<(Timestamp, NodeKey, AttemptRef)>,
    /// For each of `jobs`, its [`ReplayedJob::wait_within_limits_ms`] so far.
    waits_within_limits_ms: Vec<u64>,
    results: Vec<Result<ReplayedJob, NotRunReason>>,
}

impl<'a> ReplayRunner<'a> {
    fn new(machines: &[Resources], jobs: &'a [LoggedJob]) -> Result<ReplayRunner<'a>, ReplayError> {
        let mut replay = ReplayRunner {
            cluster: Cluster::new(),
            dispatcher: Dispatcher::new(Default::default()),
            pool: PoolId::new("main").map_err(|_| ReplayError::SetUp)?,
            now: START_TIME,
            command_count: 0,
            events: VecDeque::new(),
            jobs,
            indexes: BTreeMap::new(),
            shares: BTreeMap::new(),
            loads: MachineLoads::default(),
            pending_ends: BTreeMap::new(),
            preemptible_from: BTreeSet::new(),
            reclaim_idle_ms: None,
            idle_reports: BTreeSet::new(),
            waits_within_limits_ms: vec![0; jobs.len()],
            results: vec![Err(NotRunReason::NeverStarted); jobs.len()],
        };

        replay.apply(Action::AccountAdd { name: "replay".to_owned(), keys: vec![vec![0]] })?;
        replay.apply(Action::VersionRaise { to: NEWEST, witnesses: Vec::new() })?;

        for (number, resources) in machines.iter().enumerate() {
            replay.join(&format!("m{number}"), *resources)?;
        }

        let spec = PoolSpec::new(replay.pool.clone(), WHOLE_MACHINE.to_owned());
        replay.apply(Action::PoolAdd {
            spec: Box::new(PoolSpec {
                follows_machines: true,
                task_slots_per_node: SLOTS_MAX,
                ..spec
            }),
        })?;

        let pool = replay.cluster.pool_by_id(ACCOUNT, &replay.pool).ok_or(ReplayError::SetUp)?.key;
        replay.dispatcher = Dispatcher::new(pool);

        for host in replay.cluster.hosts_for(pool) {
            let grant =
                Action::NodeGrant { pool, host, node_id: format!("node-{host}"), dedicated: true };
            let CommandOutcome::NodeGranted(node) = replay.apply(grant)? else {
                return Err(ReplayError::SetUp);
            };

            for phase in [NodePhase::Starting, NodePhase::Ready] {
                replay.apply(Action::NodeReport {
                    node,
                    phase,
                    start_task: None,
                    errors: Vec::new(),
                })?;
            }

            // A node that asks for more tasks than it has slots gets some in advance. A worker
            // queues those, but here they would start at once.
            let slots = replay.cluster.dispatch_node(node).ok_or(ReplayError::SetUp)?.record.slots;
            replay.dispatcher.on_ask(node, slots.into());

            let machine = replay.cluster.host(host).and_then(|host| Machine::of(&host.capacity));
            replay.loads.add_machine(node, machine.ok_or(ReplayError::SetUp)?.has);
        }

        Ok(replay)
    }

    fn set_policy(&mut self, policy: &ReplayPolicy) -> Result<(), Refusal> {
        self.reclaim_idle_ms =
            policy.rules.reclaim_idle_s.flatten().map(|seconds| u64::from(seconds) * 1_000);
        self.apply(Action::PoolRulesSet {
            pool: self.pool.clone(),
            patch: Box::new(policy.rules.clone()),
        })?;

        for (name, limit) in &policy.limits {
            self.apply(Action::LimitEach { name: name.clone(), each: Some(*limit) })?;
        }
        Ok(())
    }

    /// The time of the next plan; `None` once no job runs and none is to come.
    fn next_time(&mut self, arrival: Option<Timestamp>) -> Option<Timestamp> {
        let end = self.pending_ends.keys().next().map(|(at, ..)| *at);
        let event = arrival.into_iter().chain(end).min()?;

        self.preemptible_from.retain(|until| *until > self.now);
        if self.cluster.planned_pools().next().is_none() {
            return Some(event);
        }
        [event, self.now.plus_ms(PLAN_INTERVAL_MS)]
            .into_iter()
            .chain(self.preemptible_from.first().copied())
            .min()
    }

    fn advance_to(&mut self, now: Timestamp) {
        for task in tasks_waiting_within_limits(&self.cluster) {
            if let Some(&index) = self.indexes.get(&task) {
                self.waits_within_limits_ms[index] += now.since_ms(self.now);
            }
        }
        self.now = now;
    }

    fn join(&mut self, name: &str, resources: Resources) -> Result<CommandOutcome, Refusal> {
        let peer = name.to_owned();
        let name = name.to_owned();
        let address = String::new();
        let admission = AdmissionRequest {
            peer: peer.clone(),
            role: MemberRole::Worker,
            name: name.clone(),
            addresses: Vec::new(),
            endpoints: None,
            machine: String::new(),
            replaces: None,
        };

        self.apply(Action::MemberAdmit {
            token: None,
            admission: Box::new(admission),
            replacing: ReplacementMode::AtOnce,
        })?;

        let labels = vec![Machine { id: name.clone(), has: resources }.label()];
        let capacity = HostCapacity {
            cores: resources.cores,
            memory_mib: resources.memory_mib,
            disk_mib: 0,
            labels,
        };
        self.apply(Action::HostJoined {
            peer,
            name,
            boot: BootId(1),
            capacity,
            address,
            software: String::new(),
            machine: None,
        })
    }

    fn apply(&mut self, action: Action) -> Result<CommandOutcome, Refusal> {
        self.command_count += 1;
        let command =
            Command { account: ACCOUNT, key: IdempotencyKey(self.command_count.into()), action };

        let mut batch = WriteBatch::default();
        let reply = self.cluster.apply(
            LogStamp { index: self.command_count, now: self.now },
            &command,
            &mut batch,
        );
        self.events.extend(batch.events);
        reply
    }

    /// Submits one job, with a task for each of the `elements` of the log.
    fn submit(
        &mut self,
        elements: &[usize],
        (machines, resources): (u16, Resources),
    ) -> Result<(), ReplayError> {
        let logged = &self.jobs[elements[0]];
        let id = JobId::new(&format!("j{}", elements[0])).map_err(|_| ReplayError::SetUp)?;
        let spec = JobSpec {
            on_all_tasks_complete: AllTasksAction::TerminateJob,
            request: Some(Box::new(TaskResources {
                resources,
                is_preemptible: logged.is_preemptible,
                ..TaskResources::default()
            })),
            is_interactive: logged.is_interactive,
            others: JobProperties::owned_by(&logged.user),
            ..JobSpec::new(id.clone(), self.pool.clone())
        };

        let gang = MultiInstance {
            instances: machines,
            coordination_command: String::new(),
            common_files: Vec::new(),
        };
        let task = |number| TaskAdd {
            spec: TaskSpec {
                multi_instance: (machines > 1).then(|| Box::new(gang.clone())),
                ..TaskSpec::new(TaskId::of_number(number), String::new())
            },
            slots: 1,
            max_wall_clock: logged.time_limit(),
            retention: TaskConstraints::DEFAULT_RETENTION,
            max_retry_count: None,
            ties: TaskDependencyRules::default(),
        };

        self.apply(Action::JobsMake {
            jobs: vec![JobWithTasks {
                spec,
                after: Vec::new(),
                tasks: FirstTasks::Few(vec![task(0)]),
            }],
        })?;
        let remaining_tasks: Vec<TaskAdd> = (1..).take(elements.len() - 1).map(task).collect();
        for tasks in remaining_tasks.chunks(TASKS_PER_COMMAND) {
            self.apply(Action::TasksAdd { job: id.clone(), tasks: tasks.to_vec() })?;
        }

        let job = self.cluster.job_by_id(ACCOUNT, &id).ok_or(ReplayError::SetUp)?.key;
        for (number, index) in (0..).zip(elements) {
            let task = self
                .cluster
                .task_by_id(job, &TaskId::of_number(number))
                .ok_or(ReplayError::SetUp)?;
            self.indexes.insert(task.key, *index);
            self.shares.insert(task.key, resources);
        }
        Ok(())
    }

    fn report(
        &mut self,
        node: NodeKey,
        attempt: AttemptRef,
        outcome: Option<AttemptOutcome>,
    ) -> Result<CommandOutcome, Refusal> {
        if outcome.is_some() {
            self.loads.release(node, attempt);
        }

        let started = outcome.is_none().then_some(self.now);
        let end = outcome.map(|outcome| AttemptEnd { at: self.now, outcome });
        self.apply(Action::Report { node, attempts: vec![AttemptReport { attempt, started, end }] })
    }

    fn end_due_attempts(&mut self) -> Result<(), Refusal> {
        while let Some(end) = self.pending_ends.first_entry().filter(|end| end.key().0 <= self.now)
        {
            let ((_, node, attempt), outcome) = end.remove_entry();
            self.report(node, attempt, Some(outcome))?;
        }
        self.act_as_hosts()
    }

    /// When the latest run of a task leaves its GPUs idle; `None` if it never does, or the pool
    /// does not care.
    fn idle_span(&self, task: TaskKey) -> Option<IdleSpan> {
        let allowed_ms = self.reclaim_idle_ms?;
        let index =
            *self.indexes.get(&self.cluster.subtask(task).map_or(task, |subtask| subtask.task))?;
        let logged = &self.jobs[index];
        let busy_ms = logged
            .busy_ms
            .filter(|busy_ms| *busy_ms < logged.run_ms && logged.resources.gpus > 0)?;

        let since = START_TIME.plus_ms(self.results[index].ok()?.start_ms + busy_ms);
        Some(IdleSpan { since, until: since.plus_ms(allowed_ms) })
    }

    fn report_idle(
        &mut self,
        node: NodeKey,
        attempt: AttemptRef,
        answers: Option<IdleQuestion>,
    ) -> Result<(), Refusal> {
        let report = IdleReport { attempt, idle: self.idle_span(attempt.task), answers };
        self.apply(Action::IdleReport { node, report }).map(drop)
    }

    fn send_due_idle_reports(&mut self) -> Result<(), Refusal> {
        while let Some(&(_, node, attempt)) =
            self.idle_reports.first().filter(|(at, ..)| *at <= self.now)
        {
            self.idle_reports.pop_first();
            self.report_idle(node, attempt, None)?;
        }
        Ok(())
    }

    /// Plans and carries out the decisions until none is left.
    fn dispatch(&mut self) -> Result<(), Refusal> {
        loop {
            let running = self.pending_ends.len();
            for decision in self.dispatcher.plan(self.now, &self.cluster) {
                if let Some((_, action)) = decision.command(&self.cluster) {
                    self.apply(action)?;
                }
                match decision {
                    DispatchDecision::Assign { node, tasks } => {
                        self.dispatcher.on_assign_result(node, &tasks)
                    }
                    DispatchDecision::AssignGang { task, .. }
                    | DispatchDecision::AssignParts { task, .. } => {
                        self.dispatcher.on_gang_result(task)
                    }
                    _ => {}
                }
            }

            self.act_as_hosts()?;
            if self.pending_ends.len() == running {
                return Ok(());
            }
        }
    }

    /// Handles the state's events immediately, in place of the hosts and the leader.
    fn act_as_hosts(&mut self) -> Result<(), Refusal> {
        while let Some(event) = self.events.pop_front() {
            match event {
                StateEvent::Launch { node, attempts } => {
                    attempts.into_iter().try_for_each(|attempt| self.launch(node, attempt))?
                }
                StateEvent::Kill { node, attempt, reason } => self.kill(node, attempt, reason)?,
                StateEvent::ConfirmIdle { node, attempt, question } => {
                    self.report_idle(node, attempt, Some(question))?
                }
                StateEvent::CursorPending(cursor) if self.cluster.has_cursor(cursor) => {
                    self.apply(Action::Continue { cursor })?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// The resources that a task or subtask holds on its machine. A task on several machines has a
    /// subtask on each, and holds nothing itself.
    fn held_by(&self, key: TaskKey) -> Option<Resources> {
        let task = match self.cluster.subtask(key) {
            Some(subtask) => subtask.task,
            None if self.cluster.subtasks_of(key).next().is_some() => return None,
            None => key,
        };
        self.shares.get(&task).copied()
    }

    fn launch(&mut self, node: NodeKey, attempt: AttemptRef) -> Result<(), Refusal> {
        if let Some(resources) = self.held_by(attempt.task) {
            self.loads.hold(node, attempt, resources);
        }

        let Some(&index) = self.indexes.get(&attempt.task) else {
            // A subtask of a multi-node task: its coordination command returns at once.
            return self.apply(Action::Coordinated { node, attempts: vec![attempt] }).map(drop);
        };
        self.report(node, attempt, None)?;

        let logged = &self.jobs[index];
        let limit_ms = self.cluster.task(attempt.task).and_then(|task| task.time_limit_ms());
        let run_ms = logged.run_ms.min(limit_ms.unwrap_or(u64::MAX));
        let earlier = self.results[index];
        self.results[index] = Ok(ReplayedJob {
            start_ms: self.now.since_ms(START_TIME),
            run_ms,
            machines: self.cluster.instances(attempt.task).unwrap_or(1),
            preemptions: earlier.map_or(0, |earlier| earlier.preemptions),
            lost_ms: earlier.map_or(0, |earlier| earlier.lost_ms),
            is_reclaimed: false,
            wait_within_limits_ms: self.waits_within_limits_ms[index],
        });

        let success = AttemptOutcome::Exited { exit_code: 0, upload: None };
        self.pending_ends.insert((self.now.plus_ms(run_ms), node, attempt), success);
        if logged.is_preemptible {
            self.preemptible_from.insert(self.now.plus_ms(RUN_BEFORE_PREEMPTION_MS));
        }

        if let Some(IdleSpan { since, until }) = self.idle_span(attempt.task) {
            let halfway = since.plus_ms(until.since_ms(since) / 2);
            let subtasks = self
                .cluster
                .subtasks_of(attempt.task)
                .map(|subtask| (halfway, subtask.node, subtask.attempt_ref()));
            self.idle_reports.extend(subtasks.chain([(halfway, node, attempt)]));
            self.preemptible_from.insert(until);
        }
        Ok(())
    }

    /// Ends a preempted or idle task after the grace time, and a subtask at once.
    fn kill(
        &mut self,
        node: NodeKey,
        attempt: AttemptRef,
        reason: KillReason,
    ) -> Result<(), Refusal> {
        let killed = AttemptOutcome::Killed { exit_code: None };
        let Some(Ok(run)) = self.indexes.get(&attempt.task).map(|index| &mut self.results[*index])
        else {
            return self.report(node, attempt, Some(killed)).map(drop);
        };

        let started = START_TIME.plus_ms(run.start_ms);
        if self.pending_ends.remove(&(started.plus_ms(run.run_ms), node, attempt)).is_some() {
            let end = self.now.plus_ms(GRACE_MS);
            if reason == KillReason::Idle {
                run.is_reclaimed = true;
                run.run_ms = end.since_ms(started);
            } else {
                run.preemptions += 1;
                run.lost_ms += end.since_ms(started);
            }
            self.pending_ends.insert((end, node, attempt), killed);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
