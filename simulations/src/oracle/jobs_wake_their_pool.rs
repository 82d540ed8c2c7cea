//! Checks that a ready job does not wait for the next regular run of an empty pool's formula, which
//! may be five minutes away. Time counts only after the faults have stopped.

use lote_core::autoscale::SAMPLE_INTERVAL_MS;
use lote_core::state::Cluster;
use lote_types::model::PoolKey;
use std::collections::BTreeMap;

/// The leader tries once for each sample, and the last outage may cost it one try.
const DELAY_MAX_MS: u64 = 2 * SAMPLE_INTERVAL_MS;

#[derive(Debug, Default)]
pub struct WakeChecker {
    /// Since when each pool has had a ready job without asking for a node.
    asleep_since_ms: BTreeMap<PoolKey, u64>,
}

impl WakeChecker {
    pub fn check(&mut self, now_ms: u64, cluster: &Cluster) -> Result<(), String> {
        for pool in cluster.all_pools() {
            let has_work = cluster.pool_ready(pool.key).is_some_and(|ready| !ready.is_empty());
            if !has_work || pool.spec.target_dedicated > 0 {
                self.asleep_since_ms.remove(&pool.key);
                continue;
            }

            let waited_ms = now_ms - *self.asleep_since_ms.entry(pool.key).or_insert(now_ms);
            if waited_ms > DELAY_MAX_MS {
                return Err(format!(
                    "pool `{}` has had a ready job for {waited_ms} ms, but asks for no node",
                    pool.id
                ));
            }
        }
        Ok(())
    }
}
