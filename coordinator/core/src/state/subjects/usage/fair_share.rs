//! Counts what each user holds, and charges it to their recent usage while it runs.

use super::UsageAccounting;
use super::amounts::{ComputeAmount, HeldAmounts};
use super::decay::{DecayingUsage, FairShareRules};
use crate::state::applying::apply_context::ApplyContext;
use crate::state::persistence::keys;
use crate::state::records::Person;
use crate::state::subjects::jobs::indexed_job::IndexedJob;
use crate::state::subjects::tasks::index_entry::OccupancyPhase;
use lote_types::model::{AccountId, Timestamp};

impl UsageAccounting {
    pub fn fair_share_rules(&self) -> FairShareRules {
        self.fair_share_rules
    }

    /// Adds a task's resources to its owner's counters (`is_added`), or subtracts them. `now` is
    /// `None` at the cluster versions that track no usage.
    pub fn count_task(
        &mut self,
        job: &IndexedJob,
        amounts: HeldAmounts,
        phase: OccupancyPhase,
        is_added: bool,
        now: Option<Timestamp>,
    ) {
        let Some(account) = self.by_account.get_mut(&job.record.account) else { return };
        let is_running = phase == OccupancyPhase::Running;
        let charged_until = now.filter(|_| is_running);
        if let Some(now) = charged_until {
            account.samples.record(now, &account.recent_usage);
        }

        let recent = match account.recent_usage.get_mut(&job.owner) {
            Some(recent) => recent,
            None => account.recent_usage.entry(job.owner.clone()).or_default(),
        };
        if let Some(now) = charged_until {
            recent.advance(now, self.fair_share_rules);
            if !std::mem::replace(&mut recent.is_changed, true) {
                self.people_changed.push((job.record.account, job.owner.clone()));
            }
        }

        if is_running {
            recent.running =
                if is_added { recent.running.plus(amounts) } else { recent.running.minus(amounts) };
        }
        recent.sizes.shift(amounts, is_added);
        if is_added {
            recent.held.take(amounts, job.limits(), 1)
        } else {
            recent.held.release(amounts, job.limits())
        }
    }

    /// Charges the job's owner for a short run whose start and end were reported together.
    pub fn charge_short_run(
        &mut self,
        job: &IndexedJob,
        amount: ComputeAmount,
        duration_ms: u64,
        now: Timestamp,
    ) {
        let rules = self.fair_share_rules;

        let Some(account) = self.by_account.get_mut(&job.record.account) else { return };

        // Create the entry if it is missing: a coordinator restart drops users who have no stored
        // usage and no task on a node.
        let recent = account.recent_usage.entry(job.owner.clone()).or_default();
        recent.advance(now, rules);
        recent.add(amount, duration_ms, rules);
        if !std::mem::replace(&mut recent.is_changed, true) {
            self.people_changed.push((job.record.account, job.owner.clone()));
        }
    }

    /// Starts tracking each user's recent usage, for fair share.
    pub fn start_tracking(&mut self, now: Timestamp) {
        for (key, account) in &mut self.by_account {
            // Drop users whose tasks have all ended, to match replicas that have restarted and no
            // longer know those users.
            account.recent_usage.retain(|_, recent| !recent.held.is_empty());
            for (person, recent) in &mut account.recent_usage {
                recent.start_tracking(now);
                recent.is_changed = true;
                self.people_changed.push((*key, person.clone()));
            }
        }
    }

    /// Sets the rules. Usage up to now is counted by the old rules.
    pub fn set_fair_share_rules(&mut self, context: &mut ApplyContext, rules: FairShareRules) {
        for (key, account) in &mut self.by_account {
            // Skip users without usage: they have no stored row, so a restarted replica may not
            // know them.
            let with_usage = account
                .recent_usage
                .iter_mut()
                .filter(|(_, recent)| recent.used() != DecayingUsage::default());
            for (person, recent) in with_usage {
                recent.advance(context.now, self.fair_share_rules);
                if !std::mem::replace(&mut recent.is_changed, true) {
                    self.people_changed.push((*key, person.clone()));
                }
            }
        }

        self.fair_share_rules = rules;
        context.put(keys::fair_share_rules(), &rules);
    }

    /// Writes the changed rows of recent usage, once per command.
    pub(super) fn write_recent_usage(&mut self, context: &mut ApplyContext) {
        while let Some((account, person)) = self.people_changed.pop() {
            let Some(account_state) = self.by_account.get_mut(&account) else { continue };
            if let Some(sample) = account_state.samples.take_unwritten() {
                context.put(keys::sample(account, sample.position()), sample);
            }
            if let Some(recent) = account_state.recent_usage.get_mut(&person) {
                recent.is_changed = false;
                context.put(keys::recent_usage(account, person.as_deref()), &recent.used());
            }
        }
    }

    /// Loads the users' recent usage. The resources that they currently hold were already
    /// recomputed from the tasks.
    pub(super) fn load_recent_usage(&mut self, rows: Vec<(AccountId, Person, DecayingUsage)>) {
        self.people_changed.clear();
        for recent in
            self.by_account.values_mut().flat_map(|account| account.recent_usage.values_mut())
        {
            recent.load(DecayingUsage::default());
        }

        for (account, person, used) in rows {
            if let Some(account) = self.by_account.get_mut(&account) {
                account.recent_usage.entry(person).or_default().load(used);
            }
        }
    }
}
