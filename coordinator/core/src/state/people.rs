//! Fair share between users: job ownership, each user's current and recent usage, and the order in
//! which users are served.
//!
//! A `Person` is the user name of a job's owner. Jobs without an owner belong to the account
//! itself, which counts as one more user.

pub(crate) mod borrowers;
pub mod fair_share;
pub mod known_people;
mod lending;
mod machine_occupants;
mod overdue;
pub mod quotas;
pub mod recent_usage;
pub mod run_time_estimates;
pub mod usage_ledger;
pub mod usage_samples;
pub mod user_limits;

use super::cluster::Cluster;
pub use super::records::Person;
use super::subjects::jobs::indexed_job::IndexedJob;
use super::subjects::pools::indexed_node::{IndexedNode, NodeRequirements};
use super::subjects::tasks::index_entry::{OccupancyPhase, TaskIndexEntry};
use super::subjects::usage::amounts::{ComputeAmount, TaskSizes};
pub use super::subjects::usage::amounts::{HeldAmounts, HeldResources};
use super::subjects::usage::decay::RecentUsage;
use crate::state::stored_formats::since;
use lote_types::model::{AccountId, JobKey, NodeKey, Owner, Resources, TaskKey};
use std::collections::BTreeMap;

impl Cluster {
    /// The user name of a job's owner; `None` if the job has no owner or does not exist.
    pub fn owner(&self, job: JobKey) -> Option<&str> {
        self.jobs.get(&job)?.owner.as_deref()
    }

    /// The person whose usage a job counts for.
    pub fn person(&self, job: JobKey) -> &Person {
        self.jobs.get(&job).map_or(&None, |job| &job.owner)
    }

    /// Like [`Cluster::owner`], but distinguishes two users with the same name. Use this for
    /// permission checks.
    pub fn exact_owner(&self, job: JobKey) -> Option<Owner> {
        self.job(job)?.spec.owner()
    }

    /// The resources that a task of `slots` slots holds, or would hold, on a node.
    pub(super) fn amounts_on_node(
        &self,
        job: &IndexedJob,
        node: &IndexedNode,
        slots: u16,
    ) -> HeldAmounts {
        // The default key matches no task, so the result ignores any task's raised memory limit.
        let claim = self
            .claimed_on(job, TaskKey::default(), NodeRequirements::from_slots(slots), node)
            .filter(|_| self.has_new_claims(job));
        self.amounts_for_claim(job, node, slots, claim)
    }

    /// The resources that a divided task holds in total. Its memory is charged at the rate of its
    /// `primary` node.
    pub(super) fn amounts_for_parts(
        &self,
        job: &IndexedJob,
        primary: &IndexedNode,
        parts: impl Iterator<Item = Resources>,
    ) -> HeldAmounts {
        parts.fold(HeldAmounts::default(), |sum, part| {
            sum.plus(self.amounts_for_claim(job, primary, 1, Some(part)))
        })
    }

    fn amounts_for_claim(
        &self,
        job: &IndexedJob,
        node: &IndexedNode,
        slots: u16,
        claim: Option<Resources>,
    ) -> HeldAmounts {
        let requested =
            claim.or(job.request().map(|request| request.resources)).unwrap_or_default();
        let slot_millicores = u64::from(slots).saturating_mul(node.millicores_per_slot.into());
        let requested_millicores = u64::from(requested.cores) * 1_000;
        let amount = ComputeAmount {
            millicores: if requested_millicores > 0 {
                requested_millicores
            } else {
                slot_millicores
            },
            gpus: requested.gpus.into(),
        };

        let memory_as_millicores = claim.filter(|claim| claim.memory_mib > 0).and_then(|claim| {
            let capacity = self.hosts.total_resources(node.record.host);
            claim
                .memory_mib
                .min(capacity.memory_mib)
                .saturating_mul(u64::from(capacity.cores) * 1_000)
                .checked_div(capacity.memory_mib)
        });
        let charged = ComputeAmount {
            millicores: amount.millicores.max(memory_as_millicores.unwrap_or(0)),
            ..amount
        };

        let amounts = HeldAmounts {
            amount,
            memory_mib: requested.memory_mib,
            charged,
            ..HeldAmounts::default()
        };
        if self.borrows(job, node.record.pool) {
            return HeldAmounts { borrowed: amount, borrowed_mib: amounts.memory_mib, ..amounts };
        }
        amounts
    }

    /// The resources that a task holds on all of its nodes, of which `node` is the primary.
    fn task_amounts(
        &self,
        task: TaskKey,
        job: &IndexedJob,
        node: NodeKey,
        slots: u16,
    ) -> Option<HeldAmounts> {
        let node = self.pools.node(node)?;
        if let Some(parts) = self.tasks.division(task) {
            return Some(self.amounts_for_parts(
                job,
                node,
                parts.values().map(|part| part.resources),
            ));
        }

        let amounts = self.amounts_on_node(job, node, slots);
        Some(amounts.times(self.instances(task).unwrap_or(1).into()))
    }

    /// Like [`Cluster::task_amounts`], but nothing for a task that only stores its results.
    fn current_amounts(
        &self,
        task: TaskKey,
        job: &IndexedJob,
        node: NodeKey,
        entry: &TaskIndexEntry,
    ) -> Option<HeldAmounts> {
        if entry.is_storing {
            return Some(HeldAmounts::default());
        }
        self.task_amounts(task, job, node, entry.slots)
    }

    /// Adds a task's resources to its owner's counters (`is_added`), or subtracts them. Called when
    /// the task's state on a node changes.
    pub(super) fn update_held_amounts(
        &mut self,
        task: TaskKey,
        job: JobKey,
        entry: Option<TaskIndexEntry>,
        is_added: bool,
    ) {
        let Some(entry) = entry else { return };
        let Some((node, hold)) = entry.held else { return };
        let Some(job) = self.jobs.get(&job) else { return };
        let Some(amounts) = self.current_amounts(task, job, node, &entry) else { return };

        let now = (self.version() >= since::USAGE).then_some(self.clock.now());
        self.usage.count_task(job, amounts, hold, is_added, now);
    }

    /// Recomputes from the task records the resources that each user holds and has running, to
    /// verify the counters.
    pub(super) fn held_from_records(
        &self,
    ) -> BTreeMap<(AccountId, Person), (HeldResources, HeldAmounts, TaskSizes)> {
        let mut people: BTreeMap<(AccountId, Person), (HeldResources, HeldAmounts, TaskSizes)> =
            BTreeMap::new();

        let held = self.pools.nodes().flat_map(|node| node.held.iter());
        for task in held.filter_map(|task| self.tasks.get(task)) {
            let entry = self.tasks.index_entry(task);
            let Some((node, hold)) = entry.held else { continue };
            let Some(job) = self.jobs.get(&task.job) else { continue };
            let Some(amounts) = self.current_amounts(task.key, job, node, &entry) else {
                continue;
            };
            let limits = job.limits();

            let (held, running, sizes) =
                people.entry((task.account, job.owner.clone())).or_default();
            held.take(amounts, limits, 1);
            sizes.shift(amounts, true);
            if hold == OccupancyPhase::Running {
                *running = running.plus(amounts);
            }
        }

        people.retain(|_, (held, ..)| !held.is_empty());
        people
    }

    /// Reads from the counters the resources that each user holds and has running.
    pub(super) fn held_from_counters(
        &self,
    ) -> BTreeMap<(AccountId, Person), (HeldResources, HeldAmounts, TaskSizes)> {
        let people = self.usage.accounts().flat_map(|(key, account)| {
            account
                .recent_usage
                .iter()
                .map(move |(person, recent)| ((*key, person.clone()), recent))
        });

        let holds_resources = |(_, recent): &(_, &RecentUsage)| !recent.held.is_empty();
        people
            .filter(holds_resources)
            .map(|(key, recent)| (key, (recent.held.clone(), recent.running, recent.sizes.clone())))
            .collect()
    }
}
