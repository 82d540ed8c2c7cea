//! Takes prefetched tasks back from nodes while tasks of higher priority wait.

use super::{Decision, Dispatcher, RECALL_MAX};
use crate::state::Cluster;
use std::collections::BTreeSet;

impl Dispatcher {
    /// Recalls prefetched tasks of lower priority, youngest first, to free `slots` slots.
    pub(super) fn recall(
        &mut self,
        cluster: &Cluster,
        priority: i16,
        slots: u64,
        decisions: &mut Vec<Decision>,
    ) {
        if self.lowest_given >= priority {
            return;
        }

        let mut lowest = i16::MAX;
        let mut still_out = BTreeSet::new();
        let mut wanted = slots;
        let mut count = 0;

        for node in self.asks.keys() {
            let mut attempts = Vec::new();
            let prefetched =
                cluster.attempts_on(*node).filter(|held| !held.started && held.ending.is_none());
            for held in prefetched.collect::<Vec<_>>().into_iter().rev() {
                let job = cluster.task(held.attempt.task).and_then(|task| cluster.job(task.job));
                let Some(job) = job.filter(|job| job.spec.priority < priority) else { continue };

                if self.recalls.contains(&held.attempt) {
                    still_out.insert(held.attempt);
                    wanted = wanted.saturating_sub(u64::from(held.slots));
                } else if wanted > 0 && count < RECALL_MAX {
                    wanted = wanted.saturating_sub(u64::from(held.slots));
                    count += 1;
                    still_out.insert(held.attempt);
                    attempts.push(held.attempt);
                } else {
                    lowest = lowest.min(job.spec.priority);
                }
            }

            if !attempts.is_empty() {
                decisions.push(Decision::Recall { node: *node, attempts });
            }
        }

        self.recalls = still_out;

        // Tasks in flight are not on their nodes yet; the next step considers them.
        let flying = self
            .flights
            .values()
            .filter_map(|flight| cluster.job(flight.job))
            .map(|job| job.spec.priority);
        self.lowest_given = flying.min().unwrap_or(i16::MAX).min(lowest);
    }
}
