//! Carries out the planner's decisions for one pool.
//!
//! In a pool with one node per machine, the dispatcher only follows the plan. In a pool with an
//! Azure VM size, it follows the plan while any waiting task claims resources. Then it queues plain
//! tasks on the nodes whose slots are not reserved.

use super::{Chunks, Decision, Dispatcher, IN_FLIGHT_MAX, RECALL_MAX, beyond_slots, propose};
use crate::scheduling::planner::{self, LocalView, Plan, Start};
use crate::state::query::ReadyPool;
use crate::state::{Cluster, TaskPlace};
use lote_types::model::{NodeKey, TaskKey, Timestamp};
use std::collections::{BTreeMap, BTreeSet};

/// Interval between checks for tasks to preempt.
const CLEARING_MS: u64 = 1_000;

impl Dispatcher {
    /// Calls `plan` with this dispatcher's local view: its nodes' free slots and its unapplied
    /// proposals.
    fn with_local_view<T>(&self, cluster: &Cluster, plan: impl FnOnce(&LocalView) -> T) -> T {
        // Omit assignments that are applied but not yet answered: the state already counts them.
        let is_unapplied =
            |task: &TaskKey| cluster.task(*task).is_some_and(|task| task.place == TaskPlace::Ready);
        let singles = self
            .flights
            .iter()
            .map(|(task, flight)| (*task, std::slice::from_ref(&flight.node), flight.slots));
        let gangs = self.gangs.flights.iter().map(|(task, nodes)| (*task, nodes.as_slice(), 1));

        let mut proposed = Vec::new();
        let mut slots_proposed = BTreeMap::<NodeKey, u32>::new();
        for (task, nodes, slots) in singles.chain(gangs).filter(|(task, ..)| is_unapplied(task)) {
            nodes
                .iter()
                .for_each(|node| *slots_proposed.entry(*node).or_default() += u32::from(slots));
            proposed.push((task, nodes));
        }

        let free_slots = |node: NodeKey| {
            let asked = self
                .asks
                .get(&node)
                .copied()
                .filter(|asked| *asked > 0 && !self.gangs.gathers(node))?;
            let carrier = cluster.carrier(node)?;
            let held = carrier.load.slots() + slots_proposed.get(&node).copied().unwrap_or(0);
            Some(asked.min(carrier.record.slots.into()).saturating_sub(held))
        };

        let starts_max = IN_FLIGHT_MAX.saturating_sub(self.flights.len());
        plan(&LocalView {
            pool: self.pool,
            free_slots: &free_slots,
            proposed: &proposed,
            proposed_ranks: &self.gangs.ranks,
            near: &self.near,
            starts_max,
        })
    }

    /// Returns the planner's decisions for this pool. Skips the planner if no task of the pool
    /// claims resources.
    pub(super) fn planned(&mut self, now: Timestamp, cluster: &Cluster, view: &ReadyPool) -> Plan {
        if !view.is_planned() {
            return Plan::default();
        }

        let mut plan = self.with_local_view(cluster, |local| planner::plan(now, cluster, local));
        // Plan again soon if a task starts in another pool: that start may change this pool's plan,
        // and no event reports it.
        self.lacks |= plan.has_waiting || plan.starts.iter().any(|start| start.pool != self.pool);
        plan.reserved_nodes.retain(|node| self.asks.contains_key(node));
        plan.starts.retain(|start| start.pool == self.pool);
        plan
    }

    /// Returns how many of this pool's machines each plan examines, if the pool has one node per
    /// machine.
    pub fn machines_read(&self, cluster: &Cluster) -> u64 {
        cluster
            .pool(self.pool)
            .filter(|pool| pool.spec.follows_machines)
            .map_or(0, |_| self.asks.len() as u64)
    }

    /// Takes the slots for the planner's starts, and returns the tasks that run on one node.
    pub(super) fn start_planned(
        &mut self,
        cluster: &Cluster,
        starts: Vec<Start>,
        decisions: &mut Vec<Decision>,
    ) -> Chunks {
        let mut chunks = Chunks::new();
        for Start { job, task, nodes, ranks, slots, priority, .. } in starts {
            match nodes[..] {
                [node] if cluster.instances(task).is_none() => {
                    self.take((task, job), node, slots, priority);
                    chunks.entry(node).or_default().push(task);
                }
                _ => self.give_gang(task, nodes, ranks, decisions),
            }
        }
        chunks
    }

    /// Keeps plain tasks away from the `reserved` nodes, and recalls the tasks that are queued
    /// there.
    pub(super) fn keep_reserved(
        &mut self,
        cluster: &Cluster,
        reserved: BTreeSet<NodeKey>,
        decisions: &mut Vec<Decision>,
    ) {
        self.dirty.extend(self.reserved.symmetric_difference(&reserved));
        self.reserved = reserved;

        let recalled = std::mem::take(&mut self.recalled_from_reserved);
        for &node in &self.reserved {
            if cluster.carrier(node).is_none_or(|carrier| beyond_slots(&carrier) == 0) {
                continue;
            }

            let unstarted =
                cluster.attempts_on(node).filter(|held| held.slots > 0 && held.is_to_start());
            let mut attempts: Vec<_> =
                unstarted.map(|held| held.attempt).take(RECALL_MAX).collect();
            self.recalled_from_reserved.extend(&attempts);
            attempts.retain(|attempt| !recalled.contains(attempt));

            if !attempts.is_empty() {
                decisions.push(Decision::Recall { node, attempts });
            }
        }
    }

    /// Assigns the tasks of a pool with one node per machine.
    pub(super) fn plan_machines(
        &mut self,
        now: Timestamp,
        cluster: &Cluster,
        view: &ReadyPool,
        decisions: &mut Vec<Decision>,
    ) {
        self.look_for_successors(cluster);
        let plan = self.planned(now, cluster, view);
        let mut chunks = self.start_planned(cluster, plan.starts, decisions);
        self.plan_successors(now, cluster, view, &mut chunks, decisions);
        propose(chunks, decisions);
    }

    /// Preempts running tasks to free resources for this pool's waiting tasks.
    pub(super) fn make_room(
        &mut self,
        now: Timestamp,
        cluster: &Cluster,
        decisions: &mut Vec<Decision>,
    ) {
        if !self.lacks || self.next_clearing.is_some_and(|at| now < at) {
            return;
        }
        self.next_clearing = Some(now.plus_ms(CLEARING_MS));
        if cluster.preemptible_jobs().next().is_none() && cluster.idle_tasks().next().is_none() {
            return;
        }

        let Some(pool) = cluster.pool(self.pool) else { return };
        for (job, attempts) in
            self.with_local_view(cluster, |local| planner::make_room(now, cluster, local))
        {
            if cluster
                .job(job)
                .is_some_and(|job| (job.account, &job.spec.pool) == (pool.account, &pool.id))
            {
                decisions.push(Decision::MakeRoom { job, attempts });
            }
        }
    }
}
