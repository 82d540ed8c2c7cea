//! A simulated cluster for the planner's tests: machines `m0`, `m1`, … in the pool `main`, on which
//! tasks run for a given number of minutes.

use crate::leader::due_commands;
use crate::scheduling::{DispatchDecision, Dispatcher, Forecast};
use crate::state::command::{FirstTasks, JobWithTasks, TaskAdd};
use crate::state::invariants::InvariantChecker;
use crate::state::pools::per_machine_pools::SLOTS_MAX;
use crate::state::testing::*;
use crate::state::{Action, StateEvent, TaskRecord};
use lote_types::model::*;
use lote_types::protocol::host::{PROTOCOL, PROTOCOL_LABEL};
use lote_types::spec::{JobProperties, JobSpec, MultiInstance, PoolRulesPatch, PoolSpec};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

pub const MINUTE_MS: u64 = 60_000;

pub fn size(cores: u32, gpus: u32) -> Resources {
    Resources { cores, memory_mib: 0, gpus }
}

/// A job to submit. Times are minutes.
#[derive(Debug, Clone)]
pub struct Ask {
    pub account: AccountId,
    pub spec: JobSpec,
    pub demand: TaskResources,
    pub tasks: usize,
    pub machines: u16,
    pub slots: u16,
    pub limit: Option<u64>,
    pub runs: u64,
}

impl Ask {
    pub fn of(owner: &str, resources: Resources) -> Ask {
        let spec = JobSpec { others: JobProperties::owned_by(owner), ..job_spec("j", "main") };
        Ask {
            account: ACCOUNT,
            spec,
            demand: TaskResources { resources, ..TaskResources::default() },
            tasks: 1,
            machines: 1,
            slots: 1,
            limit: None,
            runs: 1,
        }
    }

    pub fn tasks(self, tasks: usize) -> Ask {
        Ask { tasks, ..self }
    }

    pub fn machines(self, machines: u16) -> Ask {
        Ask { machines, ..self }
    }

    pub fn limit(self, minutes: u64) -> Ask {
        Ask { limit: Some(minutes), ..self }
    }

    pub fn runs(self, runs: u64) -> Ask {
        Ask { runs, ..self }
    }

    pub fn pool(self, pool: &str) -> Ask {
        Ask { spec: JobSpec { pool: pool_id(pool), ..self.spec }, ..self }
    }

    pub fn priority(self, priority: i16) -> Ask {
        Ask { spec: JobSpec { priority, ..self.spec }, ..self }
    }

    pub fn allows_preemption(self) -> Ask {
        Ask { spec: JobSpec { allow_task_preemption: true, ..self.spec }, ..self }
    }

    pub fn interactive(self) -> Ask {
        Ask { spec: JobSpec { is_interactive: true, ..self.spec }, ..self }
    }

    pub fn exclusive(self) -> Ask {
        Ask { demand: TaskResources { is_exclusive: true, ..self.demand }, ..self }
    }

    pub fn preemptible(self) -> Ask {
        Ask { demand: TaskResources { is_preemptible: true, ..self.demand }, ..self }
    }

    /// Makes each core a rank.
    pub fn divisible(self) -> Ask {
        let ranks = Ranks {
            count: self.demand.resources.cores,
            machines_max: 200,
            is_memory_per_machine: false,
        };
        Ask { demand: TaskResources { ranks: Some(ranks), ..self.demand }, ..self }
    }

    pub fn gpu_type(self, name: &str) -> Ask {
        Ask { demand: TaskResources { gpu_type: Some(name.to_owned()), ..self.demand }, ..self }
    }

    fn task(&self, number: usize) -> TaskAdd {
        let mut task = TaskAdd { slots: self.slots, ..task_add(&number.to_string()) };
        task.max_wall_clock =
            self.limit.map_or(Span::UNLIMITED, |minutes| Span::from_secs(minutes as i64 * 60));
        let gang = MultiInstance {
            instances: self.machines,
            coordination_command: "true".to_owned(),
            common_files: Vec::new(),
        };
        task.spec.multi_instance = (self.machines > 1).then(|| Box::new(gang));
        task
    }

    /// The command that creates the job with its first task.
    pub fn action(&self, id: &str) -> Action {
        let request =
            (self.demand != TaskResources::default()).then(|| Box::new(self.demand.clone()));
        let spec = JobSpec { id: job_id(id), request, ..self.spec.clone() };
        Action::JobsMake {
            jobs: vec![JobWithTasks {
                spec,
                after: Vec::new(),
                tasks: FirstTasks::Few(vec![self.task(0)]),
            }],
        }
    }
}

pub struct Lab {
    pub w: World,
    dispatchers: Vec<Dispatcher>,
    runs: BTreeMap<JobKey, u64>,
    ends: BTreeSet<(Timestamp, NodeKey, AttemptRef)>,
    /// The minute and the hosts of each start, by job.
    started: BTreeMap<JobKey, Vec<(u64, Vec<HostKey>)>>,
    /// The attempts that wait on a node for a slot.
    queued: BTreeMap<NodeKey, VecDeque<AttemptRef>>,
    /// The job of each task that was preempted.
    pub preempted: Vec<String>,
    /// The minutes that the next preempted tasks take to exit. Further tasks exit at once.
    pub exit_minutes: VecDeque<u64>,
    exits: BTreeSet<(Timestamp, NodeKey, AttemptRef)>,
    /// The attempts that workers find idle when they are asked.
    pub idle: BTreeMap<AttemptRef, IdleSpan>,
}

impl Lab {
    pub fn new(machines: &[Resources]) -> Lab {
        Lab::on(World::new(), machines)
    }

    /// Makes the first `count` workers speak today's protocol.
    pub fn upgraded(mut self, count: usize) -> Lab {
        (0..count).for_each(|number| {
            self.label(&format!("m{number}"), PROTOCOL_LABEL, &PROTOCOL.to_string())
        });
        self
    }

    /// A machine of this size, with 8 GiB for each core unless the size has memory.
    pub fn machine(size: Resources) -> Resources {
        Resources {
            memory_mib: if size.memory_mib > 0 {
                size.memory_mib
            } else {
                u64::from(size.cores) * 8_192
            },
            ..size
        }
    }

    pub fn on(mut w: World, machines: &[Resources]) -> Lab {
        for (number, size) in machines.iter().enumerate() {
            w.host(&format!("m{number}"), 4);
            w.machine(&format!("m{number}"), Lab::machine(*size));
        }
        let (runs, ends, started, queued) = Default::default();
        let mut lab = Lab {
            w,
            dispatchers: Vec::new(),
            runs,
            ends,
            started,
            queued,
            preempted: Vec::new(),
            exit_minutes: VecDeque::new(),
            exits: BTreeSet::new(),
            idle: BTreeMap::new(),
        };
        lab.add_pool(PoolSpec { follows_machines: true, ..pool_spec("main", 0, SLOTS_MAX) });
        lab
    }

    /// Adds a pool with a node on each machine.
    pub fn add_pool(&mut self, spec: PoolSpec) {
        self.add_pool_in(ACCOUNT, spec);
    }

    pub fn add_pool_in(&mut self, account: AccountId, spec: PoolSpec) {
        let id = spec.id.clone();
        self.w.act_as(account, Action::PoolAdd { spec: Box::new(spec) }).unwrap();
        let pool = self.w.cluster.pool_by_id(account, &id).unwrap().key;
        for host in self.w.cluster.hosts().map(|host| host.key).collect::<Vec<_>>() {
            let node = self.w.grant(pool, host, true);
            self.w.ready(node);
        }
        self.new_dispatchers();
    }

    fn new_dispatchers(&mut self) {
        let dispatcher = |pool: PoolKey| {
            let mut dispatcher = Dispatcher::new(pool);
            self.w
                .cluster
                .nodes_of(pool, None)
                .for_each(|node| dispatcher.on_ask(node.key, node.slots.into()));
            dispatcher
        };
        self.dispatchers = self.w.cluster.all_pools().map(|pool| dispatcher(pool.key)).collect();
    }

    /// Lets the nodes ask for more tasks than they have slots, as they do after short tasks.
    pub fn ask_ahead(&mut self, more: u32) {
        for (dispatcher, pool) in self.dispatchers.iter_mut().zip(self.w.cluster.all_pools()) {
            let nodes = self.w.cluster.nodes_of(pool.key, None);
            nodes.for_each(|node| dispatcher.on_ask(node.key, u32::from(node.slots) + more));
        }
    }

    /// The number of tasks that wait on nodes.
    pub fn successors(&self) -> usize {
        self.queued.values().map(VecDeque::len).sum()
    }

    /// Ends all running tasks after `ms`, and starts none of the tasks that wait on nodes.
    pub fn end_all_and_hold_back(&mut self, ms: u64) {
        self.w.pass_ms(ms);
        for (_, node, attempt) in std::mem::take(&mut self.ends) {
            self.w.exit(node, attempt, 0);
        }
        self.dispatch();
    }

    /// Simulates a change of leader: reloads the state from the stored rows.
    pub fn fail_over(&mut self) {
        self.check();
        self.w.cluster = self.w.reload();
        self.new_dispatchers();
    }

    pub fn check(&self) {
        InvariantChecker::now_and_then().check(&self.w.cluster).unwrap();
        assert_eq!(self.w.reload().digest(), self.w.cluster.digest());
    }

    pub fn rules(&mut self, patch: PoolRulesPatch) {
        self.w.ok(Action::PoolRulesSet { pool: pool_id("main"), patch: Box::new(patch) });
    }

    pub fn overdue_after(&mut self, minutes: u32) {
        self.rules(PoolRulesPatch {
            overdue_s: Some(Some(minutes * 60)),
            ..PoolRulesPatch::default()
        });
    }

    pub fn label(&mut self, host: &str, name: &str, value: &str) {
        let peer = format!("peer-{host}");
        let mut capacity = self.w.cluster.host_by_peer(&peer).unwrap().capacity.clone();
        capacity.labels.push((name.to_owned(), value.to_owned()));
        self.w.ok(host_joined(&peer, host, 1, capacity));
    }

    /// Adds a job without making a plan.
    pub fn add(&mut self, id: &str, ask: Ask) {
        self.w.act_as(ask.account, ask.action(id)).unwrap();
        for numbers in (1..ask.tasks).collect::<Vec<_>>().chunks(100) {
            let tasks = numbers.iter().map(|number| ask.task(*number)).collect();
            self.w.act_as(ask.account, Action::TasksAdd { job: job_id(id), tasks }).unwrap();
        }
        self.runs.insert(self.job_key(id), ask.runs);
    }

    /// Finds a job in any account.
    pub fn job_key(&self, id: &str) -> JobKey {
        let cluster = &self.w.cluster;
        let job =
            cluster.accounts().find_map(|(account, _)| cluster.job_by_id(account, &job_id(id)));
        job.expect("the job").key
    }

    pub fn submit(&mut self, id: &str, ask: Ask) {
        self.add(id, ask);
        self.dispatch();
    }

    /// Lets time pass, with a plan at the start and after every minute.
    pub fn pass(&mut self, minutes: u64) {
        self.dispatch();
        for _ in 0..minutes {
            self.w.pass_ms(MINUTE_MS);
            while let Some((_, node, attempt)) =
                self.ends.first().copied().filter(|end| end.0 <= self.w.now)
            {
                self.ends.pop_first();
                self.w.exit(node, attempt, 0);
                self.start_queued(node);
            }
            while let Some((_, node, attempt)) =
                self.exits.first().copied().filter(|exit| exit.0 <= self.w.now)
            {
                self.exits.pop_first();
                self.w.end(node, attempt, killed());
                self.start_queued(node);
            }
            for (_, action) in due_commands::commands(self.w.now, &self.w.cluster) {
                self.w.ok(action);
            }
            self.dispatch();
        }
    }

    /// Ends all running tasks after `ms`, however long they were meant to run.
    pub fn end_all_after(&mut self, ms: u64) {
        self.w.pass_ms(ms);
        for (_, node, attempt) in std::mem::take(&mut self.ends) {
            self.w.exit(node, attempt, 0);
            self.start_queued(node);
        }
        self.dispatch();
    }

    fn dispatch(&mut self) {
        loop {
            self.act_as_hosts();
            // All dispatchers plan before any decision is applied, as they may in a coordinator.
            let plans: Vec<_> = self
                .dispatchers
                .iter_mut()
                .map(|dispatcher| dispatcher.plan(self.w.now, &self.w.cluster))
                .collect();
            if plans.iter().all(Vec::is_empty) {
                return;
            }
            for (dispatcher, decisions) in self.dispatchers.iter_mut().zip(plans) {
                for decision in decisions {
                    if let DispatchDecision::Recall { node, attempts } = decision {
                        let queue = self.queued.entry(node).or_default();
                        let given_back = queue.iter().filter(|attempt| attempts.contains(attempt));
                        given_back.for_each(|attempt| {
                            self.w.report(node, *attempt, false, Some(killed()))
                        });
                        queue.retain(|attempt| !attempts.contains(attempt));
                        continue;
                    }
                    let outcome = self.w.ok(decision.command(&self.w.cluster).unwrap().1);
                    let accepted = |count: usize| {
                        matches!(
                            &outcome,
                            crate::state::CommandOutcome::Assigned(given) if given.len() == count
                        )
                    };
                    match decision {
                        DispatchDecision::Assign { node, tasks } => {
                            assert!(accepted(tasks.len()), "the state refused some of {tasks:?}");
                            dispatcher.on_assign_result(node, &tasks);
                        }
                        DispatchDecision::AssignGang { task, .. }
                        | DispatchDecision::AssignParts { task, .. } => {
                            assert!(accepted(1), "the state refused task {task}");
                            dispatcher.on_gang_result(task);
                        }
                        _ => {}
                    }
                }
            }
        }
    }

    fn act_as_hosts(&mut self) {
        while !self.w.events.is_empty() {
            for event in self.w.take_events() {
                match event {
                    StateEvent::Launch { node, attempts } => {
                        self.queued.entry(node).or_default().extend(attempts);
                        self.start_queued(node);
                    }
                    StateEvent::Kill { node, attempt, .. } => {
                        let job = self
                            .w
                            .cluster
                            .task(attempt.task)
                            .and_then(|task| self.w.cluster.job(task.job));
                        self.preempted.extend(job.map(|job| job.id.to_string()));

                        if let Some(minutes @ 1..) = self.exit_minutes.pop_front() {
                            let at = self.w.now.plus_ms(minutes * MINUTE_MS);
                            self.exits.insert((at, node, attempt));
                            continue;
                        }
                        self.w.end(node, attempt, killed());
                        self.start_queued(node);
                    }
                    StateEvent::ConfirmIdle { node, attempt, question } => {
                        let report = IdleReport {
                            attempt,
                            idle: self.idle.get(&attempt).copied(),
                            answers: Some(question),
                        };
                        self.w.ok(Action::IdleReport { node, report });
                    }
                    StateEvent::NodeFreed { node, .. } => self
                        .dispatchers
                        .iter_mut()
                        .for_each(|dispatcher| dispatcher.on_node_changed(node)),
                    _ => {}
                }
            }
        }
    }

    fn running_slots(&self, node: NodeKey) -> u16 {
        let is_task = |attempt: &AttemptRef| self.w.cluster.task(attempt.task).is_some();
        let running =
            self.w.cluster.attempts_on(node).filter(|held| held.started && is_task(&held.attempt));
        running.map(|held| held.slots).sum()
    }

    fn start_queued(&mut self, node: NodeKey) {
        while self.running_slots(node) < self.w.node(node).slots {
            let Some(attempt) = self.queued.get_mut(&node).and_then(VecDeque::pop_front) else {
                return;
            };
            self.launch(node, attempt);
        }
    }

    fn launch(&mut self, node: NodeKey, attempt: AttemptRef) {
        let Some(job) = self.w.cluster.task(attempt.task).map(|task| task.job) else {
            self.w.ok(Action::Coordinated { node, attempts: vec![attempt] });
            return;
        };
        self.w.report(node, attempt, true, None);
        self.ends.insert((self.w.now.plus_ms(self.runs[&job] * MINUTE_MS), node, attempt));
        let others = self.w.cluster.subtasks_of(attempt.task).skip(1).map(|subtask| subtask.node);
        let hosts =
            std::iter::once(node).chain(others).map(|node| self.w.node(node).host).collect();
        let minute = self.minute();
        self.started.entry(job).or_default().push((minute, hosts));
    }

    pub fn minute(&self) -> u64 {
        self.w.now.since_ms(START) / MINUTE_MS
    }

    fn started(&self, job: &str) -> impl Iterator<Item = &(u64, Vec<HostKey>)> {
        self.started.get(&self.job_key(job)).into_iter().flatten()
    }

    /// The minutes at which the job's tasks started.
    pub fn starts(&self, job: &str) -> Vec<u64> {
        self.started(job).map(|(minute, _)| *minute).collect()
    }

    /// The number of the job's tasks that are running.
    pub fn running(&self, job: &str) -> usize {
        let job = self.job_key(job);
        let tasks = self.w.cluster.all_tasks().filter(|task| task.job == job);
        tasks.filter(|task| task.running_since().is_some()).count()
    }

    /// The job's tasks that are on nodes, in the order of their keys.
    pub fn held_tasks(&self, job: &str) -> Vec<&TaskRecord> {
        self.w.cluster.tasks_on_nodes(self.job_key(job), TaskKey::default()).collect()
    }

    fn names(&self, hosts: impl Iterator<Item = HostKey>) -> Vec<&str> {
        let mut names: Vec<&str> =
            hosts.map(|host| self.w.cluster.host(host).unwrap().name.as_str()).collect();
        names.sort_unstable();
        names
    }

    /// The machines on which the job's tasks started, sorted.
    pub fn hosts(&self, job: &str) -> Vec<&str> {
        self.names(self.started(job).flat_map(|(_, hosts)| hosts).copied())
    }

    pub fn forecast(&self) -> Forecast {
        Forecast::compute(&self.w.cluster, self.w.now)
    }

    pub fn reserved(&self) -> Vec<String> {
        let told = |reservation: &crate::scheduling::TaskReservation| {
            let job = &self.w.cluster.job(reservation.job).unwrap().id;
            format!("{job} on {}", self.names(reservation.hosts.iter().copied()).join(", "))
        };
        self.forecast().reservations().iter().map(told).collect()
    }

    /// Why the job's first waiting task waits.
    pub fn why(&self, job: &str) -> String {
        let job = self.job_key(job);
        self.forecast().explain(
            &self.w.cluster,
            job,
            &self.w.cluster.waiting(job).next().unwrap().reason,
        )
    }
}
