//! A task in a real folder starts again only when its first copy is known to be dead.

use super::faults::{TRIES, lab, rejoin, task_of};
use crate::state::command::TaskAdd;
use crate::state::invariants::InvariantChecker;
use crate::state::testing::*;
use crate::state::{Action, Precondition, SubtaskPlace, TaskPlace};
use lote_types::model::*;
use lote_types::spec::{JobSpec, PoolRulesPatch, PoolSpec};

const IN_REAL_FOLDER: FaultRules = FaultRules { outlives_lease: true, ..TRIES };

/// A running task whose host is lost.
struct Lost {
    w: World,
    host: HostKey,
    node: NodeKey,
    attempt: AttemptRef,
}

impl Lost {
    fn new(faults: FaultRules, task: TaskAdd) -> Lost {
        let (mut w, nodes) = lab(1);
        let node = nodes[0];
        let host = w.node(node).host;
        w.job_with(JobSpec { faults, ..job_spec("j", "p") });
        let task = w.task_with("j", task);
        let attempt = w.run(node, task);

        w.ok(Action::HostLost { host });
        Lost { w, host, node, attempt }
    }

    fn in_real_folder() -> Lost {
        Lost::new(IN_REAL_FOLDER, task_add("t"))
    }

    fn with_time_limit() -> Lost {
        Lost::new(IN_REAL_FOLDER, TaskAdd { max_wall_clock: Span::from_secs(95), ..task_add("t") })
    }

    /// Whether the node keeps the task after the leader's next check.
    fn is_kept(&mut self) -> bool {
        check_as_leader(&mut self.w);
        self.w.record(self.attempt.task).held_by().is_some()
    }
}

fn remove(forced: bool) -> Action {
    Action::HostDrain { peer: "peer-0".to_owned(), forced }
}

fn check_as_leader(w: &mut World) {
    let attempts = w.cluster.runs_to_give_up(w.now).collect();
    w.ok(Action::GiveUp { attempts });
    InvariantChecker::now_and_then().check(&w.cluster).unwrap();
    assert_eq!(w.reload().digest(), w.cluster.digest());
}

#[test]
fn only_a_task_that_must_not_overlap_waits() {
    let is_kept = |faults| Lost::new(faults, task_add("t")).is_kept();
    assert!(is_kept(IN_REAL_FOLDER));
    assert!(!is_kept(FaultRules { may_overlap: true, ..IN_REAL_FOLDER }));
    assert!(!is_kept(FaultRules { runs_once: true, ..IN_REAL_FOLDER }));
    assert!(!is_kept(TRIES));
}

#[test]
fn a_lost_machine_does_not_hold_up_the_deletion_of_its_pool() {
    let mut lost = Lost::in_real_folder();
    lost.w.ok(Action::PoolDelete { pool: pool_id("p"), condition: Precondition::default() });
    assert!(!lost.is_kept());
}

#[test]
fn the_copy_continues_if_its_machine_returns() {
    let mut lost = Lost::in_real_folder();
    lost.w.pass_ms(30 * 86_400_000);
    assert!(lost.is_kept());

    rejoin(&mut lost.w, lost.host, 1);
    lost.w.ok(Action::GiveUp { attempts: vec![lost.attempt] });
    assert!(lost.is_kept(), "the owner's word came too late");
    assert_eq!(lost.w.cluster.restart_cause(lost.attempt.task), None);
}

#[test]
fn a_reboot_a_forced_removal_the_owner_or_a_cancellation_ends_the_wait() {
    let events: [&dyn Fn(&mut Lost); 4] = [
        &|lost| rejoin(&mut lost.w, lost.host, 2),
        &|lost| drop(lost.w.ok(remove(true))),
        &|lost| drop(lost.w.ok(Action::GiveUp { attempts: vec![lost.attempt] })),
        &|lost| drop(lost.w.terminate("j").unwrap()),
    ];

    for (number, event) in events.into_iter().enumerate() {
        let mut lost = Lost::in_real_folder();
        event(&mut lost);
        assert!(!lost.is_kept(), "event {number}");
    }
}

#[test]
fn a_machine_that_is_lost_during_its_removal_is_awaited() {
    let mut lost = lost_during_removal(IN_REAL_FOLDER, false);
    assert!(lost.is_kept());

    lost.w.ok(remove(true));
    assert!(!lost.is_kept());
    assert_eq!(lost.w.record(lost.attempt.task).place, TaskPlace::Ready);
    assert!(lost.w.cluster.node(lost.node).is_none());
}

/// A running task whose host goes silent after its removal has begun.
fn lost_during_removal(faults: FaultRules, is_cancelled_early: bool) -> Lost {
    let (mut w, nodes) = lab(1);
    let node = nodes[0];
    let host = w.node(node).host;
    w.job_with(JobSpec { faults, ..job_spec("j", "p") });
    let task = w.task_with("j", task_add("t"));
    let attempt = w.run(node, task);

    w.ok(remove(false));
    if is_cancelled_early {
        w.terminate("j").unwrap();
    }
    w.ok(Action::HostLost { host });
    Lost { w, host, node, attempt }
}

#[test]
fn a_removal_waits_for_the_copy_of_a_task_that_has_ended() {
    let mut cancelled_late = lost_during_removal(IN_REAL_FOLDER, false);
    cancelled_late.w.terminate("j").unwrap();
    let cancelled_early = lost_during_removal(IN_REAL_FOLDER, true);
    let failed = lost_during_removal(FaultRules { runs_once: true, ..IN_REAL_FOLDER }, false);

    for (case, mut lost) in [cancelled_late, cancelled_early, failed].into_iter().enumerate() {
        let has_copy =
            |w: &World| w.cluster.host_with_abandoned_copy(w.record(lost.attempt.task)).is_some();
        check_as_leader(&mut lost.w);
        assert!(has_copy(&lost.w), "case {case}");

        lost.w.ok(remove(true));
        assert!(!has_copy(&lost.w) && lost.w.cluster.node(lost.node).is_none(), "case {case}");
    }
}

#[test]
fn a_delayed_removal_ends_when_the_machine_has_wiped_its_node() {
    let mut lost = lost_during_removal(IN_REAL_FOLDER, true);
    rejoin(&mut lost.w, lost.host, 1);
    assert!(lost.w.cluster.member("peer-0").is_some());

    lost.w.ok(Action::NodeGone { node: lost.node });
    assert!(lost.w.cluster.member("peer-0").is_none());
}

#[test]
fn a_delayed_removal_does_not_hold_up_the_deletion_of_a_pool() {
    let mut lost = lost_during_removal(IN_REAL_FOLDER, true);
    lost.w.ok(Action::PoolDelete { pool: pool_id("p"), condition: Precondition::default() });
    assert!(lost.w.cluster.node(lost.node).is_none());
}

#[test]
fn a_removal_does_not_wait_for_a_copy_that_is_dead_or_harmless() {
    let harmless = lost_during_removal(FaultRules { may_overlap: true, ..IN_REAL_FOLDER }, true);
    assert!(harmless.w.cluster.member("peer-0").is_none());

    let mut dead = lost_during_removal(IN_REAL_FOLDER, false);
    dead.w.ok(Action::GiveUp { attempts: vec![dead.attempt] });
    assert!(dead.w.cluster.member("peer-0").is_none());
}

#[test]
fn a_task_that_ends_without_its_machine_may_leave_a_copy() {
    let has_copy = |lost: &Lost| {
        lost.w.cluster.host_with_abandoned_copy(lost.w.record(lost.attempt.task)).is_some()
    };
    let cancelled = |faults| {
        let mut lost = Lost::new(faults, task_add("t"));
        lost.w.terminate("j").unwrap();
        check_as_leader(&mut lost.w);
        lost
    };

    assert!(has_copy(&Lost::new(FaultRules { runs_once: true, ..IN_REAL_FOLDER }, task_add("t"))));
    assert!(!has_copy(&cancelled(FaultRules { may_overlap: true, ..IN_REAL_FOLDER })));

    let mut lost = cancelled(IN_REAL_FOLDER);
    assert!(has_copy(&lost));
    rejoin(&mut lost.w, lost.host, 1);
    assert!(!has_copy(&lost));

    lost.w.pass_ms(86_400_000);
    lost.w.ok(Action::HostLost { host: lost.host });
    assert!(!has_copy(&lost), "the machine has had a day to end the copy");
}

#[test]
fn a_shrinking_pool_waits_too() {
    let mut lost = Lost::in_real_folder();
    lost.w.ok(Action::NodeRevoke { node: lost.node, option: DeallocationOption::Requeue });
    assert!(lost.is_kept());

    lost.w.ok(Action::GiveUp { attempts: vec![lost.attempt] });
    assert!(lost.w.cluster.node(lost.node).is_none());
}

#[test]
fn the_time_limit_ends_the_wait_unless_the_machine_may_have_another() {
    let mut lost = Lost::with_time_limit();
    lost.w.pass_ms(110_000);
    assert!(lost.is_kept());
    lost.w.pass_ms(1_000);
    assert!(!lost.is_kept());
    assert_eq!(lost.w.cluster.restart_cause(lost.attempt.task), Some(RestartCause::HostLost));

    let mut lost = Lost::with_time_limit();
    lost.w.pass_ms(1_000);
    lost.w.ok(Action::TaskPut {
        job: job_id("j"),
        task: task_id("t"),
        condition: Precondition::default(),
        max_wall_clock: Span::from_secs(1),
        retention: Span::UNLIMITED,
        max_retry_count: None,
    });
    lost.w.pass_ms(50_000);
    assert!(lost.is_kept());
}

#[test]
fn a_temporary_worker_ends_the_task_before_it_is_forgotten() {
    let (mut w, nodes) = lab(1);
    let task = task_of(&mut w, "ann", IN_REAL_FOLDER);
    let without_lease_ms =
        |w: &World| w.cluster.cut_off_bounds(w.record(task), nodes[0]).unwrap().without_lease_ms;
    assert_eq!(without_lease_ms(&w), None);

    let mut host = w.cluster.host(w.node(nodes[0]).host).unwrap().clone();
    host.capacity.set_temporary(&TemporaryWorker::default());
    w.ok(host_joined(&host.peer, &host.name, host.boot.0, host.capacity));
    w.run(nodes[0], task);
    w.ok(Action::HostLost { host: host.key });

    w.pass_ms(without_lease_ms(&w).unwrap() * 11 / 10);
    assert!(w.act(Action::HostForgetDue { host: host.key }).is_err());
    w.pass_ms(300_000);
    w.ok(Action::HostForgetDue { host: host.key });
    assert_eq!(w.record(task).place, TaskPlace::Ready);
}

#[test]
fn a_multi_node_task_frees_its_other_machines_while_it_waits() {
    for lost_part in [0, 1] {
        let mut w = World::new();
        w.pool_with(PoolSpec { inter_node_communication: true, ..pool_spec("p", 4, 1) });
        let nodes = w.nodes("p");
        for node in &nodes {
            let host = w.node(*node).host;
            rejoin(&mut w, host, 1);
        }
        w.job_with(JobSpec { faults: IN_REAL_FOLDER, ..job_spec("j", "p") });
        let task = w.gang("j", task_add("t"), 3);
        super::gangs::assign(&mut w, task, &nodes[..3]).unwrap();
        let attempt = super::gangs::run(&mut w, task);

        w.ok(Action::HostLost { host: w.node(nodes[lost_part]).host });
        check_as_leader(&mut w);
        if lost_part > 0 {
            w.exit(nodes[0], attempt, 0);
        }
        for subtask in super::gangs::subtasks(&w, task) {
            if subtask.node != nodes[lost_part] {
                assert_eq!(subtask.place, SubtaskPlace::Ending);
                w.end(subtask.node, subtask.attempt_ref(), killed());
            }
        }

        let mut others = nodes.clone();
        others.remove(lost_part);
        assert!(others.iter().all(|node| w.cluster.attempts_on(*node).next().is_none()));
        assert_eq!(super::gangs::assign(&mut w, task, &others), None);

        let attempts = w.cluster.awaited_copies().map(|(_, run)| run.attempt).collect();
        w.ok(Action::GiveUp { attempts });
        check_as_leader(&mut w);
        assert!(super::gangs::assign(&mut w, task, &others).is_some());
    }
}

#[test]
fn only_an_operators_own_choice_lets_a_pools_tasks_overlap() {
    let (mut w, _) = lab(1);
    for (rule, may_overlap) in [(Some(IfCutOff::Run), true), (None, false)] {
        let patch = PoolRulesPatch { if_cut_off: Some(rule), ..PoolRulesPatch::default() };
        w.ok(Action::PoolRulesSet { pool: pool_id("p"), patch: Box::new(patch) });
        assert_eq!(w.pool_record("p").spec.rules.may_overlap, may_overlap);
    }
}
