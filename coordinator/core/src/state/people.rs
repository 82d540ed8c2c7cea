//! Fair share between users: job ownership, each user's current and recent usage, and the order in
//! which users are served.
//!
//! A `Person` is the user name of a job's owner. Jobs without an owner belong to the account
//! itself, which counts as one more user.

pub mod estimates;
pub mod ledger;
mod lending;
mod occupants;
mod overdue;
pub mod quotas;
pub mod recent;
pub mod roster;
pub mod samples;
pub mod shares;
pub mod turns;

use self::overdue::TaskSizes;
use self::recent::{DecayingUsage, RecentUsage};
use super::cluster::Cluster;
use super::index::{Hold, Job, Needs, Node, TaskIndexEntry};
use super::keys;
use super::step::Step;
use super::version::ClusterVersion;
use lote_types::model::{AccountId, JobKey, NodeKey, Owner, Resources, TaskKey};
use lote_types::spec::JobSpec;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Name of the job property (in [`Others`]) that holds the owner's user name.
pub const OWNER: &str = JobSpec::OWNER;
/// Name of the job property (in `Others`) that lets other users read the job.
pub const SHARE: &str = "share";

/// The user name of a job's owner; `None`: the account itself.
pub type Person = Option<Arc<str>>;

/// The owner of a job with this spec.
pub(super) fn owner_of(spec: &JobSpec) -> Person {
    spec.owner().map(|owner| owner.name.into())
}

/// Restores the original owner in a patched job spec, because a job's owner never changes.
pub(super) fn keep_owner(old: &JobSpec, patched: &mut JobSpec) {
    let owner = old.others.get::<Value>(OWNER);
    if patched.others.get::<Value>(OWNER) != owner {
        patched.others.set(OWNER, owner.unwrap_or_default());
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
pub struct Work {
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

impl Work {
    /// The amounts that count against the per-user limits.
    fn without_borrowed(self) -> Work {
        Work {
            amount: self.amount.minus(self.borrowed),
            memory_mib: self.memory_mib.saturating_sub(self.borrowed_mib),
            ..Work::default()
        }
    }

    fn plus(self, other: Work) -> Work {
        Work {
            amount: self.amount.plus(other.amount),
            memory_mib: self.memory_mib.saturating_add(other.memory_mib),
            charged: self.charged.plus(other.charged),
            borrowed: self.borrowed.plus(other.borrowed),
            borrowed_mib: self.borrowed_mib.saturating_add(other.borrowed_mib),
        }
    }

    fn minus(self, other: Work) -> Work {
        Work {
            amount: self.amount.minus(other.amount),
            memory_mib: self.memory_mib.saturating_sub(other.memory_mib),
            charged: self.charged.minus(other.charged),
            borrowed: self.borrowed.minus(other.borrowed),
            borrowed_mib: self.borrowed_mib.saturating_sub(other.borrowed_mib),
        }
    }

    pub(super) fn times(self, count: u64) -> Work {
        Work {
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
    pub work: Work,
    pub limits: BTreeMap<String, u32>,
}

impl HeldResources {
    fn is_nothing(&self) -> bool {
        *self == HeldResources::default()
    }

    pub fn take(&mut self, work: Work, limits: &[String], count: u32) {
        self.work = self.work.plus(work.times(count.into()));
        for name in limits {
            *self.limits.entry(name.clone()).or_default() += count;
        }
    }

    fn give_back(&mut self, work: Work, limits: &[String]) {
        self.work = self.work.minus(work);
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
    pub(super) fn work_on(&self, job: &Job, node: &Node, slots: u16) -> Work {
        // The default key matches no task, so the result ignores any task's raised memory limit.
        let claim = self
            .claimed_on(job, TaskKey::default(), Needs::of(slots), node)
            .filter(|_| self.has_new_claims(job));
        self.work_of_claim(job, node, slots, claim)
    }

    /// The resources that a divided task holds in total. Its memory is charged at the rate of its
    /// `primary` node.
    pub(super) fn work_of_parts(
        &self,
        job: &Job,
        primary: &Node,
        parts: impl Iterator<Item = Resources>,
    ) -> Work {
        parts.fold(Work::default(), |sum, part| {
            sum.plus(self.work_of_claim(job, primary, 1, Some(part)))
        })
    }

    fn work_of_claim(&self, job: &Job, node: &Node, slots: u16, claim: Option<Resources>) -> Work {
        let asked = claim.or(job.request().map(|request| request.resources)).unwrap_or_default();
        let share = u64::from(slots).saturating_mul(node.millicores_per_slot.into());
        let cores = u64::from(asked.cores) * 1_000;
        let amount = ComputeAmount {
            millicores: if cores > 0 { cores } else { share },
            gpus: asked.gpus.into(),
        };

        let for_memory = claim.filter(|claim| claim.memory_mib > 0).and_then(|claim| {
            let has = self.supplies.has(node.record.host);
            claim
                .memory_mib
                .min(has.memory_mib)
                .saturating_mul(u64::from(has.cores) * 1_000)
                .checked_div(has.memory_mib)
        });
        let charged =
            ComputeAmount { millicores: amount.millicores.max(for_memory.unwrap_or(0)), ..amount };

        let work = Work { amount, memory_mib: asked.memory_mib, charged, ..Work::default() };
        if self.borrows(job, node.record.pool) {
            return Work { borrowed: amount, borrowed_mib: work.memory_mib, ..work };
        }
        work
    }

    /// The resources that a task holds on all of its nodes, of which `node` is the primary.
    fn work_of(&self, task: TaskKey, job: &Job, node: NodeKey, slots: u16) -> Option<Work> {
        let node = self.nodes.get(node)?;
        if let Some(parts) = self.divisions.get(&task) {
            return Some(self.work_of_parts(job, node, parts.values().map(|part| part.resources)));
        }

        let work = self.work_on(job, node, slots);
        Some(work.times(self.instances(task).unwrap_or(1).into()))
    }

    /// Adds a task's resources to its owner's counters (`enter`), or subtracts them. Called when
    /// the task's state on a node changes.
    pub(super) fn shift_work(
        &mut self,
        task: TaskKey,
        job: JobKey,
        standing: Option<TaskIndexEntry>,
        enter: bool,
    ) {
        let Some(TaskIndexEntry { held: Some((node, hold)), slots, .. }) = standing else { return };
        let Some(job) = self.jobs.get(&job) else { return };
        let Some(work) = self.work_of(task, job, node, slots) else { return };

        let counts = self.version() >= ClusterVersion::V10;
        let turns = self.turn_rules;
        let now = self.meta.clock;
        let Some(account) = self.accounts.get_mut(&job.record.account) else { return };
        let limits = job.limits();

        if hold == Hold::Running && counts {
            account.samples.note(now, &account.people);
        }

        let recent = match account.people.get_mut(&job.owner) {
            Some(recent) => recent,
            None => account.people.entry(job.owner.clone()).or_default(),
        };
        if hold == Hold::Running {
            if counts {
                recent.advance(now, turns);
                if !std::mem::replace(&mut recent.is_changed, true) {
                    self.people_changed.push((job.record.account, job.owner.clone()));
                }
            }
            recent.running =
                if enter { recent.running.plus(work) } else { recent.running.minus(work) };
        }

        recent.sizes.shift(work, enter);
        if enter { recent.held.take(work, limits, 1) } else { recent.held.give_back(work, limits) }
    }

    /// Charges the job's owner for a short run whose start and end were reported together.
    fn add_use(&mut self, job: JobKey, work: ComputeAmount, ms: u64) {
        let now = self.meta.clock;
        let rules = self.turn_rules;
        let Some(job) = self.jobs.get(&job) else { return };
        let Some(account) = self.accounts.get_mut(&job.record.account) else { return };

        // Create the entry if it is missing: a coordinator restart drops users who have no stored
        // usage and no task on a node.
        let recent = account.people.entry(job.owner.clone()).or_default();
        recent.advance(now, rules);
        recent.add(work, ms, rules);
        if !std::mem::replace(&mut recent.is_changed, true) {
            self.people_changed.push((job.record.account, job.owner.clone()));
        }
    }

    /// Writes the changed rows of recent usage, once per command.
    pub(super) fn write_people(&mut self, step: &mut Step) {
        while let Some((account, person)) = self.people_changed.pop() {
            let Some(known) = self.accounts.get_mut(&account) else { continue };
            if let Some(sample) = known.samples.take_new() {
                step.put(keys::sample(account, sample.place()), sample);
            }
            if let Some(recent) = known.people.get_mut(&person) {
                recent.is_changed = false;
                step.put(keys::recent(account, person.as_deref()), &recent.used());
            }
        }
    }

    /// Loads the users' recent usage. The resources that they currently hold were already
    /// recomputed from the tasks.
    pub(super) fn load_people(&mut self, rows: Vec<(AccountId, Person, DecayingUsage)>) {
        self.people_changed.clear();
        for recent in self.accounts.values_mut().flat_map(|account| account.people.values_mut()) {
            recent.load(DecayingUsage::default());
        }

        for (account, person, used) in rows {
            if let Some(account) = self.accounts.get_mut(&account) {
                account.people.entry(person).or_default().load(used);
            }
        }
    }

    /// Starts tracking each user's recent usage, for fair share.
    pub(super) fn begin_to_count(&mut self) {
        let now = self.meta.clock;
        for (key, account) in &mut self.accounts {
            // Drop users whose tasks have all ended, to match replicas that have restarted and no
            // longer know those users.
            account.people.retain(|_, recent| !recent.held.is_nothing());
            for (person, recent) in &mut account.people {
                recent.begin(now);
                recent.is_changed = true;
                self.people_changed.push((*key, person.clone()));
            }
        }
    }

    /// Recomputes from the task records the resources that each user holds and has running, to
    /// verify the counters.
    pub(super) fn held_by_records(
        &self,
    ) -> BTreeMap<(AccountId, Person), (HeldResources, Work, TaskSizes)> {
        let mut people: BTreeMap<(AccountId, Person), (HeldResources, Work, TaskSizes)> =
            BTreeMap::new();

        let held = self.nodes.values().flat_map(|node| node.held.iter());
        for task in held.filter_map(|task| self.tasks.get(task)) {
            let standing = TaskIndexEntry::of(task);
            let (Some((node, hold)), Some(job)) = (standing.held, self.jobs.get(&task.job)) else {
                continue;
            };
            let Some(work) = self.work_of(task.key, job, node, standing.slots) else { continue };
            let limits = job.limits();

            let (held, running, sizes) =
                people.entry((task.account, job.owner.clone())).or_default();
            held.take(work, limits, 1);
            sizes.shift(work, true);
            if hold == Hold::Running {
                *running = running.plus(work);
            }
        }

        people
    }

    /// Reads from the counters the resources that each user holds and has running.
    pub(super) fn held_by_people(
        &self,
    ) -> BTreeMap<(AccountId, Person), (HeldResources, Work, TaskSizes)> {
        let people = self.accounts.iter().flat_map(|(key, account)| {
            account.people.iter().map(move |(person, recent)| ((*key, person.clone()), recent))
        });

        let has = |(_, recent): &(_, &RecentUsage)| !recent.held.is_nothing();
        people
            .filter(has)
            .map(|(key, recent)| (key, (recent.held.clone(), recent.running, recent.sizes.clone())))
            .collect()
    }
}
