//! Tests that a node prepares queued tasks in advance, and how they store their results.

use super::storing::with_tasks;
use super::*;
use lote_types::model::Assignment;

const READY: Preparation = Preparation { has_inputs: true, lacks_home: false };

impl Bench {
    /// Lets the node begin one batch, and returns its tasks.
    fn begin_batch(&mut self) -> Vec<u64> {
        let mut effects = Vec::new();
        self.machine.enable_early_preparation();
        self.machine.prepare_queued(self.now(), &mut effects);
        self.machine.prepared.is_enabled = false;

        let Some(NodeEffect::Prepare(batch)) = effects.pop() else { return Vec::new() };
        batch.iter().map(|work| work.launch.attempt.task.0).collect()
    }

    #[track_caller]
    fn end_batch(&mut self, at: u64, tasks: &[u64], expected: &[&str]) {
        let prepared = Vec::from_iter(tasks.iter().map(|task| (attempt(*task), READY)));
        self.check_attempts(at, |m, now| m.on_tasks_prepared(now, &prepared), expected);
    }

    fn is_prepared(&self, task: u64) -> bool {
        self.machine.preparation_of(attempt(task)).is_some()
    }
}

/// A node of one slot on which task 2 has started at 9 ms. It and all later tasks are prepared.
fn with_prepared_tasks(count: u64) -> Bench {
    let mut bench = with_tasks(1, count);
    let batch = bench.begin_batch();
    bench.end_batch(1, &batch, &[]);
    bench.has_stored(9, 1, &["start 2", "report 1=0"]);
    bench
}

#[test]
fn a_node_asks_for_the_next_batch_when_one_has_ended() {
    let mut bench = with_tasks(1, 40);
    bench.machine.enable_early_preparation();
    bench.check_attempts(1, NodeMachine::on_time, &["prepare 32"]);
    bench.check_attempts(2, NodeMachine::on_time, &[]);
    bench.end_batch(3, &[2], &["prepare 7"]);
}

#[test]
fn a_task_waits_for_its_batch_and_no_other_overtakes_it() {
    let mut bench = with_tasks(1, 3);
    assert_eq!(bench.begin_batch(), [2, 3]);
    assert_eq!(bench.begin_batch(), [0; 0]);

    bench.has_stored(5, 1, &["report 1=0"]);
    bench.end_batch(6, &[3], &["start 2"]);
    assert!(!bench.is_prepared(2), "its preparation has failed");

    bench.has_stored(20, 2, &["start 3", "report 2=0"]);
    assert!(bench.is_prepared(3));
}

#[test]
fn a_long_queue_is_prepared_only_a_little_ahead() {
    let mut bench = with_tasks(1, 8_000);
    for first in [2, 34] {
        let batch = bench.begin_batch();
        assert_eq!(batch, Vec::from_iter(first..first + 32));
        bench.end_batch(1, &batch, &[]);
    }
    assert_eq!(bench.begin_batch(), [0; 0]);
}

#[test]
fn a_preparation_expires_after_a_second() {
    let mut bench = with_prepared_tasks(3);
    assert!(bench.is_prepared(2));

    bench.has_stored(1_000, 2, &["start 3", "report 2=0"]);
    assert!(!bench.is_prepared(3));
}

#[test]
fn only_ordinary_tasks_behind_their_own_job_are_prepared() {
    let mut bench = with_tasks(1, 2);
    bench.has_stored(5, 1, &["start 2", "report 1=0"]);

    let mut retry = launch(1, 1);
    retry.attempt.attempt = Attempt(2);
    let mut runs_once = launch(3, 1);
    runs_once.spec.assignment =
        Some(Box::new(Assignment { runs_once: true, ..Assignment::default() }));
    let of_other_job = TaskLaunch { job: 1, ..launch(4, 1) };

    let jobs = ["j", "next"].map(|id| SharedJobData { job_id: id.into(), environment: vec![] });
    let tasks = vec![retry, runs_once, of_other_job, launch(5, 1)];
    bench.machine.on_chunk(bench.now(), TaskChunk { node: NODE, jobs: jobs.into(), tasks });
    assert_eq!(bench.begin_batch(), [5]);
}

#[test]
fn a_prepared_task_that_leaves_the_queue_never_starts_and_loses_its_directory() {
    let mut bench = with_prepared_tasks(6);
    let recall = |m: &mut NodeMachine, now| m.on_recall(now, vec![attempt(4)]);
    bench.check_attempts(10, recall, &["recalled [4]", "remove t4"]);

    let kill = |m: &mut NodeMachine, now| m.on_kill(now, attempt(3), KillReason::Fenced);
    bench.check_attempts(10, kill, &["remove t3"]);

    let stopped = ["stop 2", "remove t5 t6", "report 5 killed 6 killed"];
    bench.check_attempts(12, NodeMachine::on_host_stopping, &stopped);
}

#[test]
fn a_directory_is_neither_removed_nor_wiped_while_its_batch_runs() {
    let mut bench = with_tasks(1, 2);
    assert_eq!(bench.begin_batch(), [2]);

    bench.check_attempts(5, NodeMachine::on_revoke, &["kill 1 Requeued"]);
    bench.has_stored(6, 1, &["report 1=0"]);
    bench.end_batch(7, &[2], &["remove t2", "Wipe"]);
}

#[test]
fn the_deletion_of_an_earlier_task_of_that_name_spares_a_prepared_directory() {
    let mut bench = with_prepared_tasks(3);
    let earlier = TaskDirectory { job_id: "j".into(), task_id: "t3".into(), task: TaskKey(99) };
    bench.check_attempts(10, |m, now| m.on_clean(now, vec![earlier]), &[]);
}

#[test]
fn a_restarted_worker_knows_the_directories_that_were_prepared() {
    let mut bench = with_tasks(1, 2);
    bench.begin_batch();

    let records = std::mem::take(&mut bench.machine.notes);
    let (restarted, _) = NodeMachine::resume(grant(1, None), records, None, bench.now());
    assert!(restarted.retention.contains(&place(2)));
}

#[test]
fn a_short_task_frees_its_slot_unreported_and_ends_at_that_moment() {
    let mut bench = with_prepared_tasks(4);
    bench.offers(10, 2, &["start 3"]);
    bench.offers(15, 3, &["start 4"]);

    bench.has_stored(40, 2, &["report 2=0"]);
    let end = bench.machine.unacknowledged[&attempt(2)].end.as_ref().unwrap();
    assert_eq!(end.at, Timestamp(EPOCH + 1_010));

    // The leader hears of task 3 only as one that holds no slot.
    bench.check_attempts(264, NodeMachine::on_time, &[]);
    bench.check_attempts(265, NodeMachine::on_time, &["storing 3", "report 4+"]);
}

#[test]
fn a_failure_is_reported_after_the_earlier_tasks_that_still_store() {
    let mut bench = with_prepared_tasks(4);
    bench.offers(10, 2, &["start 3"]);

    let fail = |m: &mut NodeMachine, now| m.on_attempt_ended(now, attempt(3), exited(1), 0);
    bench.check_attempts(15, fail, &["start 4"]);
    bench.offers(20, 4, &[]);
    bench.has_stored(50, 2, &["report 2=0 3=1"]);
}

#[test]
fn a_slow_link_holds_back_short_tasks_too() {
    let mut bench = with_prepared_tasks(40);
    let batch = bench.begin_batch();
    bench.end_batch(9, &batch, &[]);
    for task in 2..34 {
        bench.offers(8 + task, task, &[&format!("start {}", task + 1)]);
    }
    bench.offers(42, 34, &[]);

    // Once an upload is known to be slow, one task stores for each that runs.
    bench.machine.on_time(HostTime::new(1_300, Timestamp(EPOCH + 1_300)));
    for task in 2..33 {
        bench.machine.on_attempt_ended(bench.now(), attempt(task), exited(0), 0);
    }
    assert!(!bench.machine.running.contains_key(&attempt(35)));
}
