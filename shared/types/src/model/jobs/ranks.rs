//! Divides the ranks of an MPI job among machines, in parts that need not be equal.

use crate::model::resources::Resources;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;

/// Says that a task consists of equal ranks, which may run on different machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Ranks {
    pub count: u32,
    pub machines_max: u16,
    /// Whether each machine gets all of the requested memory, as with `--mem`, instead of its
    /// ranks' share.
    pub is_memory_per_machine: bool,
}

impl Ranks {
    /// Whether there are several ranks, and each gets whole cores and GPUs.
    pub fn can_divide(self, whole: &Resources) -> bool {
        (2..=whole.cores).contains(&self.count)
            && whole.cores.is_multiple_of(self.count)
            && whole.gpus.is_multiple_of(self.count)
    }

    /// The resources for `ranks` ranks on one machine, if all ranks together need `whole` there.
    pub fn part(self, whole: &Resources, ranks: u32) -> Resources {
        let count = self.count.max(1);
        let memory_share = whole.memory_mib.saturating_mul(ranks.into()).div_ceil(count.into());
        Resources {
            cores: (whole.cores / count).saturating_mul(ranks),
            memory_mib: if self.is_memory_per_machine { whole.memory_mib } else { memory_share },
            gpus: (whole.gpus / count).saturating_mul(ranks),
        }
    }

    /// The largest number of ranks that `fits` accepts. It must accept all smaller numbers too.
    pub fn most(self, fits: impl Fn(u32) -> bool) -> u32 {
        // Most machines of a busy cluster have no room at all.
        if !fits(1) {
            return 0;
        }

        let mut low = 1;
        let mut high = self.count;
        while low < high {
            let middle = high - (high - low) / 2;
            if fits(middle) {
                low = middle;
            } else {
                high = middle - 1;
            }
        }
        low
    }

    /// Places the ranks on the fewest machines, given how many each has room for. The last part
    /// goes where it fits best.
    pub fn divide<M>(self, capacities: impl Iterator<Item = (M, u32)>) -> Option<Vec<(M, u32)>> {
        let mut capacities: Vec<(M, u32)> =
            capacities.filter(|(_, capacity)| *capacity > 0).collect();
        let mut parts = Vec::new();
        let mut remaining = self.count;

        while remaining > 0 && parts.len() < self.machines_max.into() {
            let (best, _) = capacities
                .iter()
                .enumerate()
                .min_by_key(|(_, (_, capacity))| (Reverse(remaining.min(*capacity)), *capacity))?;
            let (machine, capacity) = capacities.remove(best);
            parts.push((machine, capacity.min(remaining)));
            remaining = remaining.saturating_sub(capacity);
        }

        (remaining == 0).then_some(parts)
    }

    /// The fewest of these machines that hold all ranks; `None` if they cannot.
    pub fn machines_needed(
        self,
        whole: &Resources,
        machines: impl Iterator<Item = Resources>,
    ) -> Option<u16> {
        let capacities = machines
            .map(|resources| ((), self.most(|ranks| self.part(whole, ranks).fit_in(&resources))));
        self.divide(capacities)?.len().try_into().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ranks(count: u32) -> Ranks {
        Ranks { count, machines_max: 3, is_memory_per_machine: false }
    }

    #[test]
    fn ranks_go_to_the_fewest_machines() {
        for (count, capacities, expected) in [
            (8, vec![5, 5, 5], Some(vec![(0, 5), (1, 3)])),
            (18, vec![2, 8, 8], Some(vec![(1, 8), (2, 8), (0, 2)])),
            (10, vec![8, 7, 2], Some(vec![(0, 8), (2, 2)])),
            (4, vec![3, 4, 0], Some(vec![(1, 4)])),
            (4, vec![2, 1, 0], None),
            (4, vec![1, 1, 1, 1], None),
        ] {
            assert_eq!(
                ranks(count).divide(capacities.into_iter().enumerate()),
                expected,
                "{count}"
            );
        }
    }

    #[test]
    fn memory_is_for_each_rank_or_for_each_machine() {
        let whole = Resources { cores: 8, memory_mib: 400, gpus: 4 };
        assert_eq!(ranks(4).part(&whole, 3), Resources { cores: 6, memory_mib: 300, gpus: 3 });
        assert_eq!(
            Ranks { is_memory_per_machine: true, ..ranks(4) }.part(&whole, 3).memory_mib,
            400
        );
    }
}
