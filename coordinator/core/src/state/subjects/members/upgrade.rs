//! The recorded cluster version, and whether upgrades are on hold.

use super::Members;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster_version::ClusterVersion;
use crate::state::persistence::keys;
use crate::state::persistence::stored_row::{HOLD_ROW, VERSION_ROW};
use crate::state::reply::{CommandOutcome, Reply};
use lote_types::model::Timestamp;
use serde::{Deserialize, Serialize};

/// The stored cluster version and the time at which it was raised.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct VersionRow {
    version: ClusterVersion,
    raised: Timestamp,
}

#[derive(Debug, Clone, Default)]
pub(super) struct UpgradeState {
    pub row: Option<VersionRow>,
    pub held_since: Option<Timestamp>,
    /// The build name that an upgrade test recorded.
    pub rehearsed: Option<String>,
}

impl Members {
    pub fn recorded_version(&self) -> Option<ClusterVersion> {
        self.upgrade.row.map(|row| row.version)
    }

    pub fn version_held_since(&self) -> Option<Timestamp> {
        self.upgrade.held_since
    }

    pub fn rehearsed(&self) -> Option<&str> {
        self.upgrade.rehearsed.as_deref()
    }

    pub fn record_version(&mut self, context: &mut ApplyContext, version: ClusterVersion) {
        let row = self.upgrade.row.insert(VersionRow { version, raised: context.now });
        context.put(keys::upgrade(VERSION_ROW), row);
    }

    pub fn hold_version(&mut self, context: &mut ApplyContext) -> Reply {
        if self.upgrade.held_since.is_none() {
            let now = context.now;
            self.upgrade.held_since = Some(now);
            context.put(keys::upgrade(HOLD_ROW), &now);
        }
        Ok(CommandOutcome::Done)
    }

    pub fn release_version(&mut self, context: &mut ApplyContext) -> Reply {
        if self.upgrade.held_since.take().is_some() {
            context.delete(keys::upgrade(HOLD_ROW));
        }
        Ok(CommandOutcome::Done)
    }

    #[cfg(debug_assertions)]
    pub fn rehearse(&mut self, context: &mut ApplyContext, software: &str) -> Reply {
        use crate::state::persistence::stored_row::REHEARSAL_ROW;

        context.put(keys::upgrade(REHEARSAL_ROW), &software.to_owned());
        self.upgrade.rehearsed = Some(software.to_owned());
        Ok(CommandOutcome::Done)
    }
}
