//! Sends the new lines of a running attempt's output files to the submitter's folder, so that
//! `tail -f` works there.

use super::changes::{Base, Change, Changes};
use super::layer::Layer;
use super::stage::{Stage, StageRecord};
use super::{Folders, blocking};
use lote_shared::folders::index::{Content, parents};
use lote_types::protocol::delivery::Remarks;
use lote_types::protocol::results::ResultKind;
use rustix::fs::OFlags;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

const OUTPUT_EVERY: Duration = Duration::from_secs(2);
/// Each piece of a log repeats this many earlier bytes, so that the receiver can check that it
/// appends to the right file.
const OVERLAP: u64 = 256;
const PIECE_MAX: u64 = 8 << 20;

/// How many bytes of each output file have been sent; `None` before its first piece.
type SentLengths = BTreeMap<Vec<u8>, Option<u64>>;

impl Folders {
    /// Runs until it is dropped.
    pub async fn follow_output(self: Arc<Self>, stage: Stage, record: StageRecord) {
        let mut sent: SentLengths = record.logs.iter().map(|path| (path.clone(), None)).collect();
        // Start with a short pause, so that the user can soon run `tail -f` on the file.
        tokio::time::sleep(OUTPUT_EVERY / 8).await;

        loop {
            let this = Arc::clone(&self);
            let stage = stage.clone();
            let mut next = sent.clone();
            let pieces = blocking(move || {
                Ok((new_output(&stage, &mut next, || this.base_of(&stage))?, next))
            });
            // After a failure the next piece has these lines again.
            if let Ok((changes, next)) = pieces.await
                && !changes.is_empty()
                && self.send(&record, ResultKind::Output, Arc::new(changes)).await.is_ok()
            {
                sent = next;
            }
            tokio::time::sleep(OUTPUT_EVERY).await;
        }
    }
}

pub(super) fn new_output(
    stage: &Stage,
    sent: &mut SentLengths,
    read_base: impl Fn() -> io::Result<Base>,
) -> io::Result<Changes> {
    let upper = Arc::new(Layer::at(&stage.upper(0))?);
    let mut changes = Changes::default();
    changes.is_interim = true;

    for (path, sent) in sent {
        let Ok(found) = upper.file(path).and_then(|file| file.metadata()) else { continue };
        if *sent >= Some(found.len()) {
            continue;
        }

        let from = sent.unwrap_or(0).saturating_sub(OVERLAP);
        let length = PIECE_MAX.min(found.len() - from);
        *sent = Some(from + length);

        // Only a piece that begins the file is judged, and the base may be large.
        let base = if from == 0 { read_base()? } else { Base::default() };
        let mut piece = Change::of_upper(&upper, path, found, &mut Remarks::default())?;
        piece.entry.content = Some(Content::File { length, hash: [0; 32] });
        piece.entry.log_from = Some(from);
        piece.entry.base = base.content_at(path);
        changes.inside.insert(path.clone(), piece);

        for folder in parents(path) {
            let found = upper.open(folder, OFlags::PATH)?.metadata()?;
            let mut change = Change::of_upper(&upper, folder, found, &mut Remarks::default())?;
            change.entry.base = base.content_at(folder);
            changes.inside.insert(folder.to_vec(), change);
        }
    }
    Ok(changes)
}
