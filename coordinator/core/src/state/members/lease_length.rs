//! The length of the hosts' lease, once an operator has changed it (`lote host lease`).
//!
//! A disconnected worker may still hold a lease of the old length. So every new leader assumes the
//! longest earlier length, until one coordinator has been the leader for that long without
//! interruption.

use crate::state::cluster::Cluster;
use crate::state::subjects::members::lease::LeaseTerms;

impl Cluster {
    /// Returns the lease lengths in force. `configured_ms` is the length from the coordinator's own
    /// settings.
    pub fn lease_terms(&self, configured_ms: u64) -> LeaseTerms {
        self.members.lease_terms(configured_ms)
    }
}
