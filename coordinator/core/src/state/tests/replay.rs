//! Replay and reload, idempotency. (Random histories are in `random`.)

use crate::state::command::{Action, Command, IdempotencyKey};
use crate::state::persistence::keys;
use crate::state::testing::*;
use crate::state::{Cluster, CommandOutcome, LogStamp, WriteBatch};

/// A cluster with the job `j`, which has the task `b`.
fn world_with_task() -> World {
    let mut w = World::new();
    w.job("j", "p");
    w.task("j", "b");
    w
}

/// Adds three tasks to the job `j`. Applied a second time, it would add none.
fn add_tasks() -> Command {
    let tasks = ["a", "b", "c"].into_iter().map(task_add).collect();
    let action = Action::TasksAdd { job: job_id("j"), tasks };
    Command { account: ACCOUNT, key: IdempotencyKey(77_000), action }
}

/// Adds the job `j`, which is refused while that job exists.
fn add_job() -> Command {
    let action = Action::JobAdd { spec: Box::new(job_spec("j", "p")) };
    Command { account: ACCOUNT, key: IdempotencyKey(77_001), action }
}

#[test]
fn the_same_key_answers_as_before_without_applying() {
    let mut w = world_with_task();
    let first = w.apply(add_tasks()).unwrap();
    let CommandOutcome::TasksAdded(results) = &first else { panic!("no results") };
    assert_eq!(results.iter().filter(|(_, result)| result.is_ok()).count(), 2);

    let rows = w.rows.clone();
    assert_eq!(w.apply(add_tasks()).unwrap(), first);
    assert_eq!(w.rows, rows);
}

#[test]
fn a_replica_that_was_rebuilt_from_its_rows_remembers_the_answer() {
    let mut w = world_with_task();
    let first = w.apply(add_tasks()).unwrap();

    let mut reloaded = w.reload();
    let stamp = w.log.last().unwrap().0;
    assert_eq!(reloaded.apply(stamp, &add_tasks(), &mut WriteBatch::default()), Ok(first));
}

#[test]
fn a_refusal_is_repeated_after_its_reason_has_gone() {
    let mut w = world_with_task();
    let refused = w.apply(add_job());
    assert!(refused.is_err());

    w.delete("j").unwrap();
    assert_eq!(w.apply(add_job()), refused);
}

#[test]
fn a_key_is_forgotten_after_ten_minutes() {
    let mut w = world_with_task();
    assert!(w.apply(add_job()).is_err());
    w.delete("j").unwrap();

    // Old answers are removed while later commands are applied.
    w.pass_ms(11 * 60 * 1000);
    w.job("other", "p");
    w.ok(Action::TasksAdd { job: job_id("other"), tasks: vec![] });
    assert!(w.apply(add_job()).is_ok());
}

#[test]
fn commands_of_one_entry_write_the_counters_once_and_last() {
    let mut w = World::new();
    let mut cluster = w.reload();
    let commands: Vec<_> = ["a", "b", "c"]
        .into_iter()
        .enumerate()
        .map(|(n, id)| Command {
            account: ACCOUNT,
            key: IdempotencyKey(500 + n as u128),
            action: Action::JobAdd { spec: Box::new(job_spec(id, "p")) },
        })
        .collect();
    for entry in [&commands[..2], &commands[2..]] {
        let stamp = LogStamp { index: 9, now: START };
        let mut batch = WriteBatch::default();
        for command in entry {
            cluster.apply(stamp, command, &mut batch).unwrap();
        }
        let counters = batch.writes.iter().filter(|(key, _)| *key == keys::META).count();
        assert_eq!(counters, 1);
        for (key, value) in batch.writes {
            w.rows.insert(key, value.unwrap());
        }
    }
    assert_eq!(w.reload().digest(), cluster.digest());
}

#[test]
fn time_never_goes_back() {
    let mut w = World::new();
    w.job("j", "p");
    w.now = lote_types::model::Timestamp(5);
    let a = w.task("j", "a");
    assert_eq!(w.record(a).created, START);
    assert_eq!(w.reload().clock(), START);
}

#[test]
fn an_empty_state_loads() {
    assert_eq!(Cluster::load(std::iter::empty()).unwrap().all_tasks_count(), 0);
    let bad = vec![(vec![0, 0, 0, 1, 8, 0], vec![1, 1, 0])];
    assert!(Cluster::load(bad.into_iter()).is_err());
}
