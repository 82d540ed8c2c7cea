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

use self::overdue::TaskSizes;
use self::recent_usage::{DecayingUsage, RecentUsage};
use super::applying::apply_context::ApplyContext;
use super::cluster::Cluster;
use super::index::{IndexedJob, IndexedNode, NodeRequirements, OccupancyPhase, TaskIndexEntry};
use super::persistence::keys;
use crate::state::stored_formats::since;
use lote_types::model::{AccountId, JobKey, NodeKey, Owner, Resources, TaskKey};
use lote_types::spec::JobSpec;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Name of the job property (in `ExtraProperties`) that holds the owner's user name.
pub const OWNER_PROPERTY: &str = JobSpec::OWNER;
/// Name of the job property (in `ExtraProperties`) that lets other users read the job.
pub const SHARE_PROPERTY: &str = "share";

/// The user name of a job's owner; `None`: the account itself.
pub type Person = Option<Arc<str>>;

/// The owner of a job with this spec.
pub(super) fn owner_of(spec: &JobSpec) -> Person {
    spec.owner().map(|owner| owner.name.into())
}

/// Restores the original owner in a patched job spec, because a job's owner never changes.
pub(super) fn keep_owner(old: &JobSpec, patched: &mut JobSpec) {
    let owner = old.others.get::<Value>(OWNER_PROPERTY);
    if patched.others.get::<Value>(OWNER_PROPERTY) != owner {
        patched.others.set(OWNER_PROPERTY, owner.unwrap_or_default());
    }
}

/// An amount of CPU and GPUs. A task that requests only slots counts as the matching fraction of
/// its node's cores.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComputeAmount {
    pub millicores: u64,
    pub gpus: u64,
}

impl ComputeAmount {
    fn plus(self, other: ComputeAmount) -> ComputeAmount {
        ComputeAmount {
            millicores: self.millicores.saturating_add(other.millicores),
            gpus: self.gpus.saturating_add(other.gpus),
        }
    }

    fn minus(self, other: ComputeAmount) -> ComputeAmount {
        ComputeAmount {
            millicores: self.millicores.saturating_sub(other.millicores),
            gpus: self.gpus.saturating_sub(other.gpus),
        }
    }

    fn times(self, count: u64) -> ComputeAmount {
        ComputeAmount {
            millicores: self.millicores.saturating_mul(count),
            gpus: self.gpus.saturating_mul(count),
        }
    }
}

/// The resources that tasks hold, as counted for the per-user limits and the fair-share order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HeldAmounts {
    pub amount: ComputeAmount,
    pub memory_mib: u64,
    /// The amount charged for fair share: like `amount`, but uses the task's share of the machine's
    /// memory, in cores, if that is larger.
    pub charged: ComputeAmount,
    /// The parts of `amount` and `memory_mib` that are [borrowed](lending), and so count against no
    /// limit.
    borrowed: ComputeAmount,
    borrowed_mib: u64,
}

impl HeldAmounts {
    /// The amounts that count against the per-user limits.
    fn without_borrowed(self) -> HeldAmounts {
        HeldAmounts {
            amount: self.amount.minus(self.borrowed),
            memory_mib: self.memory_mib.saturating_sub(self.borrowed_mib),
            ..HeldAmounts::default()
        }
    }

    pub(crate) fn plus(self, other: HeldAmounts) -> HeldAmounts {
        HeldAmounts {
            amount: self.amount.plus(other.amount),
            memory_mib: self.memory_mib.saturating_add(other.memory_mib),
            charged: self.charged.plus(other.charged),
            borrowed: self.borrowed.plus(other.borrowed),
            borrowed_mib: self.borrowed_mib.saturating_add(other.borrowed_mib),
        }
    }

    fn minus(self, other: HeldAmounts) -> HeldAmounts {
        HeldAmounts {
            amount: self.amount.minus(other.amount),
            memory_mib: self.memory_mib.saturating_sub(other.memory_mib),
            charged: self.charged.minus(other.charged),
            borrowed: self.borrowed.minus(other.borrowed),
            borrowed_mib: self.borrowed_mib.saturating_sub(other.borrowed_mib),
        }
    }

    pub(super) fn times(self, count: u64) -> HeldAmounts {
        HeldAmounts {
            amount: self.amount.times(count),
            memory_mib: self.memory_mib.saturating_mul(count),
            charged: self.charged.times(count),
            borrowed: self.borrowed.times(count),
            borrowed_mib: self.borrowed_mib.saturating_mul(count),
        }
    }
}

/// The machine resources and units of named limits (such as licences) that one user's tasks hold.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HeldResources {
    pub work: HeldAmounts,
    pub limits: BTreeMap<String, u32>,
}

impl HeldResources {
    fn is_empty(&self) -> bool {
        *self == HeldResources::default()
    }

    pub fn take(&mut self, amounts: HeldAmounts, limits: &[String], count: u32) {
        self.work = self.work.plus(amounts.times(count.into()));
        for name in limits {
            *self.limits.entry(name.clone()).or_default() += count;
        }
    }

    fn release(&mut self, amounts: HeldAmounts, limits: &[String]) {
        self.work = self.work.minus(amounts);
        for name in limits {
            if let Some(taken) = self.limits.get_mut(name) {
                *taken = taken.saturating_sub(1);
                if *taken == 0 {
                    self.limits.remove(name);
                }
            }
        }
    }
}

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
        Some(Owner {
            name: self.owner(job)?.to_owned(),
            later_id: self.job(job)?.spec.later_owner_id,
        })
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
            let capacity = self.resource_accounting.total_resources(node.record.host);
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
        let node = self.nodes.get(node)?;
        if let Some(parts) = self.divisions.get(&task) {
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

        let tracks_usage = self.version() >= since::USAGE;
        let rules = self.fair_share_rules;
        let now = self.meta.clock;
        let Some(account) = self.accounts.get_mut(&job.record.account) else { return };
        let limits = job.limits();

        if hold == OccupancyPhase::Running && tracks_usage {
            account.samples.record(now, &account.recent_usage);
        }

        let recent = match account.recent_usage.get_mut(&job.owner) {
            Some(recent) => recent,
            None => account.recent_usage.entry(job.owner.clone()).or_default(),
        };
        if hold == OccupancyPhase::Running {
            if tracks_usage {
                recent.advance(now, rules);
                if !std::mem::replace(&mut recent.is_changed, true) {
                    self.people_changed.push((job.record.account, job.owner.clone()));
                }
            }
            recent.running =
                if is_added { recent.running.plus(amounts) } else { recent.running.minus(amounts) };
        }

        recent.sizes.shift(amounts, is_added);
        if is_added {
            recent.held.take(amounts, limits, 1)
        } else {
            recent.held.release(amounts, limits)
        }
    }

    /// Charges the job's owner for a short run whose start and end were reported together.
    fn charge_short_run(&mut self, job: JobKey, amount: ComputeAmount, duration_ms: u64) {
        let now = self.meta.clock;
        let rules = self.fair_share_rules;
        let Some(job) = self.jobs.get(&job) else { return };
        let Some(account) = self.accounts.get_mut(&job.record.account) else { return };

        // Create the entry if it is missing: a coordinator restart drops users who have no stored
        // usage and no task on a node.
        let recent = account.recent_usage.entry(job.owner.clone()).or_default();
        recent.advance(now, rules);
        recent.add(amount, duration_ms, rules);
        if !std::mem::replace(&mut recent.is_changed, true) {
            self.people_changed.push((job.record.account, job.owner.clone()));
        }
    }

    /// Writes the changed rows of recent usage, once per command.
    pub(super) fn write_recent_usage(&mut self, context: &mut ApplyContext) {
        while let Some((account, person)) = self.people_changed.pop() {
            let Some(account_state) = self.accounts.get_mut(&account) else { continue };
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
            self.accounts.values_mut().flat_map(|account| account.recent_usage.values_mut())
        {
            recent.load(DecayingUsage::default());
        }

        for (account, person, used) in rows {
            if let Some(account) = self.accounts.get_mut(&account) {
                account.recent_usage.entry(person).or_default().load(used);
            }
        }
    }

    /// Starts tracking each user's recent usage, for fair share.
    pub(super) fn start_usage_tracking(&mut self) {
        let now = self.meta.clock;
        for (key, account) in &mut self.accounts {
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

    /// Recomputes from the task records the resources that each user holds and has running, to
    /// verify the counters.
    pub(super) fn held_from_records(
        &self,
    ) -> BTreeMap<(AccountId, Person), (HeldResources, HeldAmounts, TaskSizes)> {
        let mut people: BTreeMap<(AccountId, Person), (HeldResources, HeldAmounts, TaskSizes)> =
            BTreeMap::new();

        let held = self.nodes.values().flat_map(|node| node.held.iter());
        for task in held.filter_map(|task| self.tasks.get(task)) {
            let entry = self.index_entry(task);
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
        let people = self.accounts.iter().flat_map(|(key, account)| {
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
