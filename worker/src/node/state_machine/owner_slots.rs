//! Keeps each user within the number of slots that the leader has stated, while tasks of several
//! users wait in the node's queue. Otherwise tasks that turn out long would collect every slot.

use super::NodeMachine;
use lote_types::model::Owner;
use lote_types::protocol::host::TaskLaunch;

/// The number in each owner's latest launch. `None` stands for jobs without an owner. The leader
/// queues tasks of few users at a time, so a list is enough.
#[derive(Debug, Default)]
pub(super) struct OwnerSlots(Vec<(Option<Owner>, u16)>);

impl OwnerSlots {
    pub fn update(&mut self, launch: &TaskLaunch) {
        let owner = user_of(launch);
        self.0.retain(|(known, _)| known.as_ref() != owner);

        let assignment = launch.spec.assignment.as_ref();
        if let Some(slots) = assignment.and_then(|assignment| assignment.owner_slots) {
            self.0.push((owner.cloned(), slots));
        }
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }
}

/// The user who owns the launch's job.
pub(super) fn user_of(launch: &TaskLaunch) -> Option<&Owner> {
    launch.spec.assignment.as_ref()?.owner.as_ref()
}

impl NodeMachine {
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
        // The leader recalls nothing from a node whose attempts fit its slots, so a task that was
        // held back then would wait beside an empty slot.
        let attempt_count = self.queue.len() + self.running.len() + self.unacknowledged.len();
        if attempt_count <= usize::from(self.grant.slots) {
            return Vec::new();
        }

        let held_slots = |owner: &Option<Owner>| {
            let attempts = self.running.values().filter(|running| running.user == *owner);
            attempts.map(|running| u32::from(running.slots)).sum::<u32>()
        };
        let at_limit = self
            .owner_slots
            .0
            .iter()
            .filter(|(owner, slots)| held_slots(owner) >= u32::from(*slots));
        at_limit.map(|(owner, _)| owner.as_ref()).collect()
    }
}
