//! Answers a request of `lote status --wait`. Pure, so that the simulator can ask too.

use super::diagnosis::diagnose;
use super::{Assessment, CoordinatorHealth, HealthInputs, copy_evidence};
use crate::chunks::census::{Census, Evidence, Ticket};

#[derive(Debug, Clone, Copy)]
pub struct SafetyRequest {
    /// The ticket from the answer to the previous request.
    pub ticket: Option<Ticket>,
    /// `None` if this coordinator could not confirm that it has the latest state.
    pub committed_index: Option<u64>,
    pub now_ms: u64,
}

impl HealthInputs {
    /// The facts about a cluster that has only coordinators and files.
    pub fn new(
        coordinators: Vec<CoordinatorHealth>,
        copies: Evidence,
        is_current: bool,
    ) -> HealthInputs {
        let copies_wanted = u8::try_from(copies.copies_per_upload).unwrap_or(u8::MAX);
        HealthInputs { coordinators, copies, is_current, copies_wanted, ..HealthInputs::default() }
    }

    /// The answer to a plain `lote status`, which starts no count.
    pub fn assess(&self) -> Assessment {
        diagnose(self)
    }

    /// Gives out a ticket, judges by it, and consumes it if maintenance is safe.
    pub fn answer(mut self, request: SafetyRequest, census: &mut Census) -> Assessment {
        if self.is_sole_holder() {
            return diagnose(&self);
        }

        // Without the latest state there is no ticket, and a problem blocks maintenance.
        if let Some(committed_index) = request.committed_index {
            census.observe(&copy_evidence::present_basis(&self.copies), request.now_ms);
            self.ticket = Some(census.ticket(request.ticket, committed_index, request.now_ms));
        }

        let is_absent = |member: &CoordinatorHealth| member.is_voter && !member.can_vote();
        if self.ticket.is_none() || self.coordinators.iter().any(is_absent) {
            census.note_absent_voter();
        }

        let assessment = diagnose(&self);
        if self.ticket.is_some() && assessment.is_safe() {
            census.consume_ticket();
        }
        assessment
    }
}
