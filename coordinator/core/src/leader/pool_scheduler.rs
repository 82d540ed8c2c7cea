//! Drives the dispatcher of one pool: decides when to plan, and which task inputs to look up first.
//!
//! Wake-ups are coalesced: however many arrive, one plan is made.

use super::LeaderTime;
use crate::scheduling::locality::{ContentHolders, Locality, TaskInputs};
use crate::scheduling::{DispatchDecision, Dispatcher, HintChange};
use crate::state::Cluster;
use lote_types::model::{NodeKey, PoolKey, TaskKey};

/// Maximum number of assignments in flight. Further assignments would only wait in a queue.
const ASSIGNMENTS_MAX: usize = 8;

/// Planning reads every machine, so the pause between plans grows with the pool: one millisecond
/// per this many machines.
const MACHINES_PER_PAUSE_MS: u64 = 50;

/// The caller's next action.
#[derive(Debug, PartialEq)]
pub enum NextAction {
    /// Look up the large input files of these tasks, and pass them to
    /// [`PoolScheduler::on_inputs_found`].
    LookUp(Vec<TaskKey>),
    /// Carry out these decisions in order. After proposing a decision
    /// ([`DispatchDecision::command`]), call [`PoolScheduler::on_answer`] whatever the result.
    /// Hosts learn of the change through the state's events.
    Do {
        decisions: Vec<DispatchDecision>,
        /// Whether the caller must call [`PoolScheduler::on_recheck_timer`] after
        /// [`PoolScheduler::LOOK_AGAIN_MS`].
        is_to_look_again: bool,
    },
}

#[derive(Debug)]
pub struct PoolScheduler {
    dispatcher: Dispatcher,
    locality: Locality,
    is_plan_due: bool,
    is_looking_up: bool,
    is_recheck_scheduled: bool,
    assignments_in_flight: usize,
    /// The earliest time for the next plan, by the leader's monotonic clock.
    next_plan_ms: u64,
}

impl PoolScheduler {
    /// Interval between checks for tasks to preempt, while any task waits for room.
    pub const LOOK_AGAIN_MS: u64 = 1_000;

    pub fn new(pool: PoolKey) -> PoolScheduler {
        PoolScheduler {
            dispatcher: Dispatcher::new(pool),
            locality: Locality::new(pool),
            is_plan_due: false,
            is_looking_up: false,
            is_recheck_scheduled: false,
            assignments_in_flight: 0,
            next_plan_ms: 0,
        }
    }

    /// Notes that tasks may be dispatchable. Returns true if the caller must schedule
    /// [`PoolScheduler::plan`], false if a plan is already due.
    pub fn wake(&mut self) -> bool {
        !std::mem::replace(&mut self.is_plan_due, true)
    }

    /// Returns how long the caller should delay a due plan, so that one plan handles many task
    /// completions.
    pub fn pause_ms(&self, now: LeaderTime) -> u64 {
        self.next_plan_ms.saturating_sub(now.ms)
    }

    /// Records how many task slots a node wants filled in total.
    pub fn on_slot_request(&mut self, node: NodeKey, slots: u32) {
        self.dispatcher.on_ask(node, slots);
    }

    /// Notes that a node can take more tasks than before.
    pub fn on_node_changed(&mut self, node: NodeKey) {
        self.dispatcher.on_node_changed(node);
    }

    /// Notes that a node takes no more tasks, either permanently or until its host reconnects.
    pub fn on_node_gone(&mut self, node: NodeKey) {
        self.dispatcher.on_node_gone(node);
    }

    /// Plans the pool's next assignments. Returns `None` if the plan must wait for a pending
    /// answer, which will trigger a new plan.
    pub fn plan(
        &mut self,
        now: LeaderTime,
        cluster: &Cluster,
        holders: &impl ContentHolders,
    ) -> Option<NextAction> {
        self.is_plan_due = false;
        if self.assignments_in_flight >= ASSIGNMENTS_MAX || self.is_looking_up {
            return None;
        }

        let unknown = self.locality.unknown(&self.dispatcher, cluster, holders);
        if !unknown.is_empty() {
            self.is_looking_up = true;
            return Some(NextAction::LookUp(unknown));
        }

        Some(self.decide(now, cluster, holders))
    }

    /// Records the tasks' large input files. Tasks that arrived during the lookup do not delay the
    /// plan.
    pub fn on_inputs_found(
        &mut self,
        now: LeaderTime,
        cluster: &Cluster,
        holders: &impl ContentHolders,
        inputs: TaskInputs,
    ) -> NextAction {
        self.is_looking_up = false;
        self.locality.learn(inputs);
        self.decide(now, cluster, holders)
    }

    fn decide(
        &mut self,
        now: LeaderTime,
        cluster: &Cluster,
        holders: &impl ContentHolders,
    ) -> NextAction {
        self.dispatcher.on_near(self.locality.near(now.time, cluster, holders));
        self.locality.update_index(cluster, holders, self.dispatcher.inputs_mut());
        let decisions = self.dispatcher.plan(now.time, cluster);
        self.dispatcher.plan_hints(cluster, holders);
        self.next_plan_ms = now.ms + self.dispatcher.machines_read(cluster) / MACHINES_PER_PAUSE_MS;

        let is_assignment =
            |decision: &&DispatchDecision| matches!(decision, DispatchDecision::Assign { .. });
        self.assignments_in_flight += decisions.iter().filter(is_assignment).count();

        let needs_recheck = self.dispatcher.wants_room() && !self.is_recheck_scheduled;
        self.is_recheck_scheduled |= needs_recheck;
        NextAction::Do { decisions, is_to_look_again: needs_recheck }
    }

    /// Returns how the plans since the last call have changed the nodes' hints. The changes of
    /// successive calls must reach a host in their order.
    pub fn take_hint_changes(&mut self) -> Vec<HintChange> {
        self.dispatcher.take_hint_changes()
    }

    /// Notes that the timer for the next preemption check has fired. The caller must then call
    /// [`PoolScheduler::wake`], as after each answer.
    pub fn on_recheck_timer(&mut self) {
        self.is_recheck_scheduled = false;
    }

    /// Handles the end of a proposal, accepted or not. The next plan makes up for a lost decision.
    pub fn on_answer(&mut self, decision: &DispatchDecision) {
        match decision {
            DispatchDecision::Assign { node, tasks } => {
                self.assignments_in_flight -= 1;
                self.dispatcher.on_assign_result(*node, tasks);
            }
            DispatchDecision::AssignGang { task, .. }
            | DispatchDecision::AssignParts { task, .. } => self.dispatcher.on_gang_result(*task),
            DispatchDecision::Preempt { .. }
            | DispatchDecision::MakeRoom { .. }
            | DispatchDecision::Evict { .. }
            | DispatchDecision::Recall { .. } => {}
        }
    }

    /// The number of nodes that have requested tasks.
    pub fn nodes(&self) -> usize {
        self.dispatcher.asks().count()
    }

    /// The number of assignments that are proposed and not yet answered.
    pub fn assignments(&self) -> usize {
        self.assignments_in_flight
    }
}
