//! Computes the MD5 of a file beside its transfer. MD5 is slower than a disk, and cannot be split
//! among threads, so its thread should do nothing else.

use anyhow::Context;
use bytes::Bytes;
use lote_types::content::Md5Hasher;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

/// The number of pieces by which the transfer may be ahead.
const QUEUED_PIECES_MAX: usize = 16;

pub(super) struct Md5Thread {
    pieces: mpsc::Sender<Bytes>,
    digest: JoinHandle<[u8; 16]>,
}

impl Md5Thread {
    /// Continues after the bytes that `hasher` has seen.
    pub fn start(mut hasher: Md5Hasher) -> Md5Thread {
        let (pieces, mut queue) = mpsc::channel::<Bytes>(QUEUED_PIECES_MAX);
        let digest = tokio::task::spawn_blocking(move || {
            while let Some(piece) = queue.blocking_recv() {
                hasher.update(&piece);
            }
            hasher.finish()
        });
        Md5Thread { pieces, digest }
    }

    pub async fn update(&self, piece: Bytes) -> anyhow::Result<()> {
        self.pieces.send(piece).await.context("the thread that computes checksums has stopped")
    }

    pub async fn finish(self) -> anyhow::Result<[u8; 16]> {
        drop(self.pieces);
        Ok(self.digest.await?)
    }
}
