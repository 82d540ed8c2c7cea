//! Chooses the running tasks to preempt, whether for resources, for slots or for a job manager.
//!
//! On a node, idle tasks go first, then the lowest priority, then the youngest task. A victim must
//! hold something that the waiting task lacks, and no task is preempted unless the waiting task
//! then fits. `state::preemption` says which tasks may be victims at all.

use super::resources_and_slots::Footprint;
use crate::state::preemption::Victim;
use lote_types::model::Timestamp;
use std::cmp::Reverse;

/// How full a node is, and which of its tasks could give way.
pub(super) struct Occupancy {
    capacity: Footprint,
    used: Footprint,
    /// The best victim comes first.
    candidates: Vec<(Victim, Footprint)>,
}

/// The preemptions that make a task fit on one node. There are none if the task fits as it is.
pub(super) struct PreemptionSet {
    pub victims: Vec<Victim>,
    pub freed: Footprint,
}

/// Victims of lower worth go first.
fn worth(victim: &Victim) -> (bool, i16) {
    (victim.idle_until.is_none(), victim.priority)
}

impl Occupancy {
    /// `used` must leave out the tasks that are already ending, so that their room is not freed
    /// twice.
    pub fn new(
        now: Timestamp,
        capacity: Footprint,
        used: Footprint,
        mut candidates: Vec<(Victim, Footprint)>,
    ) -> Occupancy {
        candidates.retain(|(victim, _)| now >= victim.earliest());
        candidates
            .sort_by_key(|(victim, _)| (worth(victim), Reverse((victim.started, victim.attempt))));
        Occupancy { capacity, used, candidates }
    }

    /// Like [`Occupancy::new`], where only slots count.
    pub fn from_slots(
        now: Timestamp,
        capacity: u16,
        used: u32,
        victims: impl Iterator<Item = Victim>,
    ) -> Occupancy {
        let candidates =
            victims.map(|victim| (victim, Footprint::from_slots(victim.slots))).collect();
        Occupancy::new(
            now,
            Footprint::from_slots(capacity),
            Footprint { slots: used, ..Footprint::default() },
            candidates,
        )
    }

    /// Chooses victims among the candidates that `is_eligible` accepts; `None` if they cannot free
    /// enough.
    pub fn choose_victims(
        &self,
        needs: Footprint,
        is_eligible: impl Fn(&Victim) -> bool,
    ) -> Option<PreemptionSet> {
        let missing = |freed: Footprint| needs.minus(self.capacity.minus(self.used.minus(freed)));
        // On an overfull node a victim may help although nothing comes free yet.
        let helps = |footprint: Footprint, missing: Footprint| missing.minus(footprint) != missing;

        let mut chosen = Vec::new();
        let mut freed = Footprint::default();
        let mut candidates = self.candidates.iter().filter(|(victim, _)| is_eligible(victim));
        while missing(freed) != Footprint::default() {
            let &(victim, footprint) =
                candidates.find(|(_, footprint)| helps(*footprint, missing(freed)))?;
            chosen.push((victim, footprint));
            freed = freed.plus(footprint);
        }

        // An idle task ends for good, so it is spared if the other victims are enough.
        let mut victims = Vec::new();
        for (victim, footprint) in chosen {
            if victim.idle_until.is_some()
                && missing(freed.minus(footprint)) == Footprint::default()
            {
                freed = freed.minus(footprint);
            } else {
                victims.push(victim);
            }
        }

        Some(PreemptionSet { victims, freed })
    }

    /// Replaces the victims with the task that they make room for.
    pub fn replace(&mut self, preemption: &PreemptionSet, needs: Footprint) {
        self.candidates.retain(|(victim, _)| !preemption.victims.contains(victim));
        self.used = self.used.minus(preemption.freed).plus(needs);
    }
}

impl PreemptionSet {
    /// Ranks the preemption sets of several nodes, least harm first: by the highest worth among the
    /// victims, their number, and their age.
    pub fn harm(&self) -> impl Ord + use<> {
        self.victims.last().map(|last| (worth(last), self.victims.len(), Reverse(last.started)))
    }
}
