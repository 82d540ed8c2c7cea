//! Samples pools and evaluates their autoscale formulas when [`AutoscalePoller`] says that they are
//! due, and proposes the results.

use crate::clock;
use crate::engine::{Engine, Unavailable};
use lote_core::leader::scaling::{
    AutoscalePoller, POLL_INTERVAL_MS, WakeAttempt, sample_commands, wake_attempts,
};
use lote_core::state::Action;
use lote_core::state::persistence::keys::CLUSTER;
use lote_core::state::pools::autoscale::TaskSums;
use lote_types::model::PoolKey;
use std::time::Duration;
use tokio::sync::watch;

/// Samples and autoscales the pools until `stop` changes.
pub async fn run(engine: Engine, mut stop: watch::Receiver<bool>) {
    let mut scaling = AutoscalePoller::default();
    loop {
        tokio::select! {
            _ = stop.changed() => return,
            () = clock::next_tick(Duration::from_millis(POLL_INTERVAL_MS)) => {}
        }

        if let Err(error) = run_round(&engine, &mut scaling).await {
            tracing::debug!(
                %error,
                "could not record task counts or autoscale results of pools; \
                 the next round continues"
            );
        }
    }
}

async fn run_round(engine: &Engine, scaling: &mut AutoscalePoller) -> Result<(), Unavailable> {
    let mut due = engine.read(|cluster| scaling.poll(engine.now(), cluster));
    if due.count_all {
        // If the sample is not recorded, the history has a gap, which formulas can detect.
        sample_pools(engine, None).await?;
    }

    if !due.uncounted.is_empty() {
        for pool in due.uncounted {
            sample_pools(engine, Some(pool)).await?;
        }
        due = engine.read(|cluster| scaling.poll(engine.now(), cluster));
    }

    for evaluation in due.formulas {
        let pool = evaluation.pool;
        // Evaluation can be slow and must not block other async tasks.
        let result = tokio::task::spawn_blocking(move || evaluation.run()).await;
        let Ok(Some(action)) = result else {
            let _span = super::pool_actor::pool_span(engine, pool).entered();
            tracing::error!(
                %pool,
                "could not evaluate the pool's autoscale formula; its targets are unchanged"
            );
            continue;
        };

        propose_result(engine, action).await?;
    }

    let pools = engine.read(|cluster| scaling.pools_to_wake(cluster));
    if !pools.is_empty() {
        wake_pools(engine, &pools).await?;
    }
    Ok(())
}

/// Runs the formulas of empty pools before their time.
async fn wake_pools(engine: &Engine, pools: &[PoolKey]) -> Result<(), Unavailable> {
    let sums = count_tasks(engine).await;
    let attempts = engine.read(|cluster| wake_attempts(engine.now(), cluster, &sums, pools));

    let evaluate = move || Vec::from_iter(attempts.iter().filter_map(WakeAttempt::run));
    // A formula that cannot be evaluated is reported at its regular run.
    for action in tokio::task::spawn_blocking(evaluate).await.unwrap_or_default() {
        propose_result(engine, action).await?;
    }
    Ok(())
}

async fn propose_result(engine: &Engine, action: Action) -> Result<(), Unavailable> {
    if let Err(refusal) = engine.propose(CLUSTER, action).await? {
        tracing::debug!(%refusal, "the cluster rejected the result of a pool's autoscale formula");
    }
    Ok(())
}

/// Proposes a sample of all pools, or of the pool `only`.
async fn sample_pools(engine: &Engine, only: Option<PoolKey>) -> Result<(), Unavailable> {
    let sums = count_tasks(engine).await;
    for action in engine.read(|cluster| sample_commands(cluster, &sums, only)) {
        let _ = engine.propose(CLUSTER, action).await?;
    }
    Ok(())
}

/// Counts the tasks of all pools in batches, and yields between batches.
async fn count_tasks(engine: &Engine) -> TaskSums {
    let mut sums = TaskSums::default();
    let mut cursor = None;
    loop {
        cursor = engine.read(|cluster| cluster.count_tasks(cursor, &mut sums));
        if cursor.is_none() {
            return sums;
        }
        tokio::task::yield_now().await;
    }
}
