//! The usage ledger: one entry per job for each day on which one of its runs ended. Kept for
//! `RETENTION_DAYS` even if the job is deleted.
//!
//! Entries that may still change are in memory and have a row each. Entries of earlier days are
//! combined into immutable pages ([`UsageLedgerPage`]), which are read only to answer queries; so a
//! million entries take no memory and are read within a second. The state keeps only the last day
//! of each page, and drops the page when that day is old enough.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
pub use crate::state::records::Day;
use crate::state::stored_formats::since;
use crate::state::subjects::tasks::TaskRunTimes;
use crate::state::subjects::tasks::index_entry::{
    OccupancyPhase, TaskIndexEntry, VisibleTaskState,
};
pub use crate::state::subjects::usage::ledger::{UsageLedgerEntry, UsageLedgerPage, UsageTotals};
use lote_types::model::{AccountId, JobKey, Usage};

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

        if let Some(job) = self.jobs.get(&job) {
            self.usage.add_to_ledger(context, job, totals, self.clock.time_for_ages());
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
            && (run.was_assigned || self.tasks.ran_in(run.task).is_some())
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
            let from = from.max(self.tasks.charged_until(run.task));
            let duration_ms =
                run.ended.filter(|_| totals.tasks > 0).unwrap_or(context.now).since_ms(from);
            totals.core_us = amounts.amount.millicores.saturating_mul(duration_ms);
            totals.gpu_ms = amounts.amount.gpus.saturating_mul(duration_ms);
            if was_reported_late {
                self.usage.charge_short_run(job, amounts.charged, duration_ms, self.clock.now());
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
        self.usage
            .of_account(account)
            .is_some_and(|account| account.ledger.pages.contains_key(&number))
    }

    /// Returns an account's usage from day `since`: the in-memory entries, and the numbers of the
    /// stored pages with the other entries.
    pub fn spent_since(&self, account: AccountId, since: Day) -> (Vec<UsageLedgerEntry>, Vec<u32>) {
        let Some(account) = self.usage.of_account(account) else { return Default::default() };
        let open = account.ledger.open.range((since, JobKey::default())..);
        let pages = account.ledger.pages.iter().filter(|(_, last_day)| **last_day >= since);
        (open.map(|(_, entry)| entry.clone()).collect(), pages.map(|(number, _)| *number).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::Action;
    use crate::state::persistence::keys;
    use crate::state::records::{DAY_MS, RETENTION_DAYS};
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
