//! Per-user limits: how much one user may hold at a time.
//!
//! A named limit that jobs request can have a per-user maximum besides its total. The limits
//! `cores`, `memory` and `gpus` apply without a request: they cap the machine resources that a
//! user's tasks hold.

use super::quotas::Quota;
use super::{HeldResources, Work};
use crate::state::cluster::Cluster;
use crate::state::index::{Job, Node};
use crate::state::keys;
use crate::state::pools::resources::check_limit_name;
use crate::state::reply::{Outcome, Refusal, RefusalCode, Reply};
use crate::state::step::Step;
use crate::state::version::ClusterVersion;

pub use lote_types::model::demand::MEMORY_LIMIT as MEMORY;

/// The name of the built-in limit on cores.
pub const CORES: &str = "cores";
/// The name of the built-in limit on GPUs.
pub const GPUS: &str = "gpus";
/// Maximum number of per-user limits.
const SHARES_MAX: usize = 1_000;

/// A per-user limit: each user may hold at most `each` units of `name`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Share {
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
    pub(in crate::state) fn set_share(
        &mut self,
        step: &mut Step,
        name: &str,
        each: Option<u32>,
    ) -> Reply {
        let refuse =
            |why: String| Err(Refusal::new(RefusalCode::InvalidPropertyValue).because(why));
        check_limit_name(name)?;

        let is_known = [CORES, GPUS].contains(&name)
            || (name == MEMORY && self.version() >= ClusterVersion::V11)
            || self.quota_named(name).is_some()
            || self.limits().any(|(known, ..)| known == name);

        match each {
            Some(_) if !is_known => {
                return refuse(format!(
                    "There is no limit `{name}`; `lote limit set {name} N` makes it. These are \
                     built in: {CORES}, {MEMORY}, {GPUS}, {}.",
                    Quota::ALL.map(Quota::name).join(", ")
                ));
            }
            Some(each)
                if let Some(most) = self
                    .quota_named(name)
                    .and_then(Quota::by_default)
                    .filter(|most| each > *most) =>
            {
                return refuse(format!(
                    "`{name}` can be at most {most} for each person, not {each}."
                ));
            }
            Some(_) if self.shares.len() >= SHARES_MAX && !self.shares.contains_key(name) => {
                return refuse(format!("There are {SHARES_MAX} limits for each person already."));
            }
            Some(each) => {
                self.shares.insert(name.to_owned(), each);
                step.put(keys::share(name), &each);
            }
            None if self.shares.remove(name).is_some() => step.delete(keys::share(name)),
            None => {}
        }

        // Wake all pools: tasks that the old limit blocked may be able to start now.
        let pools = self.pools.keys().copied();
        step.dispatch.extend(pools);
        Ok(Outcome::Done)
    }

    /// All per-user limits, as name and maximum.
    pub fn shares(&self) -> impl Iterator<Item = (&str, u32)> {
        self.shares.iter().map(|(name, each)| (name.as_str(), *each))
    }

    /// Returns the first per-user limit that a user who holds `held` would exceed with one more
    /// task of `job`, which needs `work`.
    pub(in crate::state) fn share_beyond(
        &self,
        job: &Job,
        work: Work,
        held: &HeldResources,
    ) -> Option<Share> {
        self.shares.iter().find_map(|(name, each)| {
            let named = u64::from(job.limits().contains(name));
            let has = u64::from(held.limits.get(name).copied().unwrap_or(0));
            let is_memory = self.is_memory_limit(name);

            // All amounts are in thousandths of a unit.
            let of_machines = |work: &Work| self.thousandths(name, work.without_borrowed());
            let needs = of_machines(&work).saturating_add(named * 1_000);
            let has = of_machines(&held.work).saturating_add(has * 1_000);
            let is_beyond = needs > 0 && has.saturating_add(needs) > u64::from(*each) * 1_000;

            let has = has.div_ceil(1_000);
            let needs = needs.div_ceil(1_000);
            is_beyond.then(|| Share { name: name.clone(), each: *each, has, needs, is_memory })
        })
    }

    /// How much of the built-in limit `name` is in `work`, in thousandths of a unit; 0 for all
    /// other limits.
    pub(super) fn thousandths(&self, name: &str, work: Work) -> u64 {
        match name {
            CORES => work.amount.millicores,
            GPUS => work.amount.gpus.saturating_mul(1_000),
            _ if self.is_memory_limit(name) => work.memory_mib.saturating_mul(1_000),
            _ => 0,
        }
    }

    /// Whether the per-user limit `name` is the built-in memory limit.
    pub fn is_memory_limit(&self, name: &str) -> bool {
        name == MEMORY && self.limits().all(|(known, ..)| known != MEMORY)
    }

    /// Like `share_beyond`, for the job's owner with their current resources, and a task that takes
    /// `slots` slots on each of `nodes` nodes.
    pub(in crate::state) fn owner_lacks_share(
        &self,
        job: &Job,
        node: &Node,
        slots: u16,
        nodes: u16,
    ) -> Option<Share> {
        if self.shares.is_empty() {
            return None;
        }
        self.owner_exceeds(job, self.work_on(job, node, slots).times(nodes.into()))
    }

    /// Returns the first limit that the job's owner would exceed with one more task that needs
    /// `work`.
    pub(in crate::state) fn owner_exceeds(&self, job: &Job, work: Work) -> Option<Share> {
        let people = &self.accounts.get(&job.record.account)?.people;
        let nothing = HeldResources::default();
        let held = people.get(&job.owner).map_or(&nothing, |recent| &recent.held);
        self.share_beyond(job, work, held)
    }
}
