//! Totals of tasks' run and wait times (`jobs-and-tasks.md` §11).

use crate::state::command::{Action, Precondition, TaskAdd};
use crate::state::testing::*;
use lote_types::model::*;

fn seconds(w: &World) -> (u64, u64, u64) {
    let times = w.cluster.job_times(w.job_record("j").key);
    assert_eq!(times, w.reload().job_times(w.job_record("j").key), "what was rebuilt differs");
    (times.wall_ms(w.now) / 1000, times.waited_ms / 1000, times.retries)
}

#[test]
fn all_attempts_count_and_waiting_ends_with_the_latest_start() {
    let mut w = World::new();
    w.pool("p", 2, 1);
    let nodes = w.nodes("p");
    w.job("j", "p");
    let a = w.task_with("j", TaskAdd { max_retry_count: Some(1), ..task_add("a") });
    let b = w.task("j", "b");
    assert_eq!(seconds(&w), (0, 0, 0));
    w.pass_ms(3_000);
    let run = w.run(nodes[0], a);
    assert_eq!(seconds(&w), (0, 3, 0));
    w.pass_ms(10_000);
    assert_eq!(seconds(&w), (10, 3, 0), "what runs counts");
    w.exit(nodes[0], run, 1);
    w.pass_ms(1_000);
    let again = w.run(nodes[0], a);
    let other = w.run(nodes[1], b);
    assert_eq!(seconds(&w), (10, 14 + 14, 1));
    w.pass_ms(5_000);
    w.exit(nodes[0], again, 0);
    w.exit(nodes[1], other, 1);
    w.pass_ms(60_000);
    assert_eq!(seconds(&w), (20, 28, 1));
    let of_a = w.cluster.task_times(w.record(a));
    assert_eq!((of_a.wall_ms(w.now), of_a.waited_ms), (15_000, 14_000));
    // A reactivated task keeps its earlier run time, and a deleted task's times leave the totals.
    w.reactivate("j", "b").unwrap();
    assert_eq!(seconds(&w).0, 20);
    w.ok(Action::TaskDelete {
        job: job_id("j"),
        task: task_id("a"),
        condition: Precondition::default(),
    });
    assert_eq!(seconds(&w), (5, 14, 0));
}

#[test]
fn a_lost_attempt_that_has_a_result_after_all_counts_once() {
    let mut w = World::new();
    w.pool("p", 1, 1);
    let node = w.nodes("p")[0];
    w.job("j", "p");
    let a = w.task("j", "a");
    let run = w.run(node, a);
    w.pass_ms(10_000);
    let host = w.node(node).host;
    w.ok(Action::HostLost { host });
    assert_eq!(seconds(&w).0, 10);
    w.join("p-host-0", 4, 1);
    w.pass_ms(2_000);
    w.exit(node, run, 0);
    assert_eq!(w.record(a).state(), TaskState::Completed);
    assert_eq!(seconds(&w).0, 12);
}
