//! The resources that each user had in use at every full minute of the last day, for charts.
//!
//! The first task start or end in a minute takes a sample of the state just before that change. The
//! sample is therefore valid for every full minute since the previous sample, and nothing is
//! written while nothing changes. An outage gets an empty sample (`state/outage_samples.rs`).

use super::recent_usage::RecentUsage;
use super::{ComputeAmount, Person};
use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::persistence::keys;
use lote_types::model::{AccountId, Timestamp};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

pub const RETENTION_MINUTES: u32 = 24 * 60;
/// Maximum number of users listed in one sample. The remaining, smallest users are summed up in
/// `others`.
const PEOPLE_MAX: usize = 15;
const MINUTE_MS: u64 = 60_000;

/// Full minutes since 1970.
pub fn minute(time: Timestamp) -> u32 {
    u32::try_from(time.0 / MINUTE_MS).unwrap_or(u32::MAX)
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageSample {
    pub minute: u32,
    /// Each user's resources in use, largest first. `None` stands for the account itself.
    pub people: Vec<(Option<String>, ComputeAmount)>,
    /// The sum over all users not listed in `people`.
    pub others: ComputeAmount,
}

impl UsageSample {
    fn from_usage(minute: u32, people: &BTreeMap<Person, RecentUsage>) -> UsageSample {
        let in_use =
            people.iter().filter(|(_, recent)| recent.running.amount != ComputeAmount::default());
        let mut in_use: Vec<(&Person, ComputeAmount)> =
            in_use.map(|(person, recent)| (person, recent.running.amount)).collect();
        in_use.sort_by_key(|(person, amount)| (Reverse((amount.millicores, amount.gpus)), *person));

        let rest = in_use.split_off(in_use.len().min(PEOPLE_MAX));
        UsageSample {
            minute,
            people: in_use
                .into_iter()
                .map(|(person, amount)| (person.as_deref().map(str::to_owned), amount))
                .collect(),
            others: rest
                .into_iter()
                .fold(ComputeAmount::default(), |sum, (_, amount)| sum.plus(amount)),
        }
    }

    /// The index of the sample's row. A sample for the same minute of a later day overwrites it.
    pub(in crate::state) fn position(&self) -> u32 {
        self.minute % RETENTION_MINUTES
    }
}

/// The samples of one account.
#[derive(Debug, Clone, Default)]
pub(in crate::state) struct UsageSamples {
    by_position: BTreeMap<u32, Arc<UsageSample>>,
    last_minute: Option<u32>,
    is_unwritten: bool,
}

impl UsageSamples {
    pub fn all(&self) -> &BTreeMap<u32, Arc<UsageSample>> {
        &self.by_position
    }

    pub fn load(&mut self, sample: UsageSample) {
        self.last_minute = self.last_minute.max(Some(sample.minute));
        self.by_position.insert(sample.position(), Arc::new(sample));
    }

    /// Takes a sample unless this minute already has one. Call this before the running resources
    /// change.
    pub fn record(&mut self, now: Timestamp, people: &BTreeMap<Person, RecentUsage>) {
        let minute = minute(now);
        if self.last_minute < Some(minute) {
            self.load(UsageSample::from_usage(minute, people));
            self.is_unwritten = true;
        }
    }

    /// Returns the latest sample if it has not been written yet, and marks it as written.
    pub(crate) fn take_unwritten(&mut self) -> Option<&UsageSample> {
        let position = self.last_minute? % RETENTION_MINUTES;
        std::mem::take(&mut self.is_unwritten)
            .then(|| self.by_position.get(&position).map(Arc::as_ref))
            .flatten()
    }
}

impl Cluster {
    /// Restores the stored samples, discarding those taken as a side effect of loading tasks.
    pub(in crate::state) fn load_samples(&mut self, samples: Vec<(AccountId, UsageSample)>) {
        for account in self.accounts.values_mut() {
            account.samples = UsageSamples::default();
        }

        for (account, sample) in samples {
            if let Some(account) = self.accounts.get_mut(&account) {
                account.samples.load(sample);
            }
        }
    }

    /// Records that nothing was measured since `begin`, for up to `accounts_max` accounts that have
    /// running tasks.
    pub(in crate::state) fn interrupt_usage_samples(
        &mut self,
        context: &mut ApplyContext,
        begin: Timestamp,
        accounts_max: usize,
    ) {
        let is_running = |recent: &RecentUsage| recent.running.amount != ComputeAmount::default();
        let accounts = self.accounts.iter_mut();
        let busy = accounts.filter(|(_, account)| account.recent_usage.values().any(is_running));

        let nobody = BTreeMap::new();
        for (id, account) in busy.take(accounts_max) {
            for (at, people) in [(begin, &account.recent_usage), (context.now, &nobody)] {
                account.samples.record(at, people);
                if let Some(sample) = account.samples.take_unwritten() {
                    context.spend();
                    context.put(keys::sample(*id, sample.position()), sample);
                }
            }
        }
    }

    /// Returns the account's usage history up to `now`.
    pub fn usage_by_minute(&self, account: AccountId, now: Timestamp) -> UsageByMinute {
        let Some(account) = self.accounts.get(&account) else { return UsageByMinute::default() };
        let samples =
            account.samples.by_position.values().map(|sample| (sample.minute, Arc::clone(sample)));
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
    use crate::state::testing::*;
    use lote_types::model::Resources;

    /// Lets time pass in a cluster whose leader takes its samples.
    fn run_for_minutes(w: &mut World, minutes: u32) {
        for _ in 0..minutes {
            w.pass_ms(MINUTE_MS);
            w.ok(Action::PoolsSampled { samples: Vec::new() });
        }
    }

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
        let rows = w.rows.len();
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
        assert!(w.rows.len() > rows);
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
        let samples = w.cluster.accounts[&ACCOUNT].samples.all();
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
