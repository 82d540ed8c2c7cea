//! The resources that each user had in use at every full minute of the last day, for charts.
//!
//! The first task start or end in a minute takes a sample of the state just before that change. The
//! sample is therefore valid for every full minute since the previous sample, and nothing is
//! written while nothing changes. An outage gets an empty sample (`state/outage_samples.rs`).

use crate::state::cluster::Cluster;
pub use crate::state::subjects::usage::samples::{RETENTION_MINUTES, UsageSample, minute};
use lote_types::model::{AccountId, Timestamp};
use std::collections::BTreeMap;
use std::sync::Arc;

impl Cluster {
    /// Returns the account's usage history up to `now`.
    pub fn usage_by_minute(&self, account: AccountId, now: Timestamp) -> UsageByMinute {
        let Some(account) = self.usage.of_account(account) else { return UsageByMinute::default() };
        let samples =
            account.samples.all().values().map(|sample| (sample.minute, Arc::clone(sample)));
        let mut samples: BTreeMap<u32, Arc<UsageSample>> = samples.collect();
        let current = UsageSample::from_usage(minute(now).saturating_add(1), &account.recent_usage);
        samples.insert(current.minute, Arc::new(current));
        UsageByMinute(samples)
    }
}

/// The resources that users had in use, by minute. The entry for the next minute holds the current
/// usage.
#[derive(Debug, Default)]
pub struct UsageByMinute(BTreeMap<u32, Arc<UsageSample>>);

impl UsageByMinute {
    /// The first minute that has a sample.
    pub fn since(&self) -> Option<u32> {
        self.0.keys().next().copied()
    }

    /// The sample that covers `minute`; `None` if the minute is outside the known range.
    pub fn at(&self, minute: u32) -> Option<&UsageSample> {
        let is_known = self.since().is_some_and(|first| first <= minute);
        self.0.range(minute..).next().filter(|_| is_known).map(|(_, sample)| sample.as_ref())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::Action;
    use crate::state::subjects::usage::samples::MINUTE_MS;
    use crate::state::testing::*;
    use lote_types::model::Resources;

    /// Each user's millicores at `minute`.
    fn at(w: &World, minute: u32) -> Option<Vec<(Option<String>, u64)>> {
        let ran = w.cluster.usage_by_minute(ACCOUNT, w.now);
        Some(
            ran.at(minute)?
                .people
                .iter()
                .map(|(name, work)| (name.clone(), work.millicores))
                .collect(),
        )
    }

    /// Lets time pass in a cluster whose leader takes its samples.
    fn run_for_minutes(w: &mut World, minutes: u32) {
        for _ in 0..minutes {
            w.pass_ms(MINUTE_MS);
            w.ok(Action::PoolsSampled { samples: Vec::new() });
        }
    }

    #[test]
    fn what_ran_is_known_for_each_minute_of_a_day() {
        let mut w = World::new();
        w.pool("p", 1, 4);
        let node = w.nodes("p")[0];
        w.machine("p-host-0", Resources { cores: 4, memory_mib: 8_192, gpus: 0 });
        for owner in ["anna", "ben"] {
            w.job_of(owner, owner, 2, Resources { cores: 1, ..Resources::default() });
        }
        let begin = minute(w.now);
        let first = w.task_named("anna", "0").key;
        let second = w.task_named("ben", "0").key;
        let first = w.run(node, first);
        run_for_minutes(&mut w, 10);
        w.run(node, second);
        run_for_minutes(&mut w, 5);
        w.exit(node, first, 0);
        let anna = vec![(Some("anna".to_owned()), 1_000)];
        let both = vec![anna[0].clone(), (Some("ben".to_owned()), 1_000)];
        assert_eq!(at(&w, begin - 1), None);
        assert_eq!(at(&w, begin), Some(vec![]));
        assert_eq!(at(&w, begin + 1), Some(anna.clone()));
        assert_eq!(at(&w, begin + 10), Some(anna));
        assert_eq!(at(&w, begin + 11), Some(both.clone()));
        assert_eq!(at(&w, begin + 15), Some(both));
        assert_eq!(at(&w, begin + 16), Some(vec![(Some("ben".to_owned()), 1_000)]));
        assert_eq!(w.cluster.usage.of_account(ACCOUNT).unwrap().samples.all().len(), 3);
        assert_eq!(w.reload().digest(), w.cluster.digest());
    }

    #[test]
    fn rows_of_a_day_are_kept_at_most() {
        let mut w = World::new();
        w.pool("p", 1, 1);
        let node = w.nodes("p")[0];
        let begin = |w: &mut World| {
            w.job_of("anna", "j", 1, Resources::default());
            let task = w.task_named("j", "0").key;
            w.run(node, task)
        };
        for _ in 0..RETENTION_MINUTES + 10 {
            let attempt = begin(&mut w);
            w.exit(node, attempt, 0);
            w.delete("j").unwrap();
            w.obey();
            w.pass_ms(MINUTE_MS);
        }
        let samples = w.cluster.usage.of_account(ACCOUNT).unwrap().samples.all();
        assert_eq!(samples.len(), RETENTION_MINUTES as usize);
        assert_eq!(w.reload().digest(), w.cluster.digest());
        // Nothing changes for three days, so one sample covers all of them.
        let attempt = begin(&mut w);
        run_for_minutes(&mut w, 3 * RETENTION_MINUTES);
        w.exit(node, attempt, 0);
        let yesterday = minute(w.now) - RETENTION_MINUTES;
        assert_eq!(at(&w, yesterday).map(|people| people.len()), Some(1));
    }
}
