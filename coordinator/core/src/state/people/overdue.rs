//! Overdue jobs: a user's longest-waiting job comes before the fair-share order once it has waited too long.
//!
//! Only one task per user and hour gets this precedence. Otherwise 10 000 old jobs would all run before a new user's first job.

use super::Person;
use crate::state::cluster::Cluster;
use crate::state::index::Job;
use crate::state::keys;
use crate::state::query::ReadyPool;
use crate::state::step::Step;
use crate::state::version::ClusterVersion;
use lote_types::model::{AccountId, JobKey, Timestamp};

/// Minimum time between two starts of one user's overdue tasks.
const OVERDUE_EVERY_MS: u64 = 3_600_000;
/// Maximum number of jobs per user and pool that the search for an overdue job skips because no machine could run them.
const PASSED_MAX: usize = 16;

impl Job {
    /// The time since which the job has waited only for capacity or a limit. Valid while the job is queued.
    pub fn waiting_since(&self) -> Timestamp {
        self.record.state_changed.max(self.ready_since.unwrap_or_default())
    }

    pub fn is_preemptible(&self) -> bool {
        self.request().is_some_and(|demand| demand.is_preemptible)
    }

    /// Deletes the row that [`Cluster::note_ready`] wrote for a job that is removed.
    pub fn forget_ready(&self, step: &mut Step) {
        if self.ready_since.is_some() {
            step.delete(keys::ready_since(self.record.account, self.record.key));
        }
    }
}

impl Cluster {
    /// Records the time if the job is about to enter its pool's queue. Most jobs enter it when they become active, and need no row.
    pub(in crate::state) fn note_ready(&mut self, step: &mut Step, key: JobKey) {
        let enters = |job: &&Job| job.queued.is_none() && job.may_start() && step.now > job.waiting_since();
        let Some(job) = self.jobs.get(&key).map(Box::as_ref).filter(enters) else { return };
        let pool = self.pool_by_id(job.record.account, &job.record.spec.pool);
        let claims = job.request().is_some() || pool.is_some_and(|pool| pool.spec.follows_machines);
        if claims
            && step.version >= ClusterVersion::V11
            && let Some(job) = self.jobs.get_mut(&key)
        {
            step.put(keys::ready_since(job.record.account, key), job.ready_since.insert(step.now));
        }
    }

    /// Returns the user's overdue job, if any, and the time at which it began to wait.
    pub fn overdue_job(
        &self,
        account: AccountId,
        person: &Person,
        now: Timestamp,
    ) -> Option<(Timestamp, JobKey)> {
        let last = self.accounts.get(&account)?.overdue_starts.get(person);
        if self.version() < ClusterVersion::V11
            || last.is_some_and(|last| now.since_ms(*last) < OVERDUE_EVERY_MS)
        {
            return None;
        }
        let oldest = |view: ReadyPool, has_demand: bool| {
            let jobs = view.queue()?.by_owner.get(person)?.longest_waiting(has_demand);
            let overdue =
                jobs.take_while(|(since, _)| now.since_ms(*since) >= view.pool.spec.rules.overdue_ms());
            overdue.take(PASSED_MAX).find(|(_, job)| view.could_start_any(*job))
        };
        let pools = self.planned_pools_of(account);
        pools
            .flat_map(|view| {
                [oldest(view, true), view.pool.spec.follows_machines.then(|| oldest(view, false)).flatten()]
            })
            .flatten()
            .min()
    }

    /// Starts the owner's one-hour cooldown if the job, which is about to start a task, is overdue.
    pub(in crate::state) fn note_overdue_start(&mut self, step: &mut Step, key: JobKey) {
        let Some(job) = self.jobs.get(&key) else { return };
        let account = job.record.account;
        // Check the job's waiting time first, so that ordinary task starts avoid the slower `overdue_job` search.
        let is_old = self
            .pool_by_id(account, &job.record.spec.pool)
            .is_some_and(|pool| step.now.since_ms(job.waiting_since()) >= pool.spec.rules.overdue_ms());
        if is_old
            && self.overdue_job(account, &job.owner, step.now).is_some_and(|(_, overdue)| overdue == key)
        {
            step.put(keys::overdue_start(account, job.owner.as_deref()), &self.meta.clock);
            if let Some(account) = self.accounts.get_mut(&account) {
                account.overdue_starts.insert(job.owner.clone(), step.now);
            }
        }
    }
}
