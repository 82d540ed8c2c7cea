//! The rules of fair share, and each user's score. `scheduling::order` serves users by that score.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::applying::stored_message::StoredMessage;
use crate::state::cluster::Cluster;
use crate::state::query::ReadyPool;
use crate::state::records::Person;
use crate::state::reply::{CommandOutcome, Refusal, RefusalCode, Reply};
use crate::state::subjects::jobs::indexed_job::IndexedJob;
use crate::state::subjects::jobs::queue::{PoolQueue, ReadyJob};
use crate::state::subjects::usage::amounts::{ComputeAmount, HeldAmounts, HeldResources};
use crate::state::subjects::usage::decay::{FairShareRules, fair_share_score};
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
        self.usage.fair_share_rules()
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

        self.usage.set_fair_share_rules(context, rules);
        Ok(CommandOutcome::Done)
    }

    fn person_usage(&self, account: AccountId, person: &Person, now: Timestamp) -> PersonUsage {
        let usage =
            self.usage.of_account(account).and_then(|account| account.recent_usage.get(person));
        let used = usage.map_or(0, |recent| recent.usage_at(now, self.usage.fair_share_rules()));
        let held = usage.map(|recent| recent.held.work).unwrap_or_default();
        PersonUsage {
            person: person.clone(),
            used,
            has: held.amount,
            score: fair_share_score(used, held, self.usage.fair_share_rules()),
        }
    }

    /// The recent usage of an account's users, in fair-share order (lowest first).
    pub fn people(&self, account: AccountId, now: Timestamp) -> Vec<PersonUsage> {
        let people = self
            .usage
            .of_account(account)
            .into_iter()
            .flat_map(|account| account.recent_usage.keys());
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
        let account = self.cluster.usage.of_account(self.pool.account);
        let usage = account.and_then(|account| account.recent_usage.get(person));
        usage.map(|recent| recent.held.clone()).unwrap_or_default()
    }

    /// A user's recent usage, in core-microseconds.
    pub fn recent_usage(&self, person: &Person, now: Timestamp) -> u64 {
        self.cluster.person_usage(self.pool.account, person, now).used
    }

    /// A user's fair-share score; the lowest goes first. `held` includes assignments in flight.
    pub(crate) fn fair_share_score(&self, recent_usage: u64, held: HeldAmounts) -> u64 {
        fair_share_score(recent_usage, held, self.cluster.usage.fair_share_rules())
    }

    /// Whether any per-user limit is set.
    pub fn has_shares(&self) -> bool {
        !self.cluster.usage.user_limits().is_empty()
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
            cluster.jobs.get(&job).zip(node.and_then(|node| cluster.pools.node(*node)));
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
        let job: Option<&IndexedJob> = self.cluster.jobs.get(&job);
        job.is_some_and(|job| self.cluster.find_exceeded_user_limit(job, amounts, held).is_none())
    }
}
