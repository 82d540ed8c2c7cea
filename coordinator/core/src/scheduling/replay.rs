//! Replays a job log through the production state machine and dispatcher, from event to event.
//!
//! There are no hosts, no network and no heartbeats: a task starts the moment it is assigned, and ends after its recorded run time. So
//! a year of a real cluster takes seconds.

use super::{Decision, Dispatcher};
use crate::state::command::{Admission, FirstTasks, TaskAdd, WholeJob};
use crate::state::machines::{SLOTS_MAX, WHOLE_MACHINE};
use crate::state::people::OWNER;
use crate::state::version::NEWEST;
use crate::state::{
    Action, Batch, Cluster, Command, Event, INSTANCES_MAX, IdempotencyKey, Outcome, Refusal, Replacing, Stamp,
};
use lote_types::model::{
    AccountId, AllTasksAction, AttemptOutcome, AttemptRef, BootId, Demand, HostCapacity, JobId, JobKey,
    Machine, MemberRole, NodeKey, Others, PoolId, Resources, Span, TaskConstraints, TaskId, TaskTies,
    Timestamp,
};
use lote_types::protocol::host::{AttemptEnd, AttemptReport, NodePhase};
use lote_types::spec::{JobSpec, MultiInstance, PoolSpec, TaskSpec};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

const ACCOUNT: AccountId = AccountId(1);
/// The start time of a replay. The value is arbitrary, but must not be the default, which means "never" in the state.
const BEGIN: Timestamp = Timestamp(1_700_000_000_000);
/// While jobs wait, a plan is made at least this often, because jobs become overdue without an event.
const PLAN_EVERY_MS: u64 = 600_000;

/// One job of a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoggedJob {
    pub user: String,
    /// Milliseconds from the start of the log.
    pub submit_ms: u64,
    pub run_ms: u64,
    pub limit_ms: Option<u64>,
    /// The job's total resources, summed over its machines.
    pub resources: Resources,
}

/// How a job ran in a replay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplayedJob {
    pub start_ms: u64,
    /// The job's run time, capped at its time limit.
    pub run_ms: u64,
    pub machines: u16,
}

#[derive(Debug, thiserror::Error)]
pub enum ReplayError {
    #[error("the cluster refused a command of the replay: {0}")]
    Refused(#[from] Refusal),
    #[error("the replay could not set up its cluster")]
    SetUp,
}

/// Divides a job's resources evenly among the fewest machines that can hold them. Returns their number and the share of each.
fn spread(total: &Resources, machines: &[Resources]) -> Option<(u16, Resources)> {
    (1..=INSTANCES_MAX).take(machines.len()).find_map(|count| {
        let each = Resources {
            cores: total.cores.max(1).div_ceil(count.into()),
            memory_mib: total.memory_mib.div_ceil(count.into()),
            gpus: total.gpus.div_ceil(count.into()),
        };
        machines.iter().filter(|has| each.fit_in(has)).nth(usize::from(count) - 1).map(|_| (count, each))
    })
}

/// Runs the jobs on these machines. Returns how each ran, in the order given; `None` for a job that the machines cannot hold, or that
/// never started.
pub fn replay(machines: &[Resources], jobs: &[LoggedJob]) -> Result<Vec<Option<ReplayedJob>>, ReplayError> {
    let mut replay = Replay::new(machines, jobs)?;
    let mut arrivals: Vec<usize> = (0..jobs.len()).collect();
    arrivals.sort_by_key(|index| jobs[*index].submit_ms);
    let mut arrivals = arrivals.into_iter().peekable();
    loop {
        let arrival = arrivals.peek().map(|index| BEGIN.plus_ms(jobs[*index].submit_ms));
        let Some(event) = arrival.into_iter().chain(replay.ends.first().map(|end| end.0)).min() else {
            break;
        };
        let is_waiting = replay.cluster.planned_pools().next().is_some();
        replay.now = if is_waiting { event.min(replay.now.plus_ms(PLAN_EVERY_MS)) } else { event };
        replay.end_due()?;
        while let Some(index) = arrivals.next_if(|index| BEGIN.plus_ms(jobs[*index].submit_ms) <= replay.now)
        {
            if let Some(share) = spread(&jobs[index].resources, machines) {
                replay.submit(index, share)?;
            }
        }
        replay.dispatch()?;
    }
    Ok(replay.results)
}

struct Replay<'a> {
    cluster: Cluster,
    dispatcher: Dispatcher,
    pool: PoolId,
    now: Timestamp,
    commands: u64,
    /// The state's events that have not been acted on.
    events: VecDeque<Event>,
    jobs: &'a [LoggedJob],
    /// The index in `jobs` of each job that has not started.
    waiting: BTreeMap<JobKey, usize>,
    ends: BTreeSet<(Timestamp, NodeKey, AttemptRef)>,
    results: Vec<Option<ReplayedJob>>,
}

impl<'a> Replay<'a> {
    fn new(machines: &[Resources], jobs: &'a [LoggedJob]) -> Result<Replay<'a>, ReplayError> {
        let mut replay = Replay {
            cluster: Cluster::new(),
            dispatcher: Dispatcher::new(Default::default()),
            pool: PoolId::new("main").map_err(|_| ReplayError::SetUp)?,
            now: BEGIN,
            commands: 0,
            events: VecDeque::new(),
            jobs,
            waiting: BTreeMap::new(),
            ends: BTreeSet::new(),
            results: vec![None; jobs.len()],
        };
        replay.apply(Action::AccountAdd { name: "replay".to_owned(), keys: vec![vec![0]] })?;
        replay.apply(Action::VersionRaise { to: NEWEST, witnesses: Vec::new() })?;
        for (number, has) in machines.iter().enumerate() {
            replay.join(&format!("m{number}"), *has)?;
        }
        let spec = PoolSpec::new(replay.pool.clone(), WHOLE_MACHINE.to_owned());
        replay.apply(Action::PoolAdd {
            spec: Box::new(PoolSpec { follows_machines: true, task_slots_per_node: SLOTS_MAX, ..spec }),
        })?;
        let pool = replay.cluster.pool_by_id(ACCOUNT, &replay.pool).ok_or(ReplayError::SetUp)?.key;
        replay.dispatcher = Dispatcher::new(pool);
        for host in replay.cluster.hosts_for(pool) {
            let grant = Action::NodeGrant { pool, host, node_id: format!("node-{host}"), dedicated: true };
            let Outcome::NodeGranted(node) = replay.apply(grant)? else { return Err(ReplayError::SetUp) };
            for phase in [NodePhase::Starting, NodePhase::Ready] {
                replay.apply(Action::NodeReport { node, phase, start_task: None, errors: Vec::new() })?;
            }
            replay.dispatcher.on_ask(node, SLOTS_MAX.into());
        }
        Ok(replay)
    }

    fn join(&mut self, name: &str, has: Resources) -> Result<Outcome, Refusal> {
        let (peer, name, address) = (name.to_owned(), name.to_owned(), String::new());
        let admission = Admission {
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
            replacing: Replacing::AtOnce,
        })?;
        let labels = vec![Machine { id: name.clone(), has }.label()];
        let capacity = HostCapacity { cores: has.cores, memory_mib: has.memory_mib, disk_mib: 0, labels };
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

    fn apply(&mut self, action: Action) -> Result<Outcome, Refusal> {
        self.commands += 1;
        let command = Command { account: ACCOUNT, key: IdempotencyKey(self.commands.into()), action };
        let mut batch = Batch::default();
        let reply = self.cluster.apply(Stamp { index: self.commands, now: self.now }, &command, &mut batch);
        self.events.extend(batch.events);
        reply
    }

    fn submit(&mut self, index: usize, (machines, resources): (u16, Resources)) -> Result<(), ReplayError> {
        let logged = &self.jobs[index];
        let id = JobId::new(&format!("j{index}")).map_err(|_| ReplayError::SetUp)?;
        let spec = JobSpec {
            on_all_tasks_complete: AllTasksAction::TerminateJob,
            request: Some(Box::new(Demand { resources, ..Demand::default() })),
            others: Others::new([(OWNER.to_owned(), logged.user.as_str().into())].into_iter().collect()),
            ..JobSpec::new(id.clone(), self.pool.clone())
        };
        let gang = MultiInstance {
            instances: machines,
            coordination_command: String::new(),
            common_files: Vec::new(),
        };
        let task = TaskAdd {
            spec: TaskSpec {
                multi_instance: (machines > 1).then(|| Box::new(gang)),
                ..TaskSpec::new(TaskId::of_number(0), String::new())
            },
            slots: 1,
            max_wall_clock: logged
                .limit_ms
                .and_then(|ms| i64::try_from(ms).ok())
                .map_or(Span::UNLIMITED, Span::from_ms),
            retention: TaskConstraints::DEFAULT_RETENTION,
            max_retry_count: None,
            ties: TaskTies::default(),
        };
        self.apply(Action::JobsMake {
            jobs: vec![WholeJob { spec, after: Vec::new(), tasks: FirstTasks::Few(vec![task]) }],
        })?;
        self.waiting.extend(self.cluster.job_by_id(ACCOUNT, &id).map(|job| (job.key, index)));
        Ok(())
    }

    fn report(
        &mut self,
        node: NodeKey,
        attempt: AttemptRef,
        outcome: Option<AttemptOutcome>,
    ) -> Result<Outcome, Refusal> {
        let (started, end) = (
            outcome.is_none().then_some(self.now),
            outcome.map(|outcome| AttemptEnd { at: self.now, outcome }),
        );
        self.apply(Action::Report { node, attempts: vec![AttemptReport { attempt, started, end }] })
    }

    fn end_due(&mut self) -> Result<(), Refusal> {
        while let Some(&(at, node, attempt)) = self.ends.first()
            && at <= self.now
        {
            self.ends.pop_first();
            self.report(node, attempt, Some(AttemptOutcome::Exited { exit_code: 0, upload: None }))?;
        }
        self.act_as_hosts()
    }

    /// Plans and carries out the decisions until none is left.
    fn dispatch(&mut self) -> Result<(), Refusal> {
        loop {
            let waited = self.waiting.len();
            for decision in self.dispatcher.plan(self.now, &self.cluster) {
                if let Some((_, action)) = decision.command(&self.cluster) {
                    self.apply(action)?;
                }
                match decision {
                    Decision::Assign { node, tasks } => self.dispatcher.on_assign_result(node, &tasks),
                    Decision::AssignGang { task, .. } => self.dispatcher.on_gang_result(task),
                    _ => {}
                }
            }
            self.act_as_hosts()?;
            if self.waiting.len() == waited {
                return Ok(());
            }
        }
    }

    /// Handles the state's events immediately, in place of the hosts and the leader.
    fn act_as_hosts(&mut self) -> Result<(), Refusal> {
        while let Some(event) = self.events.pop_front() {
            match event {
                Event::Launch { node, attempts } => {
                    attempts.into_iter().try_for_each(|attempt| self.launch(node, attempt))?
                }
                Event::Kill { node, attempt, .. } => {
                    self.report(node, attempt, Some(AttemptOutcome::Killed { exit_code: None }))?;
                }
                Event::CursorPending(cursor) if self.cluster.has_cursor(cursor) => {
                    self.apply(Action::Continue { cursor })?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn launch(&mut self, node: NodeKey, attempt: AttemptRef) -> Result<(), Refusal> {
        let Some(job) = self.cluster.task(attempt.task).map(|task| task.job) else {
            // A subtask of a multi-node task: its coordination command returns at once.
            return self.apply(Action::Coordinated { node, attempts: vec![attempt] }).map(drop);
        };
        self.report(node, attempt, None)?;
        if let Some(index) = self.waiting.remove(&job) {
            let logged = &self.jobs[index];
            let run_ms = logged.limit_ms.map_or(logged.run_ms, |limit_ms| limit_ms.min(logged.run_ms));
            let machines = self.cluster.instances(attempt.task).unwrap_or(1);
            self.results[index] = Some(ReplayedJob { start_ms: self.now.since_ms(BEGIN), run_ms, machines });
            self.ends.insert((self.now.plus_ms(run_ms), node, attempt));
        }
        Ok(())
    }
}
