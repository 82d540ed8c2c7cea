//! Lending: in a pool that lends, preemptible tasks *borrow* their resources, and do not count
//! against their owner's limits on cores, memory and GPUs. The tasks by which an owner then exceeds
//! a limit lose the protection of their priority.

use super::Work;
use super::shares::{CORES, GPUS, Share};
use crate::state::cluster::Cluster;
use crate::state::index::Job;
use crate::state::keys;
use crate::state::query::WaitReason;
use crate::state::records::TaskRecord;
use crate::state::step::Step;
use lote_types::model::{PoolKey, TaskKey};

impl Cluster {
    /// Records the last job that keeps the rules of the releases for preemptible tasks.
    pub(in crate::state) fn begin_to_yield(&mut self, step: &mut Step) {
        if self.last_job_before_lending.is_none() {
            self.last_job_before_lending = Some(self.meta.last_job);
            step.put(keys::last_job_before_lending(), &self.meta.last_job);
        }
    }

    /// Whether the job is preemptible, and was made at cluster version 12 or later.
    pub(in crate::state) fn yields_to_later_jobs(&self, job: &Job) -> bool {
        job.is_preemptible()
            && self.last_job_before_lending.is_some_and(|last| job.record.key > last)
    }

    pub(in crate::state) fn lends(&self, pool: PoolKey) -> bool {
        self.pool(pool).is_some_and(|pool| pool.spec.rules.lends)
    }

    pub(super) fn borrows(&self, job: &Job, pool: PoolKey) -> bool {
        self.yields_to_later_jobs(job) && self.lends(pool)
    }

    /// Says that the job waits for a limit, and whether it could borrow instead. `has_room`: a
    /// machine could run it now.
    pub(in crate::state) fn explain_share(
        &self,
        job: &Job,
        share: Share,
        has_room: bool,
    ) -> WaitReason {
        let is_built_in = share.is_memory || [CORES, GPUS].contains(&share.name.as_str());
        let rules = self.rules_of(job);
        let could_borrow = has_room && is_built_in && rules.lends && !job.is_preemptible();

        let borrows_with = match &job.record.spec.slurm {
            _ if !could_borrow => None,
            Some(_) => rules.preemptible_qos.first().map(|qos| format!("--qos={qos}")),
            None => Some("--preemptible".to_owned()),
        };
        WaitReason::Share { share, owner: job.owner.as_deref().map(str::to_owned), borrows_with }
    }

    /// Whether a task that needs `work` borrows beyond a limit of an owner who holds `held` besides
    /// it.
    pub fn borrows_beyond_limit(&self, work: Work, held: Work) -> bool {
        let borrowed = work.minus(work.without_borrowed());
        self.shares.iter().any(|(name, each)| {
            self.thousandths(name, borrowed) > 0
                && self.thousandths(name, held.plus(work)) > u64::from(*each) * 1_000
        })
    }

    /// Whether a task on a node is beyond its owner's limit. Ordinary tasks fill the limit first,
    /// and then borrowers in the order in which they were submitted.
    pub fn is_beyond_limit(&self, task: &TaskRecord) -> bool {
        let owner = self.person(task.job);
        let Some(account) = self.accounts.get(&task.account) else { return false };
        let Some((recent, work)) = account.people.get(owner).zip(self.borrowed_work(task.key))
        else {
            return false;
        };

        let jobs = account.jobs_on_nodes.iter().filter_map(|job| self.jobs.get(job));
        let jobs = jobs.filter(|job| job.is_preemptible() && job.owner == *owner);
        let mut later = jobs
            .flat_map(|job| job.held.after(task.key))
            .filter_map(|later| self.borrowed_work(later));

        let mut before = recent.held.work.minus(work);
        while self.borrows_beyond_limit(work, before) {
            let Some(next) = later.next() else { return true };
            before = before.minus(next);
        }

        false
    }

    /// The resources that a task holds, if it borrows them.
    fn borrowed_work(&self, key: TaskKey) -> Option<Work> {
        let task = self.tasks.get(key)?;
        let job = self.jobs.get(&task.job)?;
        let node = self.node(task.held_by()?).filter(|node| self.borrows(job, node.pool))?;
        self.work_of(key, job, node.key, task.slots)
    }
}
