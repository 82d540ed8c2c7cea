//! The rules of fair share, and each user's score. `scheduling::order` serves users by that score.

use super::recent::{DecayingUsage, TurnRules, standing};
use super::{ComputeAmount, HeldResources, Person, Work};
use crate::state::cluster::Cluster;
use crate::state::index::Job;
use crate::state::keys;
use crate::state::query::{ReadyJob, ReadyPool};
use crate::state::queue::Queue;
use crate::state::reply::{Outcome, Refusal, RefusalCode, Reply};
use crate::state::step::Step;
use lote_types::model::{AccountId, Demand, JobKey, Timestamp};

/// One user's recent usage and currently held resources, which decide the fair-share order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PersonUsage {
    pub person: Person,
    /// Recent usage, in core-microseconds.
    pub used: u64,
    pub has: ComputeAmount,
    standing: u64,
}

impl Cluster {
    pub fn turn_rules(&self) -> TurnRules {
        self.turn_rules
    }

    /// Sets the fair-share rules. Usage up to now is counted by the old rules.
    pub(in crate::state) fn set_turn_rules(&mut self, step: &mut Step, rules: TurnRules) -> Reply {
        let most = TurnRules::MOST;
        if !(1..=most.half_life_hours).contains(&rules.half_life_hours)
            || rules.gpu_cores > most.gpu_cores
        {
            let why = format!(
                "The half-life of use is 1 to {} hours, and a GPU counts as 0 to {} cores.",
                most.half_life_hours, most.gpu_cores
            );
            return Err(Refusal::new(RefusalCode::InvalidPropertyValue).because(why));
        }

        let now = self.meta.clock;
        let old = self.turn_rules;
        for (key, account) in &mut self.accounts {
            // Skip users without usage: they have no stored row, so a restarted replica may not
            // know them.
            let known = account
                .people
                .iter_mut()
                .filter(|(_, recent)| recent.used() != DecayingUsage::default());
            for (person, recent) in known {
                recent.advance(now, old);
                if !std::mem::replace(&mut recent.is_changed, true) {
                    self.people_changed.push((*key, person.clone()));
                }
            }
        }

        self.turn_rules = rules;
        step.put(keys::turn_rules(), &rules);
        Ok(Outcome::Done)
    }

    fn recently(&self, account: AccountId, person: &Person, now: Timestamp) -> PersonUsage {
        let known = self.accounts.get(&account).and_then(|account| account.people.get(person));
        let used = known.map_or(0, |recent| recent.lately(now, self.turn_rules));
        let has = known.map(|recent| recent.held.work).unwrap_or_default();
        PersonUsage {
            person: person.clone(),
            used,
            has: has.amount,
            standing: standing(used, has, self.turn_rules),
        }
    }

    /// The recent usage of an account's users, in fair-share order (lowest first).
    pub fn people(&self, account: AccountId, now: Timestamp) -> Vec<PersonUsage> {
        let people =
            self.accounts.get(&account).into_iter().flat_map(|account| account.people.keys());
        let mut people: Vec<_> = people.map(|person| self.recently(account, person, now)).collect();
        people.sort_by_key(|recently| recently.standing);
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
        let queue: Option<&'a Queue> = self.queue();
        queue
            .into_iter()
            .flat_map(|queue| queue.people().map(move |person| (person, queue.jobs_of(person))))
    }

    /// The resources that a user's tasks hold on nodes.
    pub fn held(&self, person: &Person) -> HeldResources {
        let account = self.cluster.accounts.get(&self.pool.account);
        let known = account.and_then(|account| account.people.get(person));
        known.map(|recent| recent.held.clone()).unwrap_or_default()
    }

    /// A user's recent usage, in core-microseconds.
    pub fn lately(&self, person: &Person, now: Timestamp) -> u64 {
        self.cluster.recently(self.pool.account, person, now).used
    }

    /// A user's fair-share score; the lowest goes first. `lately` is recent usage; `has` is held
    /// resources, with assignments in flight.
    pub fn standing(&self, lately: u64, has: Work) -> u64 {
        standing(lately, has, self.cluster.turn_rules)
    }

    /// Whether any per-user limit is set.
    pub fn has_shares(&self) -> bool {
        !self.cluster.shares.is_empty()
    }

    /// The resources that each task of a job requests beyond slots.
    pub fn request(&self, job: JobKey) -> Option<&'a Demand> {
        self.cluster.jobs.get(&job)?.request()
    }

    /// The CPU and GPUs that one task of the job would hold in this pool, and the named limits that
    /// it would count against.
    pub fn work(&self, job: JobKey, slots: u16) -> (Work, &'a [String]) {
        let cluster = self.cluster;
        let node = cluster.pools.get(&self.pool.key).and_then(|pool| pool.nodes.first());
        let found = cluster.jobs.get(&job).zip(node.and_then(|node| cluster.nodes.get(*node)));
        found.map_or(Default::default(), |(job, node)| {
            (cluster.work_on(job, node, slots), job.limits())
        })
    }

    /// Whether the per-user limits allow one more task of the job, given that its owner already
    /// holds `held`.
    pub fn allows_share(&self, job: JobKey, work: Work, held: &HeldResources) -> bool {
        let job: Option<&Job> = self.cluster.jobs.get(&job).map(Box::as_ref);
        job.is_some_and(|job| self.cluster.share_beyond(job, work, held).is_none())
    }
}
