//! The history for the log `version-18/new`: the raise to version 18, and the samples of pools
//! without a formula.

use lote_core::state::cluster_version::{OLDEST, SupportedVersions, VersionSupportReport};
use lote_core::state::invariants::InvariantChecker;
use lote_core::state::pools::autoscale::{PoolCounts, ScalingChange};
use lote_core::state::testing::*;
use lote_core::state::{Action, ClusterVersion, Precondition};

const HOUR_MS: u64 = 3_600_000;

pub fn history() -> World {
    let mut w = World::unsaid();
    w.ok(Action::VersionRaise { to: ClusterVersion::V17, witnesses: Vec::new() });

    for part in [before_the_raise, raise, idle_pool, new_formula, tasks] {
        w.pass_ms(1_000);
        w.take_events();
        part(&mut w);

        InvariantChecker::every_step().check(&w.cluster).unwrap();
        assert_eq!(w.reload().digest(), w.cluster.digest());
    }
    w
}

/// Version 17 drops an old sample, and leaves the gap before a formula open.
fn before_the_raise(w: &mut World) {
    sample_hours_apart(w, "early");
    assert_eq!(count_samples(w, "early"), 1);

    w.pass_ms(HOUR_MS);
    set_formula(w, "early");
    assert_eq!(count_samples(w, "early"), 1);
}

fn raise(w: &mut World) {
    let supported = SupportedVersions { oldest: OLDEST, newest: ClusterVersion::V18 };
    let peers = w.cluster.coordinators().map(|member| member.peer.clone());
    let witnesses = peers.map(|peer| VersionSupportReport { peer, supported }).collect();
    w.ok(Action::VersionRaise { to: ClusterVersion::V18, witnesses });
}

/// The old sample stays, because it stands for the omitted ones.
fn idle_pool(w: &mut World) {
    sample_hours_apart(w, "idle");
    assert_eq!(count_samples(w, "idle"), 2);
}

/// The omitted samples are stored.
fn new_formula(w: &mut World) {
    sample_hours_apart(w, "scaled");
    w.pass_ms(HOUR_MS / 2);
    set_formula(w, "scaled");
    assert!(count_samples(w, "scaled") > 120);
}

/// Every recorded log has to end with some tasks.
fn tasks(w: &mut World) {
    w.pool("plain", 1, 1);
    w.job("plain", "plain");
    for task in ["a", "b", "c", "d"] {
        w.task("plain", task);
    }
}

/// Creates a pool whose counts change once, after five hours.
fn sample_hours_apart(w: &mut World, pool: &str) {
    w.ok(Action::PoolAdd { spec: Box::new(pool_spec(pool, 0, 1)) });
    let sample = |w: &mut World, active| {
        let counts = PoolCounts { active, ..PoolCounts::default() };
        w.ok(Action::PoolsSampled { samples: vec![(w.pool_key(pool), counts)] });
    };

    sample(w, 0);
    w.pass_ms(5 * HOUR_MS);
    sample(w, 7);
}

fn set_formula(w: &mut World, pool: &str) {
    let formula = Some("$TargetDedicatedNodes=0".to_owned());
    w.ok(Action::PoolAutoScale {
        pool: pool_id(pool),
        condition: Precondition::default(),
        change: Some(Box::new(ScalingChange { formula, interval_ms: None })),
    });
}

fn count_samples(w: &World, pool: &str) -> usize {
    w.cluster.pool_history(w.pool_key(pool)).0.len()
}
