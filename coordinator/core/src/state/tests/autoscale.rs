//! Pools that are scaled by a formula (`autoscale.md` §1, §9, §13), as far as the core decides it.

use crate::autoscale::{SampleSource, SampledMetric, Targets};
use crate::leader::scaling::sample_commands;
use crate::state::command::{Action, Precondition};
use crate::state::persistence::keys;
use crate::state::persistence::keys::StoreTable;
use crate::state::pools::autoscale::TaskSums;
use crate::state::subjects::pools::scaling::{PoolCounts, ScalingChange, ScalingError, ScalingRun};
use crate::state::testing::*;
use crate::state::{RefusalCode as Code, Reply, TaskPlace};
use lote_types::model::*;
use lote_types::spec::*;

const MINUTE: u64 = 60_000;

fn scaled_spec(minutes: u64) -> Action {
    let settings =
        AutoScale { formula: "$TargetDedicatedNodes=1".to_owned(), interval_ms: minutes * MINUTE };
    Action::PoolAdd {
        spec: Box::new(PoolSpec { auto_scale: Some(settings), ..pool_spec("p", 0, 1) }),
    }
}

fn change(w: &mut World, formula: Option<&str>, minutes: Option<u64>) -> Reply {
    let change = ScalingChange {
        formula: formula.map(str::to_owned),
        interval_ms: minutes.map(|minutes| minutes * MINUTE),
    };
    w.act(Action::PoolAutoScale {
        pool: pool_id("p"),
        condition: Precondition::default(),
        change: Some(Box::new(change)),
    })
}

fn disable(w: &mut World) -> Reply {
    w.act(Action::PoolAutoScale {
        pool: pool_id("p"),
        condition: Precondition::default(),
        change: None,
    })
}

fn due_after_ms(w: &World, since: Timestamp) -> Option<u64> {
    let due = w.cluster.pool_scaling(w.pool_key("p")).unwrap().due();
    due.map(|due| due.since_ms(since))
}

/// Records an evaluation of the formula, at the current time, with this result.
fn scaled(w: &mut World, dedicated: u32, option: DeallocationOption, error: bool) -> Reply {
    let pool = w.pool_key("p");
    let error = error.then(|| ScalingError {
        code: "InsufficientSampleData".to_owned(),
        message: String::new(),
        detail: String::new(),
    });
    w.act(Action::PoolScaled {
        pool,
        revision: w.cluster.pool_scaling(pool).unwrap().revision,
        run: Box::new(ScalingRun { at: w.now, results: format!("n={dedicated}"), error }),
        targets: Targets { dedicated, low_priority: 0 },
        option,
    })
}

fn pool(w: &World) -> &crate::state::PoolRecord {
    w.cluster.pool(w.pool_key("p")).unwrap()
}

#[test]
fn spec_a_runs_lie_on_a_grid_and_missed_ones_run_once() {
    let mut w = World::new();
    w.ok(scaled_spec(10));
    let start = w.now;
    assert_eq!(w.pool_record("p").spec.auto_scale, None, "the formula is kept in one place");
    assert_eq!(due_after_ms(&w, start), Some(5_000));
    w.pass_ms(4_999);
    assert_eq!(code(scaled(&mut w, 0, DeallocationOption::Requeue, false)), Code::Fenced);
    assert_eq!(w.cluster.scaling_due(w.now).count(), 0);
    w.pass_ms(1_001);
    assert_eq!(w.cluster.scaling_due(w.now).count(), 1);
    scaled(&mut w, 0, DeallocationOption::Requeue, false).unwrap();
    assert_eq!(due_after_ms(&w, start), Some(10 * MINUTE));
    w.pass_ms(35 * MINUTE);
    scaled(&mut w, 0, DeallocationOption::Requeue, false).unwrap();
    assert_eq!(due_after_ms(&w, start), Some(40 * MINUTE), "no series to catch up, and no drift");
    // A new formula keeps the evaluation schedule; setting an interval, even the same one, restarts
    // it.
    change(&mut w, Some("$TargetDedicatedNodes=2"), None).unwrap();
    assert_eq!(due_after_ms(&w, start), Some(40 * MINUTE));
    w.pass_ms(MINUTE);
    change(&mut w, None, Some(10)).unwrap();
    assert_eq!(due_after_ms(&w, w.now), Some(5_000));
    assert_eq!(w.reload().digest(), w.cluster.digest());
}

#[test]
fn spec_a_enabling_is_checked_in_order() {
    let mut w = World::new();
    assert_eq!(code(change(&mut w, None, None)), Code::PoolNotFound);
    w.ok(Action::PoolAdd { spec: Box::new(pool_spec("p", 1, 1)) });
    assert_eq!(code(change(&mut w, None, None)), Code::PoolBeingResized, "while it is off");
    let key = w.pool_key("p");
    let host = w.host("h", 8);
    w.grant(key, host, true);
    assert_eq!(code(change(&mut w, None, Some(5))), Code::InvalidAutoScalingSettings);
    change(&mut w, Some("$x=1"), Some(60)).unwrap();
    assert_eq!(code(change(&mut w, None, None)), Code::TooManyEnableAutoScaleRequests);
    w.pass_ms(29_999);
    assert_eq!(code(change(&mut w, Some("$x=2"), None)), Code::TooManyEnableAutoScaleRequests);
    w.pass_ms(1);
    assert_eq!(code(change(&mut w, None, None)), Code::InvalidAutoScalingSettings);
    // Once autoscale is enabled, a resize in progress does not block changes.
    scaled(&mut w, 3, DeallocationOption::Requeue, false).unwrap();
    assert_eq!(pool(&w).allocation, AllocationState::Resizing);
    change(&mut w, Some("$x=2"), None).unwrap();
    let scaling = w.cluster.pool_scaling(key).unwrap();
    assert_eq!(
        scaling.settings,
        Some(AutoScale { formula: "$x=2".to_owned(), interval_ms: 60 * MINUTE })
    );
    assert_eq!(
        code(w.resize("p", 0, DeallocationOption::Requeue)),
        Code::OperationInvalidForCurrentState
    );
    // After disabling, the targets stay, the resize continues, and a later formula does not inherit
    // the old interval.
    disable(&mut w).unwrap();
    disable(&mut w).unwrap();
    assert_eq!(
        (pool(&w).spec.target_dedicated, pool(&w).allocation),
        (3, AllocationState::Resizing)
    );
    w.grant(key, host, true);
    w.grant(key, host, true);
    w.pass_ms(MINUTE);
    change(&mut w, Some("$x=3"), None).unwrap();
    let scaling = w.cluster.pool_scaling(key).unwrap();
    assert_eq!(scaling.settings.as_ref().unwrap().interval_ms, 15 * MINUTE);
    assert_eq!(scaling.last_run, None);
    assert_eq!(w.reload().digest(), w.cluster.digest());
}

#[test]
fn spec_a_a_run_resizes_only_for_news() {
    let mut w = World::new();
    w.ok(scaled_spec(5));
    let key = w.pool_key("p");
    let host = w.host("h", 8);
    let run = |w: &mut World, dedicated, error| {
        w.pass_ms(5 * MINUTE);
        scaled(w, dedicated, DeallocationOption::Requeue, error).unwrap();
        (pool(w).spec.target_dedicated, pool(w).allocation)
    };
    assert_eq!(run(&mut w, 0, false), (0, AllocationState::Steady));
    assert_eq!(
        run(&mut w, 2, true),
        (0, AllocationState::Steady),
        "a run that failed changes nothing"
    );
    assert!(w.cluster.pool_scaling(key).unwrap().last_run.as_ref().unwrap().error.is_some());
    assert_eq!(run(&mut w, 2, false), (2, AllocationState::Resizing), "and the next one happens");
    assert_eq!(pool(&w).spec.resize_timeout, Span::from_secs(900));
    w.grant(key, host, true);
    // The next evaluation retries a resize that missed its target.
    let errors =
        vec![ResizeError { code: "x".to_owned(), message: String::new(), values: Vec::new() }];
    w.ok(Action::PoolSettled { pool: key, errors });
    assert_eq!(run(&mut w, 2, false), (2, AllocationState::Resizing));
    assert!(pool(&w).resize_errors.is_empty());
    let before = pool(&w).clone();
    assert_eq!(run(&mut w, 2, false), (2, AllocationState::Resizing));
    assert_eq!(*pool(&w), before, "the same again leaves the resize alone");
    w.grant(key, host, true);
    assert_eq!(pool(&w).allocation, AllocationState::Steady);
    // A result computed from an older revision of the settings is rejected.
    w.pass_ms(5 * MINUTE);
    let old = Action::PoolScaled {
        pool: key,
        revision: 0,
        run: Box::new(ScalingRun { at: w.now, results: String::new(), error: None }),
        targets: Targets::default(),
        option: DeallocationOption::Requeue,
    };
    assert_eq!(code(w.act(old)), Code::Fenced);
}

#[test]
fn spec_a_a_node_that_waits_for_its_tasks_can_be_wanted_again() {
    let mut w = World::new();
    let key = w.pool("p", 2, 1);
    let node = w.nodes("p")[0];
    w.job("j", "p");
    let task = w.task("j", "a");
    w.run(node, task);
    change(&mut w, Some("$x=1"), Some(5)).unwrap();
    w.pass_ms(5_000);
    scaled(&mut w, 1, DeallocationOption::TaskCompletion, false).unwrap();
    w.ok(Action::NodeRevoke { node, option: DeallocationOption::TaskCompletion });
    assert_eq!(w.cluster.nodes_leaving(key, true), 1);
    w.pass_ms(5 * MINUTE);
    scaled(&mut w, 2, DeallocationOption::TaskCompletion, false).unwrap();
    assert_eq!(w.cluster.nodes_leaving(key, true), 0);
    assert_eq!(pool(&w).allocation, AllocationState::Steady, "both are there");
    assert_eq!(w.record(task).place, TaskPlace::Running { node });
}

fn sample(w: &mut World) -> PoolCounts {
    let mut sums = TaskSums::default();
    assert_eq!(w.cluster.count_tasks(None, &mut sums), None);
    let samples = w.cluster.count_pools(&sums);
    let counts = samples[0].1;
    w.ok(Action::PoolsSampled { samples });
    counts
}

#[test]
fn spec_a_samples_count_what_a_pool_has_to_do() {
    let mut w = World::new();
    let key = w.pool("p", 2, 3);
    let node = w.nodes("p")[0];
    w.job("j", "p");
    let tasks = w.tasks("j", 5);
    w.job("elsewhere", "q");
    w.tasks("elsewhere", 3);
    let attempt = w.run(node, tasks[0]);
    w.run(node, tasks[1]);
    w.exit(node, attempt, 0);
    let counts = sample(&mut w);
    let expected = PoolCounts {
        active: 3,
        running: 1,
        succeeded: 1,
        slots_per_node: 3,
        dedicated: 2,
        usable: 2,
        ..PoolCounts::default()
    };
    assert_eq!(counts, expected);
    let history = w.cluster.pool_history(key);
    let values =
        |variable| history.of(variable).into_iter().map(|(_, value)| value).collect::<Vec<_>>();
    assert_eq!(values(SampledMetric::PendingTasks), [4.0]);
    assert_eq!(values(SampledMetric::CpuPercent), [0.0; 0]);
    w.disable("j", DisableTasks::Wait).unwrap();
    w.pass_ms(30_000);
    assert_eq!(sample(&mut w).active, 0, "tasks of a disabled job wait for it");
}

/// Samples as the leader does for this many half minutes, and returns the number of commands.
fn sample_for(w: &mut World, half_minutes: usize) -> usize {
    let mut count = 0;
    for _ in 0..half_minutes {
        w.pass_ms(30_000);
        let mut sums = TaskSums::default();
        w.cluster.count_tasks(None, &mut sums);
        for action in sample_commands(&w.cluster, &sums, None) {
            w.ok(action);
            count += 1;
        }
    }
    count
}

#[test]
fn an_unchanged_pool_without_a_formula_stores_no_samples_and_still_has_its_history() {
    let mut w = World::new();
    w.ok(Action::PoolAdd { spec: Box::new(pool_spec("p", 0, 1)) });
    let key = w.pool_key("p");
    let last_hour = |w: &World| {
        let samples = w.cluster.pool_history_until(key, w.now).0;
        let recent = samples.iter().filter(|(at, _)| w.now.since_ms(*at) < 60 * MINUTE);
        Vec::from_iter(recent.map(|(_, counts)| counts.active))
    };

    assert_eq!(sample_for(&mut w, 600), 1);
    assert_eq!(last_hour(&w), [0; 120]);

    // A change drops old samples, but not the one that is repeated up to it.
    w.pass_ms(30_000);
    w.ok(Action::PoolsSampled {
        samples: vec![(key, PoolCounts { active: 7, ..PoolCounts::default() })],
    });
    assert_eq!(sample_for(&mut w, 1), 1);
    let expected = [&[0; 118][..], &[7, 0]].concat();
    assert_eq!(last_hour(&w), expected);

    change(&mut w, Some("$TargetDedicatedNodes=0"), None).unwrap();
    assert_eq!(last_hour(&w), expected, "a new formula sees no gap");
    assert_eq!(sample_for(&mut w, 10), 10);
}

#[test]
fn running_tasks_are_not_filled_in_over_an_outage() {
    let mut w = World::new();
    w.pool("p", 1, 1);
    w.job("j", "p");
    let task = w.task("j", "t");
    w.run(w.nodes("p")[0], task);
    assert_eq!(sample_for(&mut w, 4), 4);

    w.pass_ms(10 * MINUTE);
    assert_eq!(sample_for(&mut w, 1), 1);
    let history = w.cluster.pool_history_until(w.pool_key("p"), w.now).0;
    assert_eq!(Vec::from_iter(history.iter().map(|(_, counts)| counts.running)), [1; 5]);
}

#[test]
fn spec_a_the_history_is_bounded_and_goes_with_the_pool() {
    let mut w = World::new();
    w.ok(scaled_spec(5));
    let key = w.pool_key("p");
    let span = |w: &World| {
        let history = w.cluster.pool_history(key).0;
        let first = history[0].0;
        let last = history[history.len() - 1].0;
        assert!(history.iter().all(|(at, _)| at.0.is_multiple_of(30_000)));
        (history.len(), last.since_ms(first) / MINUTE / 60)
    };
    let counts = vec![(key, PoolCounts::default())];
    let pass = |w: &mut World, hours: u64| {
        for _ in 0..hours * 120 {
            w.pass_ms(30_000);
            w.ok(Action::PoolsSampled { samples: counts.clone() });
            // A second sample in the same half minute is ignored.
            w.ok(Action::PoolsSampled { samples: counts.clone() });
        }
    };
    pass(&mut w, 26);
    let (count, hours) = span(&w);
    assert!((2_880..=2_940).contains(&count) && hours == 24, "{count} samples of {hours} hours");
    disable(&mut w).unwrap();
    pass(&mut w, 14);
    let (count, hours) = span(&w);
    assert!((120..=180).contains(&count) && hours == 1, "{count} samples of {hours} hours");
    assert_eq!(w.reload().digest(), w.cluster.digest());
    w.ok(Action::PoolDelete { pool: pool_id("p"), condition: Precondition::default() });
    assert!(w.cluster.pool(key).is_none());
    let is_left = |row: &Vec<u8>| {
        let (_, table, _) = keys::split(row).unwrap();
        matches!(table, StoreTable::Pool | StoreTable::PoolScaling | StoreTable::PoolSamples)
    };
    assert!(!w.rows.keys().any(is_left));
}
