//! Leaves results on the disk that could not be stored before their node was removed.

use super::NodeActor;
use crate::attempt::actor::{AttemptName, key};
use crate::disk::layout::UNSTORED_FOLDER;
use lote_types::model::AttemptRef;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

impl NodeActor {
    /// Moves an attempt's working directory out of the node, if that is about to be wiped.
    pub(super) fn save_from_wipe(&self, attempt: AttemptRef, working_dir: &Path) {
        if !self.machine.is_leaving() {
            return;
        }

        let folder = self.host.data_dir.join(UNSTORED_FOLDER);
        let node_id = &self.context.grant.node_id;
        let kept = folder.join(format!("{node_id}-{}-{}", attempt.task, attempt.attempt));
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&folder);
        if let Err(error) = created.and_then(|()| fs::rename(working_dir, &kept)) {
            return tracing::error!(
                from = %working_dir.display(),
                %error,
                "a task's results could not be stored or kept; they are deleted with their node"
            );
        }

        tracing::warn!(
            from = %working_dir.display(),
            "a task's results could not be stored before their node was removed; they remain in {}",
            kept.display()
        );
        if let Some(temporary) = &self.host.temporary {
            temporary.handover.add_unstored(key(self.node(), AttemptName::Task(attempt)), kept);
        }
    }
}
