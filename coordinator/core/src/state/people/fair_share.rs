//! The rules of fair share, and each user's score. `scheduling::order` serves users by that score.

use super::recent_usage::{DecayingUsage, FairShareRules, fair_share_score};
use super::{ComputeAmount, HeldAmounts, HeldResources, Person};
use crate::state::applying::apply_context::ApplyContext;
use crate::state::applying::stored_message::StoredMessage;
use crate::state::cluster::Cluster;
use crate::state::index::IndexedJob;
use crate::state::persistence::keys;
use crate::state::query::{ReadyJob, ReadyPool};
use crate::state::queue::PoolQueue;
use crate::state::reply::{CommandOutcome, Refusal, RefusalCode, Reply};
use lote_types::model::{AccountId, JobKey, TaskResources, Timestamp};

/// One user's recent usage and currently held resources, which decide the fair-share order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PersonUsage {
    pub person: Person,
    /// Recent usage, in core-microseconds.
    pub used: u64,
    pub has: ComputeAmount,
    score: u64,
}

impl Cluster {
    pub fn fair_share_rules(&self) -> FairShareRules {
        self.fair_share_rules
    }

    /// Sets the fair-share rules. Usage up to now is counted by the old rules.
    pub(in crate::state) fn set_fair_share_rules(
        &mut self,
        context: &mut ApplyContext,
        rules: FairShareRules,
    ) -> Reply {
        let maximum = FairShareRules::MOST;
        if !(1..=maximum.half_life_hours).contains(&rules.half_life_hours)
            || rules.gpu_cores > maximum.gpu_cores
        {
            let reason = StoredMessage::InvalidFairShare {
                hours_max: maximum.half_life_hours,
                cores_max: maximum.gpu_cores,
            }
            .text(context.version);
            return Err(Refusal::new(RefusalCode::InvalidPropertyValue).because(reason));
        }

        let now = self.meta.clock;
        let old_rules = self.fair_share_rules;
        for (key, account) in &mut self.accounts {
            // Skip users without usage: they have no stored row, so a restarted replica may not
            // know them.
            let with_usage = account
                .recent_usage
                .iter_mut()
                .filter(|(_, recent)| recent.used() != DecayingUsage::default());
            for (person, recent) in with_usage {
                recent.advance(now, old_rules);
                if !std::mem::replace(&mut recent.is_changed, true) {
                    self.people_changed.push((*key, person.clone()));
                }
            }
        }

        self.fair_share_rules = rules;
        context.put(keys::fair_share_rules(), &rules);
        Ok(CommandOutcome::Done)
    }

    fn person_usage(&self, account: AccountId, person: &Person, now: Timestamp) -> PersonUsage {
        let usage =
            self.accounts.get(&account).and_then(|account| account.recent_usage.get(person));
        let used = usage.map_or(0, |recent| recent.usage_at(now, self.fair_share_rules));
        let held = usage.map(|recent| recent.held.work).unwrap_or_default();
        PersonUsage {
            person: person.clone(),
            used,
            has: held.amount,
            score: fair_share_score(used, held, self.fair_share_rules),
        }
    }

    /// The recent usage of an account's users, in fair-share order (lowest first).
    pub fn people(&self, account: AccountId, now: Timestamp) -> Vec<PersonUsage> {
        let people =
            self.accounts.get(&account).into_iter().flat_map(|account| account.recent_usage.keys());
        let mut people: Vec<_> =
            people.map(|person| self.person_usage(account, person, now)).collect();
        people.sort_by_key(|usage| usage.score);
        people
    }
}

/// Queries for the dispatcher.
impl<'a> ReadyPool<'a> {
    /// The users who have jobs ready to start in this pool, each with those jobs in dispatch order.
    pub fn people(
        &self,
    ) -> impl Iterator<Item = (&'a Person, impl Iterator<Item = ReadyJob> + use<'a>)> + use<'a>
    {
        let queue: Option<&'a PoolQueue> = self.queue();
        queue
            .into_iter()
            .flat_map(|queue| queue.people().map(move |person| (person, queue.jobs_of(person))))
    }

    /// The resources that a user's tasks hold on nodes.
    pub fn held(&self, person: &Person) -> HeldResources {
        let account = self.cluster.accounts.get(&self.pool.account);
        let usage = account.and_then(|account| account.recent_usage.get(person));
        usage.map(|recent| recent.held.clone()).unwrap_or_default()
    }

    /// A user's recent usage, in core-microseconds.
    pub fn recent_usage(&self, person: &Person, now: Timestamp) -> u64 {
        self.cluster.person_usage(self.pool.account, person, now).used
    }

    /// A user's fair-share score; the lowest goes first. `held` includes assignments in flight.
    pub(crate) fn fair_share_score(&self, recent_usage: u64, held: HeldAmounts) -> u64 {
        fair_share_score(recent_usage, held, self.cluster.fair_share_rules)
    }

    /// Whether any per-user limit is set.
    pub fn has_shares(&self) -> bool {
        !self.cluster.user_limits.is_empty()
    }

    /// The resources that each task of a job requests beyond slots.
    pub fn request(&self, job: JobKey) -> Option<&'a TaskResources> {
        self.cluster.jobs.get(&job)?.request()
    }

    /// The CPU and GPUs that one task of the job would hold in this pool, and the named limits that
    /// it would count against.
    pub fn work(&self, job: JobKey, slots: u16) -> (HeldAmounts, &'a [String]) {
        let cluster = self.cluster;
        let node = cluster.pools.get(&self.pool.key).and_then(|pool| pool.nodes.first());
        let job_and_node =
            cluster.jobs.get(&job).zip(node.and_then(|node| cluster.nodes.get(*node)));
        job_and_node.map_or(Default::default(), |(job, node)| {
            (cluster.amounts_on_node(job, node, slots), job.limits())
        })
    }

    /// Whether the per-user limits allow one more task of the job, given that its owner already
    /// holds `held`.
    pub(crate) fn allows_share(
        &self,
        job: JobKey,
        amounts: HeldAmounts,
        held: &HeldResources,
    ) -> bool {
        let job: Option<&IndexedJob> = self.cluster.jobs.get(&job).map(Box::as_ref);
        job.is_some_and(|job| self.cluster.find_exceeded_user_limit(job, amounts, held).is_none())
    }
}
