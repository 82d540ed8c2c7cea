//! Lending: in a pool that lends, preemptible tasks *borrow* their resources, and do not count
//! against their owner's limits on cores, memory and GPUs. The tasks by which an owner then exceeds
//! a limit lose the protection of their priority; `borrowers` finds them.

use super::borrowers::ExceededLimits;
use super::user_limits::{CORES, GPUS, MEMORY, UserLimit};
use crate::state::cluster::Cluster;
use crate::state::query::WaitReason;
use crate::state::subjects::jobs::indexed_job::IndexedJob;
use crate::state::subjects::usage::amounts::HeldAmounts;
use lote_types::model::{PoolKey, TaskKey};

impl Cluster {
    /// Whether the job is preemptible, and was made at cluster version 12 or later.
    pub(in crate::state) fn yields_to_later_jobs(&self, job: &IndexedJob) -> bool {
        job.is_preemptible() && self.jobs.was_made_with_lending(job.record.key)
    }

    pub(in crate::state) fn pool_lends(&self, pool: PoolKey) -> bool {
        self.pool(pool).is_some_and(|pool| pool.spec.rules.lends)
    }

    pub(super) fn borrows(&self, job: &IndexedJob, pool: PoolKey) -> bool {
        self.yields_to_later_jobs(job) && self.pool_lends(pool)
    }

    /// Says that the job waits for a limit, and whether it could borrow instead. `could_run_now`
    /// means that a machine has enough free resources for it.
    pub(in crate::state) fn explain_user_limit(
        &self,
        job: &IndexedJob,
        limit: UserLimit,
        could_run_now: bool,
    ) -> WaitReason {
        let is_built_in = limit.is_memory || [CORES, GPUS].contains(&limit.name.as_str());
        let rules = self.rules_of(job);
        let could_borrow = could_run_now && is_built_in && rules.lends && !job.is_preemptible();

        let borrows_with = match &job.record.spec.slurm {
            _ if !could_borrow => None,
            Some(_) => rules.preemptible_qos.first().map(|qos| format!("--qos={qos}")),
            None => Some("--preemptible".to_owned()),
        };
        WaitReason::Share {
            share: limit,
            owner: job.owner.as_deref().map(str::to_owned),
            borrows_with,
        }
    }

    /// Whether a task that needs `amounts` borrows beyond a limit of an owner who holds `held`
    /// besides it.
    pub fn borrows_beyond_limit(&self, amounts: HeldAmounts, held: HeldAmounts) -> bool {
        self.exceeded_limits(amounts, held) != ExceededLimits::default()
    }

    /// The limits beyond which such a task borrows.
    pub(super) fn exceeded_limits(
        &self,
        amounts: HeldAmounts,
        held: HeldAmounts,
    ) -> ExceededLimits {
        let borrowed = amounts.minus(amounts.without_borrowed());
        let total = held.plus(amounts);
        let exceeds = |name: &str| {
            self.usage.user_limits().get(name).is_some_and(|per_user| {
                self.limit_thousandths(name, borrowed) > 0
                    && self.limit_thousandths(name, total) > u64::from(*per_user) * 1_000
            })
        };
        ExceededLimits { cores: exceeds(CORES), memory: exceeds(MEMORY), gpus: exceeds(GPUS) }
    }

    /// The resources that a task holds, if it borrows them.
    pub(super) fn borrowed_work(&self, key: TaskKey) -> Option<HeldAmounts> {
        let task = self.tasks.get(key).filter(|_| !self.is_storing(key))?;
        let job = self.jobs.get(&task.job)?;
        let node = self.node(task.held_by()?).filter(|node| self.borrows(job, node.pool))?;
        self.task_amounts(key, job, node.key, task.slots)
    }
}
