//! Checks fair share: users with equal demand get equal shares, and no slot stays empty while a
//! waiting task could use it.

use lote_core::state::Cluster;
use std::collections::BTreeMap;

/// Maximum difference between users' shares, in per cent.
const PER_CENT_MAX: u64 = 5;
/// How long a slot may be empty while a task waits.
const EMPTY_MAX_MS: u64 = 300_000;

#[derive(Debug, Default)]
pub struct Shares {
    /// The slot-milliseconds that each owner's tasks have used.
    got_ms: BTreeMap<String, u64>,
    looked_at_ms: u64,
    empty_since_ms: Option<u64>,
}

impl Shares {
    pub fn look(&mut self, at_ms: u64, cluster: &Cluster) -> Result<(), String> {
        let passed_ms = at_ms.saturating_sub(std::mem::replace(&mut self.looked_at_ms, at_ms));
        for job in cluster.all_jobs() {
            if let Some(owner) = cluster.owner(job.key) {
                let got_ms = self.got_ms.entry(owner.to_owned()).or_default();
                *got_ms += job.counts.running_slots * passed_ms;
            }
        }

        let waits = cluster.all_pools().any(|pool| {
            let has_room = |node| {
                cluster.node_accepts(node) && {
                    let slots = cluster.node(node).map_or(0, |node| u32::from(node.slots));
                    cluster.node_load(node).slots() < slots
                }
            };
            let ready = cluster.pool_ready(pool.key).filter(|view| !view.is_empty());
            ready.is_some_and(|view| view.nodes().any(has_room))
        });
        if !waits {
            self.empty_since_ms = None;
            return Ok(());
        }

        let since_ms = *self.empty_since_ms.get_or_insert(at_ms);
        if at_ms - since_ms > EMPTY_MAX_MS {
            Err(format!("a slot is empty since {since_ms} ms while tasks wait"))
        } else {
            Ok(())
        }
    }

    pub fn check(&self) -> Result<(), String> {
        let least = self.got_ms.values().min();
        let most = self.got_ms.values().max();
        let (least, most) = least.zip(most).ok_or("no owner of a job got a slot")?;
        if (most - least) * 100 > most * PER_CENT_MAX {
            Err(format!("the shares differ by more than {PER_CENT_MAX} %: {:?}", self.got_ms))
        } else {
            Ok(())
        }
    }
}
