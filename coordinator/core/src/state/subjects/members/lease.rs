//! The length of the hosts' lease, as an operator has set it.

use super::Members;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::applying::stored_message::StoredMessage;
use crate::state::persistence::keys;
use crate::state::reply::{CommandOutcome, Refusal, RefusalCode, Reply};
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;

/// The lengths that a lease may have.
pub const LEASE_RANGE_MS: RangeInclusive<u64> = 2_000..=3_600_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseSetting {
    lease_ms: u64,
    /// The longest earlier lease length; `None` once all leases from before the change have
    /// expired.
    earlier_ms: Option<u64>,
    revision: u32,
}

/// The lease lengths that the leader must respect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseTerms {
    /// The length of new leases.
    pub lease_ms: u64,
    /// The longest lease that a host may hold.
    pub longest_ms: u64,
    /// Increases each time the lease length changes.
    pub revision: u32,
}

impl Members {
    /// Returns the lease lengths in force. `configured_ms` is the length from the coordinator's own
    /// settings.
    pub fn lease_terms(&self, configured_ms: u64) -> LeaseTerms {
        let Some(LeaseSetting { lease_ms, earlier_ms, revision }) = self.lease else {
            return LeaseTerms { lease_ms: configured_ms, longest_ms: configured_ms, revision: 0 };
        };

        let earlier_ms = earlier_ms.map_or(0, |earlier_ms| earlier_ms.max(configured_ms));
        LeaseTerms { lease_ms, longest_ms: lease_ms.max(earlier_ms), revision }
    }

    pub fn set_lease(&mut self, context: &mut ApplyContext, lease_ms: u64) -> Reply {
        if !LEASE_RANGE_MS.contains(&lease_ms) {
            let reason =
                StoredMessage::InvalidLease { seconds: lease_ms / 1_000 }.text(context.version);
            return Err(Refusal::new(RefusalCode::InvalidPropertyValue).because(reason));
        }

        let before = self.lease_terms(0);
        let revision = before.revision.wrapping_add(1);
        self.store_lease(
            context,
            LeaseSetting { lease_ms, earlier_ms: Some(before.longest_ms), revision },
        )
    }

    pub fn settle_lease(&mut self, context: &mut ApplyContext, revision: u32) -> Reply {
        let setting =
            self.lease.filter(|setting| setting.revision == revision).ok_or(RefusalCode::Fenced)?;
        self.store_lease(context, LeaseSetting { earlier_ms: None, ..setting })
    }

    fn store_lease(&mut self, context: &mut ApplyContext, setting: LeaseSetting) -> Reply {
        context.put(keys::lease(), &setting);
        self.lease = Some(setting);
        Ok(CommandOutcome::Done)
    }
}
