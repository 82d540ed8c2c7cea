//! The tasks of one pool on their way to its nodes: when a plan is made, and what has to be known first.
//!
//! Wake-ups are coalesced: however many arrive, one plan is made.

use super::Now;
use crate::scheduling::locality::{Holders, Locality, TaskInputs};
use crate::scheduling::{Decision, Dispatcher};
use crate::state::Cluster;
use lote_types::model::{NodeKey, PoolKey, TaskKey};

/// Assignments under way at once; more would only queue behind them.
const ASSIGNMENTS_MAX: usize = 8;

/// Each plan reads every machine, so the next plan waits one millisecond for each so many machines.
const MACHINES_PER_PAUSE_MS: u64 = 50;

/// What is to be done.
#[derive(Debug, PartialEq)]
pub enum Plan {
    /// The large files that these tasks take are to be looked up and told to [`Group::on_found`].
    LookUp(Vec<TaskKey>),
    /// To be carried out in this order; those that are proposed ([`Decision::command`]) are answered with
    /// [`Group::on_answer`], whatever came of them. Hosts hear of it by way of the state's events.
    Do {
        decisions: Vec<Decision>,
        /// [`Group::on_look_again`] is due in [`Group::LOOK_AGAIN_MS`].
        is_to_look_again: bool,
    },
}

#[derive(Debug)]
pub struct Group {
    dispatcher: Dispatcher,
    locality: Locality,
    is_plan_due: bool,
    is_looking_up: bool,
    is_to_look_again: bool,
    assignments: usize,
    /// No plan is worth making before this reading of the leader's clock.
    next_plan_ms: u64,
}

impl Group {
    /// When to look again who could be put back, while somebody waits for room.
    pub const LOOK_AGAIN_MS: u64 = 1_000;

    pub fn new(pool: PoolKey) -> Group {
        Group {
            dispatcher: Dispatcher::new(pool),
            locality: Locality::new(pool),
            is_plan_due: false,
            is_looking_up: false,
            is_to_look_again: false,
            assignments: 0,
            next_plan_ms: 0,
        }
    }

    /// Something may be dispatchable. Whether [`Group::plan`] is to be called soon: it is not if that is due already.
    pub fn wake(&mut self) -> bool {
        !std::mem::replace(&mut self.is_plan_due, true)
    }

    /// How long the caller should put off a plan that is due, so that one plan serves the ends of many tasks.
    pub fn pause_ms(&self, now: Now) -> u64 {
        self.next_plan_ms.saturating_sub(now.ms)
    }

    /// How much a node wants to hold in all.
    pub fn on_ask(&mut self, node: NodeKey, slots: u32) {
        self.dispatcher.on_ask(node, slots);
    }

    /// A node can take more than before.
    pub fn on_node_changed(&mut self, node: NodeKey) {
        self.dispatcher.on_node_changed(node);
    }

    /// A node takes nothing any more, or nothing until its host comes back.
    pub fn on_node_gone(&mut self, node: NodeKey) {
        self.dispatcher.on_node_gone(node);
    }

    /// `None`: an answer that is awaited plans again.
    pub fn plan(&mut self, now: Now, cluster: &Cluster, holders: &impl Holders) -> Option<Plan> {
        self.is_plan_due = false;
        if self.assignments >= ASSIGNMENTS_MAX || self.is_looking_up {
            return None;
        }
        let unknown = self.locality.unknown(&self.dispatcher, cluster, holders);
        if !unknown.is_empty() {
            self.is_looking_up = true;
            return Some(Plan::LookUp(unknown));
        }
        Some(self.decide(now, cluster, holders))
    }

    /// The large files that tasks take. Tasks that came meanwhile do not put the plan off.
    pub fn on_found(
        &mut self,
        now: Now,
        cluster: &Cluster,
        holders: &impl Holders,
        found: TaskInputs,
    ) -> Plan {
        self.is_looking_up = false;
        self.locality.learn(found);
        self.decide(now, cluster, holders)
    }

    fn decide(&mut self, now: Now, cluster: &Cluster, holders: &impl Holders) -> Plan {
        self.dispatcher.on_near(self.locality.near(now.time, cluster, holders));
        let decisions = self.dispatcher.plan(now.time, cluster);
        self.next_plan_ms = now.ms + self.dispatcher.machines_read(cluster) / MACHINES_PER_PAUSE_MS;
        let is_assignment = |decision: &&Decision| matches!(decision, Decision::Assign { .. });
        self.assignments += decisions.iter().filter(is_assignment).count();
        let is_to_look_again = self.dispatcher.wants_room() && !self.is_to_look_again;
        self.is_to_look_again |= is_to_look_again;
        Plan::Do { decisions, is_to_look_again }
    }

    /// The group is to be woken then, as after each answer.
    pub fn on_look_again(&mut self) {
        self.is_to_look_again = false;
    }

    /// A decision was proposed, taken or not: what is lost is decided anew.
    pub fn on_answer(&mut self, decision: &Decision) {
        match decision {
            Decision::Assign { node, tasks } => {
                self.assignments -= 1;
                self.dispatcher.on_assign_result(*node, tasks);
            }
            Decision::AssignGang { task, .. } => self.dispatcher.on_gang_result(*task),
            Decision::Preempt { .. }
            | Decision::MakeRoom { .. }
            | Decision::Evict { .. }
            | Decision::Recall { .. } => {}
        }
    }

    /// Nodes that said how much they take.
    pub fn nodes(&self) -> usize {
        self.dispatcher.asks().count()
    }

    /// Assignments proposed and not answered.
    pub fn assignments(&self) -> usize {
        self.assignments
    }
}
