//! Keeps each user within the number of slots that the leader has stated, while tasks of several
//! users wait in the node's queue. Otherwise tasks that turn out long would collect every slot.

use super::NodeMachine;
use crate::machine::clock::HostTime;
use lote_types::model::Owner;
use lote_types::protocol::host::TaskLaunch;

/// How long a number applies at least. Within this time the leader recalls the tasks that were held
/// back.
const NUMBER_VALID_MS: u64 = 5_000;

/// The number in each owner's latest launch. The leader queues tasks of few users at a time, so a
/// list is enough.
#[derive(Debug, Default)]
pub(super) struct OwnerSlots(Vec<StatedSlots>);

#[derive(Debug)]
struct StatedSlots {
    /// `None` stands for jobs without an owner.
    owner: Option<Owner>,
    slots: u16,
    received_ms: u64,
}

impl OwnerSlots {
    pub fn update(&mut self, now: HostTime, launch: &TaskLaunch) {
        let owner = user_of(launch);
        self.0.retain(|stated| stated.owner.as_ref() != owner);

        let assignment = launch.spec.assignment.as_ref();
        if let Some(slots) = assignment.and_then(|assignment| assignment.owner_slots) {
            self.0.push(StatedSlots { owner: owner.cloned(), slots, received_ms: now.ms });
        }
    }
}

/// The user who owns the launch's job.
pub(super) fn user_of(launch: &TaskLaunch) -> Option<&Owner> {
    launch.spec.assignment.as_ref()?.owner.as_ref()
}

impl NodeMachine {
    /// Drops old numbers once the node's attempts fit its slots. A new leader recalls nothing from
    /// such a node, so a task that is held back would keep waiting beside an empty slot.
    pub(super) fn expire_owner_slots(&mut self, now: HostTime) {
        let computing_count = self.running.len() - self.storing.freed_count();
        let attempt_count = self.queue.len() + computing_count + self.unacknowledged.len();
        if attempt_count <= usize::from(self.grant.slots) {
            self.owner_slots.0.retain(|stated| now.ms < stated.received_ms + NUMBER_VALID_MS);
        }
    }

    /// The position in the queue of the first task whose owner may fill another slot.
    pub(super) fn next_in_queue(&self) -> Option<usize> {
        let at_limit = self.users_at_their_limit();
        self.queue
            .iter()
            .position(|work| work.launch.slots == 0 || !at_limit.contains(&user_of(&work.launch)))
    }

    /// Whether a slot is empty although tasks are queued, because their owners may fill no more.
    pub(super) fn keeps_slot_for_other_user(&self) -> bool {
        self.slots_held < u32::from(self.grant.slots)
            && !self.queue.is_empty()
            && self.next_in_queue().is_none()
    }

    fn users_at_their_limit(&self) -> Vec<Option<&Owner>> {
        let held_slots = |owner: &Option<Owner>| {
            let attempts = self.running.values().filter(|running| running.user == *owner);
            attempts.map(|running| u32::from(running.slots)).sum::<u32>()
        };
        let stated = self.owner_slots.0.iter();
        let at_limit = stated.filter(|stated| held_slots(&stated.owner) >= u32::from(stated.slots));
        at_limit.map(|stated| stated.owner.as_ref()).collect()
    }
}
