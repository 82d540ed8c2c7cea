//! Carries out the planner's decisions for one pool.
//!
//! In a pool with one node per machine, the dispatcher only follows the plan. In a pool with an
//! Azure VM size, it follows the plan while any waiting task claims resources. Then it queues plain
//! tasks on the nodes whose slots are not reserved.

use super::{
    DispatchDecision, Dispatcher, IN_FLIGHT_MAX, RECALL_MAX, TasksByNode, excess_slots,
    propose_assignments,
};
use crate::scheduling::planner::{self, LocalView, PlannedStart, SchedulingPlan};
use crate::state::query::ReadyPool;
use crate::state::{Cluster, TaskPlace};
use lote_types::model::{NodeKey, TaskKey, Timestamp};
use std::collections::{BTreeMap, BTreeSet};

const PREEMPTION_INTERVAL_MS: u64 = 1_000;

impl Dispatcher {
    /// Calls `plan` with this dispatcher's local view: its nodes' free slots and its unapplied
    /// proposals.
    fn with_local_view<T>(&self, cluster: &Cluster, plan: impl FnOnce(&LocalView) -> T) -> T {
        // Omit assignments that are applied but not yet answered: the state already counts them.
        let is_unapplied =
            |task: &TaskKey| cluster.task(*task).is_some_and(|task| task.place == TaskPlace::Ready);
        let singles = self.in_flight_tasks.iter().map(|(task, assignment)| {
            (*task, std::slice::from_ref(&assignment.node), assignment.slots)
        });
        let gangs = self.gangs.in_flight.iter().map(|(task, nodes)| (*task, nodes.as_slice(), 1));

        let mut proposed = Vec::new();
        let mut slots_proposed = BTreeMap::<NodeKey, u32>::new();
        for (task, nodes, slots) in singles.chain(gangs).filter(|(task, ..)| is_unapplied(task)) {
            nodes
                .iter()
                .for_each(|node| *slots_proposed.entry(*node).or_default() += u32::from(slots));
            proposed.push((task, nodes));
        }

        let free_slots = |node: NodeKey| {
            let requested = self
                .requested_slots
                .get(&node)
                .copied()
                .filter(|requested| *requested > 0 && !self.gangs.gathers(node))?;
            let dispatch_node = cluster.dispatch_node(node)?;
            let held_slots =
                dispatch_node.load.slots() + slots_proposed.get(&node).copied().unwrap_or(0);
            Some(requested.min(dispatch_node.record.slots.into()).saturating_sub(held_slots))
        };

        let starts_max = IN_FLIGHT_MAX.saturating_sub(self.in_flight_tasks.len());
        plan(&LocalView {
            pool: self.pool,
            free_slots: &free_slots,
            proposed: &proposed,
            proposed_ranks: &self.gangs.ranks,
            near: &self.locality,
            inputs: &self.inputs,
            starts_max,
        })
    }

    /// Returns the planner's decisions for this pool. Skips the planner if no task of the pool
    /// claims resources.
    pub(super) fn run_planner(
        &mut self,
        now: Timestamp,
        cluster: &Cluster,
        view: &ReadyPool,
    ) -> SchedulingPlan {
        if !view.is_planned() {
            return SchedulingPlan::default();
        }

        let mut plan = self.with_local_view(cluster, |local| planner::plan(now, cluster, local));
        // Plan again soon if a task starts in another pool: that start may change this pool's plan,
        // and no event reports it.
        self.lacks_resources |=
            plan.has_waiting || plan.starts.iter().any(|start| start.pool != self.pool);
        plan.reserved_nodes.retain(|node| self.requested_slots.contains_key(node));
        plan.starts.retain(|start| start.pool == self.pool);
        plan
    }

    /// Returns how many of this pool's machines each plan examines, if the pool has one node per
    /// machine.
    pub fn machines_read(&self, cluster: &Cluster) -> u64 {
        cluster
            .pool(self.pool)
            .filter(|pool| pool.spec.follows_machines)
            .map_or(0, |_| self.requested_slots.len() as u64)
    }

    /// Takes the slots for the planner's starts, and returns the tasks that run on one node.
    pub(super) fn start_planned(
        &mut self,
        cluster: &Cluster,
        starts: Vec<PlannedStart>,
        decisions: &mut Vec<DispatchDecision>,
    ) -> TasksByNode {
        let mut assignments = TasksByNode::new();
        for PlannedStart { job, task, nodes, ranks, slots, priority, .. } in starts {
            match nodes[..] {
                [node] if cluster.instances(task).is_none() => {
                    self.record_assignment(task, job, node, slots, priority);
                    assignments.entry(node).or_default().push(task);
                }
                _ => self.propose_gang(task, nodes, ranks, decisions),
            }
        }
        assignments
    }

    /// Keeps plain tasks away from the `reserved` nodes, and recalls the tasks that are queued
    /// there.
    pub(super) fn apply_reservations(
        &mut self,
        cluster: &Cluster,
        reserved: BTreeSet<NodeKey>,
        decisions: &mut Vec<DispatchDecision>,
    ) {
        self.dirty_nodes.extend(self.reserved_nodes.symmetric_difference(&reserved));
        self.reserved_nodes = reserved;

        let recalled = std::mem::take(&mut self.recalled_from_reserved);
        for &node in &self.reserved_nodes {
            if cluster
                .dispatch_node(node)
                .is_none_or(|dispatch_node| excess_slots(&dispatch_node) == 0)
            {
                continue;
            }

            let unstarted = cluster
                .attempts_on(node)
                .filter(|assigned| assigned.slots > 0 && assigned.is_to_start());
            let mut attempts: Vec<_> =
                unstarted.map(|assigned| assigned.attempt).take(RECALL_MAX).collect();
            self.recalled_from_reserved.extend(&attempts);
            attempts.retain(|attempt| !recalled.contains(attempt));

            if !attempts.is_empty() {
                decisions.push(DispatchDecision::Recall { node, attempts });
            }
        }
    }

    /// Assigns the tasks of a pool with one node per machine.
    pub(super) fn plan_machines(
        &mut self,
        now: Timestamp,
        cluster: &Cluster,
        view: &ReadyPool,
        decisions: &mut Vec<DispatchDecision>,
    ) {
        self.refresh_prefetch_state(cluster);
        let plan = self.run_planner(now, cluster, view);
        let mut assignments = self.start_planned(cluster, plan.starts, decisions);
        self.plan_prefetch(now, cluster, view, &mut assignments, decisions);
        propose_assignments(assignments, decisions);
    }

    /// Preempts running tasks to free resources for this pool's waiting tasks.
    pub(super) fn preempt_for_resources(
        &mut self,
        now: Timestamp,
        cluster: &Cluster,
        decisions: &mut Vec<DispatchDecision>,
    ) {
        if !self.lacks_resources || self.next_resource_preemption.is_some_and(|at| now < at) {
            return;
        }
        self.next_resource_preemption = Some(now.plus_ms(PREEMPTION_INTERVAL_MS));
        if cluster.preemptible_jobs().next().is_none() && cluster.idle_tasks().next().is_none() {
            return;
        }

        let Some(pool) = cluster.pool(self.pool) else { return };
        for (job, attempts) in
            self.with_local_view(cluster, |local| planner::plan_preemptions(now, cluster, local))
        {
            if cluster
                .job(job)
                .is_some_and(|job| (job.account, &job.spec.pool) == (pool.account, &pool.id))
            {
                decisions.push(DispatchDecision::MakeRoom { job, attempts });
            }
        }
    }
}
