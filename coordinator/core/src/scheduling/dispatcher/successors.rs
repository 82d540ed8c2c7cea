//! Queues short tasks in advance on the full nodes of a pool with one node per machine, and recalls
//! them. These prefetched tasks are called *successors* (`state/pools/successors.rs`).
//!
//! Successors keep the planner's rules, because a node gets them only while every waiting job could
//! have successors there too. So no job needs a reservation, and the jobs take turns in the usual
//! [`Order`].

use super::rebalance::{REBALANCE_MS, has_waited};
use super::{Chunks, Decision, Dispatcher, IN_FLIGHT_MAX, beyond_slots};
use crate::scheduling::order::{Order, Verdict};
use crate::state::query::ReadyPool;
use crate::state::{Cluster, ClusterVersion, held_slots_max, task_set};
use lote_types::model::{AttemptRef, JobKey, NodeKey, TaskKey, Timestamp};
use std::collections::BTreeMap;
use std::iter::Peekable;

/// With more waiting jobs than this, no task is prefetched, because each plan would look at all of
/// them for each node.
const JOBS_MAX: usize = 16;
/// Jobs share a node's queue only while none of their tasks has run longer than this. Long tasks
/// would keep every slot that they get from the queue, beyond their owner's fair share.
const SHORT_MS: u64 = 2_000;

/// The prefetched tasks of one node.
#[derive(Debug, Clone)]
pub(super) struct Successors {
    /// The jobs that waited when the tasks were chosen.
    jobs: Vec<JobKey>,
    is_recalled: bool,
}

impl Successors {
    /// Whether a job waits that had no turn when the tasks were chosen.
    fn pass_over(&self, waiting: &[JobKey]) -> bool {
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
        !estimate.is_guess && estimate.ms() <= SHORT_MS
    };
    let may_share = || {
        cluster.version() >= ClusterVersion::V12
            && waiting.len() <= JOBS_MAX
            && waiting.iter().all(is_short)
    };
    if waiting.len() > 1 && !may_share() {
        return None;
    }

    let tasks_of = |&job: &JobKey| {
        let record = cluster.job(job)?;
        let is_here = (record.account, &record.spec.pool) == (view.pool.account, &view.pool.id);
        let mut classes = view.tasks(job);
        let (Some((1, tasks)), None) = (classes.next(), classes.next()) else { return None };
        (is_here && view.gangs(job).next().is_none()).then(|| (job, tasks.iter().peekable()))
    };
    waiting.iter().map(tasks_of).collect()
}

fn charge<'a>(
    order: &mut Order<'a>,
    cluster: &'a Cluster,
    view: &ReadyPool<'a>,
    job: JobKey,
    count: u64,
) {
    let (work, limits) = view.work(job, 1);
    order.charge(view, cluster.person(job), work, limits, u32::try_from(count).unwrap_or(u32::MAX));
}

impl Dispatcher {
    /// Recalls the prefetched tasks that are in the way, and adds new ones to `chunks`.
    pub(super) fn plan_successors(
        &mut self,
        now: Timestamp,
        cluster: &Cluster,
        view: &ReadyPool,
        chunks: &mut Chunks,
        decisions: &mut Vec<Decision>,
    ) {
        if self.eager.is_empty() && self.successors.is_empty() {
            return;
        }

        let waiting = cluster.first_waiting_jobs(JOBS_MAX + 1);
        self.recall_successors(now, cluster, &waiting, decisions);
        self.send_ahead(now, cluster, view, &waiting, chunks);
    }

    /// Fills the nodes that ask for more tasks than they have slots.
    fn send_ahead<'a>(
        &mut self,
        now: Timestamp,
        cluster: &'a Cluster,
        view: &ReadyPool<'a>,
        waiting: &[JobKey],
        chunks: &mut Chunks,
    ) {
        let Some(mut candidates) = candidates(now, cluster, view, waiting) else { return };
        let places = self.places_for_successors(cluster, view, waiting, &mut candidates);
        if places.is_empty() {
            return;
        }

        let mut order = Order::new(now, cluster);
        for (job, (count, _)) in &self.of_job {
            charge(&mut order, cluster, view, *job, *count);
        }
        order.fill(&[*view]);

        let mut places = places.into_iter().peekable();
        while let Some(&node) = places.peek()
            && let Some(turn) = order.next()
        {
            let job = turn.job;
            if turn.is_new
                && let Some(&(_, slots)) = self.of_job.get(&job)
            {
                order.settle(turn, Verdict::Holds { slots });
                continue;
            }

            let Some(task) = self.next_candidate(view, job, &mut candidates) else {
                order.settle(turn, Verdict::Finished);
                continue;
            };
            // The jobs behind this one in the order must not pass it.
            if !self.may_follow(cluster, view, (task, job), node) {
                return;
            }

            places.next();
            self.take((task, job), node, 1, i16::MAX);
            chunks.entry(node).or_default().push(task);
            self.successors
                .entry(node)
                .or_insert_with(|| Successors { jobs: waiting.to_vec(), is_recalled: false });

            charge(&mut order, cluster, view, job, 1);
            order.settle(turn, Verdict::Started { slots: 1 });
        }
    }

    /// Lists each node once for each further successor that it takes.
    fn places_for_successors(
        &self,
        cluster: &Cluster,
        view: &ReadyPool,
        waiting: &[JobKey],
        candidates: &mut Candidates,
    ) -> Vec<NodeKey> {
        let firsts = candidates.iter_mut().filter_map(|(job, tasks)| Some((*tasks.peek()?, *job)));
        let firsts: Vec<(TaskKey, JobKey)> = firsts.collect();
        if firsts.is_empty() {
            return Vec::new();
        }

        let count_on = |node: NodeKey| {
            let carrier = cluster.carrier(node)?;
            let slots = carrier.record.slots;
            let held = carrier.load.slots() + self.slots_to_node.get(&node).copied().unwrap_or(0);
            let count = held_slots_max(slots).min(*self.asks.get(&node)?).saturating_sub(held);

            let takes_all = count > 0
                && held >= u32::from(slots)
                && self
                    .successors
                    .get(&node)
                    .is_none_or(|sent| !sent.is_recalled && !sent.pass_over(waiting))
                && firsts.iter().all(|first| self.may_follow(cluster, view, *first, node));
            takes_all.then_some(count as usize)
        };

        let places = self
            .eager
            .iter()
            .flat_map(|&node| std::iter::repeat_n(node, count_on(node).unwrap_or(0)));
        places.take(IN_FLIGHT_MAX.saturating_sub(self.flights.len())).collect()
    }

    /// The job's oldest task that is not proposed yet, if the job may start one more.
    fn next_candidate(
        &self,
        view: &ReadyPool,
        job: JobKey,
        candidates: &mut Candidates,
    ) -> Option<TaskKey> {
        let (proposed, _) = self.of_job.get(&job).copied().unwrap_or_default();
        let tasks = candidates.get_mut(&job).filter(|_| proposed < view.parallel_left(job))?;
        while tasks.next_if(|task| self.flights.contains_key(task)).is_some() {}
        tasks.peek().copied()
    }

    /// Whether the state will accept the task as a successor, after the tasks of its owner that are
    /// proposed.
    fn may_follow(
        &self,
        cluster: &Cluster,
        view: &ReadyPool,
        (task, job): (TaskKey, JobKey),
        node: NodeKey,
    ) -> bool {
        let of_owner =
            self.of_job.iter().filter(|(other, _)| cluster.person(**other) == cluster.person(job));
        let proposed: u64 = of_owner.map(|(_, (count, _))| count).sum();
        view.takes_successors(task, node, u16::try_from(proposed + 1).unwrap_or(u16::MAX))
    }

    /// Records which of the changed nodes ask to prefetch tasks, and which hold prefetched tasks
    /// from an earlier leader.
    pub(super) fn look_for_successors(&mut self, cluster: &Cluster) {
        for node in std::mem::take(&mut self.dirty) {
            let Some(carrier) = cluster.carrier(node) else { continue };
            if self.asks.get(&node).is_some_and(|asked| *asked > carrier.record.slots.into()) {
                self.eager.insert(node)
            } else {
                self.eager.remove(&node)
            };

            if beyond_slots(&carrier) > 0
                && !self.successors.contains_key(&node)
                && let Some(task) =
                    cluster.attempts_on(node).find_map(|held| cluster.task(held.attempt.task))
            {
                self.successors
                    .insert(node, Successors { jobs: vec![task.job], is_recalled: false });
            }
        }
    }

    /// Recalls prefetched tasks if a further job waits, or if the tasks ahead of them run longer
    /// than expected.
    fn recall_successors(
        &mut self,
        now: Timestamp,
        cluster: &Cluster,
        waiting: &[JobKey],
        decisions: &mut Vec<Decision>,
    ) {
        self.successors.retain(|node, _| {
            self.slots_to_node.contains_key(node)
                || cluster.carrier(*node).is_some_and(|node| beyond_slots(&node) > 0)
        });

        // Keep polling while nodes hold prefetched tasks: no event signals that they have waited
        // too long.
        self.lacks |= !self.successors.is_empty();

        let is_time_to_look = self.rebalanced.is_none_or(|at| now.since_ms(at) >= REBALANCE_MS);
        if is_time_to_look {
            self.rebalanced = Some(now);
        }

        for (node, sent) in &mut self.successors {
            let is_in_the_way = sent.pass_over(waiting);
            // Delay an urgent recall while assignments to the node are in flight, so that the
            // recall includes them.
            let is_urgent =
                is_in_the_way && !sent.is_recalled && !self.slots_to_node.contains_key(node);
            if !is_urgent && !is_time_to_look {
                continue;
            }

            // Recall every attempt that is not reported as started. The node returns only the
            // attempts that really have not started.
            let unstarted =
                cluster.attempts_on(*node).filter(|held| !held.started && held.ending.is_none());
            let attempts: Vec<AttemptRef> = unstarted.map(|held| held.attempt).collect();
            if !attempts.is_empty()
                && (is_in_the_way
                    || attempts.iter().any(|attempt| has_waited(now, cluster, *attempt)))
            {
                sent.is_recalled = true;
                decisions.push(Decision::Recall { node: *node, attempts });
            }
        }
    }
}
