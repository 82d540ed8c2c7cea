//! The rows of a task's earlier attempts.

use super::lab::{Lab, cores};
use super::{check, count_rows, is_raised};
use lote_core::state::keys::StoreTable;
use lote_core::state::testing::*;
use lote_core::state::{Action, Precondition, keys};
use lote_types::model::*;

fn delete_task(w: &mut World, job: &str) {
    let condition = Precondition::default();
    w.ok(Action::TaskDelete { job: job_id(job), task: task_id("t"), condition });
    w.obey();
}

/// After the raise, a restart keeps the attempt that failed, and the first attempt has a copy.
pub fn restarted_task(w: &mut World) {
    let (lab, [node]) = Lab::new(w, "restart");
    let job = lab.job("fails");
    let task = lab.task(w, "fails", cores(2));
    let rows = count_rows(w, StoreTable::PastAttempt);

    for outcome in [exited(1), AttemptOutcome::WallClock { exit_code: Some(143) }] {
        let attempt = w.run(node, task);
        w.end(node, attempt, outcome);
        w.reactivate(&job, "t").unwrap();

        let row = keys::past_attempt(ACCOUNT, task, attempt.attempt);
        assert_eq!(w.rows.contains_key(&row[..]), is_raised(w));
    }
    assert_eq!(w.rows.contains_key(&keys::first_attempt(ACCOUNT, task)[..]), is_raised(w));
    check(w);

    delete_task(w, &job);
    assert_eq!(count_rows(w, StoreTable::PastAttempt), rows);
}

/// Before the raise, a task that is deleted between two attempts leaves its last row behind.
pub fn deleted_while_waiting(w: &mut World) {
    let (lab, [node]) = Lab::new(w, "deleted");
    let task = lab.task(w, "waits", cores(2));
    let attempt = w.run(node, task);
    let cause = RestartCause::WorkerStopped;
    w.end(node, attempt, AttemptOutcome::Interrupted { exit_code: Some(143), cause });

    let row = keys::past_attempt(ACCOUNT, task, attempt.attempt);
    assert!(w.rows.contains_key(&row[..]));

    delete_task(w, &lab.job("waits"));
    assert_eq!(w.rows.contains_key(&row[..]), !is_raised(w));
}
