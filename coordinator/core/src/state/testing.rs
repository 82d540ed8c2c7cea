//! Test support, not for production code: one-line helpers that build clusters with pools, nodes,
//! jobs and tasks.
//!
//! A [`World`] owns a [`Cluster`], the rows a store would hold, the log of applied commands, and a
//! clock that only the test advances. Most helpers panic on a refusal; a test that expects one
//! calls [`World::act`].

pub mod random;

use super::cluster_version::NEWEST;
use super::command::{
    Action, AdmissionRequest, Command, FirstTasks, IdempotencyKey, JobWithTasks, KeyChange,
    NodeChange, Precondition, TaskAdd,
};
use super::{
    Cluster, CommandOutcome, LogStamp, NodeOrder, NodeRecord, RefusalCode, Reply, StateEvent,
    TaskRecord, WriteBatch,
};
use crate::state::ReplacementMode;
use lote_types::model::*;
use lote_types::protocol::host::{AttemptEnd, AttemptReport, NodePhase};
use lote_types::spec::*;
use std::collections::BTreeMap;

/// The account all helpers use.
pub const ACCOUNT: AccountId = AccountId(1);
pub const START: Timestamp = Timestamp(1_700_000_000_000);

/// A cluster with its stored rows and its command log.
#[derive(Debug)]
pub struct World {
    pub cluster: Cluster,
    pub now: Timestamp,
    pub rows: BTreeMap<Vec<u8>, Vec<u8>>,
    pub log: Vec<(LogStamp, Command)>,
    /// The events emitted since the test last took them.
    pub events: Vec<StateEvent>,
}

impl Default for World {
    fn default() -> Self {
        World::new()
    }
}

pub fn pool_id(id: &str) -> PoolId {
    PoolId::new(id).expect("a pool id")
}

pub fn job_id(id: &str) -> JobId {
    JobId::new(id).expect("a job id")
}

pub fn task_id(id: &str) -> TaskId {
    TaskId::new(id).expect("a task id")
}

/// The usual pool spec for tests: a target of `target` dedicated one-core nodes with `slots` slots
/// each.
pub fn pool_spec(id: &str, target: u32, slots: u16) -> PoolSpec {
    PoolSpec {
        target_dedicated: target,
        task_slots_per_node: slots,
        ..PoolSpec::new(pool_id(id), "standard_a1_v2".to_owned())
    }
}

pub fn job_spec(id: &str, pool: &str) -> JobSpec {
    JobSpec::new(job_id(id), pool_id(pool))
}

/// A task that needs one slot and runs `true`.
pub fn task_add(id: &str) -> TaskAdd {
    TaskAdd {
        spec: TaskSpec::new(task_id(id), "true".to_owned()),
        slots: 1,
        max_wall_clock: Span::UNLIMITED,
        retention: TaskConstraints::DEFAULT_RETENTION,
        max_retry_count: None,
        ties: TaskDependencyRules::default(),
    }
}

/// A job manager task with the id `manager`. It takes one slot, is not exclusive, and terminates
/// its job when it completes.
pub fn manager() -> ManagerTask {
    let task = task_add("manager");
    ManagerTask {
        spec: task.spec,
        slots: 1,
        max_wall_clock: task.max_wall_clock,
        retention: task.retention,
        max_retry_count: None,
        kill_job_on_completion: true,
        run_exclusive: false,
        allow_low_priority_node: true,
    }
}

/// The admission of a worker, with an empty machine id.
pub fn worker(peer: &str) -> AdmissionRequest {
    AdmissionRequest {
        peer: peer.to_owned(),
        role: MemberRole::Worker,
        name: peer.to_owned(),
        addresses: Vec::new(),
        endpoints: None,
        machine: String::new(),
        replaces: None,
    }
}

/// The admission of a coordinator.
pub fn coordinator(peer: &str) -> AdmissionRequest {
    let addresses = vec!["/ip4/10.0.0.1/tcp/11010".to_owned()];
    AdmissionRequest { role: MemberRole::Coordinator, addresses, ..worker(peer) }
}

pub fn capacity(cores: u32) -> HostCapacity {
    let labels = Vec::new();
    HostCapacity { cores, memory_mib: u64::from(cores) * 2_048, disk_mib: 100_000, labels }
}

/// Admits a worker without a token.
pub fn admit_worker(peer: &str) -> Action {
    Action::MemberAdmit {
        token: None,
        admission: Box::new(worker(peer)),
        replacing: ReplacementMode::AtOnce,
    }
}

/// The command with which an admitted worker's host joins.
pub fn host_joined(peer: &str, name: &str, boot: u64, capacity: HostCapacity) -> Action {
    Action::HostJoined {
        peer: peer.to_owned(),
        name: name.to_owned(),
        boot: BootId(boot),
        capacity,
        address: "127.0.0.1".to_owned(),
        software: "0.1.0".to_owned(),
        machine: Some(String::new()),
    }
}

pub fn exited(code: i32) -> AttemptOutcome {
    AttemptOutcome::Exited { exit_code: code, upload: None }
}

pub fn killed() -> AttemptOutcome {
    AttemptOutcome::Killed { exit_code: Some(143) }
}

/// The code of a refusal.
pub fn code(reply: Reply) -> RefusalCode {
    reply.expect_err("a refusal").code
}

impl World {
    /// Creates a cluster with the account `lote`, at the newest version, as if this build had
    /// created it.
    pub fn new() -> World {
        let mut world = World::unsaid();
        world.ok(Action::VersionRaise { to: NEWEST, witnesses: Vec::new() });
        world
    }

    /// Creates a cluster with no recorded version, as left by a build from before cluster versions
    /// existed.
    pub fn unsaid() -> World {
        let mut world = World {
            cluster: Cluster::new(),
            now: START,
            rows: BTreeMap::new(),
            log: Vec::new(),
            events: Vec::new(),
        };
        world.ok(Action::AccountAdd { name: "lote".to_owned(), keys: vec![b"key".to_vec()] });
        world
    }

    /// Applies an action as its own log entry, with a fresh idempotency key.
    pub fn act(&mut self, action: Action) -> Reply {
        self.act_as(ACCOUNT, action)
    }

    /// Like [`World::act`], in another account.
    pub fn act_as(&mut self, account: AccountId, action: Action) -> Reply {
        let key = IdempotencyKey(self.log.len() as u128 + 1);
        self.apply(Command { account, key, action })
    }

    pub fn apply(&mut self, command: Command) -> Reply {
        let stamp = LogStamp { index: self.log.len() as u64 + 1, now: self.now };
        let mut batch = WriteBatch::default();
        let reply = self.cluster.apply(stamp, &command, &mut batch);
        for (key, value) in batch.writes {
            match value {
                Some(value) => self.rows.insert(key, value),
                None => self.rows.remove(&key),
            };
        }
        self.events.extend(batch.events);
        self.log.push((stamp, command));
        reply
    }

    /// Reports one fact for each attempt, as a host would.
    pub fn tell<T>(
        &mut self,
        attempts: Vec<(AttemptRef, T)>,
        facts: fn(T) -> ReportedAttemptDetails,
    ) {
        let attempts = attempts.into_iter().map(|(attempt, fact)| (attempt, facts(fact))).collect();
        self.ok(Action::Facts { attempts });
    }

    /// Applies an action and panics if it is refused.
    pub fn ok(&mut self, action: Action) -> CommandOutcome {
        let shown = format!("{action:?}");
        self.act(action).unwrap_or_else(|refusal| panic!("{shown} was refused: {refusal}"))
    }

    pub fn pass_ms(&mut self, ms: u64) {
        self.now = self.now.plus_ms(ms);
    }

    pub fn account(&mut self, name: &str) -> AccountId {
        self.ok(Action::AccountAdd { name: name.to_owned(), keys: vec![name.into()] });
        self.cluster.account_by_name(name).expect("the account was added").0
    }

    /// Replaces the only key of the first account.
    pub fn rotate_key(&mut self, new: &[u8]) {
        let old = self.cluster.account(ACCOUNT).expect("the account exists").keys[0].clone();
        self.ok(Action::AccountKeys { change: KeyChange::Add(new.to_vec()) });
        self.ok(Action::AccountKeys { change: KeyChange::Remove(old) });
    }

    /// Makes `peer` the only coordinator, as a restore does.
    pub fn found_cluster(&mut self, peer: &str, blob_endpoint: &str) {
        let blob = blob_endpoint.to_owned();
        let endpoints = super::CoordinatorEndpoints { batch: String::new(), blob, join: None };
        let admission = AdmissionRequest { endpoints: Some(endpoints), ..coordinator(peer) };
        let member = self.cluster.last_member() + 1;
        self.ok(Action::CoordinatorFounded { admission: Box::new(admission), member });
    }

    pub fn take_events(&mut self) -> Vec<StateEvent> {
        std::mem::take(&mut self.events)
    }

    /// Admits and joins a host with this name and boot id 1.
    pub fn host(&mut self, name: &str, cores: u32) -> HostKey {
        self.join(name, cores, 1)
    }

    pub fn join(&mut self, name: &str, cores: u32, boot: u64) -> HostKey {
        let peer = format!("peer-{name}");
        if self.cluster.member(&peer).is_none() {
            self.ok(admit_worker(&peer));
        }
        let action = host_joined(&peer, name, boot, capacity(cores));
        match self.ok(action) {
            CommandOutcome::HostJoined(key) => key,
            other => panic!("{other:?}"),
        }
    }

    /// Rejoins an admitted host, which now reports the resources of its machine.
    pub fn machine(&mut self, name: &str, has: Resources) {
        let mut capacity = capacity(4);
        capacity.labels.push(Machine { id: name.to_owned(), has }.label());
        self.ok(host_joined(&format!("peer-{name}"), name, 1, capacity));
    }

    /// Adds a job whose tasks have this resource request.
    pub fn asking_job(&mut self, id: &str, pool: &str, request: TaskResources) -> JobKey {
        let key = self.job(id, pool);
        self.ok(Action::JobRequest { job: job_id(id), request: Box::new(request.into()) });
        key
    }

    /// Adds a pool with `nodes` ready nodes, each on its own host.
    pub fn pool(&mut self, id: &str, nodes: u32, slots: u16) -> PoolKey {
        self.pool_with(pool_spec(id, nodes, slots))
    }

    /// Like [`World::pool`], with as many nodes as the spec's targets ask for.
    pub fn pool_with(&mut self, spec: PoolSpec) -> PoolKey {
        let id = spec.id.clone();
        let dedicated = spec.target_dedicated;
        let low = spec.target_low_priority;
        self.ok(Action::PoolAdd { spec: Box::new(spec) });
        let key = self.pool_key(id.as_str());
        for n in 0..dedicated + low {
            let host = self.host(&format!("{id}-host-{n}"), 4);
            let node = self.grant(key, host, n < dedicated);
            self.ready(node);
        }
        key
    }

    pub fn grant(&mut self, pool: PoolKey, host: HostKey, dedicated: bool) -> NodeKey {
        let number = self.cluster.pool(pool).map_or(0, |pool| pool.next_node_number);
        let node_id = format!("tvm-{pool}_{number}-20231114t221320z");
        match self.ok(Action::NodeGrant { pool, host, node_id, dedicated }) {
            CommandOutcome::NodeGranted(key) => key,
            other => panic!("{other:?}"),
        }
    }

    pub fn phase(&mut self, node: NodeKey, phase: NodePhase) {
        self.ok(Action::NodeReport { node, phase, start_task: None, errors: Vec::new() });
    }

    pub fn ready(&mut self, node: NodeKey) {
        self.phase(node, NodePhase::Starting);
        self.phase(node, NodePhase::Ready);
    }

    pub fn pool_key(&self, id: &str) -> PoolKey {
        self.cluster.pool_by_id(ACCOUNT, &pool_id(id)).expect("the pool").key
    }

    /// Nodes of a pool in list order.
    pub fn nodes(&self, pool: &str) -> Vec<NodeKey> {
        self.cluster.nodes_of(self.pool_key(pool), None).map(|node| node.key).collect()
    }

    pub fn node(&self, key: NodeKey) -> &NodeRecord {
        self.cluster.node(key).expect("the node")
    }

    pub fn job(&mut self, id: &str, pool: &str) -> JobKey {
        self.job_with(job_spec(id, pool))
    }

    /// Adds, in one command, a job of `owner` on pool `p` with `count` tasks (`0`, `1`, …) that
    /// each request `resources`.
    pub fn job_of(&mut self, owner: &str, id: &str, count: usize, resources: Resources) -> JobKey {
        let mut spec = job_spec(id, "p");
        spec.others = JobProperties::owned_by(owner);
        let task = |n: usize| task_add(&n.to_string());
        let request = TaskResources { resources, ..TaskResources::default() };
        spec.request = (!resources.is_nothing()).then(|| Box::new(request));
        let tasks = FirstTasks::Few((0..count).map(task).collect());
        let job = JobWithTasks { spec, after: Vec::new(), tasks };
        self.ok(Action::JobsMake { jobs: vec![job] });
        self.job_record(id).key
    }

    pub fn job_with(&mut self, spec: JobSpec) -> JobKey {
        let id = spec.id.clone();
        self.ok(Action::JobAdd { spec: Box::new(spec) });
        self.cluster.job_by_id(ACCOUNT, &id).expect("the job").key
    }

    pub fn pool_record(&self, id: &str) -> &super::PoolRecord {
        self.cluster.pool_by_id(ACCOUNT, &pool_id(id)).expect("the pool")
    }

    pub fn job_record(&self, id: &str) -> &super::JobRecord {
        self.cluster.job_by_id(ACCOUNT, &job_id(id)).expect("the job")
    }

    /// Adds a task of one slot.
    pub fn task(&mut self, job: &str, id: &str) -> TaskKey {
        self.task_with(job, task_add(id))
    }

    pub fn task_with(&mut self, job: &str, task: TaskAdd) -> TaskKey {
        let id = task.spec.id.clone();
        match self.ok(Action::TasksAdd { job: job_id(job), tasks: vec![task] }) {
            CommandOutcome::TasksAdded(results) => {
                assert!(results.iter().all(|(_, r)| r.is_ok()), "{results:?}")
            }
            other => panic!("{other:?}"),
        }
        self.task_named(job, id.as_str()).key
    }

    /// Adds a multi-node task that needs `instances` nodes.
    pub fn gang(&mut self, job: &str, mut task: TaskAdd, instances: u16) -> TaskKey {
        let settings = MultiInstance {
            instances,
            coordination_command: "true".to_owned(),
            common_files: Vec::new(),
        };
        task.spec.multi_instance = Some(Box::new(settings));
        self.task_with(job, task)
    }

    /// Adds tasks `t0` … in batches of 100.
    pub fn tasks(&mut self, job: &str, count: usize) -> Vec<TaskKey> {
        let adds: Vec<_> = (0..count).map(|n| task_add(&format!("t{n}"))).collect();
        for chunk in adds.chunks(100) {
            self.ok(Action::TasksAdd { job: job_id(job), tasks: chunk.to_vec() });
        }
        (0..count).map(|n| self.task_named(job, &format!("t{n}")).key).collect()
    }

    pub fn task_named(&self, job: &str, id: &str) -> &TaskRecord {
        let job = self.job_record(job).key;
        self.cluster.task_by_id(job, &task_id(id)).expect("the task")
    }

    pub fn record(&self, task: TaskKey) -> &TaskRecord {
        self.cluster.task(task).expect("the task")
    }

    /// Assigns tasks to a node and returns the attempts that the state accepted.
    pub fn assign(&mut self, node: NodeKey, tasks: &[TaskKey]) -> Vec<AttemptRef> {
        match self.ok(Action::Assign { node, tasks: tasks.to_vec() }) {
            CommandOutcome::Assigned(given) => given,
            other => panic!("{other:?}"),
        }
    }

    /// Reports one attempt.
    pub fn report(
        &mut self,
        node: NodeKey,
        attempt: AttemptRef,
        started: bool,
        end: Option<AttemptOutcome>,
    ) {
        let at = self.now;
        let report = AttemptReport {
            attempt,
            started: started.then_some(at),
            end: end.map(|outcome| AttemptEnd { at, outcome }),
        };
        self.ok(Action::Report { node, attempts: vec![report] });
    }

    /// Assigns a task to a node and reports it as started.
    pub fn run(&mut self, node: NodeKey, task: TaskKey) -> AttemptRef {
        let given = self.assign(node, &[task]);
        assert_eq!(
            given.len(),
            1,
            "task {task} was not given to node {node}: {:?}",
            self.cluster.explain_task(task)
        );
        self.report(node, given[0], true, None);
        given[0]
    }

    pub fn end(&mut self, node: NodeKey, attempt: AttemptRef, outcome: AttemptOutcome) {
        self.report(node, attempt, false, Some(outcome));
    }

    pub fn exit(&mut self, node: NodeKey, attempt: AttemptRef, exit_code: i32) {
        self.end(node, attempt, exited(exit_code));
    }

    /// Simulates nodes that act on all pending events: they kill attempts, return recalled ones,
    /// and reboot or wipe themselves. Also finishes every multi-step operation.
    pub fn obey(&mut self) {
        loop {
            let cursors: Vec<_> = self.cluster.cursors().collect();
            for cursor in &cursors {
                self.ok(Action::Continue { cursor: *cursor });
            }
            let events = self.take_events();
            if events.is_empty() && cursors.is_empty() {
                return;
            }
            for event in events {
                match event {
                    StateEvent::Kill { node, attempt, .. } if self.cluster.node(node).is_some() => {
                        self.end(node, attempt, killed());
                    }
                    StateEvent::Recall { node, attempt } => {
                        self.ok(Action::Recalled { node, attempts: vec![attempt] });
                    }
                    StateEvent::NodeLeaving(node) if self.cluster.node(node).is_some() => {
                        match self.cluster.node_order(node) {
                            Some(NodeOrder::Reboot { asked }) => {
                                self.ok(Action::NodeRebooted { node, asked });
                            }
                            _ => {
                                self.ok(Action::NodeGone { node });
                            }
                        }
                    }
                    _ => {}
                }
            }
        }
    }

    pub fn disable(&mut self, job: &str, tasks: DisableTasks) -> Reply {
        self.act(Action::JobDisable { job: job_id(job), condition: Precondition::default(), tasks })
    }

    pub fn enable(&mut self, job: &str) -> Reply {
        self.act(Action::JobEnable { job: job_id(job), condition: Precondition::default() })
    }

    pub fn terminate(&mut self, job: &str) -> Reply {
        let condition = Precondition::default();
        self.act(Action::JobTerminate { job: job_id(job), condition, reason: None, force: false })
    }

    pub fn delete(&mut self, job: &str) -> Reply {
        self.act(Action::JobDelete {
            job: job_id(job),
            condition: Precondition::default(),
            force: false,
        })
    }

    pub fn terminate_task(&mut self, job: &str, task: &str) -> Reply {
        let condition = Precondition::default();
        self.act(Action::TaskTerminate { job: job_id(job), task: task_id(task), condition })
    }

    pub fn reactivate(&mut self, job: &str, task: &str) -> Reply {
        let condition = Precondition::default();
        self.act(Action::TaskReactivate { job: job_id(job), task: task_id(task), condition })
    }

    /// Requests a change of a node, addressing it by pool id and node id as a user would.
    pub fn change_node(&mut self, node: NodeKey, change: NodeChange) -> Reply {
        let record = self.node(node).clone();
        let pool = self.cluster.pool(record.pool).expect("its pool").id.clone();
        self.act(Action::NodeChange { pool, node: record.id, change })
    }

    pub fn resize(&mut self, pool: &str, dedicated: u32, option: DeallocationOption) -> Reply {
        self.act(Action::PoolResize {
            pool: pool_id(pool),
            condition: Precondition::default(),
            dedicated: Some(dedicated),
            low_priority: None,
            timeout: Span::from_secs(900),
            option,
        })
    }

    /// The same cluster rebuilt from the rows.
    pub fn reload(&self) -> Cluster {
        let rows = self.rows.iter().map(|(key, value)| (key.clone(), value.clone()));
        Cluster::load(rows).expect("rows that load")
    }
}
