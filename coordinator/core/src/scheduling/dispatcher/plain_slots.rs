//! Gives slots to plain tasks, which claim no cores, memory or GPUs, in the [`QueueOrder`] of their
//! jobs. Unlike the planner, this reads only the nodes that have room, and lets nodes prefetch
//! tasks.

use super::preempt::UnplacedTasks;
use super::{
    DispatchDecision, Dispatcher, IN_FLIGHT_MAX, PreferredNodes, ReadyTaskCursor, TasksByNode,
};
use crate::scheduling::order::{OrderEntry, QueueOrder, TurnOutcome};
use crate::state::query::ReadyPool;
use crate::state::queue::SlotsAndNodes;
use crate::state::{Cluster, NodeRequirements};
use lote_types::model::{JobKey, TaskKey, Timestamp};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of groups of unplaced tasks (same job, same slot count) that one dispatch step
/// considers for preemption.
const UNPLACED_MAX: usize = 64;
/// Maximum number of multi-node tasks of one job that one step considers.
const GANGS_MAX: usize = 16;

/// The tasks that found no slots in one step.
#[derive(Default)]
pub(super) struct UnplacedSummary {
    pub tasks: Vec<UnplacedTasks>,
    /// The priority and waiting slots of the first job for which prefetched tasks should be
    /// recalled.
    pub recall_for: Option<(i16, u64)>,
}

/// The working state of one dispatch step.
struct DispatchRound<'a, 'step> {
    dispatcher: &'step mut Dispatcher,
    now: Timestamp,
    cluster: &'a Cluster,
    view: ReadyPool<'a>,
    order: QueueOrder<'a>,
    /// Whether usage can change a decision: other users have jobs too, or there are per-user
    /// limits.
    counts_usage: bool,
    /// Jobs for which the planner found enough resources but too few free slots.
    short_of_slots: &'step BTreeSet<JobKey>,
    /// Tasks that need at least this many slots fit on no node.
    too_wide: u32,
    /// Whether nodes may prefetch tasks beyond their free slots. False once a task that cannot be
    /// prefetched waits for a slot.
    may_prefetch: bool,
    assignments: &'step mut TasksByNode,
    decisions: &'step mut Vec<DispatchDecision>,
    unplaced: UnplacedSummary,
}

impl Dispatcher {
    /// Adds plain tasks to `assignments`, and multi-node tasks to `decisions`, until no further
    /// task fits.
    pub(super) fn assign(
        &mut self,
        now: Timestamp,
        cluster: &Cluster,
        view: &ReadyPool,
        short_of_slots: &BTreeSet<JobKey>,
        assignments: &mut TasksByNode,
        decisions: &mut Vec<DispatchDecision>,
    ) -> UnplacedSummary {
        let mut round = DispatchRound {
            dispatcher: self,
            now,
            cluster,
            view: *view,
            order: QueueOrder::new(now, cluster),
            counts_usage: view.people().nth(1).is_some() || view.has_shares(),
            short_of_slots,
            too_wide: u32::MAX,
            may_prefetch: true,
            assignments,
            decisions,
            unplaced: UnplacedSummary::default(),
        };

        round.charge_in_flight();
        round.order.fill(&[*view]);
        round.run();
        round.unplaced
    }
}

impl<'a> DispatchRound<'a, '_> {
    fn run(&mut self) {
        let mut walks = BTreeMap::new();
        while self.dispatcher.in_flight_tasks.len() < IN_FLIGHT_MAX
            && let Some(entry) = self.order.next()
        {
            if entry.is_new
                && let Some(&(_, slots)) = self.dispatcher.in_flight_by_job.get(&entry.job)
            {
                self.order.settle(entry, TurnOutcome::HoldsUncounted { slots });
                continue;
            }

            let cursor = walks.entry(entry.job).or_insert_with(|| self.new_cursor(entry.job));
            let outcome = self.serve(entry, cursor);
            if matches!(outcome, TurnOutcome::Finished) && self.too_wide <= 1 {
                return;
            }
            self.order.settle(entry, outcome);
        }
    }

    fn new_cursor(&self, job: JobKey) -> ReadyTaskCursor<'a> {
        let view = self.view;
        let (in_flight, _) =
            self.dispatcher.in_flight_by_job.get(&job).copied().unwrap_or_default();
        let manager = view.manager(job);
        let runs_once = self.cluster.job(job).is_some_and(|job| job.spec.faults.runs_once);
        ReadyTaskCursor {
            classes: view
                .tasks(job)
                .map(|(slots, tasks)| (slots, tasks.iter().peekable()))
                .collect(),
            gangs: view.gangs(job).take(GANGS_MAX).collect(),
            manager,
            is_planned: view.requests(job),
            is_constrained: manager.is_some() || runs_once || view.chooses_nodes(job),
            runs_once,
            starts_left: view.parallel_left(job).saturating_sub(in_flight),
            skipped_retries: 0,
        }
    }

    /// Tries to assign the job's next task.
    fn serve(&mut self, entry: OrderEntry, cursor: &mut ReadyTaskCursor) -> TurnOutcome {
        let next = self.dispatcher.next_task(cursor, self.too_wide);
        if let Some(gang) = self.dispatcher.next_gang(cursor, next.map(|(task, _)| task)) {
            return self.serve_gang(entry, cursor, gang);
        }

        let Some((task, slots)) = next else {
            self.record_unplaced(entry, cursor, None, true);
            return TurnOutcome::Finished;
        };
        if cursor.is_planned {
            return self.skip_planned(entry, cursor, slots);
        }
        if !self.is_within_user_limit(entry.job, slots) {
            self.dispatcher.lacks_resources = true;
            cursor.skip_at_least(slots);
            return TurnOutcome::TooWide(SlotsAndNodes::on_one_node(slots));
        }

        self.place(entry, cursor, task, slots)
    }

    fn serve_gang(
        &mut self,
        entry: OrderEntry,
        cursor: &mut ReadyTaskCursor,
        gang: TaskKey,
    ) -> TurnOutcome {
        cursor.gangs.remove(&gang);
        if !self.dispatcher.place_gang(self.cluster, gang, self.decisions) {
            return TurnOutcome::Waits;
        }

        cursor.starts_left = cursor.starts_left.saturating_sub(1);
        let nodes = self.cluster.instances(gang).unwrap_or(1);
        self.charge(entry.job, 1, nodes.into());
        TurnOutcome::Started { slots: nodes.into() }
    }

    /// Passes a task that claims resources, and that the planner has not started.
    fn skip_planned(
        &mut self,
        entry: OrderEntry,
        cursor: &mut ReadyTaskCursor,
        slots: u16,
    ) -> TurnOutcome {
        // The planner tries only one of several equal jobs.
        let job_class = |job: JobKey| (self.cluster.person(job), self.view.request(job));
        if self.short_of_slots.iter().any(|job| job_class(*job) == job_class(entry.job)) {
            self.wait_for_slots(entry, cursor, slots);
        }
        cursor.skip_at_least(slots);
        TurnOutcome::TooWide(SlotsAndNodes::on_one_node(slots))
    }

    fn place(
        &mut self,
        entry: OrderEntry,
        cursor: &mut ReadyTaskCursor,
        task: TaskKey,
        slots: u16,
    ) -> TurnOutcome {
        let needs = cursor.needs(slots);
        let record = self.cluster.task(task);
        let preferred = PreferredNodes {
            affinity: record.and_then(|task| task.preferred_node()),
            near: self.dispatcher.locality.for_task(task),
            avoided_machine: record.and_then(|task| self.view.avoided_machine(task, self.now)),
        };

        // A retry that avoids a machine is never prefetched: once recalled, it would no longer know
        // where it had failed.
        let avoids_machine = preferred.avoided_machine.is_some();
        let node = if cursor.is_constrained || avoids_machine {
            self.dispatcher.find_constrained_node(
                self.cluster,
                &self.view,
                entry.job,
                needs,
                preferred,
                self.may_prefetch && !avoids_machine && !cursor.runs_once,
            )
        } else {
            self.dispatcher.find_node(
                self.view.pool.spec.fill_type,
                slots,
                preferred,
                self.may_prefetch,
            )
        };

        let Some(node) = node else {
            if avoids_machine {
                self.wait_for_other_machine(cursor, slots);
            } else if cursor.is_constrained {
                self.wait_for_slots(entry, cursor, slots);
                cursor.skip_at_least(slots);
            } else {
                self.too_wide = self.too_wide.min(slots.into());
            }
            return TurnOutcome::Waits;
        };

        let oldest = task;
        let task = self.dispatcher.choose_task(self.cluster, &self.view, oldest, node);
        if task == oldest {
            cursor.advance(slots);
        } else {
            // The oldest task stays next, and the cursor skips the chosen one as being in flight.
            cursor.starts_left = cursor.starts_left.saturating_sub(1);
        }

        let slots =
            self.dispatcher.spare_slots.get(&node).map_or(slots, |spare| needs.slots(spare.slots));
        self.dispatcher.record_assignment(task, entry.job, node, slots, entry.priority());
        self.assignments.entry(node).or_default().push(task);
        self.charge(entry.job, slots, 1);
        TurnOutcome::Started { slots: slots.into() }
    }

    /// Lets later tasks use the machine that a retry avoids, but not queue ahead of the retry on
    /// other machines.
    fn wait_for_other_machine(&mut self, cursor: &mut ReadyTaskCursor, slots: u16) {
        self.may_prefetch = false;
        // Plan again soon, because no event signals that the retry has waited long enough.
        self.dispatcher.lacks_resources = true;
        cursor.skip_retry(slots);
    }

    /// Stops prefetching for a task that needs free slots, because prefetched tasks would take each
    /// slot first.
    fn wait_for_slots(&mut self, entry: OrderEntry, cursor: &ReadyTaskCursor, slots: u16) {
        if cursor.manager.is_some() {
            return;
        }

        let needs = cursor.needs(slots);
        let has_node =
            self.dispatcher.has_suitable_node(self.cluster, &self.view, entry.job, needs);
        self.may_prefetch &= !has_node;
        self.record_unplaced(entry, cursor, Some(needs), has_node);
    }

    fn record_unplaced(
        &mut self,
        entry: OrderEntry,
        cursor: &ReadyTaskCursor,
        only: Option<NodeRequirements>,
        may_recall: bool,
    ) {
        let tasks = self.dispatcher.unplaced_tasks(entry.job, entry.priority(), cursor, only);
        if may_recall
            && !tasks.is_empty()
            && self.dispatcher.lowest_prefetch_priority < entry.priority()
        {
            self.unplaced
                .recall_for
                .get_or_insert((entry.priority(), tasks.iter().map(UnplacedTasks::slots).sum()));
        }
        // The planner makes room for the tasks that it places.
        if !cursor.is_planned {
            self.unplaced.tasks.extend(tasks);
            self.unplaced.tasks.truncate(UNPLACED_MAX);
        }
    }

    /// Whether the per-user limits allow the job's owner one more task.
    fn is_within_user_limit(&self, job: JobKey, slots: u16) -> bool {
        let held = || self.order.held(self.view.pool.account, self.cluster.person(job));
        !self.view.has_shares() || self.view.allows_share(job, self.view.work(job, slots).0, held())
    }

    fn charge_in_flight(&mut self) {
        if !self.counts_usage {
            return;
        }

        for (job, (count, slots)) in self.dispatcher.in_flight_by_job.clone() {
            let slots_per_task = u16::try_from(slots / count.max(1)).unwrap_or(u16::MAX);
            self.charge(job, slots_per_task, u32::try_from(count).unwrap_or(u32::MAX));
        }
    }

    /// Adds `count` times `slots` slots to the resources that the job's owner holds.
    fn charge(&mut self, job: JobKey, slots: u16, count: u32) {
        if self.counts_usage {
            let (work, limits) = self.view.work(job, slots);
            self.order.charge(&self.view, self.cluster.person(job), work, limits, count);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::Rig;
    use super::*;
    use crate::scheduling::explain_queue_position;
    use crate::state::Action;
    use crate::state::people::recent_usage::FairShareRules;
    use lote_types::model::{JobOrder, Resources};

    const NOTHING: Resources = Resources { cores: 0, memory_mib: 0, gpus: 0 };
    const GPU: Resources = Resources { gpus: 1, ..NOTHING };
    const HOUR_MS: u64 = 3_600_000;

    /// A pool `p` of `count` nodes with a slot and a GPU each.
    fn with_gpus(count: u32) -> Rig {
        let mut rig = Rig::new(count, 1, |_| ());
        for host in 0..count {
            rig.w.machine(
                &format!("p-host-{host}"),
                Resources { cores: 4, memory_mib: 8_192, gpus: 1 },
            );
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
            let told = explain_queue_position(
                &rig.w.cluster,
                rig.w.job_record("b").key,
                rig.w.now,
                Some("ben"),
            )
            .unwrap();
            // 8 nodes × (1 core + 1 GPU that counts as 16 cores) × 1 hour = 136 core hours.
            assert_eq!(
                told,
                "anna recently used 136 core hours and you used 0; this job is first in the queue"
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
        let job = rig.w.job_record("a2").id.clone();
        let condition = Default::default();
        rig.w.ok(Action::JobPatch { job, condition, patch: Box::new(patch) });
        let told =
            explain_queue_position(&rig.w.cluster, rig.w.job_record("b").key, rig.w.now, None)
                .unwrap();
        assert_eq!(
            told,
            "anna recently used 1 core hour and ben used 0; anna is first in the queue"
        );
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
            "anna is already using 3 of `gpus`, which is the limit for each user (see `lote limit \
             list`)"
        );
        // A task that needs no GPU still runs.
        rig.w.job_of("anna", "cpu", 1, NOTHING);
        assert_eq!(rig.step(), 1);
        assert_eq!(rig.w.reload().digest(), rig.w.cluster.digest());
        rig.w.ok(each(None));
        assert_eq!(rig.step(), 2, "as many as are free");
        assert!(
            rig.w.act(Action::LimitEach { name: "unknown".to_owned(), each: Some(1) }).is_err()
        );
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
        rig.w.ok(Action::TurnsSet { rules: FairShareRules { half_life_hours: 1, gpu_cores: 0 } });
        rig.w.pass_ms(HOUR_MS);
        assert_eq!(
            hours(&rig),
            [12, 92],
            "half of it, and what ran since: of a GPU nothing but its share of the node"
        );
        assert_eq!(rig.w.reload().digest(), rig.w.cluster.digest());
        let wrong = FairShareRules { half_life_hours: 0, gpu_cores: 0 };
        assert!(rig.w.act(Action::TurnsSet { rules: wrong }).is_err());
    }
}
