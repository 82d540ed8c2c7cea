//! Samples pools and evaluates their autoscale formulas when [`Scaling`] says that they are due,
//! and proposes the results.

use crate::clock;
use crate::engine::{Engine, Unavailable};
use lote_core::leader::scaling::{LOOK_EVERY_MS, Scaling, counted};
use lote_core::state::autoscale::TaskSums;
use lote_core::state::keys::CLUSTER;
use lote_types::model::PoolKey;
use std::time::Duration;
use tokio::sync::watch;

/// Samples and autoscales the pools until `stop` changes.
pub async fn run(engine: Engine, mut stop: watch::Receiver<bool>) {
    let mut scaling = Scaling::default();
    loop {
        tokio::select! {
            _ = stop.changed() => return,
            () = tokio::time::sleep(Duration::from_millis(LOOK_EVERY_MS)) => {}
        }

        if let Err(error) = look(&engine, &mut scaling).await {
            tracing::debug!(
                %error,
                "could not record task counts or autoscale results of pools; the next round continues"
            );
        }
    }
}

async fn look(engine: &Engine, scaling: &mut Scaling) -> Result<(), Unavailable> {
    let mut due = engine.read(|cluster| scaling.look(clock::wall(), cluster));
    if due.count_all {
        // If the sample is not recorded, the history has a gap, which formulas can detect.
        count(engine, None).await?;
    }

    if !due.uncounted.is_empty() {
        for pool in due.uncounted {
            count(engine, Some(pool)).await?;
        }
        due = engine.read(|cluster| scaling.look(clock::wall(), cluster));
    }

    for evaluation in due.formulas {
        let pool = evaluation.pool;
        // Evaluation can be slow and must not block other async tasks.
        let run = tokio::task::spawn_blocking(move || evaluation.run()).await;
        let Ok(Some(action)) = run else {
            tracing::error!(%pool, "the pool's formula cannot be evaluated; its targets stay as they are");
            continue;
        };

        if let Err(refusal) = engine.propose(CLUSTER, action).await? {
            tracing::debug!(%refusal, %pool, "the cluster rejected the result of a pool's autoscale formula");
        }
    }
    Ok(())
}

/// Counts tasks in batches, yielding between batches, then proposes a sample of all pools, or of
/// the pool `only`.
async fn count(engine: &Engine, only: Option<PoolKey>) -> Result<(), Unavailable> {
    let mut sums = TaskSums::default();
    let mut after = None;
    loop {
        after = engine.read(|cluster| cluster.count_tasks(after, &mut sums));
        if after.is_none() {
            break;
        }
        tokio::task::yield_now().await;
    }

    for action in engine.read(|cluster| counted(cluster, &sums, only)) {
        let _ = engine.propose(CLUSTER, action).await?;
    }
    Ok(())
}
