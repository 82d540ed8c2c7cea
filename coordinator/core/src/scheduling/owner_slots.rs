//! Divides a node's slots among the users whose successors wait there.
//!
//! A node starts its queued tasks without asking the leader. If one user's tasks turn out long,
//! they would collect every slot. So each launch states how many slots its owner may fill. The
//! order has dealt the node's tasks by fair share, so the numbers follow each user's part
//! of these tasks.

use crate::state::Cluster;
use crate::state::people::Person;
use lote_types::model::NodeKey;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// One user's tasks on a node.
#[derive(Debug, Clone, Copy, Default)]
struct OwnerLoad {
    slots: u32,
    /// Whether the user has tasks that wait, on the node or in the pool's queue.
    is_waiting: bool,
}

/// Returns the slots of each user who has tasks on the node, and waits for more slots. Empty unless
/// the node has successors, and several users compete for its slots.
pub(super) fn owner_slots(cluster: &Cluster, node: NodeKey) -> BTreeMap<&Person, u16> {
    let Some(node) = cluster.dispatch_node(node) else { return BTreeMap::new() };
    let record = node.record;
    let has_successors = node.load.slots() > u32::from(record.slots)
        && cluster.pool(record.pool).is_some_and(|pool| pool.spec.follows_machines);
    if !has_successors {
        return BTreeMap::new();
    }

    let mut loads = BTreeMap::<&Person, OwnerLoad>::new();
    for run in cluster.attempts_on(record.key).filter(|run| run.slots > 0) {
        let load = loads.entry(cluster.person(run.job)).or_default();
        load.slots += u32::from(run.slots);
        load.is_waiting |= !run.started;
    }
    for (person, _) in cluster.pool_ready(record.pool).iter().flat_map(|view| view.people()) {
        loads.entry(person).and_modify(|load| load.is_waiting = true);
    }

    let held_by_others: u32 =
        loads.values().filter(|load| !load.is_waiting).map(|load| load.slots).sum();
    loads.retain(|_, load| load.is_waiting);
    if loads.len() < 2 {
        return BTreeMap::new();
    }

    let weights: Vec<u32> = loads.values().map(|load| load.slots).collect();
    let parts = apportion(u32::from(record.slots).saturating_sub(held_by_others), &weights);
    loads.into_keys().zip(parts).collect()
}

/// Divides `slots` in proportion to positive `weights`, by the largest remainders. Each part is at
/// least 1, so the parts may add up to more than `slots`.
fn apportion(slots: u32, weights: &[u32]) -> Vec<u16> {
    let total: u32 = weights.iter().sum();
    let mut parts: Vec<u32> = weights.iter().map(|weight| slots * weight / total).collect();

    let left_over = slots - parts.iter().sum::<u32>();
    let mut by_remainder: Vec<usize> = (0..weights.len()).collect();
    by_remainder.sort_by_key(|index| Reverse(slots * weights[*index] % total));
    for index in by_remainder.into_iter().take(left_over as usize) {
        parts[index] += 1;
    }

    parts.into_iter().map(|part| u16::try_from(part.max(1)).unwrap_or(u16::MAX)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_divided_by_the_largest_remainders_and_each_user_gets_one() {
        for (slots, weights, expected) in [
            (8, &[30, 30][..], &[4, 4][..]),
            (8, &[29, 31], &[4, 4]),
            (8, &[10, 30], &[2, 6]),
            (8, &[10, 11, 12], &[2, 3, 3]),
            (8, &[1, 99], &[1, 8]),
            (0, &[5, 5], &[1, 1]),
        ] {
            assert_eq!(apportion(slots, weights), expected, "{slots} slots, {weights:?}");
        }
    }
}
