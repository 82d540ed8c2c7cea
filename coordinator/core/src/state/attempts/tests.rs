//! Tests the rules that tasks, subtasks, and preparation and release tasks share, once for each
//! kind.

use super::{LatestRun, RunRecordKind};
use crate::scheduling::LaunchBatch;
use crate::state::command::Action;
use crate::state::testing::*;
use lote_types::model::{AttemptRef, NodeKey, TaskConstraints};
use lote_types::protocol::host::AttemptRole;
use lote_types::spec::{JobSpec, PoolSpec, PreparationTask};

const KINDS: [RunRecordKind; 3] =
    [RunRecordKind::Task, RunRecordKind::Chore, RunRecordKind::Subtask];

/// A cluster of two nodes. The first holds one run of this kind, which has not started.
fn world(kind: RunRecordKind) -> (World, [NodeKey; 2], AttemptRef) {
    let mut w = World::new();
    w.pool_with(PoolSpec { inter_node_communication: true, ..pool_spec("p", 2, 1) });
    let nodes: [NodeKey; 2] = w.nodes("p").try_into().unwrap();
    let preparation = (kind == RunRecordKind::Chore).then(|| PreparationTask {
        spec: task_add("prepare").spec,
        constraints: TaskConstraints::default(),
        wait_for_success: true,
        rerun_on_reboot: true,
    });
    w.job_with(JobSpec { preparation: preparation.map(Box::new), ..job_spec("j", "p") });
    if kind == RunRecordKind::Subtask {
        let task = w.gang("j", task_add("t"), 2);
        w.ok(Action::AssignGang { task, nodes: nodes.to_vec() });
    } else {
        let task = w.task("j", "t");
        w.assign(nodes[0], &[task]);
    }
    let [run]: [LatestRun; 1] =
        w.cluster.attempts_on(nodes[0]).collect::<Vec<_>>().try_into().unwrap();
    assert!(run.kind == kind && run.is_to_start(), "{run:?}");
    (w, nodes, run.attempt)
}

#[test]
fn reports_of_another_node_or_attempt_change_nothing() {
    for kind in KINDS {
        let (mut w, [node, other], attempt) = world(kind);
        let before = w.cluster.run(attempt);
        let later = AttemptRef { attempt: attempt.attempt.next(), ..attempt };
        for (node, attempt) in [(other, attempt), (node, later)] {
            w.report(node, attempt, true, None);
            w.ok(Action::Coordinated { node, attempts: vec![attempt] });
            w.ok(Action::Recalled { node, attempts: vec![attempt] });
            w.exit(node, attempt, 1);
        }
        assert_eq!(w.cluster.run(attempt), before);
        assert_eq!(w.cluster.run(later), None);
        w.exit(node, attempt, 1);
        assert_eq!(w.cluster.run(attempt).map(|run| run.is_held), Some(false), "{kind:?}");
    }
}

#[test]
fn a_run_that_has_started_is_not_sent_again() {
    for kind in KINDS {
        let (mut w, [node, _], attempt) = world(kind);
        let is_sent = |w: &World| {
            let batch = LaunchBatch::for_attempts(&w.cluster, &[attempt]);
            batch.into_message(node, |_| Some((task_add("t").spec, AttemptRole::Whole))).is_some()
        };
        assert!(is_sent(&w), "{kind:?}");
        w.report(node, attempt, true, None);
        assert!(!is_sent(&w), "{kind:?}");
    }
}

#[test]
fn a_lost_host_holds_no_run_and_only_a_task_may_report_late() {
    for kind in KINDS {
        let (mut w, [node, _], attempt) = world(kind);
        w.report(node, attempt, true, None);
        w.ok(Action::HostLost { host: w.node(node).host });
        assert_eq!(w.cluster.attempts_on(node).count(), 0, "{kind:?}");
        assert_eq!(w.cluster.run(attempt).unwrap().accepts_result(), kind == RunRecordKind::Task);
    }
}
