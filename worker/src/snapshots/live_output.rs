//! Sends the new lines of a running attempt's output files to the submitter's folder, so that
//! `tail -f` works there.

use super::changes::{BaseFiles, FileChange, StageChanges};
use super::staging_folder::{Stage, StageRecord};
use super::upper_layer::UpperLayer;
use super::{SnapshotStore, blocking};
use lote_shared::snapshots::index::{EntryContent, parents};
use lote_types::protocol::results_delivery::Remarks;
use lote_types::protocol::snapshot_results::ResultKind;
use rustix::fs::OFlags;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

const SEND_INTERVAL: Duration = Duration::from_secs(2);
/// Each piece of a log repeats this many earlier bytes, so that the receiver can check that it
/// appends to the right file.
const OVERLAP_BYTES: u64 = 256;
const PIECE_BYTES_MAX: u64 = 8 << 20;

/// How many bytes of each output file have been sent; `None` before its first piece.
type SentLengths = BTreeMap<Vec<u8>, Option<u64>>;

impl SnapshotStore {
    /// Runs until it is dropped.
    pub async fn follow_output(self: Arc<Self>, stage: Stage, record: StageRecord) {
        let mut sent: SentLengths = record.logs.iter().map(|path| (path.clone(), None)).collect();
        // Start with a short pause, so that the user can soon run `tail -f` on the file.
        tokio::time::sleep(SEND_INTERVAL / 8).await;

        loop {
            let this = Arc::clone(&self);
            let stage = stage.clone();
            let mut next = sent.clone();
            let pieces = blocking(move || {
                Ok((new_output(&stage, &mut next, || this.read_base(&stage))?, next))
            });
            // After a failure the next piece has these lines again.
            if let Ok((changes, next)) = pieces.await
                && !changes.is_empty()
                && self.upload_changes(&record, ResultKind::Output, Arc::new(changes)).await.is_ok()
            {
                sent = next;
            }
            tokio::time::sleep(SEND_INTERVAL).await;
        }
    }
}

pub(super) fn new_output(
    stage: &Stage,
    sent: &mut SentLengths,
    read_base: impl Fn() -> io::Result<BaseFiles>,
) -> io::Result<StageChanges> {
    let upper = Arc::new(UpperLayer::at(&stage.upper(0))?);
    let mut changes = StageChanges::default();
    changes.is_interim = true;

    for (path, sent) in sent {
        let Ok(metadata) = upper.file(path).and_then(|file| file.metadata()) else { continue };
        if *sent >= Some(metadata.len()) {
            continue;
        }

        let offset = sent.unwrap_or(0).saturating_sub(OVERLAP_BYTES);
        let length = PIECE_BYTES_MAX.min(metadata.len() - offset);
        *sent = Some(offset + length);

        // Only a piece that begins the file is judged, and the base may be large.
        let base = if offset == 0 { read_base()? } else { BaseFiles::default() };
        let mut piece = FileChange::from_upper(&upper, path, metadata, &mut Remarks::default())?;
        piece.entry.content = Some(EntryContent::File { length, hash: [0; 32] });
        piece.entry.log_from = Some(offset);
        piece.entry.base = base.content_at(path);
        changes.inside.insert(path.clone(), piece);

        for folder in parents(path) {
            let metadata = upper.open(folder, OFlags::PATH)?.metadata()?;
            let mut change =
                FileChange::from_upper(&upper, folder, metadata, &mut Remarks::default())?;
            change.entry.base = base.content_at(folder);
            changes.inside.insert(folder.to_vec(), change);
        }
    }
    Ok(changes)
}
