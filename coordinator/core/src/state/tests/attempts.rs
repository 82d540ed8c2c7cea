//! Tests the scenarios of `task-execution.md` §19 and its tables §9.1, §15 (only the parts that the
//! state machine decides).

use crate::state::command::{Action, TaskAdd};
use crate::state::persistence::keys;
use crate::state::testing::*;
use crate::state::{
    AwaitedEnd, ClusterVersion, INTERNAL_FAULTS_MAX, PastAttempt, PastOutcome, ROW_VERSION,
    RefusalCode, StateEvent, TaskPlace, TaskRecord, held_slots_max,
};
use lote_types::model::*;
use lote_types::protocol::codec;
use lote_types::protocol::host::{AttemptEnd, AttemptReport, KillReason};

const FAILED: TaskPlace = TaskPlace::Completed { result: TaskResult::Failure };
const SUCCEEDED: TaskPlace = TaskPlace::Completed { result: TaskResult::Success };

fn two_nodes() -> (World, NodeKey, NodeKey) {
    let mut w = World::new();
    w.pool("p", 2, 1);
    let nodes = w.nodes("p");
    w.job("j", "p");
    (w, nodes[0], nodes[1])
}

fn lose_host_of(w: &mut World, node: NodeKey) {
    let host = w.node(node).host;
    w.ok(Action::HostUnknown { host });
    assert_eq!(w.node(node).state, NodeState::Unknown);
    w.ok(Action::HostLost { host });
    assert_eq!(w.node(node).state, NodeState::Unusable);
}

#[test]
fn the_end_of_an_attempt_decides_by_table_9_1() {
    let upload = || Some(FailureInfo::server("FileUploadMiscError", "no"));
    let missing = FailureInfo::user("BlobNotFound", "gone");
    let cases = [
        // Columns: outcome, retries, expected task state, exit code, failure code.
        (exited(0), 0, SUCCEEDED, Some(0), None),
        (
            AttemptOutcome::Exited { exit_code: 0, upload: upload().map(Box::new) },
            5,
            FAILED,
            Some(0),
            Some("FileUploadMiscError"),
        ),
        (exited(7), 1, TaskPlace::Ready, None, None),
        (exited(7), -1, TaskPlace::Ready, None, None),
        (exited(7), 0, FAILED, Some(7), Some("FailureExitCode")),
        (
            AttemptOutcome::Exited { exit_code: 7, upload: upload().map(Box::new) },
            0,
            FAILED,
            Some(7),
            Some("FailureExitCode"),
        ),
        (AttemptOutcome::NotStarted(missing.into()), 5, FAILED, None, Some("BlobNotFound")),
        (
            AttemptOutcome::WallClock { exit_code: Some(143) },
            5,
            FAILED,
            Some(143),
            Some("TaskEnded"),
        ),
        (killed(), 0, TaskPlace::Ready, None, None),
        (AttemptOutcome::Lost { reason: "keeper".to_owned() }, 0, TaskPlace::Ready, None, None),
    ];
    for (outcome, retries, place, exit_code, failure) in cases {
        let (mut w, node, _) = two_nodes();
        let a = w.task_with("j", TaskAdd { max_retry_count: Some(retries), ..task_add("a") });
        let run = w.run(node, a);
        let shown = format!("{outcome:?} with {retries} retries");
        let retried = u32::from(
            matches!(&outcome, AttemptOutcome::Exited { .. }) && place == TaskPlace::Ready,
        );
        w.end(node, run, outcome);
        let task = w.record(a);
        assert_eq!((task.place, task.exit_code), (place, exit_code), "{shown}");
        assert_eq!(task.failure.as_ref().map(|f| f.code.as_str()), failure, "{shown}");
        assert_eq!((task.retry_count, task.requeue_count), (retried, 0), "{shown}");
    }
}

#[test]
fn a_failed_upload_of_a_failed_task_is_told_too() {
    let (mut w, node, _) = two_nodes();
    let a = w.task("j", "a");
    let run = w.run(node, a);
    let upload = Some(FailureInfo::user("FileUploadContainerNotFound", "no `c`").into());
    w.end(node, run, AttemptOutcome::Exited { exit_code: 7, upload });
    let detail = w.record(a).failure.as_ref().unwrap().details.last().cloned();
    assert_eq!(detail, Some(("UploadError".into(), "FileUploadContainerNotFound: no `c`".into())));
}

#[test]
fn the_time_of_the_latest_retry_is_that_of_its_start() {
    for is_short in [false, true] {
        let (mut w, node, _) = two_nodes();
        let a = w.task_with("j", TaskAdd { max_retry_count: Some(5), ..task_add("a") });
        let run = w.run(node, a);
        w.pass_ms(10);
        w.exit(node, run, 1);
        w.pass_ms(2_000);
        let given = w.assign(node, &[a])[0];
        w.pass_ms(300);
        let began = w.now;
        // A short attempt reports its start together with its end.
        w.report(node, given, true, is_short.then(killed));
        assert_eq!((w.record(a).last_retry, w.record(a).started), (Some(began), Some(began)));
        if !is_short {
            w.end(node, given, AttemptOutcome::Lost { reason: "test".to_owned() });
        }
        w.pass_ms(1_000);
        w.run(node, a);
        assert_eq!(w.record(a).started, Some(w.now));
        assert_eq!(w.record(a).last_retry, Some(began), "a recovery is no retry");
    }
}

#[test]
fn a_short_attempt_is_told_in_one_report() {
    let (mut w, node, _) = two_nodes();
    let a = w.task("j", "a");
    let given = w.assign(node, &[a])[0];
    let assigned = w.now;
    w.pass_ms(100);
    // Times outside [assigned, now] are clamped to that range.
    let end = AttemptEnd { at: w.now.plus_ms(5_000), outcome: exited(0) };
    let report = AttemptReport { attempt: given, started: Some(Timestamp(5)), end: Some(end) };
    w.ok(Action::Report { node, attempts: vec![report] });
    let task = w.record(a);
    assert_eq!(task.place, SUCCEEDED);
    assert_eq!((task.started, task.ended), (Some(assigned), Some(w.now)));
    assert_eq!(task.previous_state, Some((TaskState::Running, assigned)));
    let node = w.node(node);
    assert_eq!((node.tasks_run, node.tasks_succeeded, node.recent.len()), (1, 1, 1));
}

#[test]
fn a_start_and_an_end_told_apart_in_one_report_belong_together() {
    let (mut w, node, _) = two_nodes();
    let a = w.task("j", "a");
    let b = w.task("j", "b");
    let given = w.assign(node, &[a, b]);
    w.pass_ms(1_000);
    let began = START.plus_ms(400);
    let start = |attempt| AttemptReport { attempt, started: Some(began), end: None };
    let end = AttemptReport {
        attempt: given[0],
        started: None,
        end: Some(AttemptEnd { at: w.now, outcome: exited(0) }),
    };
    // The second attempt reuses the first attempt's slot within one report, whatever the order of
    // the entries.
    w.ok(Action::Report { node, attempts: vec![start(given[0]), start(given[1]), end] });
    assert_eq!((w.record(a).place, w.record(a).started), (SUCCEEDED, Some(began)));
    assert_eq!(w.record(b).place, TaskPlace::Running { node });
}

#[test]
fn duplicates_and_strangers_change_nothing() {
    let (mut w, node, other) = two_nodes();
    let a = w.task("j", "a");
    let run = w.run(node, a);
    let running = w.record(a).clone();
    let old = AttemptRef { attempt: Attempt(run.attempt.0 - 1), ..run };
    let next = AttemptRef { attempt: run.attempt.next(), ..run };
    let nobody = AttemptRef { task: TaskKey(999), ..run };
    w.pass_ms(10);
    for (who, attempt) in [(other, run), (node, old), (node, next), (node, nobody)] {
        w.exit(who, attempt, 0);
        w.ok(Action::Recalled { node: who, attempts: vec![attempt] });
        w.report(who, attempt, true, None);
    }
    w.report(node, run, true, None);
    w.ok(Action::Recalled { node, attempts: vec![run] });
    assert_eq!(w.record(a), &running);
    w.exit(node, run, 0);
    let done = w.record(a).clone();
    w.exit(node, run, 1);
    w.report(node, run, true, None);
    assert_eq!(w.record(a), &done);
}

#[test]
fn spec_e_f1_a_lost_host_recovers_without_counting() {
    let (mut w, node, other) = two_nodes();
    let a = w.task("j", "a");
    let b = w.task("j", "b");
    let run = w.run(node, a);
    w.assign(node, &[b]);
    lose_host_of(&mut w, node);
    for task in [a, b] {
        let task = w.record(task);
        assert_eq!((task.place, task.retry_count, task.requeue_count), (TaskPlace::Ready, 0, 0));
    }
    let again = w.run(other, a);
    assert!(again.attempt > run.attempt);
    assert!(w.assign(node, &[b]).is_empty(), "an unusable node takes nothing");
    // The host returns with the old result, which is rejected as outdated.
    let host = w.node(node).host;
    w.join("p-host-0", 4, 1);
    assert_eq!(w.cluster.host(host).unwrap().state, crate::state::HostState::Joined);
    assert_eq!(w.node(node).state, NodeState::Idle);
    w.exit(node, run, 0);
    assert_eq!(w.record(a).state(), TaskState::Running);
}

#[test]
fn a_result_that_comes_before_the_next_attempt_is_taken() {
    let (mut w, node, _) = two_nodes();
    let a = w.task("j", "a");
    let run = w.run(node, a);
    lose_host_of(&mut w, node);
    w.join("p-host-0", 4, 1);
    w.end(node, run, killed());
    assert_eq!(w.record(a).place, TaskPlace::Ready, "it says nothing");
    w.exit(node, run, 0);
    assert_eq!(w.record(a).place, SUCCEEDED);
}

/// Hosts kill their tasks when their lease expires; `tests/cluster/test_lost_hosts.py` tests that
/// part.
#[test]
fn spec_e_f3_a_result_of_before_the_partition_changes_nothing() {
    let (mut w, node, other) = two_nodes();
    let a = w.task("j", "a");
    let old = w.run(node, a);
    lose_host_of(&mut w, node);
    let new = w.run(other, a);
    w.join("p-host-0", 4, 1);
    let before = w.record(a).clone();
    w.exit(node, old, 0);
    assert_eq!(w.record(a), &before, "the first node's word is dropped");
    w.exit(other, new, 1);
    assert_eq!(
        (w.record(a).place, w.record(a).exit_code),
        (FAILED, Some(1)),
        "the second node's counts"
    );
    w.exit(node, old, 0);
    assert_eq!(w.record(a).place, FAILED);
}

#[test]
fn spec_e_f4_an_end_that_no_one_heard_of_does_not_count() {
    let (mut w, node, other) = two_nodes();
    let a = w.task("j", "a");
    w.run(node, a);
    // The task exits with 0, but its machine dies before reporting that, and returns with a new
    // boot id.
    w.pass_ms(1_000);
    w.join("p-host-0", 4, 2);
    assert_eq!((w.record(a).place, w.record(a).retry_count), (TaskPlace::Ready, 0));
    let again = w.run(other, a);
    w.exit(other, again, 0);
    assert_eq!((w.record(a).place, w.record(a).attempt), (SUCCEEDED, Attempt(2)));
}

#[test]
fn spec_e_f2_nodes_that_leave() {
    for (option, place, requeues) in [
        (DeallocationOption::Requeue, TaskPlace::Ready, 1),
        (DeallocationOption::Terminate, FAILED, 0),
        (DeallocationOption::TaskCompletion, SUCCEEDED, 0),
    ] {
        let (mut w, node, _) = two_nodes();
        let a = w.task("j", "a");
        let b = w.task("j", "b");
        let run = w.run(node, a);
        w.assign(node, &[b]);
        w.ok(Action::NodeRevoke { node, option });
        let waits = option == DeallocationOption::TaskCompletion;
        assert_eq!(w.node(node).state == NodeState::LeavingPool, !waits, "{option:?}");
        assert!(w.assign(node, &[b]).is_empty());
        if waits {
            w.obey();
            assert_eq!(w.node(node).state, NodeState::Running);
            w.exit(node, run, 0);
        }
        w.obey();
        assert!(w.cluster.node(node).is_none(), "{option:?}");
        assert_eq!(w.cluster.departed_node(node).unwrap().pool, pool_id("p"));
        assert_eq!((w.record(a).place, w.record(a).requeue_count), (place, requeues), "{option:?}");
        assert_eq!(
            (w.record(b).place, w.record(b).requeue_count),
            (TaskPlace::Ready, 0),
            "{option:?}"
        );
    }
}

#[test]
fn spec_e_f7_recoveries_do_not_use_up_retries() {
    let (mut w, node, _) = two_nodes();
    let a = w.task_with("j", TaskAdd { max_retry_count: Some(2), ..task_add("a") });
    let run = w.run(node, a);
    w.exit(node, run, 1);
    w.run(node, a);
    // The host restarts by itself.
    w.join("p-host-0", 4, 2);
    assert_eq!(w.node(node).state, NodeState::Creating);
    assert_eq!((w.record(a).place, w.record(a).retry_count), (TaskPlace::Ready, 1));
    w.ready(node);
    let run = w.run(node, a);
    w.exit(node, run, 1);
    assert_eq!(w.record(a).retry_count, 2);
    w.pass_ms(1_000);
    w.ok(Action::RetryDue { tasks: vec![a] });
    let run = w.run(node, a);
    w.exit(node, run, 1);
    assert_eq!(w.record(a).place, FAILED);
}

#[test]
fn spec_e_f8_a_terminate_wins_over_a_later_success() {
    let (mut w, node, other) = two_nodes();
    let a = w.task("j", "a");
    let run = w.run(node, a);
    w.terminate_task("j", "a").unwrap();
    let closed = w.record(a).clone();
    assert_eq!(closed.ending, Some(AwaitedEnd::Closed));
    assert!(w.events.contains(&StateEvent::Kill { node, attempt: run, reason: KillReason::Ended }));
    w.pass_ms(1_000);
    w.exit(node, run, 0);
    assert_eq!(w.record(a), &TaskRecord { ending: None, ..closed });
    // The old attempt's report does not end the reactivated task either.
    w.reactivate("j", "a").unwrap();
    let run = w.run(node, a);
    w.terminate_task("j", "a").unwrap();
    w.reactivate("j", "a").unwrap();
    assert!(w.assign(other, &[a]).is_empty(), "the old run may still live");
    w.exit(node, run, 0);
    assert_eq!(w.record(a).place, TaskPlace::Ready);
    w.run(other, a);
}

#[test]
fn spec_e_f9_lost_nodes_never_reach_the_internal_limit_but_faults_do() {
    let (mut w, node, _) = two_nodes();
    let a = w.task("j", "a");
    for boot in 2..22 {
        w.run(node, a);
        w.join("p-host-0", 4, boot);
        w.ready(node);
    }
    assert_eq!((w.record(a).place, w.record(a).retry_count), (TaskPlace::Ready, 0));
    for fault in 1..=INTERNAL_FAULTS_MAX {
        let run = w.run(node, a);
        w.end(node, run, AttemptOutcome::Lost { reason: "worker restarted".to_owned() });
        assert_eq!(w.record(a).place == FAILED, fault == INTERNAL_FAULTS_MAX);
    }
    assert_eq!(w.record(a).failure.as_ref().unwrap().code, "MaxInternalRetryCountReached");
}

#[test]
fn a_node_that_breaks_gives_its_tasks_back_uncounted() {
    let (mut w, node, other) = two_nodes();
    let a = w.task("j", "a");
    w.run(node, a);
    w.phase(node, lote_types::protocol::host::NodePhase::Unusable);
    assert!(w.assign(other, &[a]).is_empty(), "until its end is known");
    w.obey();
    assert_eq!((w.record(a).place, w.record(a).requeue_count), (TaskPlace::Ready, 0));
    w.run(other, a);
}

#[test]
fn prefetch_is_bounded_whatever_is_asked() {
    let (mut w, node, _) = two_nodes();
    let tasks = w.tasks("j", 500);
    let given = w.assign(node, &tasks);
    assert_eq!(given.len(), held_slots_max(1) as usize);
    let tasks: Vec<_> = (0..1_001).map(TaskKey).collect();
    assert_eq!(code(w.act(Action::Assign { node, tasks })), RefusalCode::InvalidPropertyValue);
}

#[test]
fn a_node_with_thousands_of_attempts_is_cleared_in_slices() {
    let mut w = World::new();
    w.pool("p", 1, 64);
    let node = w.nodes("p")[0];
    w.job("j", "p");
    let tasks = w.tasks("j", 2_500);
    for chunk in tasks.chunks(500) {
        w.assign(node, chunk);
    }
    assert_eq!(w.cluster.node_load(node).assigned, 2_500);
    w.join("p-host-0", 4, 2);
    assert_eq!(w.cluster.node_load(node).assigned, 2_250);
    assert_eq!(w.cluster.cursors().count(), 1);
    w.ready(node);
    assert!(!w.cluster.node_accepts(node), "its past is not cleared yet");
    w.obey();
    assert_eq!(w.cluster.node_load(node).assigned, 0);
    assert!(w.cluster.node_accepts(node));
}

#[test]
fn what_became_of_earlier_attempts_is_kept_for_a_while() {
    let mut w = World::new();
    w.pool("p", 1, 1);
    w.job("j", "p");
    let once = w.task("j", "once");
    let node = w.nodes("p")[0];
    let attempt = w.run(node, once);
    w.exit(node, attempt, 0);
    let rows = |w: &World| {
        let rows = w.rows.iter().filter(|(key, _)| key[4] == keys::StoreTable::PastAttempt as u8);
        let decode = |value| codec::decode::<PastAttempt>(ROW_VERSION, value, 10_000).unwrap();
        let mut rows: Vec<PastAttempt> = rows.map(|(_, value)| decode(value)).collect();
        rows.sort_by_key(|past| past.attempt);
        rows
    };
    assert_eq!(rows(&w), [], "a task that ran once costs nothing");
    let often = w.task_with("j", TaskAdd { max_retry_count: Some(20), ..task_add("often") });
    let mut started = Vec::new();
    for exit_code in 1..=11 {
        w.pass_ms(60_000);
        w.ok(Action::RetryDue { tasks: vec![often] });
        let attempt = w.run(node, often);
        started.push(w.record(often).started.unwrap());
        w.pass_ms(5);
        w.exit(node, attempt, exit_code);
    }
    let kept = rows(&w);
    let attempts: Vec<u32> = kept.iter().map(|past| past.attempt.0).collect();
    assert_eq!(attempts, [1, 4, 5, 6, 7, 8, 9, 10, 11]);
    assert_eq!(kept[1].outcome, PastOutcome::Exited { exit_code: 4 });
    assert_eq!((kept[8].started, &kept[8].node), (Some(started[10]), &w.node(node).id));
    assert!(kept[8].ended >= started[10]);

    w.ok(Action::TaskDelete {
        job: job_id("j"),
        task: task_id("often"),
        condition: Default::default(),
    });
    let failed = w.task("j", "failed");
    let attempt = w.run(node, failed);
    w.exit(node, attempt, 3);
    w.reactivate("j", "failed").unwrap();
    assert_eq!(rows(&w)[0].outcome, PastOutcome::Exited { exit_code: 3 });

    w.delete("j").unwrap();
    w.obey();
    assert_eq!(rows(&w), [], "they go with their task");
}

#[test]
fn the_rows_of_an_attempt_with_a_late_result_go_with_their_task() {
    for (version, rows_left) in [(ClusterVersion::V14, 2), (ClusterVersion::V15, 0)] {
        let mut w = World::unsaid();
        w.ok(Action::VersionRaise { to: version, witnesses: Vec::new() });
        w.pool("p", 1, 1);
        w.job("j", "p");
        let task = w.task("j", "a");
        let node = w.nodes("p")[0];

        let attempt = w.run(node, task);
        w.ok(Action::HostLost { host: w.node(node).host });
        w.exit(node, attempt, 0);
        assert_eq!(w.record(task).state(), TaskState::Completed);

        w.delete("j").unwrap();
        w.obey();
        let rows = w.rows.keys().filter(|key| key[4] == keys::StoreTable::PastAttempt as u8);
        assert_eq!(rows.count(), rows_left, "version {version}");
    }
}
