//! Records when the cluster was last backed up. No rule depends on it. Since cluster version 12.

use super::apply_context::ApplyContext;
use super::cluster::Cluster;
use super::keys;
use super::reply::{CommandOutcome, Reply};
use lote_types::model::Timestamp;

impl Cluster {
    pub fn last_backup(&self) -> Option<Timestamp> {
        self.last_backup
    }

    pub(super) fn record_backup(&mut self, context: &mut ApplyContext) -> Reply {
        context.put(keys::last_backup(), self.last_backup.insert(context.now));
        Ok(CommandOutcome::Done)
    }
}
