//! The usage ledger: one entry per job for each day on which one of its runs ended. Kept for
//! [`RETENTION_DAYS`] even if the job is deleted.
//!
//! Entries that may still change are in memory and have a row each. Entries of earlier days are
//! combined into immutable pages ([`UsageLedgerPage`]), which are read only to answer queries; so a
//! million entries take no memory and are read within a second. The state keeps only the last day
//! of each page, and drops the page when that day is old enough.

use crate::state::applying::apply_context::{ApplyContext, ROW_VERSION};
use crate::state::cluster::Cluster;
use crate::state::index::{OccupancyPhase, TaskIndexEntry, VisibleTaskState};
use crate::state::persistence::keys;
use crate::state::records::TaskRecord;
use crate::state::stored_formats::since;
use lote_types::model::{AccountId, JobKey, NodeKey, TaskKey, Timestamp, Usage};
use lote_types::protocol::codec;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub(crate) const RETENTION_DAYS: u32 = 400;
/// Number of ledger entries that are stored together in one row (a page).
const PAGE_ENTRIES: usize = 500;
/// Maximum number of ledger entries in memory before some move to a stored page. It exceeds an
/// account's quota of active jobs.
const OPEN_ENTRIES_MAX: usize = 24_000;
const DAY_MS: u64 = 86_400_000;

/// Days since 1970, by UTC.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Day(pub u32);

impl Day {
    pub fn of(time: Timestamp) -> Day {
        Day(u32::try_from(time.0 / DAY_MS).unwrap_or(u32::MAX))
    }

    pub fn begins(self) -> Timestamp {
        Timestamp(u64::from(self.0) * DAY_MS)
    }

    /// The earliest day whose entries are still kept when `self` is today.
    pub fn first_kept(self) -> Day {
        Day(self.0.saturating_sub(RETENTION_DAYS))
    }
}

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
    open: BTreeMap<(Day, JobKey), UsageLedgerEntry>,
    /// The date of each page's newest entry, by page number.
    pages: BTreeMap<u32, Day>,
}

impl UsageLedger {
    pub fn is_empty(&self) -> bool {
        self.open.is_empty() && self.pages.is_empty()
    }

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

/// The fields of a task that are needed to compute its usage.
#[derive(Debug, Clone, Copy)]
pub(in crate::state) struct TaskRunTimes {
    task: TaskKey,
    job: JobKey,
    last_node: Option<NodeKey>,
    was_assigned: bool,
    started_before: Option<Timestamp>,
    started: Option<Timestamp>,
    ended: Option<Timestamp>,
}

impl TaskRunTimes {
    /// Copies the fields from a task. `started_before` is the start time of its latest run before
    /// the current change.
    pub fn from_task(task: &TaskRecord, started_before: Option<Timestamp>) -> TaskRunTimes {
        TaskRunTimes {
            task: task.key,
            job: task.job,
            last_node: task.last_node,
            was_assigned: task.attempt.0 > 0,
            started_before,
            started: task.started,
            ended: task.ended,
        }
    }
}

impl Cluster {
    /// Adds `totals` to the job's entry for today.
    pub(in crate::state) fn add_to_ledger(
        &mut self,
        context: &mut ApplyContext,
        job: JobKey,
        totals: &UsageTotals,
    ) {
        if self.version() < since::USAGE || *totals == UsageTotals::default() {
            return;
        }

        let Some(job) = self.jobs.get(&job) else { return };
        let account_key = job.record.account;
        let today = Day::of(context.now);
        let key = (today, job.record.key);
        let first_kept = Day::of(self.age_clock()).first_kept();

        let Some(account) = self.accounts.get_mut(&account_key) else { return };
        let has_entry = account.ledger.open.contains_key(&key);
        if !has_entry {
            account.ledger.compact(context, account_key, today, first_kept);
            let entry = UsageLedgerEntry {
                day: today,
                key: job.record.key,
                job: job.record.id.to_string(),
                owner: job.owner.as_deref().map(str::to_owned),
                pool: job.record.spec.pool.to_string(),
                spent: UsageTotals::default(),
            };
            account.ledger.open.insert(key, entry);
        }

        if let Some(entry) = account.ledger.open.get_mut(&key) {
            entry.spent.add(totals);
            context.spent.insert((account_key, key.0, key.1));
        }
    }

    /// Writes the changed entries, once per command.
    pub(in crate::state) fn write_ledger_entries(&self, context: &mut ApplyContext) {
        while let Some((account, day, job)) = context.spent.pop_first() {
            let ledger = self.accounts.get(&account).map(|account| &account.ledger);
            if let Some(entry) = ledger.and_then(|ledger| ledger.open.get(&(day, job))) {
                context.put(keys::ledger_entry(account, day, job), entry);
            }
        }
    }

    /// Records a task's usage if a run has ended or the task has completed. Called when the task
    /// changes state or is removed.
    pub(in crate::state) fn record_task_usage(
        &mut self,
        context: &mut ApplyContext,
        run: TaskRunTimes,
        before: &TaskIndexEntry,
        after: Option<&TaskIndexEntry>,
    ) {
        let running = |entry: &TaskIndexEntry| {
            entry.held.filter(|(_, hold)| *hold == OccupancyPhase::Running)
        };
        let is_completed = |entry: &TaskIndexEntry| {
            matches!(entry.visible_state, VisibleTaskState::Succeeded | VisibleTaskState::Failed)
        };

        if self.version() < since::USAGE || after.and_then(running).is_some() {
            return;
        }

        let mut totals = UsageTotals::default();
        if let Some(after) = after
            && (run.was_assigned || self.ran_in.contains_key(&run.task))
            && is_completed(after)
            && !is_completed(before)
        {
            totals.tasks = 1;
            totals.failures = u64::from(after.visible_state == VisibleTaskState::Failed);
        }

        // Detect a short run whose start and end arrived in one report, so that the task was never
        // in the running state.
        let was_reported_late = running(before).is_none() && run.started != run.started_before;
        let (node, from) = match running(before) {
            Some((node, _)) => (Some(node), run.started_before),
            None => (run.last_node.filter(|_| was_reported_late), run.started),
        };

        if let Some((node, from)) = node.zip(from)
            && let Some(job) = self.jobs.get(&run.job)
            && let Some(amounts) = self.task_amounts(run.task, job, node, before.slots)
        {
            let from = from.max(self.charged_until(run.task));
            let duration_ms =
                run.ended.filter(|_| totals.tasks > 0).unwrap_or(context.now).since_ms(from);
            totals.core_us = amounts.amount.millicores.saturating_mul(duration_ms);
            totals.gpu_ms = amounts.amount.gpus.saturating_mul(duration_ms);
            if was_reported_late {
                self.charge_short_run(run.job, amounts.charged, duration_ms);
            }
        }

        self.add_to_ledger(context, run.job, &totals);
    }

    /// Records the processor time and the peak memory that hosts measured for attempts of a job.
    pub(in crate::state) fn record_measured_usage(
        &mut self,
        context: &mut ApplyContext,
        job: JobKey,
        usage: &Usage,
        peak_mib: u32,
    ) {
        let cpu_ms = usage.user_ms.saturating_add(usage.kernel_ms);
        self.add_to_ledger(
            context,
            job,
            &UsageTotals { cpu_ms, peak_mib, ..UsageTotals::default() },
        );
    }

    /// Whether the account's ledger lists this page, so that its row should exist.
    pub fn has_ledger_page(&self, account: AccountId, number: u32) -> bool {
        self.accounts
            .get(&account)
            .is_some_and(|account| account.ledger.pages.contains_key(&number))
    }

    /// Returns an account's usage from day `since`: the in-memory entries, and the numbers of the
    /// stored pages with the other entries.
    pub fn spent_since(&self, account: AccountId, since: Day) -> (Vec<UsageLedgerEntry>, Vec<u32>) {
        let Some(account) = self.accounts.get(&account) else { return Default::default() };
        let open = account.ledger.open.range((since, JobKey::default())..);
        let pages = account.ledger.pages.iter().filter(|(_, last_day)| **last_day >= since);
        (open.map(|(_, entry)| entry.clone()).collect(), pages.map(|(number, _)| *number).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::Action;
    use crate::state::testing::*;
    use lote_types::model::{AttemptRef, ReportedAttemptDetails, Resources};
    use lote_types::protocol::host::{AttemptEnd, AttemptReport};

    /// All ledger entries from day `since`, both in memory and in pages.
    fn entries(w: &World, since: Day) -> Vec<UsageLedgerEntry> {
        let (mut all, pages) = w.cluster.spent_since(ACCOUNT, since);
        for number in pages {
            let row = &w.rows[keys::ledger_page_entries(ACCOUNT, number).as_slice()];
            all.extend(UsageLedgerPage::decode(row).unwrap().0);
        }
        all
    }

    fn sum(w: &World, since: Day) -> UsageTotals {
        entries(w, since).iter().fold(UsageTotals::default(), |mut sum, entry| {
            sum.add(&entry.spent);
            sum
        })
    }

    #[test]
    fn a_job_leaves_what_it_asked_for_and_used() {
        let mut w = World::new();
        w.pool("p", 1, 4);
        let node = w.nodes("p")[0];
        w.machine("p-host-0", Resources { cores: 4, memory_mib: 8_192, gpus: 2 });
        w.job_of("anna", "j", 4, Resources { gpus: 1, ..Resources::default() });
        let task = |w: &World, id: &str| w.task_named("j", id).key;
        // The node has one core and four slots, so one slot counts as a quarter of a core.
        let good = task(&w, "0");
        let bad = task(&w, "1");
        let short = task(&w, "2");
        let first = w.run(node, good);
        let second = w.run(node, bad);
        w.pass_ms(10_000);
        w.exit(node, first, 0);
        w.pass_ms(10_000);
        w.exit(node, second, 1);
        let late = w.assign(node, &[short])[0];
        let started = w.now;
        w.pass_ms(2_000);
        let end = Some(AttemptEnd { at: w.now, outcome: exited(0) });
        w.ok(Action::Report {
            node,
            attempts: vec![AttemptReport { attempt: late, started: Some(started), end }],
        });
        let asked = UsageTotals {
            tasks: 3,
            failures: 1,
            core_us: 250 * 32_000,
            gpu_ms: 32_000,
            ..UsageTotals::default()
        };
        assert_eq!(sum(&w, Day(0)), asked);
        // Short runs count towards fair share too.
        let hours = w.cluster.people(ACCOUNT, w.now)[0].used;
        assert!((16_250 * 31_990..=16_250 * 32_000).contains(&hours), "{hours}");

        let used = |attempt: AttemptRef| {
            (attempt, Usage { user_ms: 30, kernel_ms: 5, ..Usage::default() })
        };
        w.tell(vec![used(first), used(second)], ReportedAttemptDetails::of_usage);
        w.tell(vec![(first, 70), (second, 900), (late, 80)], ReportedAttemptDetails::of_peak);
        let all = UsageTotals { cpu_ms: 70, peak_mib: 900, ..asked };
        assert_eq!(sum(&w, Day(0)), all);
        assert_eq!(w.reload().digest(), w.cluster.digest());
        w.delete("j").unwrap();
        w.obey();
        let entry = entries(&w, Day::of(w.now)).remove(0);
        assert_eq!(
            (entry.job.as_str(), entry.owner.as_deref(), entry.pool.as_str()),
            ("j", Some("anna"), "p")
        );
        assert_eq!(entry.spent, all);
        assert_eq!(entries(&w, Day(Day::of(w.now).0 + 1)), []);
    }

    #[test]
    fn entries_become_pages_and_go_after_their_time() {
        let mut w = World::new();
        w.pool("p", 1, 1);
        let node = w.nodes("p")[0];
        let spend = |w: &mut World, id: &str| {
            w.job_of("anna", id, 1, Resources::default());
            let task = w.task_named(id, "0").key;
            let attempt = w.run(node, task);
            w.pass_ms(10);
            w.exit(node, attempt, 0);
        };
        for n in 0..600 {
            spend(&mut w, &format!("j{n}"));
        }
        let today = Day::of(w.now);
        let pages = |w: &World| w.cluster.spent_since(ACCOUNT, Day(0)).1.len();
        assert_eq!((sum(&w, today).tasks, pages(&w)), (600, 0));
        w.pass_ms(DAY_MS);
        spend(&mut w, "next");
        assert_eq!((sum(&w, today).tasks, pages(&w)), (601, 1));
        assert_eq!(sum(&w, today).core_us, 601 * 10 * 1_000);
        assert_eq!(sum(&w, Day(today.0 + 1)).tasks, 1);
        assert_eq!(w.reload().digest(), w.cluster.digest());
        w.pass_ms(u64::from(RETENTION_DAYS) * DAY_MS);
        spend(&mut w, "after-a-leap");
        assert_eq!(pages(&w), 1);
        w.pass_ms(crate::state::LEAP_MS);
        spend(&mut w, "much-later");
        assert_eq!(pages(&w), 0);
        let of_pages = |key: &&Vec<u8>| {
            matches!(keys::split(key), Some((_, keys::StoreTable::SpentEntries, _)))
        };
        assert_eq!(w.rows.keys().filter(of_pages).count(), 0);
        assert_eq!(w.reload().digest(), w.cluster.digest());
    }
}
