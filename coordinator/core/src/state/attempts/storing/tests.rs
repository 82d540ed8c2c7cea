//! Tests tasks that store their results on a machine with one core and one GPU.

use crate::state::invariants::InvariantChecker;
use crate::state::pools::per_machine_pools::SLOTS_MAX;
use crate::state::records::Day;
use crate::state::stored_formats::protocols::STORING_PROTOCOL;
use crate::state::testing::*;
use crate::state::{Action, ClusterVersion, TaskPlace};
use lote_types::model::*;
use lote_types::protocol::host::PROTOCOL_LABEL;
use lote_types::spec::{JobSpec, PoolSpec};

const MACHINE: Resources = Resources { cores: 1, memory_mib: 1_024, gpus: 1 };

struct Rig {
    w: World,
    host: HostKey,
    node: NodeKey,
    tasks: Vec<TaskKey>,
}

/// A stored job whose tasks each need the whole machine.
fn stored_job() -> JobSpec {
    let request = TaskResources { resources: MACHINE, ..TaskResources::default() };
    JobSpec {
        stored: Some(Box::default()),
        request: Some(Box::new(request)),
        faults: FaultRules { outlives_lease: true, ..FaultRules::default() },
        allow_task_preemption: true,
        ..job_spec("j", "p")
    }
}

fn join(w: &mut World, protocol: u32) {
    let mut capacity = capacity(1);
    capacity.labels.push(Machine { id: "a".to_owned(), has: MACHINE }.label());
    capacity.labels.push((PROTOCOL_LABEL.to_owned(), protocol.to_string()));
    w.ok(host_joined("peer-a", "a", 1, capacity));
}

impl Rig {
    fn new(job: JobSpec) -> Rig {
        Rig::on(World::new(), job)
    }

    fn on(mut w: World, job: JobSpec) -> Rig {
        let host = w.host("a", 1);
        join(&mut w, STORING_PROTOCOL);
        let pool = PoolSpec { follows_machines: true, ..pool_spec("p", 0, SLOTS_MAX) };
        w.ok(Action::PoolAdd { spec: Box::new(pool) });
        let node = w.grant(w.pool_key("p"), host, true);
        w.ready(node);

        w.job_with(job);
        let tasks = ["a", "b", "c"].map(|id| w.task("j", id)).to_vec();
        Rig { w, host, node, tasks }
    }

    fn run(&mut self, index: usize) -> AttemptRef {
        self.w.run(self.node, self.tasks[index])
    }

    fn store(&mut self, attempt: AttemptRef) {
        self.w.ok(Action::Storing { node: self.node, attempt, started: self.w.now });
    }

    /// Runs the first task until it stores, and starts the second one in its place.
    fn overlap(&mut self) -> [AttemptRef; 2] {
        let first = self.run(0);
        self.store(first);
        [first, self.run(1)]
    }

    fn may_free_slots(&self) -> bool {
        self.w.cluster.may_free_slots(self.w.record(self.tasks[0]), self.node)
    }

    /// Checks the invariants, the stored rows, and the node's running tasks and used slots.
    #[track_caller]
    fn check(&self, running: u32, slots: u32) {
        InvariantChecker::every_step().check(&self.w.cluster).unwrap();
        assert_eq!(self.w.reload().digest(), self.w.cluster.digest());

        let load = self.w.cluster.node_load(self.node);
        assert_eq!((load.running, load.slots()), (running, slots));
        let (_, free) = self.w.cluster.machine_of(self.host).unwrap();
        assert_eq!(free, if slots == 0 { MACHINE } else { Resources::default() });
    }
}

#[test]
fn the_next_task_runs_while_one_stores() {
    let mut rig = Rig::new(stored_job());
    let first = rig.run(0);
    assert!(rig.w.assign(rig.node, &rig.tasks[1..]).is_empty());

    rig.store(first);
    rig.store(first);
    rig.check(1, 0);
    assert_eq!(rig.w.record(first.task).state(), TaskState::Running);

    let second = rig.run(1);
    rig.check(2, 1);
    assert_eq!(rig.w.record(second.task).state(), TaskState::Running);
    assert!(rig.w.assign(rig.node, &rig.tasks[2..]).is_empty());

    rig.w.exit(rig.node, first, 0);
    rig.check(1, 1);
    assert!(!rig.w.cluster.is_storing(first.task));
}

#[test]
fn the_report_also_stands_for_a_start_that_was_not_reported() {
    let mut rig = Rig::new(stored_job());
    let attempt = rig.w.assign(rig.node, &rig.tasks[..1])[0];
    rig.store(attempt);
    rig.w.report(rig.node, attempt, true, None);
    rig.check(1, 0);
}

#[test]
fn a_cancelled_or_deleted_task_does_not_take_its_cores_back() {
    let mut rig = Rig::new(stored_job());
    let [first, second] = rig.overlap();
    rig.w.terminate_task("j", "a").unwrap();
    rig.check(1, 1);
    rig.w.end(rig.node, first, killed());
    rig.check(1, 1);

    rig.store(second);
    let condition = Default::default();
    rig.w.ok(Action::TaskDelete { job: job_id("j"), task: task_id("b"), condition });
    rig.check(0, 0);
}

#[test]
fn a_later_attempt_takes_slots_again() {
    let mut rig = Rig::new(stored_job());
    let first = rig.run(0);
    rig.store(first);
    rig.w.ok(Action::HostLost { host: rig.host });
    join(&mut rig.w, STORING_PROTOCOL);
    rig.w.ready(rig.node);

    rig.run(0);
    rig.store(first);
    rig.check(1, 1);
}

#[test]
fn both_tasks_of_a_slot_are_resumed_after_an_outage() {
    let mut rig = Rig::new(stored_job());
    let [first, second] = rig.overlap();
    rig.w.ok(Action::HostLost { host: rig.host });
    rig.check(0, 0);
    assert_eq!(rig.w.record(first.task).place, TaskPlace::Ready);

    join(&mut rig.w, STORING_PROTOCOL);
    rig.w.ok(Action::Resume { node: rig.node, boot: BootId(1), attempts: vec![second, first] });
    rig.check(2, 1);
}

#[test]
fn a_storing_task_is_not_preempted() {
    let mut rig = Rig::new(stored_job());
    let [first, second] = rig.overlap();
    assert!(rig.w.cluster.victim(first).is_none());
    assert!(rig.w.cluster.victim(second).is_some());
}

#[test]
fn a_storing_task_still_counts_for_limits_on_tasks() {
    let mut limited = stored_job();
    limited.request.as_mut().unwrap().limits = vec!["licence".to_owned()];

    for job in [limited, JobSpec { max_parallel_tasks: 1, ..stored_job() }] {
        let mut w = World::new();
        w.ok(Action::LimitSet { name: "licence".to_owned(), most: Some(1) });
        let mut rig = Rig::on(w, job);
        let first = rig.run(0);
        rig.store(first);
        assert!(rig.w.assign(rig.node, &rig.tasks[1..]).is_empty());
        rig.check(1, 0);
    }
}

#[test]
fn the_time_of_storing_is_not_charged() {
    let mut rig = Rig::new(stored_job());
    let attempt = rig.run(0);
    rig.w.pass_ms(3_000);
    rig.store(attempt);
    rig.w.pass_ms(60_000);
    rig.w.exit(rig.node, attempt, 0);

    let (entries, _) = rig.w.cluster.spent_since(ACCOUNT, Day::of(START));
    let spent = &entries[0].spent;
    assert_eq!((spent.tasks, spent.core_us, spent.gpu_ms), (1, 3_000_000, 3_000));
}

#[test]
fn other_jobs_keep_their_slots() {
    let mut exclusive = stored_job();
    exclusive.request.as_mut().unwrap().is_exclusive = true;

    for job in [exclusive, JobSpec { stored: None, ..stored_job() }] {
        let mut rig = Rig::new(job);
        assert!(!rig.may_free_slots());
        let attempt = rig.run(0);
        rig.store(attempt);
        rig.check(1, 1);
    }
}

#[test]
fn the_last_task_of_a_job_keeps_its_slots_although_the_pool_has_another_node() {
    let mut rig = Rig::new(stored_job());
    let login_host = rig.w.host("login", 1);
    let mut machine = capacity(1);
    machine.labels.push(Machine { id: "login".to_owned(), has: MACHINE }.label());
    rig.w.ok(host_joined("peer-login", "login", 1, machine));
    let pool = rig.w.pool_key("p");
    rig.w.ok(Action::PoolMachines { pool });
    let login_node = rig.w.grant(pool, login_host, true);
    rig.w.ready(login_node);

    for index in [2, 1] {
        let attempt = rig.run(index);
        assert!(rig.may_free_slots());
        rig.w.exit(rig.node, attempt, 0);
    }
    rig.run(0);
    assert!(!rig.may_free_slots());
}

#[test]
fn the_permission_needs_the_new_version_on_both_sides() {
    let mut rig = Rig::new(stored_job());
    assert!(rig.may_free_slots());
    join(&mut rig.w, STORING_PROTOCOL - 1);
    assert!(!rig.may_free_slots());

    let mut held = World::unsaid();
    held.ok(Action::VersionRaise { to: ClusterVersion::V16, witnesses: Vec::new() });
    assert!(!Rig::on(held, stored_job()).may_free_slots());
}
