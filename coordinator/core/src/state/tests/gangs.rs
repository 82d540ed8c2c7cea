//! Tests the scenarios of `task-execution.md` §19.4 and other cases of multi-instance tasks (only
//! the parts that the state machine decides).

mod confirmation;

use crate::state::command::{Action, NodeChange, TaskAdd};
use crate::state::invariants::InvariantChecker;
use crate::state::query::WaitReason;
use crate::state::testing::*;
use crate::state::{
    CommandOutcome, StateEvent, SubtaskPlace, SubtaskRecord, TaskEventKind, TaskPlace,
};
use lote_types::model::*;
use lote_types::spec::*;

/// A pool that can run multi-instance tasks, and a job on it.
fn world(nodes: u32) -> (World, Vec<NodeKey>) {
    let mut w = World::new();
    w.pool_with(PoolSpec { inter_node_communication: true, ..pool_spec("p", nodes, 1) });
    w.job("j", "p");
    let nodes = w.nodes("p");
    (w, nodes)
}

pub(super) fn assign(w: &mut World, task: TaskKey, nodes: &[NodeKey]) -> Option<AttemptRef> {
    match w.ok(Action::AssignGang { task, nodes: nodes.to_vec() }) {
        CommandOutcome::Assigned(given) => given.first().copied(),
        other => panic!("{other:?}"),
    }
}

pub(super) fn subtasks(w: &World, task: TaskKey) -> Vec<SubtaskRecord> {
    w.cluster.subtasks_of(task).cloned().collect()
}

fn places(w: &World, task: TaskKey) -> Vec<SubtaskPlace> {
    subtasks(w, task).iter().map(|subtask| subtask.place).collect()
}

fn coordinated(w: &mut World, subtask: &SubtaskRecord) {
    w.report(subtask.node, subtask.attempt_ref(), true, None);
    w.ok(Action::Coordinated { node: subtask.node, attempts: vec![subtask.attempt_ref()] });
}

/// Reports that the coordination command succeeded on every node and that the main command started.
pub(super) fn run(w: &mut World, task: TaskKey) -> AttemptRef {
    for subtask in subtasks(w, task) {
        coordinated(w, &subtask);
    }
    let attempt = w.record(task).attempt_ref();
    w.report(w.record(task).last_node.unwrap(), attempt, true, None);
    attempt
}

/// Takes the pending events and returns the attempts that they launch, with their nodes.
fn launched(w: &mut World) -> Vec<(NodeKey, AttemptRef)> {
    let events = w.take_events().into_iter().filter_map(|event| match event {
        StateEvent::Launch { node, attempts } => {
            Some(attempts.into_iter().map(move |attempt| (node, attempt)))
        }
        _ => None,
    });
    events.flatten().collect()
}

/// Takes the pending events and returns the kinds of this task's task events.
fn told(w: &mut World, task: TaskKey) -> Vec<TaskEventKind> {
    let id = w.record(task).id.clone();
    let events = w.take_events().into_iter().filter_map(|event| match event {
        StateEvent::Task(event) if event.task == id => Some(event.happened),
        _ => None,
    });
    events.collect()
}

/// Asserts that all invariants hold and that a reload from the rows gives the same state.
fn check(w: &World) {
    InvariantChecker::now_and_then().check(&w.cluster).unwrap();
    assert_eq!(w.reload().digest(), w.cluster.digest());
}

/// Takes the pending events and returns the nodes that must kill an attempt.
fn killed_on(w: &mut World) -> Vec<NodeKey> {
    let events = w.take_events().into_iter().filter_map(|event| match event {
        StateEvent::Kill { node, .. } => Some(node),
        _ => None,
    });
    events.collect()
}

/// A task that runs on three nodes.
fn running() -> (World, Vec<NodeKey>, TaskKey, AttemptRef) {
    let (mut w, nodes) = world(3);
    let task = w.gang("j", task_add("t"), 3);
    assign(&mut w, task, &nodes).unwrap();
    let attempt = run(&mut w, task);
    assert_eq!(w.record(task).place, TaskPlace::Running { node: nodes[0] });
    assert_eq!(killed_on(&mut w), [], "what the coordination left there lives on");
    (w, nodes, task, attempt)
}

#[test]
fn a_task_that_fails_through_a_subtask_or_its_upload_has_a_failure_group() {
    let (mut w, nodes) = world(2);
    let no_room = Box::new(FailureInfo::server("DiskFull", "no room"));
    let unstarted = w.gang("j", task_add("unstarted"), 2);
    assign(&mut w, unstarted, &nodes);
    let second = subtasks(&w, unstarted)[1].attempt_ref();
    w.end(nodes[1], second, AttemptOutcome::NotStarted(no_room.clone()));
    w.tell(vec![(second, "its own line".to_owned())], ReportedAttemptDetails::of_failure);
    w.obey();

    let unsaved = w.gang("j", task_add("unsaved"), 2);
    assign(&mut w, unsaved, &nodes);
    let attempt = run(&mut w, unsaved);
    w.end(nodes[0], attempt, AttemptOutcome::Exited { exit_code: 0, upload: Some(no_room) });
    let groups = w.cluster.failure_groups(w.job_record("j").key);
    assert_eq!(
        groups.map(|(_, group, _)| group.line.as_str()).collect::<Vec<_>>(),
        ["its own line", "no room"]
    );
}

#[test]
fn spec_e_m1_the_command_runs_once_all_nodes_are_coordinated() {
    let (mut w, nodes) = world(3);
    let task = w.gang("j", task_add("t"), 3);
    let attempt = assign(&mut w, task, &nodes).unwrap();
    let members = subtasks(&w, task);
    let sent: Vec<_> =
        members.iter().map(|subtask| (subtask.node, subtask.attempt_ref())).collect();
    assert_eq!(launched(&mut w), sent);
    assert_eq!(members.iter().map(|subtask| subtask.node).collect::<Vec<_>>(), nodes);
    assert_eq!(w.record(task).state(), TaskState::Running);
    check(&w);
    for subtask in &members[..2] {
        coordinated(&mut w, subtask);
    }
    assert_eq!(launched(&mut w), [], "one of them has not returned");
    // A host repeats its report because it got no acknowledgement.
    coordinated(&mut w, &members[1]);
    coordinated(&mut w, &members[2]);
    assert_eq!(launched(&mut w), [(nodes[0], attempt)]);
    check(&w);
    w.report(nodes[0], attempt, true, None);
    w.exit(nodes[0], attempt, 0);
    assert_eq!(w.record(task).place, TaskPlace::Completed { result: TaskResult::Success });
    assert_eq!(places(&w, task), [SubtaskPlace::Ending; 3]);
    let load = w.cluster.node_load(nodes[2]);
    assert_eq!(
        (load.slots(), load.closing),
        (0, 1),
        "its slot is free, its processes are not gone"
    );
    check(&w);
    w.obey();
    for subtask in subtasks(&w, task) {
        assert_eq!((subtask.place, subtask.exit_code), (SubtaskPlace::Ended, Some(0)));
        assert_eq!(subtask.result(), Some(TaskResult::Success));
    }
    check(&w);
}

#[test]
fn spec_e_m2_pools_that_are_not_for_it_leave_it_active() {
    let mut w = World::new();
    w.pool("closed", 2, 1);
    w.pool_with(PoolSpec { inter_node_communication: true, ..pool_spec("wide", 2, 2) });
    for (pool, reason) in [
        ("closed", WaitReason::NoInterNodeCommunication),
        ("wide", WaitReason::SlotsForGangs { slots: 2 }),
    ] {
        w.job(pool, pool);
        let task = w.gang(pool, task_add("t"), 2);
        let nodes = w.nodes(pool);
        assert_eq!(assign(&mut w, task, &nodes), None);
        assert_eq!(w.record(task).state(), TaskState::Active);
        assert_eq!(w.cluster.explain_task(task), Some(reason));
    }
    check(&w);
}

#[test]
fn spec_e_m3_it_waits_for_as_many_empty_nodes_as_it_needs() {
    let (mut w, nodes) = world(4);
    let task = w.gang("j", task_add("t"), 4);
    assert_eq!(assign(&mut w, task, &nodes[..3]), None);
    assert_eq!(
        assign(&mut w, task, &[nodes[0], nodes[1], nodes[2], nodes[0]]),
        None,
        "one of them twice"
    );
    let single = w.task("j", "single");
    let attempt = w.run(nodes[3], single);
    assert_eq!(assign(&mut w, task, &nodes), None);
    assert_eq!(w.cluster.explain_task(task), Some(WaitReason::NoEmptyNodes { needs: 4, empty: 3 }));
    w.exit(nodes[3], attempt, 0);
    assert!(assign(&mut w, task, &nodes).is_some());
    let more = w.gang("j", task_add("more"), 5);
    assert_eq!(w.cluster.explain_task(more), Some(WaitReason::TooFewNodes { needs: 5, nodes: 4 }));
    // No other task is assigned to the multi-node task's nodes, not even as a prefetch.
    let late = w.task("j", "late");
    assert_eq!(nodes.iter().flat_map(|node| w.assign(*node, &[late])).count(), 0);
    check(&w);
}

#[test]
fn spec_e_m4_a_coordination_that_fails_is_retried_as_a_whole() {
    let (mut w, nodes) = world(3);
    let task = w.gang("j", TaskAdd { max_retry_count: Some(1), ..task_add("t") }, 3);
    assign(&mut w, task, &nodes).unwrap();
    let members = subtasks(&w, task);
    coordinated(&mut w, &members[0]);
    w.report(nodes[2], members[2].attempt_ref(), true, Some(exited(1)));
    assert_eq!((w.record(task).state(), w.record(task).retry_count), (TaskState::Active, 1));
    assert_eq!(places(&w, task), [SubtaskPlace::Ending, SubtaskPlace::Ending, SubtaskPlace::Ended]);
    assert_eq!(assign(&mut w, task, &nodes), None, "two nodes have not ended it");
    check(&w);
    w.obey();
    assign(&mut w, task, &nodes).unwrap();
    let again = subtasks(&w, task);
    assert_eq!(again[2].key, members[2].key, "the same subtask, another attempt");
    // A late report from the first attempt is ignored.
    w.report(nodes[2], members[2].attempt_ref(), true, Some(exited(1)));
    assert_eq!(w.record(task).state(), TaskState::Running);
    w.report(nodes[2], again[2].attempt_ref(), true, Some(exited(1)));
    let record = w.record(task);
    assert_eq!(record.place, TaskPlace::Completed { result: TaskResult::Failure });
    assert_eq!(record.exit_code, None, "it was not the primary's");
    let failure = record.failure.as_ref().unwrap();
    assert_eq!(failure.code, "FailureExitCode");
    assert!(failure.details.contains(&("SubtaskId".to_owned(), "2".to_owned())), "{failure:?}");
    w.obey();
    check(&w);
}

#[test]
fn spec_e_m5_what_coordination_left_lives_until_the_primary_ends() {
    let (mut w, nodes, task, attempt) = running();
    // The coordination's processes end early on one node. The task continues: only the primary
    // decides its result.
    let members = subtasks(&w, task);
    w.report(nodes[1], members[1].attempt_ref(), true, Some(exited(143)));
    assert_eq!(w.record(task).place, TaskPlace::Running { node: nodes[0] });
    assert_eq!(places(&w, task)[2], SubtaskPlace::Coordinated);
    assert_eq!(killed_on(&mut w), []);
    w.exit(nodes[0], attempt, 0);
    assert_eq!(killed_on(&mut w), [nodes[0], nodes[2]]);
    check(&w);
}

#[test]
fn spec_e_m6_the_loss_of_a_node_is_not_counted() {
    let (mut w, nodes, task, attempt) = running();
    let host = w.node(nodes[1]).host;
    w.ok(Action::HostUnknown { host });
    // MPI notices the loss before the lease expires, and the command fails. That failure does not
    // count against the task.
    w.exit(nodes[0], attempt, 1);
    assert_eq!((w.record(task).state(), w.record(task).retry_count), (TaskState::Active, 0));
    w.obey();
    check(&w);

    let (mut w, nodes, task, _) = running();
    let host = w.node(nodes[1]).host;
    w.ok(Action::HostLost { host });
    assert_eq!(w.record(task).state(), TaskState::Running, "the primary has not ended it");
    w.obey();
    let record = w.record(task);
    assert_eq!(
        (record.state(), record.retry_count, record.requeue_count),
        (TaskState::Active, 0, 0)
    );
    assert_eq!(w.cluster.explain_task(task), Some(WaitReason::TooFewNodes { needs: 3, nodes: 2 }));
    check(&w);
    let pool = w.pool_key("p");
    w.resize("p", 4, DeallocationOption::Requeue).unwrap();
    let host = w.host("another", 4);
    let fresh = w.grant(pool, host, true);
    w.ready(fresh);
    assign(&mut w, task, &[nodes[2], nodes[0], fresh]).unwrap();
    run(&mut w, task);
    assert_eq!(w.record(task).place, TaskPlace::Running { node: nodes[2] });
    check(&w);
}

#[test]
fn the_loss_of_the_primary_takes_no_late_result() {
    let (mut w, nodes, task, attempt) = running();
    let host = w.node(nodes[0]).host;
    w.ok(Action::HostLost { host });
    assert_eq!(w.record(task).state(), TaskState::Active);
    // The primary's command failed only because the other subtasks were killed.
    w.exit(nodes[0], attempt, 1);
    assert_eq!((w.record(task).state(), w.record(task).retry_count), (TaskState::Active, 0));
    w.obey();
    check(&w);
}

#[test]
fn spec_e_m7_the_exit_code_is_the_primarys() {
    let (mut w, nodes, task, attempt) = running();
    w.exit(nodes[0], attempt, 5);
    assert_eq!(w.record(task).exit_code, Some(5));
    assert_eq!(w.record(task).place, TaskPlace::Completed { result: TaskResult::Failure });
    assert_eq!(places(&w, task), [SubtaskPlace::Ending; 3]);
    w.obey();
    assert_eq!(places(&w, task), [SubtaskPlace::Ended; 3]);
    check(&w);
}

#[test]
fn spec_e_m8_terminate_completes_it_at_once_and_its_subtasks_shortly_after() {
    let (mut w, nodes, task, _) = running();
    w.terminate_task("j", "t").unwrap();
    assert_eq!(w.record(task).state(), TaskState::Completed);
    assert_eq!(places(&w, task), [SubtaskPlace::Ending; 3]);
    w.reactivate("j", "t").unwrap();
    assert_eq!(assign(&mut w, task, &nodes), None, "its nodes have not confirmed");
    w.obey();
    assert!(assign(&mut w, task, &nodes).is_some());
    // During coordination the main command has not been launched, so the task has no attempt of its
    // own to kill.
    w.terminate_task("j", "t").unwrap();
    assert_eq!((w.record(task).state(), w.record(task).ending), (TaskState::Completed, None));
    w.obey();
    assert_eq!(places(&w, task), [SubtaskPlace::Ended; 3]);
    check(&w);
}

#[test]
fn every_way_to_end_a_job_ends_its_subtasks_first() {
    for deletes in [false, true] {
        let (mut w, _, task, _) = running();
        if deletes { w.delete("j") } else { w.terminate("j") }.unwrap();
        w.obey();
        check(&w);
        if deletes {
            assert!(w.cluster.job_by_id(ACCOUNT, &job_id("j")).is_none());
            assert_eq!(w.cluster.all_subtasks().count(), 0);
        } else {
            assert_eq!(w.job_record("j").state, JobState::Completed);
            assert_eq!(places(&w, task), [SubtaskPlace::Ended; 3]);
        }
    }
    let (mut w, nodes, task, _) = running();
    w.disable("j", DisableTasks::Requeue).unwrap();
    w.obey();
    assert_eq!(w.job_record("j").state, JobState::Disabled);
    assert_eq!((w.record(task).state(), w.record(task).requeue_count), (TaskState::Active, 1));
    w.enable("j").unwrap();
    assert!(assign(&mut w, task, &nodes).is_some());
    check(&w);
}

#[test]
fn a_node_that_is_asked_for_gives_the_whole_task_back() {
    for coordinating in [true, false] {
        let (mut w, nodes) = world(3);
        let task = w.gang("j", task_add("t"), 3);
        assign(&mut w, task, &nodes).unwrap();
        if !coordinating {
            run(&mut w, task);
        }
        w.ok(Action::NodeRevoke { node: nodes[2], option: DeallocationOption::Requeue });
        w.obey();
        assert_eq!((w.record(task).state(), w.record(task).requeue_count), (TaskState::Active, 1));
        assert!(w.cluster.node(nodes[2]).is_none());
        check(&w);
    }
    // A node that leaves with `TaskCompletion` waits for the multi-instance task.
    let (mut w, nodes, task, attempt) = running();
    w.ok(Action::NodeRevoke { node: nodes[2], option: DeallocationOption::TaskCompletion });
    w.obey();
    assert!(w.cluster.node(nodes[2]).is_some());
    w.exit(nodes[0], attempt, 0);
    w.obey();
    assert_eq!(w.record(task).place, TaskPlace::Completed { result: TaskResult::Success });
    assert!(w.cluster.node(nodes[2]).is_none());
    check(&w);
}

#[test]
fn a_node_out_of_scheduling_does_to_the_whole_task_what_was_asked() {
    use DeallocationOption::{Requeue, TaskCompletion, Terminate};
    for (option, state) in [
        (Requeue, TaskState::Active),
        (Terminate, TaskState::Completed),
        (TaskCompletion, TaskState::Running),
    ] {
        let (mut w, nodes, task, attempt) = running();
        w.change_node(nodes[2], NodeChange::DisableScheduling(option)).unwrap();
        w.obey();
        assert_eq!(w.record(task).state(), state, "{option:?}");
        if state == TaskState::Running {
            assert_eq!(w.node(nodes[2]).state, NodeState::Running);
            w.exit(nodes[0], attempt, 0);
            w.obey();
        }
        assert_eq!(w.node(nodes[2]).state, NodeState::Offline, "{option:?}");
        let next = w.gang("j", task_add("next"), 3);
        assert!(
            assign(&mut w, next, &nodes).is_none(),
            "a node that takes no tasks is none of its nodes"
        );
        check(&w);
    }
}

#[test]
fn every_node_is_prepared_before_the_coordination() {
    let (mut w, nodes) = world(2);
    let preparation = PreparationTask {
        spec: task_add("prepare").spec,
        constraints: TaskConstraints::default(),
        wait_for_success: true,
        rerun_on_reboot: true,
    };
    w.ok(Action::JobAdd {
        spec: Box::new(JobSpec {
            preparation: Some(Box::new(preparation)),
            ..job_spec("prepared", "p")
        }),
    });
    let task = w.gang("prepared", task_add("t"), 2);
    let prepare = |w: &mut World, node: NodeKey, exit_code| {
        let chore = w
            .cluster
            .all_chores()
            .find(|chore| chore.node == node && chore.is_in_flight())
            .cloned();
        w.report(node, chore.unwrap().attempt_ref(), true, Some(exited(exit_code)));
    };
    assign(&mut w, task, &nodes).unwrap();
    assert_eq!(w.record(task).state(), TaskState::Preparing);
    prepare(&mut w, nodes[0], 0);
    assert_eq!(places(&w, task), [SubtaskPlace::Held; 2]);
    check(&w);
    w.take_events();
    prepare(&mut w, nodes[1], 1);
    assert_eq!(told(&mut w, task), [TaskEventKind::ScheduleFail]);
    assert_eq!((w.record(task).state(), w.record(task).attempt), (TaskState::Active, Attempt(1)));
    assert_eq!(places(&w, task), [SubtaskPlace::Ended; 2]);
    assert_eq!(assign(&mut w, task, &nodes), None, "a node is barred for the job");
    check(&w);
    w.resize("p", 3, DeallocationOption::Requeue).unwrap();
    let pool = w.pool_key("p");
    let host = w.host("another", 4);
    let fresh = w.grant(pool, host, true);
    w.ready(fresh);
    assign(&mut w, task, &[fresh, nodes[0]]).unwrap();
    prepare(&mut w, fresh, 0);
    run(&mut w, task);
    assert_eq!(w.record(task).place, TaskPlace::Running { node: fresh });
    assert_eq!(told(&mut w, task), [TaskEventKind::Start]);
    check(&w);
}

#[test]
fn a_missing_common_file_is_final() {
    let (mut w, nodes) = world(2);
    let task = w.gang("j", TaskAdd { max_retry_count: Some(5), ..task_add("t") }, 2);
    assign(&mut w, task, &nodes).unwrap();
    let subtask = subtasks(&w, task).remove(1);
    let failure =
        AttemptOutcome::NotStarted(FailureInfo::user("BlobNotFound", "it is gone").into());
    w.end(nodes[1], subtask.attempt_ref(), failure);
    let record = w.record(task);
    assert_eq!(record.place, TaskPlace::Completed { result: TaskResult::Failure });
    assert_eq!(record.failure.as_ref().unwrap().code, "BlobNotFound");
    w.obey();
    check(&w);
}
