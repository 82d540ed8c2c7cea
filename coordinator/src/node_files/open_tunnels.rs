//! Counts the shells and forwarded connections that each person has open through this coordinator.

use lote_core::state::people::quotas::Quota;
use lote_core::state::{Cluster, Refusal};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Each open tunnel holds a clone of its person's `Arc`, so the reference count tracks the open
/// tunnels.
#[derive(Debug, Default)]
pub struct OpenTunnels(Mutex<BTreeMap<(String, Quota), Arc<()>>>);

impl OpenTunnels {
    /// Counts one more tunnel until the result is dropped, or refuses it.
    pub fn take(&self, cluster: &Cluster, person: &str, quota: Quota) -> Result<Arc<()>, Refusal> {
        let mut tokens = self.0.lock();
        tokens.retain(|_, token| Arc::strong_count(token) > 1);
        let token = tokens.entry((person.to_owned(), quota)).or_default();
        // The count includes the map's own reference, which accounts for the tunnel about to be
        // opened.
        cluster.check_quota(quota, person, Arc::strong_count(token) as u64)?;
        Ok(Arc::clone(token))
    }
}
