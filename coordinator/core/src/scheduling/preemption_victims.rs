//! Chooses the running tasks to preempt, whether for resources, for slots or for a job manager.
//!
//! On a node, idle tasks go first, then tasks beyond their owners' limits, then the lowest
//! priority, then the youngest task. A victim is spared if the others are enough, and no task is
//! preempted unless the waiting task then fits. `state::preemption` says which tasks may be victims
//! at all.

use super::resources_and_slots::Footprint;
use crate::state::attempts::preemption::Victim;
use lote_types::model::{AttemptRef, Timestamp};
use std::cmp::Reverse;

/// How full a node is, and which of its tasks could give way.
pub(super) struct Occupancy {
    capacity: Footprint,
    used: Footprint,
    /// The best victim comes first.
    candidates: Vec<Candidate>,
}

/// A running task that could give way.
#[derive(Debug, Clone, Copy)]
pub(super) struct Candidate {
    pub victim: Victim,
    pub footprint: Footprint,
    pub is_beyond_limit: bool,
    /// Whether the task may not be preempted yet, so that the waiting task would have to wait for
    /// it.
    pub is_protected: bool,
}

impl Candidate {
    /// Candidates of lower worth go first.
    fn worth(&self) -> (bool, bool, bool, i16) {
        (!self.is_idle(), !self.is_beyond_limit, self.is_protected, self.victim.priority)
    }

    fn is_idle(&self) -> bool {
        self.victim.idle_until.is_some()
    }
}

/// The preemptions that make a task fit on one node. There are none if the task fits as it is.
pub(super) struct PreemptionSet {
    /// The victim of the highest worth comes last.
    pub victims: Vec<Candidate>,
    pub freed: Footprint,
}

impl Occupancy {
    /// `used` must leave out the tasks that are already ending, so that their room is not freed
    /// twice.
    pub fn new(capacity: Footprint, used: Footprint, mut candidates: Vec<Candidate>) -> Occupancy {
        candidates.sort_by_key(|candidate| {
            (candidate.worth(), Reverse((candidate.victim.started, candidate.victim.attempt)))
        });
        Occupancy { capacity, used, candidates }
    }

    /// Like [`Occupancy::new`], where only slots count. Leaves out the tasks that may not be
    /// preempted yet.
    pub fn from_slots(
        now: Timestamp,
        capacity: u16,
        used: u32,
        victims: impl Iterator<Item = Victim>,
    ) -> Occupancy {
        let candidates =
            victims.filter(|victim| now >= victim.earliest()).map(|victim| Candidate {
                victim,
                footprint: Footprint::from_slots(victim.slots),
                is_beyond_limit: false,
                is_protected: false,
            });
        Occupancy::new(
            Footprint::from_slots(capacity),
            Footprint { slots: used, ..Footprint::default() },
            candidates.collect(),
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

        let mut victims = Vec::new();
        let mut freed = Footprint::default();
        let mut candidates = self.candidates.iter().filter(|found| is_eligible(&found.victim));
        while missing(freed) != Footprint::default() {
            let candidate = *candidates.find(|found| helps(found.footprint, missing(freed)))?;
            victims.push(candidate);
            freed = freed.plus(candidate.footprint);
        }

        // Spare each victim without which the others are enough. Idle tasks get the first chance,
        // because they would end for good. The others follow from the highest worth down.
        let (idle, busy): (Vec<Candidate>, Vec<Candidate>) =
            victims.iter().copied().partition(Candidate::is_idle);
        for candidate in idle.iter().chain(busy.iter().rev()) {
            if missing(freed.minus(candidate.footprint)) == Footprint::default() {
                freed = freed.minus(candidate.footprint);
                victims.retain(|other| other.victim != candidate.victim);
            }
        }

        Some(PreemptionSet { victims, freed })
    }

    /// Replaces the victims with the task that they make room for.
    pub fn replace(&mut self, preemption: &PreemptionSet, needs: Footprint) {
        self.candidates.retain(|candidate| {
            preemption.attempts().all(|attempt| attempt != candidate.victim.attempt)
        });
        self.used = self.used.minus(preemption.freed).plus(needs);
    }
}

impl PreemptionSet {
    /// Ranks the preemption sets of several nodes, least harm first: by the highest worth among the
    /// victims, their number, and their age.
    pub fn harm(&self) -> impl Ord + use<> {
        let last_start = self.victims.last().map(|last| last.victim.started);
        (self.highest_worth(), self.victims.len(), Reverse(last_start))
    }

    pub fn highest_worth(&self) -> impl Ord + use<> {
        self.victims.last().map(Candidate::worth)
    }

    /// The GPU time that the victims lose if they have no checkpoints.
    pub fn lost_gpu_ms(&self, now: Timestamp) -> u64 {
        let lost = |candidate: &Candidate| {
            let gpus = u64::from(candidate.footprint.resources.gpus);
            gpus.saturating_mul(now.since_ms(candidate.victim.started))
        };
        self.victims.iter().map(lost).fold(0, u64::saturating_add)
    }

    pub fn attempts(&self) -> impl Iterator<Item = AttemptRef> {
        self.victims.iter().map(|candidate| candidate.victim.attempt)
    }
}
