//! For any history, the state never panics, the invariants hold, a reload from the rows gives the
//! same state, and the same log gives the same rows.

use crate::state::command::{Action, Command, IdempotencyKey};
use crate::state::testing::random::{Op, history, history_with_chores, numbers};
use crate::state::testing::*;
use crate::state::{
    AwaitedEnd, ChoreKind, ChorePlace, Cluster, StartObstacle, TaskPlace, TaskRecord, WriteBatch,
};
use lote_types::model::*;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

fn check(ops: &[Op]) {
    let several = ops.first().is_some_and(|op| op.1.is_multiple_of(2));
    let world = history(ops, several, |_| ());
    assert_eq!(world.reload().digest(), world.cluster.digest(), "what was rebuilt differs");
    // A replica that restarts from its rows halfway through the log reaches the same state.
    let mut again = Cluster::new();
    let mut rows = BTreeMap::new();
    for (at, (stamp, command)) in world.log.iter().enumerate() {
        if at == world.log.len() / 2 {
            let stored =
                rows.iter().map(|(key, value): (&Vec<u8>, &Vec<u8>)| (key.clone(), value.clone()));
            again = Cluster::load(stored).expect("rows that load");
        }
        let mut batch = WriteBatch::default();
        let command = Command::decode(&command.encode(again.version()).expect("a small command"))
            .expect("it decodes");
        let _ = again.apply(*stamp, &command, &mut batch);
        for (key, value) in batch.writes {
            match value {
                Some(value) => rows.insert(key, value),
                None => rows.remove(&key),
            };
        }
    }
    assert_eq!(rows, world.rows, "the same log gave other rows");
    assert_eq!(again.digest(), world.cluster.digest());
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 200,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn random_histories_keep_every_invariant(ops in prop::collection::vec(any::<Op>(), 1..250)) {
        check(&ops);
    }
}

#[test]
#[ignore = "slow: runs in the long run"]
fn random_histories_reach_the_interesting_places() {
    // Check that the random commands make progress: a generator whose commands are all refused
    // would prove nothing.
    let mut next = numbers(7);
    let mut reached: BTreeMap<&str, BTreeSet<(u32, TaskKey)>> = BTreeMap::new();
    let goals = [
        "ran",
        "succeeded",
        "failed",
        "retried",
        "requeued",
        "backed off",
        "closing",
        "asked back",
        "lost",
        "dependent",
        "preparing",
        "prepared",
        "failed to prepare",
        "released",
        "managed",
        "with an auto pool",
        "of an array",
        "held apart",
        "waits for a counterpart",
        "skipped with its counterpart",
        "superseded",
    ];
    for round in 0..400 {
        let ops: Vec<Op> = (0..800).map(|_| (next() as u8, next(), next(), next())).collect();
        let look = |world: &World| {
            let mut note = |goal, key| {
                reached.entry(goal).or_default().insert((round, key));
            };
            for chore in world.cluster.all_chores() {
                let goal = match (chore.kind, chore.place) {
                    (
                        ChoreKind::Preparation,
                        ChorePlace::Completed { result: TaskResult::Success },
                    ) => "prepared",
                    (ChoreKind::Preparation, ChorePlace::Completed { .. }) => "failed to prepare",
                    (ChoreKind::Release, ChorePlace::Completed { .. }) => "released",
                    _ => continue,
                };
                note(goal, chore.key);
            }
            for job in world.cluster.all_jobs() {
                let key = TaskKey(job.key.0.into());
                if job.terminate_reason.as_deref() == Some("JMComplete") {
                    note("managed", key);
                }
                if job.spec.auto_pool.is_some() {
                    note("with an auto pool", key);
                }
            }
            for task in world.cluster.all_tasks() {
                if task.started.is_some() && world.cluster.array_task_spec(task.key).is_some() {
                    reached.entry("of an array").or_default().insert((round, task.key));
                }
                let why =
                    world.cluster.explain_gate(task).filter(|_| task.place == TaskPlace::Dependent);
                for (goal, fact) in [
                    ("held apart", why == Some(StartObstacle::Held)),
                    ("waits for a counterpart", matches!(why, Some(StartObstacle::Awaits { .. }))),
                    (
                        "skipped with its counterpart",
                        task.failure.as_ref().is_some_and(|why| why.code == FailureInfo::SKIPPED),
                    ),
                    ("superseded", world.cluster.is_superseded(task)),
                ] {
                    reached.entry(goal).or_default().extend(fact.then_some((round, task.key)));
                }
                let facts = [
                    task.started.is_some(),
                    task.place == TaskPlace::Completed { result: TaskResult::Success },
                    task.place == TaskPlace::Completed { result: TaskResult::Failure }
                        && task.exit_code.is_some(),
                    task.retry_count > 0,
                    task.requeue_count > 0,
                    matches!(task.place, TaskPlace::Waiting { .. }),
                    task.ending == Some(AwaitedEnd::Closed),
                    matches!(
                        task.ending,
                        Some(
                            AwaitedEnd::Recall
                                | AwaitedEnd::Requeue
                                | AwaitedEnd::Recover
                                | AwaitedEnd::Again
                        )
                    ),
                    task.ending == Some(AwaitedEnd::Lost),
                    task.place == TaskPlace::Dependent,
                    matches!(task.place, TaskPlace::Preparing { .. }),
                ];
                for (goal, _) in goals.iter().zip(facts).filter(|(_, fact)| *fact) {
                    reached.entry(goal).or_default().insert((round, task.key));
                }
            }
        };
        match round % 3 {
            0 => history_with_chores(&ops, look),
            _ => history(&ops, false, look),
        };
    }
    for goal in goals {
        let count = reached.get(goal).map_or(0, BTreeSet::len);
        assert!(
            count > 2,
            "{goal}: {count}, of {:?}",
            reached.iter().map(|(g, t)| (g, t.len())).collect::<Vec<_>>()
        );
    }
}

#[test]
fn a_command_seen_twice_is_applied_once() {
    let mut world = World::new();
    let command = |action| Command { account: ACCOUNT, key: IdempotencyKey(1_000_000), action };
    let first = world.apply(command(Action::JobAdd { spec: Box::new(job_spec("j", "p")) }));
    let digest = world.cluster.digest();
    assert_eq!(world.apply(command(Action::JobAdd { spec: Box::new(job_spec("j", "p")) })), first);
    assert_eq!(world.cluster.digest(), digest);
}

#[test]
#[ignore = "slow: runs in the long run"]
fn random_histories_reach_tasks_on_several_nodes() {
    let mut next = numbers(11);
    let mut reached: BTreeMap<&str, BTreeSet<(u32, TaskKey)>> = BTreeMap::new();
    for round in 0..150 {
        let ops: Vec<Op> = (0..800).map(|_| (next() as u8, next(), next(), next())).collect();
        history(&ops, true, |world| {
            let several = |task: &&TaskRecord| world.cluster.instances(task.key) > Some(1);
            for task in world.cluster.all_tasks().filter(several) {
                let goal = match task.place {
                    TaskPlace::Coordinating { .. } => "coordinating",
                    TaskPlace::Running { .. } => "running",
                    TaskPlace::Completed { result: TaskResult::Success } => "succeeded",
                    _ => continue,
                };
                reached.entry(goal).or_default().insert((round, task.key));
            }
        });
    }
    let counts = ["coordinating", "running", "succeeded"]
        .map(|goal| (goal, reached.get(goal).map_or(0, BTreeSet::len)));
    assert!(counts.iter().all(|(_, count)| *count > 2), "{counts:?}");
}
