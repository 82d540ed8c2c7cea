//! Tests that a node runs the next tasks while earlier ones store their results.

use super::*;
use lote_types::model::Assignment;

/// A node that was sent `count` tasks of one slot.
pub(super) fn with_tasks(slots: u16, count: u64) -> Bench {
    let mut bench = Bench::ready(slots);
    let job = SharedJobData { job_id: "j".into(), environment: vec![] };
    let tasks = (1..=count).map(|task| launch(task, 1)).collect();
    bench.machine.on_chunk(bench.now(), TaskChunk { node: NODE, jobs: vec![job], tasks });
    bench
}

impl Bench {
    /// Like `check`, without the requests for tasks and the journal.
    #[track_caller]
    pub(super) fn check_attempts(
        &mut self,
        at: u64,
        step: impl FnOnce(&mut NodeMachine, HostTime) -> Vec<NodeEffect>,
        expected: &[&str],
    ) {
        self.ms = 1_000 + at;
        let now = self.now();
        let mut words = words(&step(&mut self.machine, now));
        words.retain(|word| !word.starts_with("ask") && !word.starts_with("remember"));
        assert_eq!(words, expected, "at {at} ms");
    }

    #[track_caller]
    pub(super) fn offers(&mut self, at: u64, task: u64, expected: &[&str]) {
        self.check_attempts(at, |m, now| m.on_slots_offered(now, attempt(task)), expected);
    }

    #[track_caller]
    pub(super) fn has_stored(&mut self, at: u64, task: u64, expected: &[&str]) {
        let end = |m: &mut NodeMachine, now| m.on_attempt_ended(now, attempt(task), exited(0), 0);
        self.check_attempts(at, end, expected);
    }
}

#[test]
fn a_node_stores_for_at_most_as_many_tasks_as_it_runs() {
    let mut bench = with_tasks(1, 4);
    bench.check_attempts(300, NodeMachine::on_time, &["report 1+"]);
    bench.offers(500, 1, &["storing 1", "start 2"]);
    bench.offers(501, 1, &[]);
    bench.offers(1_000, 2, &[]);
    bench.has_stored(1_500, 1, &["storing 2", "start 3", "report 1=0 2+"]);

    // The end of an attempt without slots frees none.
    bench.has_stored(1_600, 2, &["report 2=0 3+"]);
    bench.has_stored(1_700, 3, &["start 4", "report 3=0"]);
}

#[test]
fn an_offer_waits_until_enough_tasks_run_again() {
    let mut bench = with_tasks(2, 2);
    bench.offers(500, 1, &["storing 1"]);
    bench.offers(501, 2, &[]);
    bench.chunk(510, vec![launch(3, 1)], &["start 3", "storing 2"]);
}

/// Starts task 2 while task 1 stores, and sends task 3 of another job.
fn with_next_job(is_last: bool) -> Bench {
    let mut bench = with_tasks(1, 1);
    bench.offers(500, 1, &["storing 1"]);

    let mut second = launch(2, 1);
    let assignment = Assignment { may_free_slots: !is_last, ..Assignment::default() };
    second.spec.assignment = Some(Box::new(assignment));
    for (job_id, task) in [("j", second), ("next", launch(3, 1))] {
        let job = SharedJobData { job_id: job_id.into(), environment: vec![] };
        let chunk = TaskChunk { node: NODE, jobs: vec![job], tasks: vec![task] };
        bench.machine.on_chunk(bench.now(), chunk);
    }

    bench.machine.on_time(HostTime::new(1_900, Timestamp(EPOCH + 1_900)));
    bench
}

#[test]
fn the_next_job_waits_for_an_upload_that_outlasts_the_last_task() {
    let mut bench = with_next_job(true);
    bench.has_stored(1_000, 2, &["report 2=0"]);
    bench.has_stored(2_000, 1, &["start 3", "report 1=0"]);

    with_next_job(false).has_stored(1_000, 2, &["start 3", "report 2=0"]);
}

#[test]
fn a_task_that_cannot_run_again_shares_the_node_with_no_storing_attempt() {
    let restarted = Assignment { restarts: 1, ..Assignment::default() };
    for assignment in [restarted, Assignment { runs_once: true, ..Assignment::default() }] {
        let mut second = launch(2, 1);
        second.spec.assignment = Some(Box::new(assignment));

        let mut bench = with_tasks(1, 1);
        bench.check_attempts(300, NodeMachine::on_time, &["report 1+"]);
        bench.offers(500, 1, &["storing 1"]);
        let job = SharedJobData { job_id: "j".into(), environment: vec![] };
        let chunk = TaskChunk { node: NODE, jobs: vec![job], tasks: vec![second] };
        bench.check_attempts(510, |m, now| m.on_chunk(now, chunk.clone()), &[]);
        bench.has_stored(600, 1, &["start 2", "report 1=0"]);

        let mut bench = with_tasks(2, 1);
        bench.check_attempts(10, |m, now| m.on_chunk(now, chunk), &["start 2"]);
        bench.check_attempts(300, NodeMachine::on_time, &["report 1+ 2+"]);
        bench.offers(500, 1, &[]);
        bench.offers(600, 2, &["storing 1"]);
    }
}

#[test]
fn no_slots_are_freed_while_an_upload_is_ten_minutes_old() {
    let mut bench = with_tasks(2, 4);
    bench.check_attempts(300, NodeMachine::on_time, &["report 1+ 2+"]);
    bench.offers(500, 1, &["storing 1", "start 3"]);
    bench.offers(600_500, 2, &[]);
    bench.has_stored(600_600, 1, &["storing 2", "start 4", "report 1=0 3+"]);
}

#[test]
fn a_new_leader_hears_of_freed_slots_before_the_starts_in_them() {
    let mut bench = with_tasks(1, 2);
    bench.offers(500, 1, &["storing 1", "start 2"]);
    bench.check_attempts(900, NodeMachine::on_time, &["report 1+ 2+"]);

    let keep = [attempt(1), attempt(2)].into();
    bench.check_attempts(1_000, |m, now| m.on_session(now, &keep, true), &["storing 1", "Ready"]);
    bench.check_attempts(1_200, NodeMachine::on_time, &["report 1+ 2+"]);
}

#[test]
fn a_restarted_worker_starts_nothing_in_a_slot_that_two_attempts_had() {
    let mut bench = Bench::ready(1);
    let job = Arc::new(SharedJobData { job_id: "j".into(), environment: vec![] });
    for task in [1, 2] {
        let work = AssignedAttempt { job: Arc::clone(&job), launch: launch(task, 1) };
        bench.machine.on_adopted(&work, bench.now());
    }
    bench.chunk(10, vec![launch(3, 1)], &[]);

    bench.offers(100, 1, &["storing 1"]);
    bench.check_attempts(300, NodeMachine::on_time, &["report 1+ 2+"]);
    bench.has_stored(400, 2, &["start 3", "report 2=0"]);
}

#[test]
fn a_task_that_ended_without_a_worker_reports_its_own_end() {
    let mut bench = Bench::ready(1);
    let job = Arc::new(SharedJobData { job_id: "j".into(), environment: vec![] });
    let at = |ms| HostTime::new(ms, Timestamp(EPOCH + ms));
    bench.machine.on_adopted(&AssignedAttempt { job, launch: launch(1, 1) }, at(100));
    bench.machine.on_unseen_end(attempt(1), 2_100);

    let effects = bench.machine.on_attempt_ended(at(90_000), attempt(1), exited(0), 0);
    let end = effects.iter().find_map(|effect| match effect {
        NodeEffect::Tell(HostMessage::Report { attempts, .. }) => attempts[0].end.as_ref(),
        _ => None,
    });
    assert_eq!(end.unwrap().at, at(2_100).time);
}
