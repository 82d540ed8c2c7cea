//! Queues short tasks in advance on the full nodes of a pool with one node per machine, and recalls
//! them. These prefetched tasks are called *successors* in the state (`state::pools`).
//!
//! Successors keep the planner's rules, because a node gets them only while every waiting job could
//! have successors there too. So no job needs a reservation, and the jobs take turns in the usual
//! [`QueueOrder`].

use super::rebalance::{REBALANCE_MS, has_waited};
use super::{DispatchDecision, Dispatcher, IN_FLIGHT_MAX, TasksByNode, excess_slots};
use crate::scheduling::order::{QueueOrder, TurnOutcome};
use crate::state::collections::task_set;
use crate::state::query::ReadyPool;
use crate::state::{Cluster, held_slots_max};
use lote_types::model::{AttemptRef, JobKey, NodeKey, TaskKey, Timestamp};
use std::collections::BTreeMap;
use std::iter::Peekable;

/// With more waiting jobs than this, no task is prefetched, because each plan would look at all of
/// them for each node.
const JOBS_MAX: usize = 16;
/// Jobs share a node's queue only while none of their tasks has run longer than this. Successors
/// count as held cores, so a job with long tasks would gain slots beyond its owner's fair share.
const SHORT_TASK_MAX_MS: u64 = 2_000;

/// The prefetched tasks of one node.
#[derive(Debug, Clone)]
pub(super) struct PrefetchedTasks {
    /// The jobs that waited when the tasks were chosen.
    jobs: Vec<JobKey>,
    is_recalled: bool,
}

impl PrefetchedTasks {
    /// Whether a job waits that had no turn when the tasks were chosen.
    fn overtakes_any(&self, waiting: &[JobKey]) -> bool {
        waiting.iter().any(|job| !self.jobs.contains(job))
    }
}

/// The ready tasks of each waiting job.
type Candidates<'a> = BTreeMap<JobKey, Peekable<task_set::Iter<'a>>>;

/// Returns `None` if a waiting job can have no successors in this pool.
fn candidates<'a>(
    now: Timestamp,
    cluster: &Cluster,
    view: &ReadyPool<'a>,
    waiting: &[JobKey],
) -> Option<Candidates<'a>> {
    let is_short = |job: &JobKey| {
        let estimate = cluster.estimate(*job, now);
        !estimate.is_guess && estimate.ms() <= SHORT_TASK_MAX_MS
    };
    let may_share = || waiting.len() <= JOBS_MAX && waiting.iter().all(is_short);
    if waiting.len() > 1 && !may_share() {
        return None;
    }

    let ready_tasks = |&job: &JobKey| {
        let record = cluster.job(job)?;
        let is_in_pool = (record.account, &record.spec.pool) == (view.pool.account, &view.pool.id);
        let mut classes = view.tasks(job);
        let (Some((1, tasks)), None) = (classes.next(), classes.next()) else { return None };
        (is_in_pool && view.gangs(job).next().is_none()).then(|| (job, tasks.iter().peekable()))
    };
    waiting.iter().map(ready_tasks).collect()
}

fn have_one_owner(cluster: &Cluster, jobs: &[JobKey]) -> bool {
    jobs.windows(2).all(|pair| cluster.person(pair[0]) == cluster.person(pair[1]))
}

/// The node's attempts that are not reported as started. On a recall, the node returns only those
/// that really have not started.
fn unstarted_attempts(cluster: &Cluster, node: NodeKey) -> Vec<AttemptRef> {
    let unstarted =
        cluster.attempts_on(node).filter(|assigned| !assigned.started && assigned.ending.is_none());
    unstarted.map(|assigned| assigned.attempt).collect()
}

fn charge<'a>(
    order: &mut QueueOrder<'a>,
    cluster: &'a Cluster,
    view: &ReadyPool<'a>,
    job: JobKey,
    count: u64,
) {
    let (work, limits) = view.work(job, 1);
    order.charge(view, cluster.person(job), work, limits, u32::try_from(count).unwrap_or(u32::MAX));
}

impl Dispatcher {
    /// Recalls the prefetched tasks that are in the way, and adds new ones to `assignments`.
    pub(super) fn plan_prefetch(
        &mut self,
        now: Timestamp,
        cluster: &Cluster,
        view: &ReadyPool,
        assignments: &mut TasksByNode,
        decisions: &mut Vec<DispatchDecision>,
    ) {
        if self.prefetching_nodes.is_empty() && self.prefetched.is_empty() {
            return;
        }

        let waiting = cluster.first_waiting_jobs(JOBS_MAX + 1);
        self.recall_prefetched(now, cluster, &waiting, decisions);
        self.prefetch_tasks(now, cluster, view, &waiting, assignments);
    }

    /// Fills the nodes that ask for more tasks than they have slots.
    fn prefetch_tasks<'a>(
        &mut self,
        now: Timestamp,
        cluster: &'a Cluster,
        view: &ReadyPool<'a>,
        waiting: &[JobKey],
        assignments: &mut TasksByNode,
    ) {
        let Some(mut candidates) = candidates(now, cluster, view, waiting) else { return };
        let open_slots = self.open_prefetch_slots(cluster, view, waiting, &mut candidates);
        if open_slots.is_empty() {
            return;
        }

        let mut order = QueueOrder::new(now, cluster);
        for (job, (count, _)) in &self.in_flight_by_job {
            charge(&mut order, cluster, view, *job, *count);
        }
        order.fill(&[*view]);

        let mut open_slots = open_slots.into_iter().peekable();
        while let Some(&node) = open_slots.peek()
            && let Some(entry) = order.next()
        {
            let job = entry.job;
            if entry.is_new
                && let Some(&(_, slots)) = self.in_flight_by_job.get(&job)
            {
                order.settle(entry, TurnOutcome::HoldsUncounted { slots });
                continue;
            }

            let Some(task) = self.next_candidate(view, job, &mut candidates) else {
                order.settle(entry, TurnOutcome::Finished);
                continue;
            };
            // The jobs behind this one in the order must not pass it.
            if !self.may_prefetch(cluster, view, task, job, node) {
                return;
            }

            open_slots.next();
            let task = self.choose_task(cluster, view, task, node);
            self.record_assignment(task, job, node, 1, i16::MAX);
            assignments.entry(node).or_default().push(task);
            self.prefetched
                .entry(node)
                .or_insert_with(|| PrefetchedTasks { jobs: waiting.to_vec(), is_recalled: false });

            charge(&mut order, cluster, view, job, 1);
            order.settle(entry, TurnOutcome::Started { slots: 1 });
        }
    }

    /// Lists each node once for each further successor that it takes.
    fn open_prefetch_slots(
        &self,
        cluster: &Cluster,
        view: &ReadyPool,
        waiting: &[JobKey],
        candidates: &mut Candidates,
    ) -> Vec<NodeKey> {
        let first_tasks =
            candidates.iter_mut().filter_map(|(job, tasks)| Some((*tasks.peek()?, *job)));
        let first_tasks: Vec<(TaskKey, JobKey)> = first_tasks.collect();
        if first_tasks.is_empty() {
            return Vec::new();
        }

        let open_slot_count = |node: NodeKey| {
            let dispatch_node = cluster.dispatch_node(node)?;
            let slots = dispatch_node.record.slots;
            let held_slots =
                dispatch_node.load.slots() + self.in_flight_slots.get(&node).copied().unwrap_or(0);
            let count = held_slots_max(slots)
                .min(*self.requested_slots.get(&node)?)
                .saturating_sub(held_slots);

            let accepts_all = count > 0
                && held_slots >= u32::from(slots)
                && self.prefetched.get(&node).is_none_or(|prefetched| {
                    !prefetched.is_recalled && !prefetched.overtakes_any(waiting)
                })
                && first_tasks
                    .iter()
                    .all(|&(task, job)| self.may_prefetch(cluster, view, task, job, node));
            accepts_all.then_some(count as usize)
        };

        let open_slots = self
            .prefetching_nodes
            .iter()
            .flat_map(|&node| std::iter::repeat_n(node, open_slot_count(node).unwrap_or(0)));
        open_slots.take(IN_FLIGHT_MAX.saturating_sub(self.in_flight_tasks.len())).collect()
    }

    /// The job's oldest task that is not proposed yet, if the job may start one more.
    fn next_candidate(
        &self,
        view: &ReadyPool,
        job: JobKey,
        candidates: &mut Candidates,
    ) -> Option<TaskKey> {
        let (proposed, _) = self.in_flight_by_job.get(&job).copied().unwrap_or_default();
        let tasks = candidates.get_mut(&job).filter(|_| proposed < view.parallel_left(job))?;
        while tasks.next_if(|task| self.in_flight_tasks.contains_key(task)).is_some() {}
        tasks.peek().copied()
    }

    /// Whether the state will accept the task as a successor, after the tasks of its owner that are
    /// proposed.
    fn may_prefetch(
        &self,
        cluster: &Cluster,
        view: &ReadyPool,
        task: TaskKey,
        job: JobKey,
        node: NodeKey,
    ) -> bool {
        let owner_jobs = self
            .in_flight_by_job
            .iter()
            .filter(|(other, _)| cluster.person(**other) == cluster.person(job));
        let proposed: u64 = owner_jobs.map(|(_, (count, _))| count).sum();
        view.can_prefetch(task, node, u16::try_from(proposed + 1).unwrap_or(u16::MAX))
    }

    /// Records which of the changed nodes ask to prefetch tasks, and which hold prefetched tasks
    /// from an earlier leader.
    pub(super) fn refresh_prefetch_state(&mut self, cluster: &Cluster) {
        for node in std::mem::take(&mut self.dirty_nodes) {
            let Some(dispatch_node) = cluster.dispatch_node(node) else { continue };
            if self
                .requested_slots
                .get(&node)
                .is_some_and(|requested| *requested > dispatch_node.record.slots.into())
            {
                self.prefetching_nodes.insert(node)
            } else {
                self.prefetching_nodes.remove(&node)
            };

            if excess_slots(&dispatch_node) > 0
                && !self.prefetched.contains_key(&node)
                && let Some(task) = cluster
                    .attempts_on(node)
                    .find_map(|assigned| cluster.task(assigned.attempt.task))
            {
                self.prefetched
                    .insert(node, PrefetchedTasks { jobs: vec![task.job], is_recalled: false });
            }
        }
    }

    /// Recalls prefetched tasks if a further job waits, or if the tasks ahead of them run longer
    /// than expected.
    fn recall_prefetched(
        &mut self,
        now: Timestamp,
        cluster: &Cluster,
        waiting: &[JobKey],
        decisions: &mut Vec<DispatchDecision>,
    ) {
        self.prefetched.retain(|node, prefetched| {
            let has_successors = self.in_flight_slots.contains_key(node)
                || cluster.dispatch_node(*node).is_some_and(|node| excess_slots(&node) > 0);

            // A node whose attempts fit its slots may still hold tasks back, because their owner
            // may fill no further slot. The planner must decide who gets these slots.
            if !has_successors && !have_one_owner(cluster, &prefetched.jobs) {
                let attempts = unstarted_attempts(cluster, *node);
                if !attempts.is_empty() {
                    decisions.push(DispatchDecision::Recall { node: *node, attempts });
                }
            }
            has_successors
        });

        // Keep polling while nodes hold prefetched tasks: no event signals that they have waited
        // too long.
        self.lacks_resources |= !self.prefetched.is_empty();

        let is_check_due = self.last_rebalance.is_none_or(|at| now.since_ms(at) >= REBALANCE_MS);
        if is_check_due {
            self.last_rebalance = Some(now);
        }

        for (node, prefetched) in &mut self.prefetched {
            let blocks_other_job = prefetched.overtakes_any(waiting);
            // Delay an urgent recall while assignments to the node are in flight, so that the
            // recall includes them.
            let is_urgent = blocks_other_job
                && !prefetched.is_recalled
                && !self.in_flight_slots.contains_key(node);
            if !is_urgent && !is_check_due {
                continue;
            }

            let attempts = unstarted_attempts(cluster, *node);
            if !attempts.is_empty()
                && (blocks_other_job
                    || attempts.iter().any(|attempt| has_waited(now, cluster, *attempt)))
            {
                prefetched.is_recalled = true;
                decisions.push(DispatchDecision::Recall { node: *node, attempts });
            }
        }
    }
}
