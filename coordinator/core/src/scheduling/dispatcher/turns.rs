//! Fair share between users: at equal priority, the next task comes from the user with the least recent usage.
//!
//! Each user has a queue (line) of jobs, and an assignment reorders only that user's queue. If all jobs belong to one user, there is one
//! queue and nothing to compare.

use super::preempt::UnplacedTasks;
use super::{Decision, Dispatcher, IN_FLIGHT_MAX, JobRank, LACKING_MAX, ReadyTaskCursor};
use crate::scheduling::planner::{Plan, Start};
use crate::state::Cluster;
use crate::state::people::HeldResources;
use crate::state::query::{ReadyJob, ReadyPool};
use lote_types::model::{Demand, JobKey, NodeKey, TaskKey, Timestamp};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::iter::Peekable;

/// Sort key of a user in one dispatch step: the priority of their next job, then their recent usage, then the index of their queue.
type PersonRank = (Reverse<i16>, u64, usize);

/// The job queue of one user during a dispatch step; holds all users' jobs if the pool orders jobs by creation time.
pub(super) struct PersonQueue<'a, J: Iterator<Item = ReadyJob>> {
    /// Jobs not examined yet, in ascending order of their sort keys.
    pub jobs: Peekable<J>,
    pub places: BTreeSet<JobRank>,
    /// The job that got the last assignment; it usually gets the next one too.
    pub served: Option<JobRank>,
    /// The user's recent usage and the resources that they hold now, including tasks in flight. Set only if other users have jobs too, or
    /// there are per-user limits.
    person: Option<(u64, HeldResources)>,
    /// The requests (resources, slots) of tasks that found free slots but too few resources. Jobs that need at least as much are skipped.
    lacking: Vec<(Option<&'a Demand>, u16)>,
}

impl<'a, J: Iterator<Item = ReadyJob>> PersonQueue<'a, J> {
    pub fn new(jobs: J, person: Option<(u64, HeldResources)>) -> Self {
        PersonQueue {
            jobs: jobs.peekable(),
            places: BTreeSet::new(),
            served: None,
            person,
            lacking: Vec::new(),
        }
    }

    /// Returns this queue's sort key, or `None` if no job is left. `number` is the queue's index.
    fn place(&mut self, view: &ReadyPool, number: usize) -> Option<PersonRank> {
        let next = self.jobs.peek().map(|job| Reverse(job.priority));
        let known = self.served.iter().chain(self.places.first()).map(|place| place.0);
        let priority = known.chain(next).min()?;
        let standing = self.person.as_ref().map_or(0, |(used, held)| view.standing(*used, held.work));
        Some((priority, standing, number))
    }

    /// Whether the per-user limits allow this user one more task of the job.
    pub fn may_take(&self, view: &ReadyPool, job: JobKey, slots: u16) -> bool {
        let held = self.person.as_ref().filter(|_| view.has_shares()).map(|(_, held)| held);
        held.is_none_or(|held| view.allows_share(job, view.work(job, slots).0, held))
    }

    /// Adds a task of the job to the resources that the user holds: `slots` slots on each of `nodes` nodes.
    pub fn take(&mut self, view: &ReadyPool, job: JobKey, slots: u16, nodes: u16) {
        if let Some((_, held)) = &mut self.person {
            let (work, limits) = view.work(job, slots);
            held.take(work, limits, nodes.into());
        }
    }

    pub fn note_lack(&mut self, view: &ReadyPool<'a>, job: JobKey, slots: u16) {
        if self.lacking.len() < LACKING_MAX {
            self.lacking.push((view.request(job), slots));
        }
    }

    /// Whether the job's tasks need resources that other tasks already lacked in this step.
    pub fn lacks(&self, view: &ReadyPool, job: JobKey) -> bool {
        if self.lacking.is_empty() {
            return false;
        }
        let (request, narrowest) = (view.request(job), view.tasks(job).next().map(|(slots, _)| slots));
        self.lacking.iter().any(|(lacked, slots)| {
            *lacked == request && narrowest.is_some_and(|narrowest| narrowest >= *slots)
        })
    }
}

/// The working state of one dispatch step.
pub(super) struct Round<'a> {
    pub by_use: bool,
    pub walks: BTreeMap<JobKey, ReadyTaskCursor<'a>>,
    pub chunks: BTreeMap<NodeKey, Vec<TaskKey>>,
    /// Tasks that need at least this many slots fit on no node.
    pub too_wide: u32,
    /// Priority and slots of the first job that has tasks which found no room.
    pub waiting: Option<(i16, u64)>,
    /// Whether nodes may prefetch tasks beyond their free slots. False once a task must wait for a free slot because its node has to be
    /// prepared first.
    pub queues: bool,
    /// Whether the step is finished because no further task fits on any node.
    pub is_over: bool,
    /// The tasks that the planner chose to start in this pool, by job.
    pub starts: BTreeMap<JobKey, VecDeque<Start>>,
    /// Jobs for which the planner found enough resources but too few free slots.
    pub short_of_slots: BTreeSet<JobKey>,
}

impl Round<'_> {
    pub fn new(by_use: bool, plan: Plan) -> Self {
        let mut starts: BTreeMap<JobKey, VecDeque<Start>> = BTreeMap::new();
        for start in plan.starts {
            starts.entry(start.job).or_default().push_back(start);
        }
        Round {
            by_use,
            walks: BTreeMap::new(),
            chunks: BTreeMap::new(),
            too_wide: u32::MAX,
            waiting: None,
            queues: true,
            is_over: false,
            starts,
            short_of_slots: plan.short_of_slots,
        }
    }
}

impl Dispatcher {
    /// Returns one job queue per user, for fair-share scheduling.
    pub(super) fn lines<'a>(
        &self,
        now: Timestamp,
        cluster: &Cluster,
        view: &ReadyPool<'a>,
    ) -> Vec<PersonQueue<'a, impl Iterator<Item = ReadyJob> + use<'a>>> {
        let takes_turns = view.people().nth(1).is_some() || view.has_shares();
        let mut flying: BTreeMap<Option<&str>, HeldResources> = BTreeMap::new();
        for (job, (count, slots)) in self.of_job.iter().filter(|_| takes_turns) {
            let of_each = u16::try_from(slots / (*count).max(1)).unwrap_or(u16::MAX);
            let (work, limits) = view.work(*job, of_each);
            let held = flying.entry(cluster.owner(*job)).or_default();
            held.take(work, limits, u32::try_from(*count).unwrap_or(u32::MAX));
        }
        let lines = view.people().map(|(person, jobs)| {
            let known = takes_turns.then(|| {
                let mut held = view.held(person);
                flying.get(&person.as_deref()).iter().for_each(|flying| held.add(flying));
                (view.lately(person, now), held)
            });
            PersonQueue::new(jobs, known)
        });
        lines.collect()
    }

    /// Assigns tasks from the users' queues in fair-share order. Returns the priority and waiting slots of the first job that did not fit.
    pub(super) fn assign<'a, J: Iterator<Item = ReadyJob>>(
        &mut self,
        cluster: &Cluster,
        view: &ReadyPool<'a>,
        mut lines: Vec<PersonQueue<'a, J>>,
        mut round: Round<'a>,
        decisions: &mut Vec<Decision>,
        wanting: &mut Vec<UnplacedTasks>,
    ) -> Option<(i16, u64)> {
        let places = lines.iter_mut().enumerate().filter_map(|(number, line)| line.place(view, number));
        let mut others: BTreeSet<PersonRank> = places.collect();
        let mut first = others.pop_first();
        while let Some((_, _, number)) = first
            && self.flights.len() < IN_FLIGHT_MAX
            && !round.is_over
            && let Some(line) = lines.get_mut(number)
        {
            self.serve(cluster, view, &mut round, line, decisions, wanting);
            first = line.place(view, number);
            if others.first().is_some_and(|other| first.is_none_or(|first| *other < first)) {
                others.extend(first);
                first = others.pop_first();
            }
        }
        let rest = round.chunks.into_iter().filter(|(_, tasks)| !tasks.is_empty());
        decisions.extend(rest.map(|(node, tasks)| Decision::Assign { node, tasks }));
        round.waiting
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::Rig;
    use super::*;
    use crate::state::Action;
    use crate::state::people::recent::TurnRules;
    use lote_types::model::{JobOrder, Resources};

    const NOTHING: Resources = Resources { cores: 0, memory_mib: 0, gpus: 0 };
    const GPU: Resources = Resources { gpus: 1, ..NOTHING };
    const HOUR_MS: u64 = 3_600_000;

    /// A pool `p` of `count` nodes with a slot and a GPU each.
    fn with_gpus(count: u32) -> Rig {
        let mut rig = Rig::new(count, 1, |_| ());
        for host in 0..count {
            rig.w.machine(&format!("p-host-{host}"), Resources { cores: 4, memory_mib: 8_192, gpus: 1 });
        }
        rig.ask_all(1);
        rig
    }

    fn task(rig: &Rig, job: &str) -> TaskKey {
        rig.w.task_named(job, "0").key
    }

    /// Counts the running tasks of each user.
    fn running(rig: &Rig, people: &[&str]) -> Vec<usize> {
        let of = |person: &&str| {
            let all = rig.w.cluster.all_tasks();
            let of_person = all.filter(|task| rig.w.cluster.owner(task.job) == Some(*person));
            of_person.filter(|task| rig.running(task.key)).count()
        };
        people.iter().map(of).collect()
    }

    #[test]
    fn the_first_job_of_a_newcomer_gets_the_next_free_gpu() {
        for count in [100, 10_000] {
            let mut rig = with_gpus(8);
            for n in 0..count {
                rig.w.job_of("anna", &format!("a{n}"), 1, GPU);
            }
            assert_eq!(rig.step(), 8);
            rig.w.pass_ms(HOUR_MS);
            rig.w.job_of("ben", "b", 1, GPU);
            assert_eq!(rig.step(), 0, "all are in use");
            let told = rig.w.cluster.turn(rig.w.job_record("b").key, rig.w.now).unwrap();
            // 8 nodes × (1 core + 1 GPU that counts as 16 cores) × 1 hour = 136 core hours.
            assert_eq!(
                told.say(Some("ben")),
                "anna used 136 core hours lately, you 0: the next free slot is yours"
            );
            let first = task(&rig, "a0");
            rig.finish(first);
            assert_eq!(rig.step(), 1);
            assert!(rig.running(task(&rig, "b")), "of {count}");

            // The next leader gets the same usage from the stored rows.
            rig.w.cluster = rig.w.reload();
            rig.dispatcher = Dispatcher::new(rig.w.pool_key("p"));
            rig.ask_all(1);
            rig.w.pass_ms(HOUR_MS);
            rig.w.job_of("carl", "c", 1, GPU);
            rig.w.job_of("ben", "b2", 1, GPU);
            for (ended, next) in [("a1", "c"), ("a2", "b2"), ("a3", "a8")] {
                let ended = task(&rig, ended);
                rig.finish(ended);
                assert_eq!(rig.step(), 1);
                assert!(rig.running(task(&rig, next)), "{next} of {count}");
            }
        }
    }

    #[test]
    fn people_who_used_the_same_share_and_those_of_pools_by_age_do_not() {
        for (order, expected) in [(JobOrder::None, [2, 2]), (JobOrder::CreationTime, [4, 0])] {
            let mut rig = Rig::new(2, 2, |pool| pool.job_order = order);
            rig.ask_all(2);
            for n in 0..5 {
                rig.w.job_of("anna", &format!("a{n}"), 1, NOTHING);
            }
            rig.w.job_of("ben", "b", 5, NOTHING);
            rig.step();
            assert_eq!(running(&rig, &["anna", "ben"]), expected, "{order:?}");
        }
    }

    #[test]
    fn a_higher_priority_comes_before_turns() {
        let mut rig = Rig::new(1, 1, |_| ());
        rig.ask_all(1);
        rig.w.job_of("anna", "a", 1, NOTHING);
        rig.step();
        rig.w.pass_ms(HOUR_MS);
        rig.w.job_of("anna", "a2", 1, NOTHING);
        rig.w.job_of("ben", "b", 1, NOTHING);
        let patch = lote_types::spec::JobPatch { priority: Some(1), ..Default::default() };
        let (job, condition) = (rig.w.job_record("a2").id.clone(), Default::default());
        rig.w.ok(Action::JobPatch { job, condition, patch: Box::new(patch) });
        let told = rig.w.cluster.turn(rig.w.job_record("b").key, rig.w.now).unwrap();
        assert_eq!(told.say(None), "anna used 1 core hour lately, ben 0: the next free slot is for anna");
        let first = task(&rig, "a");
        rig.finish(first);
        rig.step();
        assert!(rig.running(task(&rig, "a2")));
    }

    #[test]
    fn one_person_has_no_more_than_a_share_and_others_go_first() {
        let mut rig = with_gpus(8);
        let each = |each| Action::LimitEach { name: "gpus".to_owned(), each };
        rig.w.ok(each(Some(3)));
        for n in 0..20 {
            rig.w.job_of("anna", &format!("a{n}"), 1, GPU);
        }
        rig.w.job_of("ben", "b", 2, GPU);
        rig.step();
        assert_eq!(rig.step(), 0);
        assert_eq!(running(&rig, &["anna", "ben"]), [3, 2]);
        let why = rig.w.cluster.explain_task(task(&rig, "a19")).unwrap().to_string();
        assert_eq!(
            why,
            "anna has 3 of `gpus`, and one person may have no more at a time (`lote limit list`)"
        );
        // A task that needs no GPU still runs.
        rig.w.job_of("anna", "cpu", 1, NOTHING);
        assert_eq!(rig.step(), 1);
        assert_eq!(rig.w.reload().digest(), rig.w.cluster.digest());
        rig.w.ok(each(None));
        assert_eq!(rig.step(), 2, "as many as are free");
        assert!(rig.w.act(Action::LimitEach { name: "unknown".to_owned(), each: Some(1) }).is_err());
    }

    #[test]
    fn the_rules_can_be_changed() {
        let mut rig = with_gpus(2);
        rig.w.job_of("anna", "a", 1, GPU);
        rig.w.job_of("ben", "b", 1, NOTHING);
        rig.step();
        let hours = |rig: &Rig| {
            let people = rig.w.cluster.people(crate::state::testing::ACCOUNT, rig.w.now);
            people.iter().map(|person| person.used / 360_000_000).collect::<Vec<_>>()
        };
        rig.w.pass_ms(HOUR_MS);
        assert_eq!(hours(&rig), [9, 169], "in tenths, of which a little has faded");
        rig.w.ok(Action::TurnsSet { rules: TurnRules { half_life_hours: 1, gpu_cores: 0 } });
        rig.w.pass_ms(HOUR_MS);
        assert_eq!(
            hours(&rig),
            [12, 92],
            "half of it, and what ran since: of a GPU nothing but its share of the node"
        );
        assert_eq!(rig.w.reload().digest(), rig.w.cluster.digest());
        let wrong = TurnRules { half_life_hours: 0, gpu_cores: 0 };
        assert!(rig.w.act(Action::TurnsSet { rules: wrong }).is_err());
    }
}
