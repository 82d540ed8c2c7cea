//! Fair-share order: among waiting tasks of equal priority in a pool, the user with the least recent usage goes first.

use super::recent::{DecayingUsage, TurnRules, standing};
use super::{ComputeAmount, HeldResources, Person, Work};
use crate::state::cluster::Cluster;
use crate::state::index::Job;
use crate::state::keys;
use crate::state::query::{ReadyJob, ReadyPool};
use crate::state::queue::Queue;
use crate::state::reply::{Outcome, Refusal, RefusalCode, Reply};
use crate::state::step::Step;
use lote_types::model::{AccountId, Demand, JobKey, JobOrder, Timestamp};
use std::cmp::Reverse;
use std::fmt;

/// One core hour, in core-microseconds.
const CORE_HOUR: u64 = 3_600_000_000;

/// One user's recent usage and currently held resources, which decide the fair-share order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PersonUsage {
    pub person: Person,
    /// Recent usage, in core-microseconds.
    pub used: u64,
    pub has: ComputeAmount,
    standing: u64,
}

/// A job's position in the fair-share order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Turn {
    you: PersonUsage,
    /// The usage of the best-ranked other user who is waiting.
    other: PersonUsage,
    /// The number of users who are served before the job's owner.
    before: usize,
    /// The id of another job of the same owner that is served first, if any.
    first_job: Option<String>,
}

impl Cluster {
    pub fn turn_rules(&self) -> TurnRules {
        self.turn_rules
    }

    /// Sets the fair-share rules. Usage up to now is counted by the old rules.
    pub(in crate::state) fn set_turn_rules(&mut self, step: &mut Step, rules: TurnRules) -> Reply {
        let most = TurnRules::MOST;
        if !(1..=most.half_life_hours).contains(&rules.half_life_hours) || rules.gpu_cores > most.gpu_cores {
            let why = format!(
                "The half-life of use is 1 to {} hours, and a GPU counts as 0 to {} cores.",
                most.half_life_hours, most.gpu_cores
            );
            return Err(Refusal::new(RefusalCode::InvalidPropertyValue).because(why));
        }
        let (now, old) = (self.meta.clock, self.turn_rules);
        for (key, account) in &mut self.accounts {
            // Skip users without usage: they have no stored row, so a restarted replica may not know them.
            let known =
                account.people.iter_mut().filter(|(_, recent)| recent.used() != DecayingUsage::default());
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
        let people = self.accounts.get(&account).into_iter().flat_map(|account| account.people.keys());
        let mut people: Vec<_> = people.map(|person| self.recently(account, person, now)).collect();
        people.sort_by_key(|recently| recently.standing);
        people
    }

    /// A job's position in the fair-share order; `None` if the job is not queued, or no other user is waiting.
    pub fn turn(&self, job: JobKey, now: Timestamp) -> Option<Turn> {
        let job = self.jobs.get(&job)?;
        let account = job.record.account;
        let pool = self.pool_by_id(account, &job.record.spec.pool)?;
        let entry = job.queued.as_ref().filter(|_| pool.spec.job_order == JobOrder::None)?;
        let queue = self.accounts.get(&account)?.queues.get(&entry.pool)?;
        let priority = |person: &Person| queue.first(person).map(|job| job.priority);
        let mut others: Vec<(Reverse<Option<i16>>, PersonUsage)> = queue
            .people()
            .filter(|person| **person != job.owner)
            .map(|person| (Reverse(priority(person)), self.recently(account, person, now)))
            .collect();
        others.sort_by_key(|(priority, recently)| (*priority, recently.standing));
        let you = self.recently(account, &job.owner, now);
        let is_before = |(priority, other): &&(Reverse<Option<i16>>, PersonUsage)| {
            (*priority, other.standing) < (Reverse(Some(entry.priority)), you.standing)
        };
        let before = others.iter().filter(is_before).count();
        let first = queue.first(&job.owner).map(|first| first.job).filter(|first| *first != job.record.key);
        let first_job = first.and_then(|first| self.job(first)).map(|first| first.id.to_string());
        let other = others.into_iter().next()?.1;
        Some(Turn { you, other, before, first_job })
    }
}

/// Displays core hours with few digits.
struct CoreHours(u64);

impl fmt::Display for CoreHours {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tenths = self.0.saturating_add(CORE_HOUR / 20) / (CORE_HOUR / 10);
        match (tenths / 10, tenths % 10) {
            (0, 0) if self.0 > 0 => f.write_str("less than 0.1"),
            (whole @ 0..10, part @ 1..) => write!(f, "{whole}.{part}"),
            _ => write!(f, "{}", self.0.saturating_add(CORE_HOUR / 2) / CORE_HOUR),
        }
    }
}

fn name(person: &Person) -> &str {
    person.as_deref().unwrap_or("the account")
}

impl Turn {
    /// Explains the job's fair-share position in one sentence for the user `reader` (`None` if the caller uses the account key).
    pub fn say(&self, reader: Option<&str>) -> String {
        let is_own = self.you.person.as_deref() == reader && reader.is_some();
        let you = if is_own { "you" } else { name(&self.you.person) };
        let (other, used) = (name(&self.other.person), CoreHours(self.other.used).to_string());
        let unit = if used == "1" { "core hour" } else { "core hours" };
        let facts = format!("{other} used {used} {unit} lately, {you} {}", CoreHours(self.you.used));
        match (self.before, &self.first_job) {
            (0, None) if is_own => format!("{facts}: the next free slot is yours"),
            (0, None) => format!("{facts}: the next free slot is for this job"),
            (0, Some(job)) => format!("{facts}: the next free slot is for job `{job}`"),
            (1, _) => format!("{facts}: the next free slot is for {other}"),
            (before, _) => format!("{facts}: {before} people come first"),
        }
    }
}

/// Queries for the dispatcher.
impl<'a> ReadyPool<'a> {
    /// The users who have jobs ready to start in this pool, each with those jobs in dispatch order.
    pub fn people(
        &self,
    ) -> impl Iterator<Item = (&'a Person, impl Iterator<Item = ReadyJob> + use<'a>)> + use<'a> {
        let queue: Option<&'a Queue> = self.queue();
        queue.into_iter().flat_map(|queue| queue.people().map(move |person| (person, queue.jobs_of(person))))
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

    /// A user's fair-share score; the lowest goes first. `lately` is recent usage; `has` is held resources, with assignments in flight.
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

    /// The CPU and GPUs that one task of the job would hold in this pool, and the named limits that it would count against.
    pub fn work(&self, job: JobKey, slots: u16) -> (Work, &'a [String]) {
        let cluster = self.cluster;
        let node = cluster.pools.get(&self.pool.key).and_then(|pool| pool.nodes.first());
        let found = cluster.jobs.get(&job).zip(node.and_then(|node| cluster.nodes.get(*node)));
        found.map_or(Default::default(), |(job, node)| (cluster.work_on(job, node, slots), job.limits()))
    }

    /// Whether the per-user limits allow one more task of the job, given that its owner already holds `held`.
    pub fn allows_share(&self, job: JobKey, work: Work, held: &HeldResources) -> bool {
        let job: Option<&Job> = self.cluster.jobs.get(&job).map(Box::as_ref);
        job.is_some_and(|job| self.cluster.share_beyond(job, work, held).is_none())
    }
}
