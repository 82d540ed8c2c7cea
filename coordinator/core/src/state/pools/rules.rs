//! Applies a pool's rules (`lote pool set`): the default pool, and the time limit and memory that
//! new jobs and tasks get.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::applying::stored_message::StoredMessage;
use crate::state::cluster::Cluster;
use crate::state::cluster_version::ClusterVersion;
use crate::state::command::{Precondition, TaskAdd};
use crate::state::jobs::auto_pools::is_auto_pool;
use crate::state::persistence::spec_rows::PoolRowChange;
use crate::state::records::PoolRecord;
use crate::state::reply::{CommandOutcome, Refusal, RefusalCode, Reply};
use crate::state::stored_formats::since;
use crate::state::subjects::jobs::indexed_job::IndexedJob;
use lote_types::format::duration;
use lote_types::model::{
    AccountId, IfCutOff, JobKey, PoolId, PoolKey, PoolRules, PoolState, Span, TaskConstraints,
};
use lote_types::spec::{JobSpec, PoolRulesPatch};
use std::sync::LazyLock;

pub use lote_types::model::pools::pool::FIRST_POOL;

/// Maximum number of preemptible QOS names in a pool, and of bytes in each.
const QOS_MAX: usize = 64;

fn invalid(reason: String) -> Refusal {
    Refusal::new(RefusalCode::InvalidPropertyValue).because(reason)
}

fn check_rules(rules: &PoolRules, version: ClusterVersion) -> Result<(), Refusal> {
    let numbers = [
        rules.default_time_s,
        rules.max_time_s,
        rules.overdue_s,
        rules.wait_s,
        rules.keep_cores_per_gpu,
        rules.reclaim_idle_s,
    ];
    if numbers.contains(&Some(0)) || rules.memory_per_core_mib == Some(0) {
        return Err(invalid(StoredMessage::ZeroRule.text(version)));
    }

    let is_name = |name: &String| {
        (1..=QOS_MAX).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_graphic())
    };
    if rules.preemptible_qos.len() > QOS_MAX || !rules.preemptible_qos.iter().all(is_name) {
        return Err(invalid(StoredMessage::InvalidQosNames { max: QOS_MAX }.text(version)));
    }

    match (rules.default_time_s, rules.max_time_s) {
        (Some(default), Some(max)) if default > max => Err(invalid(
            StoredMessage::DefaultTimeTooLong {
                default: &duration(u64::from(default) * 1_000),
                max: &duration(u64::from(max) * 1_000),
            }
            .text(version),
        )),
        _ => Ok(()),
    }
}

impl Cluster {
    /// Changes a pool's rules. A pool that becomes the default replaces the previous default.
    pub(in crate::state) fn set_pool_rules(
        &mut self,
        context: &mut ApplyContext,
        id: &PoolId,
        patch: &PoolRulesPatch,
    ) -> Reply {
        let record = &self.pool_to_change(context, id, &Precondition::default())?.record;
        let key = record.key;
        let mut rules = record.spec.rules.patched(patch);
        if let Some(chosen) = patch.if_cut_off {
            rules.may_overlap =
                chosen == Some(IfCutOff::Run) && context.version >= since::AWAITED_COPIES;
        }
        check_rules(&rules, context.version)?;

        let previous_default = self
            .pools(context.account, None)
            .find(|pool| pool.spec.rules.is_default && pool.key != key);
        if let Some((other, old)) = previous_default
            .filter(|_| rules.is_default)
            .map(|pool| (pool.key, pool.spec.rules.clone()))
        {
            self.store_rules(context, other, PoolRules { is_default: false, ..old });
        }

        self.store_rules(context, key, rules);
        Ok(CommandOutcome::Done)
    }

    fn store_rules(&mut self, context: &mut ApplyContext, key: PoolKey, rules: PoolRules) {
        // Lending decides whether the running preemptible tasks count against their owners' limits.
        let mut nodes = Vec::new();
        if self.pool_lends(key) != rules.lends {
            nodes.extend(self.nodes_of(key, None).map(|node| node.key));
            context.dispatch.insert(key);
        }

        self.recount_claims(&nodes, Cluster::yields_to_later_jobs, |cluster| {
            let rows = PoolRowChange::Spec { has_packages: false };
            cluster.pools.change(context, key, rows, |pool| pool.spec_mut().rules = rules);
        });
    }

    /// The pool for jobs that name no pool: the operator's choice, or else the oldest pool that a
    /// user created.
    pub fn default_pool(&self, account: AccountId) -> Option<&PoolRecord> {
        self.preferred_pool(account, |_| true)
    }

    /// The pool that would be the default if the account had only the candidates.
    pub(in crate::state) fn preferred_pool(
        &self,
        account: AccountId,
        is_candidate: impl Fn(&PoolRecord) -> bool,
    ) -> Option<&PoolRecord> {
        let pools = self.pools(account, None).filter(|pool| pool.state == PoolState::Active);
        pools.filter(|pool| is_candidate(pool)).min_by_key(|pool| {
            (!pool.spec.rules.is_default, is_auto_pool(&pool.id), pool.id.as_str() == FIRST_POOL)
        })
    }

    pub(in crate::state) fn rules_of(&self, job: &IndexedJob) -> &PoolRules {
        static NONE: LazyLock<PoolRules> = LazyLock::new(PoolRules::default);
        self.pool_by_id(job.record.account, &job.record.spec.pool)
            .map_or(&NONE, |pool| &pool.spec.rules)
    }

    /// Refuses a new task whose time limit exceeds its pool's maximum.
    pub(in crate::state) fn check_time_limit(
        &self,
        job: &IndexedJob,
        requested: Span,
    ) -> Result<(), Refusal> {
        let rules = self.rules_of(job);
        let limit = rules.time_limit(requested);
        rules.exceeded_by(limit).map_or(Ok(()), |max_ms| {
            Err(invalid(format!(
                "The time limit is {}, and pool `{}` allows at most {}; ask for less, or ask an \
                 operator (`lote pool set`).",
                duration(limit.as_limit_ms().unwrap_or(0)),
                job.record.spec.pool,
                duration(max_ms)
            )))
        })
    }

    /// The constraints of a new task, with the defaults of its job and pool.
    pub(in crate::state) fn new_constraints(&self, job: JobKey, task: &TaskAdd) -> TaskConstraints {
        let Some(job) = self.jobs.get(&job) else { return TaskConstraints::default() };
        let max_wall_clock = self.rules_of(job).time_limit(task.max_wall_clock);
        TaskConstraints { max_wall_clock, ..task.constraints(&job.record.spec.constraints) }
    }

    /// Applies the pool's default memory per core to a new job, unless the job requests memory or a
    /// whole machine. In a pool with an Azure node size, the default applies only to jobs that
    /// request cores.
    pub(in crate::state) fn apply_default_memory(&self, account: AccountId, spec: &mut JobSpec) {
        let Some(pool) = self.pool_by_id(account, &spec.pool) else { return };
        let Some(per_core) = pool.spec.rules.memory_per_core_mib else { return };

        let mut demand = spec.request.clone().unwrap_or_default();
        let cores = demand.resources.cores.max(pool.spec.follows_machines.into());
        if cores > 0 && demand.resources.memory_mib == 0 && !demand.is_exclusive {
            demand.resources.memory_mib = per_core.saturating_mul(cores.into());
            spec.request = Some(demand);
        }
    }
}
