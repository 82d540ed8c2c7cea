//! A node in memory: its record, its other facts, and the counts of what it holds.

use crate::state::collections::task_set::TaskBitSet;
use crate::state::persistence::digest_writer::DigestWriter;
use crate::state::records::{NodeRecord, PoolRecord};
use crate::state::subjects::tasks::index_entry::OccupancyPhase;
use lote_types::model::files::result_stamp::Digest;
use lote_types::model::pools::node_system::NodeSystem;
use lote_types::model::pools::size_catalogue::Catalogue;
use lote_types::model::{DeallocationOption, TaskKey, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

#[derive(Debug, Clone)]
pub struct IndexedNode {
    pub record: NodeRecord,
    pub held: TaskBitSet,
    pub load: NodeLoad,
    /// Job preparation and release tasks that are running or waiting to run on the node.
    pub open_chores: BTreeSet<TaskKey>,
    /// Subtasks of multi-node tasks that still occupy the node.
    pub subtasks: BTreeSet<TaskKey>,
    /// The node's progress in a reimage, reboot, preemption or deallocation, if any.
    pub transition: Option<NodeTransition>,
    /// The node's own operating system, if it has one.
    pub system: Option<Box<NodeSystem>>,
    /// The digest of the pool's package versions at the node's last start, if it has a start task.
    pub start_packages: Option<Digest>,
    /// Millicores of the node that one slot represents; derived from its pool.
    pub millicores_per_slot: u32,
}

impl IndexedNode {
    pub fn new(record: NodeRecord) -> IndexedNode {
        IndexedNode {
            record,
            held: TaskBitSet::default(),
            load: NodeLoad::default(),
            open_chores: BTreeSet::new(),
            subtasks: BTreeSet::new(),
            transition: None,
            system: None,
            start_packages: None,
            millicores_per_slot: 0,
        }
    }

    /// Returns the option that a user chose for ending the node's tasks; `None` for a preempted
    /// node, as no user requests a preemption.
    pub fn requested_deallocation(&self) -> Option<DeallocationOption> {
        self.record.leaving.filter(|_| self.transition != Some(NodeTransition::Preempting))
    }

    pub fn has_no_host(&self) -> bool {
        self.transition.is_some_and(NodeTransition::has_no_host)
    }

    /// Whether the node is leaving its pool for good. False during a reimage, reboot or similar
    /// change, after which the node returns.
    pub fn is_leaving(&self) -> bool {
        self.record.leaving.is_some() && self.transition.is_none()
    }

    /// Derives how many millicores one slot represents.
    pub(super) fn size_slots(&mut self, pool: &PoolRecord) {
        self.millicores_per_slot = if pool.spec.follows_machines {
            1_000
        } else {
            let cores = Catalogue::common().size(&pool.spec.vm_size).cores;
            cores.saturating_mul(1_000) / u32::from(self.record.slots.max(1))
        };
    }

    pub(super) fn add_to_digest(&self, digest: &mut DigestWriter) {
        let IndexedNode {
            record,
            held,
            load,
            open_chores,
            subtasks,
            transition,
            system,
            start_packages,
            // This is derived from the pool.
            millicores_per_slot: _,
        } = self;
        digest.add((record, held, load, open_chores, subtasks, transition, system, start_packages));
    }
}

/// A node's progress in a reimage, reboot, preemption or deallocation. Add new variants only at the
/// end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeTransition {
    /// Reimage requested: the node's tasks end, then its host wipes it.
    Wiping,
    /// The node replaces a reimaged node, and its host has not reported on it yet.
    Returning,
    /// Reboot requested: the node's tasks end, then its host reboots it. The request time `asked`
    /// identifies the request.
    Rebooting { asked: Timestamp },
    /// The node is being preempted to make room for a dedicated node: its tasks end, then its host
    /// wipes it.
    Preempting,
    /// The node was preempted and waits for a host.
    Preempted,
    /// Deallocation requested: the node's tasks end, then its host wipes it.
    Deallocating,
    /// The node is deallocated: it has no host until a user starts it.
    Deallocated,
    /// A user started the deallocated node, which now waits for a host.
    Allocating,
    /// The node has a host again, but the host has not reported on it yet.
    Starting,
}

impl NodeTransition {
    /// Whether the node has no host in this state. Its record may still name the previous host.
    pub fn has_no_host(self) -> bool {
        matches!(
            self,
            NodeTransition::Preempted | NodeTransition::Deallocated | NodeTransition::Allocating
        )
    }

    /// Precedence of this request. If a node that still waits for its tasks gets two requests, the
    /// higher value wins.
    pub fn precedence(self) -> u8 {
        match self {
            NodeTransition::Rebooting { .. } => 0,
            NodeTransition::Wiping => 1,
            _ => 2,
        }
    }
}

/// Counts of the attempts on a node, and of their slots.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NodeLoad {
    /// Number of tasks that are assigned to the node and not yet reported as started.
    pub assigned: u32,
    /// The slots that the `assigned` tasks need.
    pub assigned_slots: u32,
    /// Includes the tasks that only store their results, although they take no slots.
    pub running: u32,
    pub running_slots: u32,
    /// Number of attempts that the cluster state records as ended, but whose end the node has not
    /// confirmed yet.
    pub closing: u32,
}

impl NodeLoad {
    /// Slots of all assigned and running attempts.
    pub fn slots(&self) -> u32 {
        self.assigned_slots.saturating_add(self.running_slots)
    }

    /// Number of assigned and running attempts.
    pub fn tasks(&self) -> u32 {
        self.assigned.saturating_add(self.running)
    }
}

impl NodeLoad {
    pub(in crate::state) fn adjust(&mut self, phase: OccupancyPhase, slots: u16, is_added: bool) {
        let slots = u32::from(slots);
        let (tasks, total_slots) = match phase {
            OccupancyPhase::Assigned => (&mut self.assigned, Some(&mut self.assigned_slots)),
            OccupancyPhase::Running => (&mut self.running, Some(&mut self.running_slots)),
            OccupancyPhase::Storing => (&mut self.running, None),
            OccupancyPhase::Closing => (&mut self.closing, None),
        };

        *tasks = if is_added { tasks.saturating_add(1) } else { tasks.saturating_sub(1) };
        if let Some(total_slots) = total_slots {
            *total_slots = if is_added {
                total_slots.saturating_add(slots)
            } else {
                total_slots.saturating_sub(slots)
            };
        }
    }
}

/// A task's requirements for its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeRequirements {
    pub slots: u16,
    /// Whether the task needs the node to itself: the node must be empty, and the task takes all
    /// slots.
    pub is_alone: bool,
    /// Whether the task needs a dedicated node, and so must not run on a low-priority node.
    pub dedicated: bool,
}

impl NodeRequirements {
    /// The requirements of an ordinary task that takes `slots` slots.
    pub fn from_slots(slots: u16) -> NodeRequirements {
        NodeRequirements { slots, is_alone: false, dedicated: false }
    }

    /// Returns the slots that the task takes on a node with `node_slots` slots.
    pub fn slots(self, node_slots: u16) -> u16 {
        if self.is_alone { node_slots } else { self.slots }
    }

    /// Whether a node of this kind and with this load suits the task, ignoring slots.
    pub fn allows(self, dedicated: bool, load: NodeLoad) -> bool {
        (dedicated || !self.dedicated)
            && (!self.is_alone || (load.tasks() == 0 && load.closing == 0))
    }
}
