//! One sample for each minute of what an account's users had in use.

use super::UsageAccounting;
use super::amounts::ComputeAmount;
use super::decay::RecentUsage;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::persistence::keys;
use crate::state::records::Person;
use lote_types::model::{AccountId, Timestamp};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

pub const RETENTION_MINUTES: u32 = 24 * 60;

/// Maximum number of users listed in one sample. The remaining, smallest users are summed up in
/// `others`.
const PEOPLE_MAX: usize = 15;

pub const MINUTE_MS: u64 = 60_000;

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
    pub(in crate::state) fn from_usage(
        minute: u32,
        people: &BTreeMap<Person, RecentUsage>,
    ) -> UsageSample {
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
pub struct UsageSamples {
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

impl UsageAccounting {
    /// Records that nothing was measured since `begin`, for up to `accounts_max` accounts that have
    /// running tasks.
    pub fn interrupt_samples(
        &mut self,
        context: &mut ApplyContext,
        begin: Timestamp,
        accounts_max: usize,
    ) {
        let is_running = |recent: &RecentUsage| recent.running.amount != ComputeAmount::default();
        let accounts = self.by_account.iter_mut();
        let busy = accounts.filter(|(_, account)| account.recent_usage.values().any(is_running));

        let no_usage = BTreeMap::new();
        for (id, account) in busy.take(accounts_max) {
            for (at, people) in [(begin, &account.recent_usage), (context.now, &no_usage)] {
                account.samples.record(at, people);
                if let Some(sample) = account.samples.take_unwritten() {
                    context.spend();
                    context.put(keys::sample(*id, sample.position()), sample);
                }
            }
        }
    }

    /// Restores the stored samples, discarding those taken as a side effect of loading tasks.
    pub(super) fn load_samples(&mut self, samples: Vec<(AccountId, UsageSample)>) {
        for account in self.by_account.values_mut() {
            account.samples = UsageSamples::default();
        }

        for (account, sample) in samples {
            if let Some(account) = self.by_account.get_mut(&account) {
                account.samples.load(sample);
            }
        }
    }
}
