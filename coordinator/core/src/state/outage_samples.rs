//! Keeps the charts of usage and of pools from being filled in over an outage.
//!
//! Both store a sample only after a change, so a reader cannot tell a quiet hour from an outage.
//! But while a node is busy, the leader samples its pool every half minute. A longer pause between
//! two commands is then an outage, and the first command after it writes samples that say so. The
//! outage of an idle cluster leaves no trace.

use super::applying::apply_context::ApplyContext;
use super::cluster::Cluster;
use super::stored_formats::since;
use crate::autoscale::SAMPLE_INTERVAL_MS;
use lote_types::model::Timestamp;

/// A shorter pause may be a late sample, or an election.
const OUTAGE_MIN_MS: u64 = 3 * SAMPLE_INTERVAL_MS;
/// The number of accounts, and of pools, that get such samples. The command has its own work to do.
const SAMPLED_MAX: usize = 100;

impl Cluster {
    /// `previous` is the time of the command before this one.
    pub(super) fn sample_outage(&mut self, context: &mut ApplyContext, previous: Timestamp) {
        let is_outage = context.version >= since::OUTAGE_SAMPLES
            && context.now.since_ms(previous) > OUTAGE_MIN_MS
            && self.pools.values().any(|pool| pool.is_busy());

        if is_outage {
            self.usage.interrupt_samples(context, previous, SAMPLED_MAX);
            self.pools.interrupt_samples(context, previous, SAMPLED_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::leader::scaling::sample_commands;
    use crate::state::people::usage_samples::minute;
    use crate::state::pools::autoscale::TaskSums;
    use crate::state::testing::*;
    use lote_types::model::Resources;

    const MINUTE_MS: u64 = 60_000;

    fn sample(w: &mut World) {
        let mut sums = TaskSums::default();
        w.cluster.count_tasks(None, &mut sums);
        for action in sample_commands(&w.cluster, &sums, None) {
            w.ok(action);
        }
    }

    fn run_for_minutes(w: &mut World, minutes: u64) {
        for _ in 0..2 * minutes {
            w.pass_ms(MINUTE_MS / 2);
            sample(w);
        }
    }

    /// A pool whose only sample is from before the start of its task.
    fn with_running_task() -> World {
        let mut w = World::new();
        w.pool("p", 1, 1);
        sample(&mut w);
        w.job_of("anna", "j", 1, Resources::default());
        let task = w.task_named("j", "0").key;
        w.run(w.nodes("p")[0], task);
        w
    }

    #[test]
    fn usage_has_a_gap_for_an_outage_and_none_for_a_long_task() {
        let mut w = with_running_task();
        let begin = minute(w.now);
        run_for_minutes(&mut w, 3);
        w.pass_ms(2 * MINUTE_MS);
        sample(&mut w);
        run_for_minutes(&mut w, 2);

        let usage = w.cluster.usage_by_minute(ACCOUNT, w.now);
        let users = (1..=7).map(|age| usage.at(begin + age).unwrap().people.len());
        assert_eq!(Vec::from_iter(users), [1, 1, 1, 0, 0, 1, 1]);
        assert_eq!(w.reload().digest(), w.cluster.digest());
    }

    #[test]
    fn no_node_is_usable_during_an_outage() {
        let mut w = with_running_task();
        w.pass_ms(2 * MINUTE_MS);
        sample(&mut w);

        let history = w.cluster.pool_history_until(w.pool_key("p"), w.now).0;
        let usable = history.iter().map(|(_, counts)| counts.usable);
        assert_eq!(Vec::from_iter(usable), [1, 0, 0, 0, 1]);
        assert_eq!(w.reload().digest(), w.cluster.digest());
    }
}
