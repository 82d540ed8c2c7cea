use super::*;
use crate::state::invariants::InvariantChecker;
use crate::state::stored_formats::protocols::FAULTS_PROTOCOL;
use crate::state::testing::*;
use crate::state::{Action, Precondition};
use lote_types::model::{DisableTasks, FaultRules, NodeKey};
use lote_types::protocol::host::PROTOCOL_LABEL;
use lote_types::spec::JobSpec;

/// A job in a real folder, whose first task runs on a node with two slots.
struct Rig {
    w: World,
    checker: InvariantChecker,
    node: NodeKey,
    warm: AttemptRef,
    waiting: Vec<TaskKey>,
}

impl Rig {
    fn new(waiting: usize) -> Rig {
        let mut w = World::new();
        w.pool("p", 1, 2);
        let node = w.nodes("p")[0];
        let mut host = w.cluster.host(w.node(node).host).unwrap().clone();
        host.capacity.labels.push((PROTOCOL_LABEL.to_owned(), FAULTS_PROTOCOL.to_string()));
        w.ok(host_joined(&host.peer, &host.name, host.boot.0, host.capacity));

        let faults = FaultRules { outlives_lease: true, ..FaultRules::default() };
        w.job_with(JobSpec { faults, ..job_spec("j", "p") });
        let mut waiting = w.tasks("j", waiting + 1);
        let warm = w.run(node, waiting.remove(0));
        Rig { w, checker: InvariantChecker::now_and_then(), node, warm, waiting }
    }

    fn check(&mut self) {
        self.checker.check(&self.w.cluster).unwrap();
        assert_eq!(self.w.reload().digest(), self.w.cluster.digest());
    }

    fn change(&mut self, change: LoanChange) {
        self.w.ok(Action::Loans { borrower: self.warm, change });
        self.check();
    }

    /// Returns all open loans.
    fn take(&mut self, count: u32) -> Vec<TaskKey> {
        self.change(LoanChange::Take { count, except: Vec::new() });
        self.loans()
    }

    fn end(&mut self, index: usize, exit_code: u8, awaits_files: bool) {
        self.change(LoanChange::End { tasks: vec![self.waiting[index]], exit_code, awaits_files });
    }

    fn loans(&self) -> Vec<TaskKey> {
        self.w.cluster.open_loans(self.warm).map(|task| task.key).collect()
    }

    fn end_warm_task(&mut self, outcome: AttemptOutcome) {
        self.w.end(self.node, self.warm, outcome);
        self.check();
    }

    fn exit_code(&self, index: usize) -> Option<i32> {
        self.w.record(self.waiting[index]).exit_code
    }

    fn is_returning(&self, index: usize) -> bool {
        matches!(self.w.record(self.waiting[index]).place, TaskPlace::Waiting { .. })
    }
}

#[test]
fn a_borrowed_task_starts_nowhere_else_until_it_is_given_back() {
    let mut rig = Rig::new(3);
    let [first, second, third] = rig.waiting[..] else { panic!() };
    rig.change(LoanChange::Take { count: 1, except: vec![first] });
    assert_eq!(rig.loans(), [second]);
    assert_eq!(rig.w.assign(rig.node, &[second]), []);
    assert_eq!(rig.take(5), [first, second, third]);

    rig.change(LoanChange::GiveBack { tasks: vec![second] });
    rig.w.run(rig.node, second);
}

#[test]
fn ended_loans_count_as_tasks_and_name_their_warm_task() {
    let mut rig = Rig::new(2);
    rig.take(2);
    rig.end(0, 0, false);
    rig.end(1, 3, false);

    let counts = rig.w.job_record("j").counts;
    assert_eq!((counts.active, counts.running, counts.succeeded, counts.failed), (0, 1, 1, 1));
    assert_eq!(rig.w.cluster.ran_in(rig.waiting[1]).map(|task| task.key), Some(rig.warm.task));

    rig.w.reactivate("j", "t2").unwrap();
    assert!(rig.w.cluster.ran_in(rig.waiting[1]).is_none());
}

#[test]
fn a_crash_in_borrowed_work_returns_the_loans_and_does_not_fail_the_warm_task() {
    let over_memory = AttemptOutcome::OverMemory { exit_code: 137, used_mib: 2, limit_mib: 1 };
    for outcome in [exited(9), over_memory, AttemptOutcome::WallClock { exit_code: None }] {
        let mut rig = Rig::new(2);
        rig.take(2);
        rig.end_warm_task(outcome);
        assert!(rig.w.cluster.has_succeeded(rig.warm));

        rig.end(0, 0, false);
        assert_eq!(rig.exit_code(0), Some(0), "a late report counts");
        rig.w.pass_ms(RETURN_DELAY_MS);
        rig.w.ok(Action::RetryDue { tasks: vec![rig.waiting[1]] });
        rig.w.run(rig.node, rig.waiting[1]);
    }
}

#[test]
fn many_loans_return_in_steps() {
    let mut rig = Rig::new(600);
    rig.take(600);
    rig.end_warm_task(exited(0));
    assert!(!rig.is_returning(599));

    let cursor = CursorKey::Loans(rig.w.job_record("j").key);
    while rig.w.ok(Action::Continue { cursor }) == (CommandOutcome::Continued { more: true }) {}
    assert!((0..600).all(|index| rig.is_returning(index)));
}

#[test]
fn in_a_snapshot_loans_end_only_when_the_files_are_stored() {
    let upload = Some(FailureInfo::user("FileUploadMiscError", "no room").into());
    let not_stored = AttemptOutcome::Exited { exit_code: 0, upload };
    for (outcome, exit_code) in [(exited(0), Some(0)), (not_stored, None), (killed(), None)] {
        let mut rig = Rig::new(2);
        rig.take(2);
        rig.end(0, 0, true);
        assert_eq!(rig.exit_code(0), None);

        rig.end_warm_task(outcome);
        rig.end(1, 0, true);
        assert_eq!((rig.exit_code(0), rig.exit_code(1)), (exit_code, exit_code));
    }
}

#[test]
fn a_prefetched_task_is_lent_only_after_its_node_has_returned_it() {
    let mut rig = Rig::new(2);
    let attempts = rig.w.assign(rig.node, &rig.waiting);
    assert_eq!(rig.take(2), []);
    assert_eq!(rig.w.record(rig.waiting[1]).ending, Some(AwaitedEnd::Recall));

    rig.w.report(rig.node, attempts[0], true, None);
    rig.w.ok(Action::Recalled { node: rig.node, attempts: vec![attempts[1]] });
    assert_eq!(rig.take(2), [rig.waiting[1]]);
}

#[test]
fn a_task_that_has_started_is_neither_lent_nor_ended_by_another() {
    let mut rig = Rig::new(1);
    let attempt = rig.w.run(rig.node, rig.waiting[0]);
    rig.w.end(rig.node, attempt, killed());

    assert_eq!(rig.take(1), []);
    rig.end(0, 0, false);
    assert_eq!(rig.exit_code(0), None);
}

#[test]
fn holding_cancelling_or_requeueing_ends_the_lending() {
    let condition = Precondition::default();
    let requeue = Action::TaskRequeue { job: job_id("j"), task: task_id("t0"), condition };
    let events: [&dyn Fn(&mut World) -> Reply; 4] = [
        &|w| w.disable("j", DisableTasks::Wait),
        &|w| w.terminate("j"),
        &|w| w.terminate_task("j", "t0"),
        &|w| w.act(requeue.clone()),
    ];

    for event in events {
        let mut rig = Rig::new(2);
        let before = rig.take(1);
        event(&mut rig.w).unwrap();
        assert_eq!(rig.take(1), before);
    }
}

#[test]
fn loans_wait_for_a_lost_machine_even_if_their_warm_task_was_cancelled() {
    for is_cancelled in [false, true] {
        let mut rig = Rig::new(1);
        let loans = rig.take(1);
        if is_cancelled {
            rig.w.terminate_task("j", "t0").unwrap();
        }
        rig.w.ok(Action::HostLost { host: rig.w.node(rig.node).host });
        rig.check();
        assert_eq!(rig.w.cluster.runs_to_give_up(rig.w.now).count(), 0);
        assert_eq!(rig.loans(), loans);

        rig.w.ok(Action::GiveUp { attempts: vec![rig.warm] });
        assert!(rig.is_returning(0));
    }
}

#[test]
fn deleting_the_job_leaves_nothing_behind() {
    let mut rig = Rig::new(2);
    rig.take(2);
    rig.end(0, 0, false);
    rig.w.delete("j").unwrap();
    rig.check();

    let cluster = rig.w.reload();
    let mut task_keys = (1..=cluster.counters.last_task().0).map(TaskKey);
    assert!(task_keys.all(|key| cluster.tasks.ran_in(key).is_none()));
    assert_eq!(cluster.tasks.check_attempts(), Ok(()));
    assert_eq!((cluster.cursors().count(), cluster.deadlines().count()), (0, 0));
}

#[test]
fn one_command_cancels_waiting_borrowed_and_running_tasks() {
    let mut rig = Rig::new(3);
    rig.take(1);
    let tasks = ["t0", "t1", "t2", "t2", "absent"].map(task_id).to_vec();
    rig.w.ok(Action::TasksTerminate { job: job_id("j"), tasks });
    rig.check();

    let counts = rig.w.job_record("j").counts;
    assert_eq!((counts.active, counts.failed), (1, 3));
}
