//! A task of a stored job replaces only its own results: never those of another task or job, and
//! never a file that a user has uploaded or edited.

use super::ChunkServer;
use crate::stored_jobs::{is_edited, stamp_of};
use lote_core::state::blobs::{BlobCatalog, Metadata};
use lote_core::state::{Precondition, RefusalCode};
use lote_shared::protocol_io::data::Error;
use lote_types::content::Manifest;
use lote_types::model::AccountId;
use lote_types::model::files::result_stamp::{ResultStamp, STAMP_METADATA, StampExtras};

impl ChunkServer<'_> {
    /// The condition under which a file with this stamp may be written as `blob`. It holds only
    /// while the blob stays as it is now.
    pub(super) async fn replace_only_own(
        &self,
        account: AccountId,
        container: &str,
        blob: &str,
        stamp: &ResultStamp,
    ) -> Result<Precondition, Error> {
        let decide = |blobs: &BlobCatalog| {
            let Ok(existing) = blobs.blob(account, container, blob) else {
                let if_none_match = Some(vec!["*".to_owned()]);
                return Some(Precondition { if_none_match, ..Precondition::default() });
            };

            if !stamp_of(existing)?.task.is_same_task(&stamp.task) || is_edited(blob, existing) {
                return None;
            }
            let if_match = Some(vec![existing.version.etag_text()]);
            Some(Precondition { if_match, ..Precondition::default() })
        };

        // An outdated view only makes the condition fail, so it matters only for a refusal.
        if let Some(condition) = self.api.storage.backend.read(decide).flatten() {
            return Ok(condition);
        }
        self.linearize().await?;
        self.api.storage.backend.read(decide).flatten().ok_or(Error::NotOwnResult)
    }
}

/// Binds a result's stamp to its name and content, so that a later edit can be seen.
pub(super) fn seal(mut metadata: Metadata, blob: &str, content: &Manifest) -> Metadata {
    let Some(stamp) = ResultStamp::find(&metadata) else { return metadata };
    let extras = StampExtras::find(&metadata).sealed(blob, content);

    for (_, text) in metadata.iter_mut().filter(|(name, _)| name == STAMP_METADATA) {
        *text = format!("{stamp}{extras}");
    }
    metadata
}

/// Whether a commit was refused because its condition no longer held.
pub(super) fn has_lost_race(code: RefusalCode) -> bool {
    matches!(code, RefusalCode::BlobAlreadyExists | RefusalCode::ConditionNotMet)
}
