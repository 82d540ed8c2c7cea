//! Takes prefetched tasks back from nodes while tasks of higher priority wait.

use super::{DispatchDecision, Dispatcher, RECALL_MAX};
use crate::state::Cluster;
use std::collections::BTreeSet;

impl Dispatcher {
    /// Recalls prefetched tasks of lower priority, youngest first, to free `slots` slots.
    pub(super) fn recall(
        &mut self,
        cluster: &Cluster,
        priority: i16,
        slots: u64,
        decisions: &mut Vec<DispatchDecision>,
    ) {
        if self.lowest_prefetch_priority >= priority {
            return;
        }

        let mut lowest_priority = i16::MAX;
        let mut pending_recalls = BTreeSet::new();
        let mut missing_slots = slots;
        let mut recall_count = 0;

        for node in self.requested_slots.keys() {
            let mut attempts = Vec::new();
            let prefetched = cluster
                .attempts_on(*node)
                .filter(|assigned| !assigned.started && assigned.ending.is_none());
            for assigned in prefetched.collect::<Vec<_>>().into_iter().rev() {
                let job =
                    cluster.task(assigned.attempt.task).and_then(|task| cluster.job(task.job));
                let Some(job) = job.filter(|job| job.spec.priority < priority) else { continue };

                if self.pending_recalls.contains(&assigned.attempt) {
                    pending_recalls.insert(assigned.attempt);
                    missing_slots = missing_slots.saturating_sub(u64::from(assigned.slots));
                } else if missing_slots > 0 && recall_count < RECALL_MAX {
                    missing_slots = missing_slots.saturating_sub(u64::from(assigned.slots));
                    recall_count += 1;
                    pending_recalls.insert(assigned.attempt);
                    attempts.push(assigned.attempt);
                } else {
                    lowest_priority = lowest_priority.min(job.spec.priority);
                }
            }

            if !attempts.is_empty() {
                decisions.push(DispatchDecision::Recall { node: *node, attempts });
            }
        }

        self.pending_recalls = pending_recalls;

        // Tasks in flight are not on their nodes yet; the next step considers them.
        let in_flight_priorities = self
            .in_flight_tasks
            .values()
            .filter_map(|assignment| cluster.job(assignment.job))
            .map(|job| job.spec.priority);
        self.lowest_prefetch_priority =
            in_flight_priorities.min().unwrap_or(i16::MAX).min(lowest_priority);
    }
}
