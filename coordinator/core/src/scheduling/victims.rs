//! Chooses the running tasks to preempt, whether for resources, for slots or for a job manager.
//!
//! On a node, idle tasks go first, then the lowest priority, then the youngest task. A victim must
//! hold something that the waiting task lacks, and no task is preempted unless the waiting task
//! then fits. `state::preemption` says which tasks may be victims at all.

use super::footprint::Footprint;
use crate::state::preemption::Victim;
use lote_types::model::Timestamp;
use std::cmp::Reverse;

/// How full a node is, and which of its tasks could give way.
pub(super) struct Occupancy {
    has: Footprint,
    taken: Footprint,
    /// The best victim comes first.
    candidates: Vec<(Victim, Footprint)>,
}

/// The preemptions that make a task fit on one node. There are none if the task fits as it is.
pub(super) struct Clearing {
    pub victims: Vec<Victim>,
    pub freed: Footprint,
}

/// Victims of lower worth go first.
fn worth(victim: &Victim) -> (bool, i16) {
    (victim.idle_until.is_none(), victim.priority)
}

impl Occupancy {
    /// `taken` must leave out the tasks that are already ending, so that their room is not freed
    /// twice.
    pub fn new(
        now: Timestamp,
        has: Footprint,
        taken: Footprint,
        mut candidates: Vec<(Victim, Footprint)>,
    ) -> Occupancy {
        candidates.retain(|(victim, _)| now >= victim.earliest());
        candidates
            .sort_by_key(|(victim, _)| (worth(victim), Reverse((victim.started, victim.attempt))));
        Occupancy { has, taken, candidates }
    }

    /// Like [`Occupancy::new`], where only slots count.
    pub fn of_slots(
        now: Timestamp,
        has: u16,
        taken: u32,
        victims: impl Iterator<Item = Victim>,
    ) -> Occupancy {
        let candidates =
            victims.map(|victim| (victim, Footprint::of_slots(victim.slots))).collect();
        Occupancy::new(
            now,
            Footprint::of_slots(has),
            Footprint { slots: taken, ..Footprint::default() },
            candidates,
        )
    }

    /// Chooses victims among the candidates that `gives_way` accepts; `None` if they cannot free
    /// enough.
    pub fn clearing(
        &self,
        needs: Footprint,
        gives_way: impl Fn(&Victim) -> bool,
    ) -> Option<Clearing> {
        let missing = |freed: Footprint| needs.minus(self.has.minus(self.taken.minus(freed)));
        // On an overfull node a victim may help although nothing comes free yet.
        let helps = |holds: Footprint, missing: Footprint| missing.minus(holds) != missing;

        let mut chosen = Vec::new();
        let mut freed = Footprint::default();
        let mut candidates = self.candidates.iter().filter(|(victim, _)| gives_way(victim));
        while missing(freed) != Footprint::default() {
            let &(victim, holds) = candidates.find(|(_, holds)| helps(*holds, missing(freed)))?;
            chosen.push((victim, holds));
            freed = freed.plus(holds);
        }

        // An idle task ends for good, so it is spared if the other victims are enough.
        let mut victims = Vec::new();
        for (victim, holds) in chosen {
            if victim.idle_until.is_some() && missing(freed.minus(holds)) == Footprint::default() {
                freed = freed.minus(holds);
            } else {
                victims.push(victim);
            }
        }

        Some(Clearing { victims, freed })
    }

    /// Replaces the victims with the task that they make room for.
    pub fn replace(&mut self, clearing: &Clearing, needs: Footprint) {
        self.candidates.retain(|(victim, _)| !clearing.victims.contains(victim));
        self.taken = self.taken.minus(clearing.freed).plus(needs);
    }
}

impl Clearing {
    /// Ranks the clearings of several nodes, least harm first: by the highest worth among the
    /// victims, their number, and their age.
    pub fn harm(&self) -> impl Ord + use<> {
        self.victims.last().map(|last| (worth(last), self.victims.len(), Reverse(last.started)))
    }
}
