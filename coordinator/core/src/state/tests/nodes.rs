//! Operations on single nodes (`pools-and-nodes.md` §8, `task-execution.md` §14).

use crate::state::command::{Action, NodeChange};
use crate::state::testing::*;
use crate::state::{HostState, NodeOrder, RefusalCode, TaskPlace};
use lote_types::model::*;
use lote_types::protocol::host::NodePhase;

const FAILED: TaskPlace = TaskPlace::Completed { result: TaskResult::Failure };

/// A pool of one node with two slots, which runs a task and has another that has not started.
fn busy_node() -> (World, NodeKey, TaskKey, AttemptRef, TaskKey) {
    let mut w = World::new();
    w.pool("p", 1, 2);
    let node = w.nodes("p")[0];
    w.job("j", "p");
    let a = w.task("j", "a");
    let b = w.task("j", "b");
    let run = w.run(node, a);
    w.assign(node, &[b]);
    (w, node, a, run, b)
}

fn reloads(w: &World) {
    assert_eq!(w.reload().digest(), w.cluster.digest());
}

fn disable(option: DeallocationOption) -> NodeChange {
    NodeChange::DisableScheduling(option)
}

#[test]
fn spec_e_f5_a_node_out_of_scheduling_finishes_its_task_and_gets_no_other() {
    let (mut w, node, a, run, b) = busy_node();
    w.change_node(node, disable(DeallocationOption::TaskCompletion)).unwrap();
    assert_eq!(
        (w.node(node).scheduling, w.node(node).state),
        (SchedulingState::Disabled, NodeState::Running)
    );
    w.obey();
    assert_eq!(w.record(a).state(), TaskState::Running);
    assert_eq!(
        (w.record(b).place, w.record(b).requeue_count),
        (TaskPlace::Ready, 0),
        "it had not started"
    );
    assert!(w.assign(node, &[b]).is_empty());
    w.exit(node, run, 0);
    assert_eq!((w.record(a).state(), w.record(a).requeue_count), (TaskState::Completed, 0));
    assert_eq!(w.node(node).state, NodeState::Offline);
    assert!(w.assign(node, &[b]).is_empty());
    let why = w.cluster.explain_task(b).unwrap().to_string();
    assert!(why.contains("the only node") && why.contains("1 drained or disabled"), "{why}");
    reloads(&w);
    w.change_node(node, NodeChange::EnableScheduling).unwrap();
    assert_eq!(w.node(node).state, NodeState::Idle);
    w.run(node, b);
}

#[test]
fn tasks_of_a_disabled_node_end_as_the_option_has_it() {
    for (option, place, requeues) in [
        (DeallocationOption::Requeue, TaskPlace::Ready, 1),
        (DeallocationOption::Terminate, FAILED, 0),
    ] {
        let (mut w, node, a, _, b) = busy_node();
        w.change_node(node, disable(option)).unwrap();
        w.obey();
        assert_eq!((w.record(a).place, w.record(a).requeue_count), (place, requeues), "{option:?}");
        assert_eq!(
            (w.record(b).place, w.record(b).requeue_count),
            (TaskPlace::Ready, 0),
            "{option:?}"
        );
        let failure = w.record(a).failure.as_ref().map(|failure| failure.code.as_str());
        assert_eq!(failure, (place == FAILED).then_some("TaskEnded"));
        assert_eq!(w.node(node).state, NodeState::Offline, "{option:?}");
        reloads(&w);
    }
}

#[test]
fn scheduling_is_not_moved_where_it_is() {
    let (mut w, node, ..) = busy_node();
    let there = RefusalCode::NodeAlreadyInTargetSchedulingState;
    assert_eq!(code(w.change_node(node, NodeChange::EnableScheduling)), there);
    w.change_node(node, disable(DeallocationOption::TaskCompletion)).unwrap();
    assert_eq!(code(w.change_node(node, disable(DeallocationOption::Requeue))), there);
    // Scheduling stays disabled across a host reboot.
    w.join("p-host-0", 4, 2);
    w.obey();
    w.ready(node);
    assert_eq!(w.node(node).state, NodeState::Offline);
    w.change_node(node, NodeChange::EnableScheduling).unwrap();
    w.ok(Action::NodeRevoke { node, option: DeallocationOption::TaskCompletion });
    for change in [NodeChange::EnableScheduling, disable(DeallocationOption::Requeue)] {
        assert_eq!(code(w.change_node(node, change)), RefusalCode::OperationNotValidOnNode);
    }
    let nobody = Action::NodeChange {
        pool: pool_id("p"),
        node: "x".into(),
        change: NodeChange::EnableScheduling,
    };
    assert_eq!(code(w.act(nobody)), RefusalCode::NodeNotFound);
}

/// The node holds more tasks than one command can recall.
#[test]
fn a_node_that_is_enabled_again_keeps_what_was_not_reached() {
    let mut w = World::new();
    w.pool("p", 1, 16);
    let node = w.nodes("p")[0];
    w.job("j", "p");
    let tasks = w.tasks("j", 600);
    w.assign(node, &tasks);
    w.take_events();
    w.change_node(node, disable(DeallocationOption::TaskCompletion)).unwrap();
    reloads(&w);
    w.change_node(node, NodeChange::EnableScheduling).unwrap();
    assert_eq!(w.cluster.cursors().count(), 0);
    w.obey();
    let held = w.cluster.attempts_on(node).count();
    assert!((1..600).contains(&held), "{held}");
    assert!(w.cluster.node_accepts(node));
}

#[test]
fn a_node_is_made_again_under_its_name() {
    for (option, place, requeues) in [
        (DeallocationOption::Requeue, TaskPlace::Ready, 1),
        (DeallocationOption::Terminate, FAILED, 0),
        (
            DeallocationOption::TaskCompletion,
            TaskPlace::Completed { result: TaskResult::Success },
            0,
        ),
    ] {
        let (mut w, old, a, run, b) = busy_node();
        let before = w.node(old).clone();
        w.change_node(old, NodeChange::Reimage(option)).unwrap();
        if option != DeallocationOption::TaskCompletion {
            assert_eq!(
                code(w.change_node(old, NodeChange::Reimage(option))),
                RefusalCode::NodeBeingReimaged
            );
        }
        assert!(w.assign(old, &[b]).is_empty());
        if option == DeallocationOption::TaskCompletion {
            assert_eq!(w.node(old).state, NodeState::Running);
            w.obey();
            w.exit(old, run, 0);
        }
        assert_eq!(w.node(old).state, NodeState::Reimaging, "{option:?}");
        reloads(&w);
        w.obey();
        assert_eq!((w.record(a).place, w.record(a).requeue_count), (place, requeues), "{option:?}");
        let new = w.nodes("p")[0];
        assert_ne!(new, old);
        let node = w.node(new).clone();
        assert_eq!(
            (&node.id, node.host, node.allocated),
            (&before.id, before.host, before.allocated)
        );
        assert_eq!((node.state, node.booted), (NodeState::Reimaging, None));
        assert_eq!(
            w.cluster.departed_node(old).unwrap().id,
            before.id,
            "what ran there is known by name"
        );
        let pool = w.cluster.pool(node.pool).unwrap();
        assert_eq!(pool.allocation, AllocationState::Steady, "the pool is not resized");
        reloads(&w);
        w.phase(new, NodePhase::Starting);
        assert_eq!(w.node(new).state, NodeState::Starting);
        w.phase(new, NodePhase::Ready);
        w.run(new, b);
        reloads(&w);
    }
}

#[test]
fn which_nodes_can_be_made_again() {
    let again = NodeChange::Reimage(DeallocationOption::Requeue);
    for (phase, refusal) in [
        (NodePhase::Starting, Some(RefusalCode::NodeBeingStarted)),
        (NodePhase::WaitingForStartTask, Some(RefusalCode::NodeBeingStarted)),
        (NodePhase::StartTaskFailed, None),
        (NodePhase::Unusable, None),
        (NodePhase::Ready, None),
    ] {
        let (mut w, node, ..) = busy_node();
        w.phase(node, phase);
        w.obey();
        assert_eq!(
            w.change_node(node, again).err().map(|refusal| refusal.code),
            refusal,
            "{phase:?}"
        );
    }
    let (mut w, node, ..) = busy_node();
    let host = w.node(node).host;
    w.ok(Action::HostUnknown { host });
    assert_eq!(code(w.change_node(node, again)), RefusalCode::OperationNotValidOnNode);
    w.ok(Action::HostLost { host });
    assert_eq!(code(w.change_node(node, again)), RefusalCode::NodeStateUnusable);
}

#[test]
fn a_node_that_leaves_while_it_is_made_again_does_not_come_back() {
    let (mut w, node, _, run, _) = busy_node();
    w.change_node(node, NodeChange::Reimage(DeallocationOption::TaskCompletion)).unwrap();
    w.ok(Action::PoolDelete { pool: pool_id("p"), condition: Default::default() });
    w.obey();
    assert!(w.cluster.node(node).is_none() && w.cluster.all_nodes().next().is_none());
    assert_eq!(w.record(run.task).requeue_count, 1);
    assert!(w.cluster.pool_by_id(ACCOUNT, &pool_id("p")).is_none());
    reloads(&w);
}

#[test]
fn a_host_that_is_lost_meanwhile_has_the_new_node_when_it_returns() {
    let (mut w, old, ..) = busy_node();
    let host = w.node(old).host;
    w.change_node(old, NodeChange::Reimage(DeallocationOption::Requeue)).unwrap();
    w.ok(Action::HostLost { host });
    w.take_events();
    w.obey();
    let node = w.nodes("p")[0];
    assert_ne!(node, old);
    assert_eq!(w.node(node).state, NodeState::Unusable);
    w.join("p-host-0", 4, 2);
    assert_eq!(w.cluster.host(host).unwrap().state, HostState::Joined);
    assert_eq!(w.node(node).state, NodeState::Reimaging);
    w.ready(node);
    assert_eq!(w.node(node).state, NodeState::Idle);
    reloads(&w);
}

#[test]
fn spec_n6_a_node_that_starts_again_is_the_same() {
    for (option, place, requeues) in [
        (DeallocationOption::Requeue, TaskPlace::Ready, 1),
        (DeallocationOption::Terminate, FAILED, 0),
        (
            DeallocationOption::TaskCompletion,
            TaskPlace::Completed { result: TaskResult::Success },
            0,
        ),
    ] {
        let (mut w, node, a, run, b) = busy_node();
        let before = w.node(node).clone();
        w.pass_ms(1);
        let reboot = NodeChange::Reboot(option);
        w.change_node(node, reboot).unwrap();
        if option != DeallocationOption::TaskCompletion {
            assert_eq!(code(w.change_node(node, reboot)), RefusalCode::NodeBeingRebooted);
        }
        assert!(w.assign(node, &[b]).is_empty());
        if option == DeallocationOption::TaskCompletion {
            assert_eq!(
                (w.node(node).state, w.cluster.node_order(node)),
                (NodeState::Running, None)
            );
            w.obey();
            w.exit(node, run, 0);
        }
        assert_eq!(w.node(node).state, NodeState::Rebooting, "{option:?}");
        let Some(NodeOrder::Reboot { asked }) = w.cluster.node_order(node) else {
            panic!("{option:?}")
        };
        reloads(&w);
        // A confirmation of an earlier reboot request is ignored.
        w.ok(Action::NodeRebooted { node, asked: Timestamp(asked.0 - 1) });
        assert_eq!(w.node(node).state, NodeState::Rebooting);
        w.obey();
        let now = w.node(node).clone();
        assert_eq!((w.record(a).place, w.record(a).requeue_count), (place, requeues), "{option:?}");
        assert_eq!((now.state, w.cluster.node_order(node)), (NodeState::Starting, None));
        assert!(now.booted > before.booted && now.allocated == before.allocated);
        w.phase(node, NodePhase::Ready);
        w.run(node, b);
        reloads(&w);
    }
}

#[test]
fn a_node_that_waits_for_its_tasks_can_be_made_to_hurry() {
    let (mut w, node, a, ..) = busy_node();
    w.change_node(node, NodeChange::Reboot(DeallocationOption::TaskCompletion)).unwrap();
    w.change_node(node, NodeChange::Reboot(DeallocationOption::RetainedData)).unwrap();
    w.obey();
    assert_eq!(w.record(a).state(), TaskState::Running);
    w.change_node(node, NodeChange::Reboot(DeallocationOption::Requeue)).unwrap();
    assert_eq!(w.node(node).state, NodeState::Rebooting);
    w.obey();
    assert_eq!((w.record(a).place, w.record(a).requeue_count), (TaskPlace::Ready, 1));
    assert_eq!(w.node(node).state, NodeState::Starting);
    // A pending reimage still happens if a reboot is requested after it.
    let (mut w, old, ..) = busy_node();
    w.change_node(old, NodeChange::Reimage(DeallocationOption::TaskCompletion)).unwrap();
    w.change_node(old, NodeChange::Reboot(DeallocationOption::Requeue)).unwrap();
    w.obey();
    assert_ne!(w.nodes("p")[0], old);
}

#[test]
fn a_node_that_is_disabled_stays_so_when_it_starts_again() {
    let (mut w, node, ..) = busy_node();
    w.change_node(node, disable(DeallocationOption::Requeue)).unwrap();
    w.change_node(node, NodeChange::Reboot(DeallocationOption::Requeue)).unwrap();
    w.obey();
    w.phase(node, NodePhase::Ready);
    assert_eq!(w.node(node).state, NodeState::Offline);
}

#[test]
fn a_node_whose_host_is_lost_before_it_starts_again_is_lost() {
    let (mut w, node, a, ..) = busy_node();
    let host = w.node(node).host;
    w.change_node(node, NodeChange::Reboot(DeallocationOption::TaskCompletion)).unwrap();
    w.ok(Action::HostUnknown { host });
    assert_eq!(w.node(node).state, NodeState::Unknown);
    w.ok(Action::HostLost { host });
    w.obey();
    assert_eq!((w.node(node).state, w.record(a).place), (NodeState::Unusable, TaskPlace::Ready));
    w.join("p-host-0", 4, 2);
    w.ready(node);
    w.run(node, a);
    reloads(&w);
}
