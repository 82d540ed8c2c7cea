//! The rows of an account's usage ledger: one entry for each job and day, and pages of older ones.

use super::UsageAccounting;
use crate::state::applying::apply_context::{ApplyContext, ROW_VERSION};
use crate::state::persistence::keys;
use crate::state::records::Day;
use crate::state::subjects::jobs::indexed_job::IndexedJob;
use lote_types::model::{AccountId, JobKey, Timestamp};
use lote_types::protocol::codec;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Number of ledger entries that are stored together in one row (a page).
const PAGE_ENTRIES: usize = 500;

/// Maximum number of ledger entries in memory before some move to a stored page. It exceeds an
/// account's quota of active jobs.
const OPEN_ENTRIES_MAX: usize = 24_000;

/// Usage totals of finished task runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageTotals {
    /// The number of completed tasks, including failed tasks.
    pub tasks: u64,
    /// The number of failed tasks.
    pub failures: u64,
    /// Requested cores times run time, in core-microseconds.
    pub core_us: u64,
    /// Requested GPUs times run time, in GPU-milliseconds.
    pub gpu_ms: u64,
    /// Measured CPU time, in milliseconds.
    pub cpu_ms: u64,
    /// The highest peak memory of any process, in MiB.
    pub peak_mib: u32,
}

impl UsageTotals {
    pub fn add(&mut self, other: &UsageTotals) {
        self.tasks = self.tasks.saturating_add(other.tasks);
        self.failures = self.failures.saturating_add(other.failures);
        self.core_us = self.core_us.saturating_add(other.core_us);
        self.gpu_ms = self.gpu_ms.saturating_add(other.gpu_ms);
        self.cpu_ms = self.cpu_ms.saturating_add(other.cpu_ms);
        self.peak_mib = self.peak_mib.max(other.peak_mib);
    }
}

/// A job's usage on one day.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageLedgerEntry {
    pub day: Day,
    pub key: JobKey,
    pub job: String,
    pub owner: Option<String>,
    pub pool: String,
    pub spent: UsageTotals,
}

/// A batch of ledger entries that no longer change, stored in one row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageLedgerPage(pub Vec<UsageLedgerEntry>);

impl UsageLedgerPage {
    pub fn decode(row: &[u8]) -> Result<UsageLedgerPage, codec::Error> {
        codec::decode(ROW_VERSION, row, codec::LIMIT_DEFAULT)
    }
}

/// The usage ledger of one account.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UsageLedger {
    pub open: BTreeMap<(Day, JobKey), UsageLedgerEntry>,
    /// The date of each page's newest entry, by page number.
    pub pages: BTreeMap<u32, Day>,
}

impl UsageLedger {
    pub(in crate::state) fn load_entry(&mut self, entry: UsageLedgerEntry) {
        self.open.insert((entry.day, entry.key), entry);
    }

    pub(in crate::state) fn load_page(&mut self, number: u32, last_day: Day) {
        self.pages.insert(number, last_day);
    }

    /// Whether to write a page now: past days have enough entries to fill a page, or too many
    /// entries are in memory.
    fn is_page_due(&self, today: Day) -> bool {
        let is_past_day = |entry: &(Day, JobKey)| entry.0 < today;
        self.open.len() > OPEN_ENTRIES_MAX
            || self.open.keys().nth(PAGE_ENTRIES - 1).is_some_and(is_past_day)
    }

    /// Moves the oldest entries into a page if one is due, and drops expired pages.
    fn compact(
        &mut self,
        context: &mut ApplyContext,
        account: AccountId,
        today: Day,
        first_kept: Day,
    ) {
        if self.is_page_due(today) {
            let entries = std::iter::from_fn(|| self.open.pop_first());
            let page =
                UsageLedgerPage(entries.take(PAGE_ENTRIES).map(|(_, entry)| entry).collect());
            for entry in &page.0 {
                context.delete(keys::ledger_entry(account, entry.day, entry.key));
            }

            let number = self.pages.last_key_value().map_or(0, |(number, _)| number + 1);
            let last_day = page.0.last().map(|entry| entry.day).unwrap_or_default();
            context.put(keys::ledger_page_date(account, number), &last_day);
            context.put(keys::ledger_page_entries(account, number), &page);
            self.pages.insert(number, last_day);
        }

        while let Some((number, last_day)) =
            self.pages.first_key_value().map(|(number, last_day)| (*number, *last_day))
            && last_day < first_kept
            && context.spend()
        {
            self.pages.remove(&number);
            context.delete(keys::ledger_page_date(account, number));
            context.delete(keys::ledger_page_entries(account, number));
        }
    }

    /// Deletes all rows of the ledger when its account is removed.
    pub(in crate::state) fn delete_rows(&self, context: &mut ApplyContext, account: AccountId) {
        for (day, job) in self.open.keys() {
            context.delete(keys::ledger_entry(account, *day, *job));
        }
        for number in self.pages.keys() {
            context.delete(keys::ledger_page_date(account, *number));
            context.delete(keys::ledger_page_entries(account, *number));
        }
    }
}

impl UsageAccounting {
    /// Adds `totals` to the job's entry for today. Pages expire by the time `age_clock`.
    pub fn add_to_ledger(
        &mut self,
        context: &mut ApplyContext,
        job: &IndexedJob,
        totals: &UsageTotals,
        age_clock: Timestamp,
    ) {
        let record = &job.record;
        let Some(account) = self.by_account.get_mut(&record.account) else { return };
        let ledger = &mut account.ledger;
        let today = Day::of(context.now);

        if !ledger.open.contains_key(&(today, record.key)) {
            ledger.compact(context, record.account, today, Day::of(age_clock).first_kept());
        }

        let entry = ledger.open.entry((today, record.key)).or_insert_with(|| UsageLedgerEntry {
            day: today,
            key: record.key,
            job: record.id.to_string(),
            owner: job.owner.as_deref().map(str::to_owned),
            pool: record.spec.pool.to_string(),
            spent: UsageTotals::default(),
        });
        entry.spent.add(totals);
        context.spent.insert((record.account, today, record.key));
    }

    /// Writes the changed entries, once per command.
    pub(super) fn write_ledger_entries(&self, context: &mut ApplyContext) {
        while let Some((account, day, job)) = context.spent.pop_first() {
            let ledger = self.by_account.get(&account).map(|account| &account.ledger);
            if let Some(entry) = ledger.and_then(|ledger| ledger.open.get(&(day, job))) {
                context.put(keys::ledger_entry(account, day, job), entry);
            }
        }
    }
}
