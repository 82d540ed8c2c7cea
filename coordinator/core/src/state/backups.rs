//! Records when the cluster was last backed up. No rule depends on it. Since cluster version 12.

use super::cluster::Cluster;
use super::keys;
use super::reply::{Outcome, Reply};
use super::step::Step;
use lote_types::model::Timestamp;

impl Cluster {
    pub fn last_backup(&self) -> Option<Timestamp> {
        self.last_backup
    }

    pub(super) fn note_backup(&mut self, step: &mut Step) -> Reply {
        step.put(keys::last_backup(), self.last_backup.insert(step.now));
        Ok(Outcome::Done)
    }
}
