//! The one measure for reservations and preemption: resources of a machine together with slots of
//! one of its nodes.

use lote_types::model::Resources;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Footprint {
    pub resources: Resources,
    pub slots: u32,
}

impl Footprint {
    pub fn from_slots(slots: u16) -> Footprint {
        Footprint { resources: Resources::default(), slots: slots.into() }
    }

    pub fn fits_in(self, free: Footprint) -> bool {
        self.resources.fit_in(&free.resources) && self.slots <= free.slots
    }

    pub fn plus(self, other: Footprint) -> Footprint {
        Footprint {
            resources: self.resources.plus(&other.resources),
            slots: self.slots.saturating_add(other.slots),
        }
    }

    /// Subtracts each amount, down to zero.
    pub fn minus(self, other: Footprint) -> Footprint {
        Footprint {
            resources: self.resources.minus(&other.resources),
            slots: self.slots.saturating_sub(other.slots),
        }
    }
}
