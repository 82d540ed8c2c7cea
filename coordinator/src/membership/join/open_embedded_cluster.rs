//! Prepares the state of an embedded cluster (one started by `lote up`) so that other machines can
//! join (`--allow-join`).
//!
//! The steps run at every start, before the join port answers. Each can be repeated, so the next
//! start completes an interrupted one.

use crate::engine::Engine;
use crate::membership::members::{Error, propose_with_retry};
use lote_core::state::pools::per_machine_pools::FIRST_POOL;
use lote_core::state::{Action, AdmissionRequest, ClusterSettings};

/// Returns the workers started by `lote up` that are not yet recorded as trusted or distrusted;
/// call this before admitting them. Omits the other workers, so that a restart does not undo
/// `lote host distrust`.
pub fn workers_without_trust_decision(
    engine: &Engine,
    own_workers: &[AdmissionRequest],
) -> Vec<String> {
    engine.read(|cluster| {
        let peers = own_workers.iter().map(|worker| worker.peer.clone());
        peers
            .filter(|peer| cluster.settings().is_none() || cluster.member(peer).is_none())
            .collect()
    })
}

/// Keeps the workers started by `lote up` trusted. With `settings`, also lets other machines join,
/// and extends the first pool to those machines.
pub async fn prepare(
    engine: &Engine,
    undecided: Vec<String>,
    settings: Option<&ClusterSettings>,
) -> Result<(), Error> {
    let was_joinable = engine.read(|cluster| cluster.settings().is_some());
    if was_joinable || settings.is_some() {
        // Once other machines can join, only workers that are marked as trusted can authenticate
        // their local users.
        for peer in undecided {
            propose_with_retry(engine, Action::HostTrust { peer, is_trusted: true }).await??;
        }
    }

    let Some(settings) = settings else { return Ok(()) };
    spread_first_pool(engine).await?;
    if !was_joinable {
        propose_with_retry(engine, Action::ClusterInit { settings: Box::new(settings.clone()) })
            .await??;
    }
    Ok(())
}

async fn spread_first_pool(engine: &Engine) -> Result<(), Error> {
    let first_pool = engine.read(|cluster| {
        let pool =
            cluster.pools(cluster.operator()?, None).find(|pool| pool.id.as_str() == FIRST_POOL)?;
        (!pool.spec.follows_machines).then(|| (pool.account, pool.id.clone()))
    });
    if let Some((account, pool)) = first_pool
        && let Err(refusal) = engine.propose(account, Action::PoolSpread { pool }).await?
    {
        tracing::info!(
            reason = ?refusal.reason(),
            "could not extend the pool `{FIRST_POOL}` to newly joined machines; the pool keeps its \
             current size"
        );
    }
    Ok(())
}
