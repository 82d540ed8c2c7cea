//! Per-user limits: how much one user may hold at a time.
//!
//! A named limit that jobs request can have a per-user maximum besides its total. The limits
//! `cores`, `memory` and `gpus` apply without a request: they cap the machine resources that a
//! user's tasks hold.

use super::quotas::Quota;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::applying::stored_message::StoredMessage;
use crate::state::cluster::Cluster;
use crate::state::pools::resources::check_limit_name;
use crate::state::reply::{CommandOutcome, Refusal, RefusalCode, Reply};
use crate::state::stored_formats::since;
use crate::state::subjects::jobs::indexed_job::IndexedJob;
use crate::state::subjects::pools::indexed_node::IndexedNode;
use crate::state::subjects::usage::amounts::{HeldAmounts, HeldResources};

pub use lote_types::model::jobs::task_resources::MEMORY_LIMIT as MEMORY;

/// The name of the built-in limit on cores.
pub const CORES: &str = "cores";
/// The name of the built-in limit on GPUs.
pub const GPUS: &str = "gpus";
/// Maximum number of per-user limits.
const USER_LIMITS_MAX: usize = 1_000;

/// A per-user limit: each user may hold at most `each` units of `name`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UserLimit {
    pub name: String,
    pub each: u32,
    /// The units that the user holds, rounded up.
    pub has: u64,
    /// The units that the task needs, rounded up.
    pub needs: u64,
    /// Whether the units are MiB of memory.
    pub is_memory: bool,
}

impl Cluster {
    /// Sets the per-user maximum of a limit; `None` removes it.
    pub(in crate::state) fn set_user_limit(
        &mut self,
        context: &mut ApplyContext,
        name: &str,
        per_user: Option<u32>,
    ) -> Reply {
        let refuse =
            |reason: String| Err(Refusal::new(RefusalCode::InvalidPropertyValue).because(reason));
        check_limit_name(name, context.version)?;

        let is_known = [CORES, GPUS].contains(&name)
            || (name == MEMORY && self.version() >= since::USER_QUOTAS)
            || self.quota_named(name).is_some()
            || self.limits().any(|(limit_name, ..)| limit_name == name);

        match per_user {
            Some(_) if !is_known => {
                let quotas = Quota::ALL.map(Quota::name).join(", ");
                let built_in = format!("{CORES}, {MEMORY}, {GPUS}, {quotas}");
                return refuse(
                    StoredMessage::UnknownUserLimit { name, built_in: &built_in }
                        .text(context.version),
                );
            }
            Some(per_user)
                if let Some(maximum) = self
                    .quota_named(name)
                    .and_then(Quota::by_default)
                    .filter(|maximum| per_user > *maximum) =>
            {
                return refuse(
                    StoredMessage::UserLimitTooHigh { name, max: maximum, requested: per_user }
                        .text(context.version),
                );
            }
            Some(_)
                if self.usage.user_limits().len() >= USER_LIMITS_MAX
                    && !self.usage.user_limits().contains_key(name) =>
            {
                return refuse(
                    StoredMessage::TooManyUserLimits { max: USER_LIMITS_MAX }.text(context.version),
                );
            }
            _ => self.usage.set_user_limit(context, name, per_user),
        }

        // Wake all pools: tasks that the old limit blocked may be able to start now.
        let pools = self.pools.keys();
        context.dispatch.extend(pools);
        Ok(CommandOutcome::Done)
    }

    /// All per-user limits, as name and maximum.
    pub fn shares(&self) -> impl Iterator<Item = (&str, u32)> {
        self.usage.user_limits().iter().map(|(name, per_user)| (name.as_str(), *per_user))
    }

    /// Returns the first per-user limit that a user who holds `held` would exceed with one more
    /// task of `job`, which needs `amounts`.
    pub(in crate::state) fn find_exceeded_user_limit(
        &self,
        job: &IndexedJob,
        amounts: HeldAmounts,
        held: &HeldResources,
    ) -> Option<UserLimit> {
        self.usage.user_limits().iter().find_map(|(name, per_user)| {
            let named_units = u64::from(job.limits().contains(name));
            let has = u64::from(held.limits.get(name).copied().unwrap_or(0));
            let is_memory = self.is_memory_limit(name);

            // All amounts are in thousandths of a unit.
            let built_in_thousandths =
                |amounts: &HeldAmounts| self.limit_thousandths(name, amounts.without_borrowed());
            let needs = built_in_thousandths(&amounts).saturating_add(named_units * 1_000);
            let has = built_in_thousandths(&held.work).saturating_add(has * 1_000);
            let is_exceeded = needs > 0 && has.saturating_add(needs) > u64::from(*per_user) * 1_000;

            let has = has.div_ceil(1_000);
            let needs = needs.div_ceil(1_000);
            is_exceeded.then(|| UserLimit {
                name: name.clone(),
                each: *per_user,
                has,
                needs,
                is_memory,
            })
        })
    }

    /// Whether `amounts`, borrowed or not, are more than a per-user limit allows.
    pub(crate) fn exceeds_user_limit(&self, amounts: HeldAmounts) -> bool {
        self.usage.user_limits().iter().any(|(name, per_user)| {
            self.limit_thousandths(name, amounts) > u64::from(*per_user) * 1_000
        })
    }

    /// How much of the built-in limit `name` is in `amounts`, in thousandths of a unit; 0 for all
    /// other limits.
    pub(super) fn limit_thousandths(&self, name: &str, amounts: HeldAmounts) -> u64 {
        match name {
            CORES => amounts.amount.millicores,
            GPUS => amounts.amount.gpus.saturating_mul(1_000),
            _ if self.is_memory_limit(name) => amounts.memory_mib.saturating_mul(1_000),
            _ => 0,
        }
    }

    /// Whether the per-user limit `name` is the built-in memory limit.
    pub fn is_memory_limit(&self, name: &str) -> bool {
        name == MEMORY && self.limits().all(|(limit_name, ..)| limit_name != MEMORY)
    }

    /// Like `find_exceeded_user_limit`, for the job's owner with their current resources, and a
    /// task that takes `slots` slots on each of `nodes` nodes.
    pub(in crate::state) fn owner_exceeds_on_node(
        &self,
        job: &IndexedJob,
        node: &IndexedNode,
        slots: u16,
        nodes: u16,
    ) -> Option<UserLimit> {
        if self.usage.user_limits().is_empty() {
            return None;
        }
        self.owner_exceeds(job, self.amounts_on_node(job, node, slots).times(nodes.into()))
    }

    /// Returns the first limit that the job's owner would exceed with one more task that needs
    /// `amounts`.
    pub(in crate::state) fn owner_exceeds(
        &self,
        job: &IndexedJob,
        amounts: HeldAmounts,
    ) -> Option<UserLimit> {
        let people = &self.usage.of_account(job.record.account)?.recent_usage;
        let empty = HeldResources::default();
        let held = people.get(&job.owner).map_or(&empty, |recent| &recent.held);
        self.find_exceeded_user_limit(job, amounts, held)
    }
}
