//! Waking an empty autoscaled pool, and a node under a core quota.

use super::{check, is_raised, new_name};
use lote_core::autoscale::Targets;
use lote_core::state::autoscale::{FIRST_RUN_DELAY_MS, INTERVAL_MIN_MS, ScalingRun};
use lote_core::state::per_machine_pools::SLOTS_MAX;
use lote_core::state::testing::*;
use lote_core::state::{Action, RefusalCode};
use lote_types::model::{DeallocationOption, Resources};
use lote_types::spec::{AutoScale, PoolSpec};

/// After the raise, a run before its time gives an empty pool nodes and starts a new interval.
pub fn waking(w: &mut World) {
    let id = new_name(w);
    let settings = AutoScale { formula: "x=1".to_owned(), interval_ms: INTERVAL_MIN_MS };
    let pool = w.pool_with(PoolSpec { auto_scale: Some(settings), ..pool_spec(&id, 0, 1) });
    let revision = w.cluster.pool_scaling(pool).unwrap().revision;

    // The first regular run leaves the pool empty.
    w.pass_ms(FIRST_RUN_DELAY_MS);
    let run = Box::new(ScalingRun { at: w.now, results: "x=1".to_owned(), error: None });
    let option = DeallocationOption::Requeue;
    w.ok(Action::PoolScaled {
        pool,
        revision,
        run: run.clone(),
        targets: Targets::default(),
        option,
    });

    w.pass_ms(10_000);
    let targets = Targets { dedicated: 2, low_priority: 1 };
    let wake = |revision| Action::PoolWoken { pool, revision, run: run.clone(), targets, option };
    if !is_raised(w) {
        w.act(wake(revision)).unwrap_err();
        return;
    }

    assert_eq!(code(w.act(wake(revision + 1))), RefusalCode::Fenced);
    w.ok(wake(revision));
    assert_eq!(w.pool_record(&id).spec.target_dedicated, 2);
    let due = w.cluster.pool_scaling(pool).unwrap().due();
    assert_eq!(due, Some(w.now.plus_ms(INTERVAL_MIN_MS - FIRST_RUN_DELAY_MS)));

    assert_eq!(code(w.act(wake(revision))), RefusalCode::Fenced, "the pool is awake");
}

/// A node grows with its machine only while its account has no quota.
pub fn growth_under_quota(w: &mut World) {
    let host = w.host("growing", 2);
    let spec = PoolSpec { follows_machines: true, ..pool_spec("machines", 0, SLOTS_MAX) };
    let pool = w.pool_with(spec);
    let node = w.grant(pool, host, true);
    w.ready(node);

    for (quota, cores, slots) in [(Some(8), 12, 2), (None, 16, 16)] {
        w.ok(Action::CoreQuotaSet { cores: quota });
        w.machine("growing", Resources { cores, memory_mib: 8_192, gpus: 0 });
        assert_eq!(w.node(node).slots, slots);
        check(w);
    }
}
