//! Checks fair share: users with equal demand get equal shares, and no slot stays empty while a
//! waiting task could use it.

use lote_core::state::Cluster;
use std::collections::BTreeMap;

/// Maximum difference between users' shares, in per cent.
const DIFFERENCE_PER_CENT_MAX: u64 = 5;
/// How long a slot may be empty while a task waits.
const EMPTY_MAX_MS: u64 = 300_000;

#[derive(Debug, Default)]
pub struct FairShareChecker {
    /// The slot-milliseconds that each owner's tasks have used.
    used_ms: BTreeMap<String, u64>,
    sampled_at_ms: u64,
    empty_since_ms: Option<u64>,
}

impl FairShareChecker {
    pub fn sample(&mut self, at_ms: u64, cluster: &Cluster) -> Result<(), String> {
        let elapsed_ms = at_ms.saturating_sub(std::mem::replace(&mut self.sampled_at_ms, at_ms));
        for job in cluster.all_jobs() {
            if let Some(owner) = cluster.owner(job.key) {
                let used_ms = self.used_ms.entry(owner.to_owned()).or_default();
                *used_ms += job.counts.running_slots * elapsed_ms;
            }
        }

        let has_unused_slot = cluster.all_pools().any(|pool| {
            let has_free_slot = |node| {
                cluster.node_accepts(node) && {
                    let slots = cluster.node(node).map_or(0, |node| u32::from(node.slots));
                    cluster.node_load(node).slots() < slots
                }
            };
            let ready = cluster.pool_ready(pool.key).filter(|view| !view.is_empty());
            ready.is_some_and(|view| view.nodes().any(has_free_slot))
        });
        if !has_unused_slot {
            self.empty_since_ms = None;
            return Ok(());
        }

        let since_ms = *self.empty_since_ms.get_or_insert(at_ms);
        if at_ms - since_ms > EMPTY_MAX_MS {
            Err(format!("a slot has been empty since {since_ms} ms although tasks are waiting"))
        } else {
            Ok(())
        }
    }

    pub fn check(&self) -> Result<(), String> {
        let smallest = self.used_ms.values().min();
        let largest = self.used_ms.values().max();
        let (smallest, largest) =
            smallest.zip(largest).ok_or("none of the jobs' owners got a slot")?;
        if (largest - smallest) * 100 > largest * DIFFERENCE_PER_CENT_MAX {
            Err(format!(
                "the users' shares differ by more than {DIFFERENCE_PER_CENT_MAX} %; usage in ms \
                 per user: {:?}",
                self.used_ms
            ))
        } else {
            Ok(())
        }
    }
}
