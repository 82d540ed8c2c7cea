//! Splits bytes into chunks on a blocking thread, and sends a coordinator those that it lacks. The
//! content needs no space on this machine's disk.

use super::{StorageClient, convert_error};
use crate::transfer::Error;
use lote_shared::chunks::fetch::commit::UploadContent;
use lote_shared::chunks::fetch::upload::{ChunkUpload, SealedChunk};
use lote_shared::chunks::file_trailer::Seal;
use lote_shared::chunks::store::ChunkWriteGroup;
use lote_shared::chunks::write::{ChunkSink, ChunkWriter};
use lote_shared::chunks::{self, ChunkId, ChunkPosition, ChunkStore, Manifest};
use lote_shared::disk_monitor::MeasuredSpace;
use lote_shared::protocol_io::data::is_small_file;
use std::io;
use std::path::PathBuf;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

const CHUNKS_AHEAD: usize = 2;

/// Content whose chunks are being made. Dropping it ends the thread at its next chunk.
pub(super) struct ChunkStream<T> {
    chunks: mpsc::Receiver<SealedChunk>,
    writing: JoinHandle<io::Result<(Manifest, T)>>,
}

impl<T: Send + 'static> ChunkStream<T> {
    pub fn start(
        write: impl FnOnce(&mut dyn io::Write) -> io::Result<T> + Send + 'static,
        copy: Option<CacheCopy>,
    ) -> ChunkStream<T> {
        let (sender, chunks) = mpsc::channel(CHUNKS_AHEAD);
        let writing = tokio::task::spawn_blocking(move || {
            let mut writer = ChunkWriter::new(ChunkSender { sender, copy });
            let written = write(&mut writer)?;
            writer.finish().map(|content| (content, written)).map_err(io::Error::other)
        });
        ChunkStream { chunks, writing }
    }

    /// Returns the content, and the value that its writer returned. `on_sent` gets the number of
    /// bytes so far. The writer has `chunk_timeout` for each chunk, because it holds up a stream.
    pub async fn send(
        mut self,
        client: &mut StorageClient,
        chunk_timeout: Duration,
        mut on_sent: impl FnMut(u64),
    ) -> Result<(UploadContent, T), Error> {
        let mut upload = ChunkUpload::new(client);
        let mut sent_bytes = 0;
        let mut small_file = None;
        loop {
            let next = tokio::time::timeout(chunk_timeout, self.chunks.recv()).await;
            let slow_read = |_| Error::Broken("reading the local file takes too long".to_owned());
            let Some(chunk) = next.map_err(slow_read)? else { break };

            // A first chunk that is not full is the whole content.
            if sent_bytes == 0 && is_small_file(&chunk.as_whole_file()) {
                small_file = Some(UploadContent::Attached(chunk));
                continue;
            }

            sent_bytes += chunk.bytes.len() as u64;
            upload.offer(chunk).await.map_err(convert_error)?;
            on_sent(sent_bytes);
        }
        upload.finish().await.map_err(convert_error)?;

        let written = self.writing.await.map_err(io::Error::from).flatten();
        let (manifest, value) = written.map_err(Error::Read)?;
        Ok((small_file.unwrap_or(UploadContent::Sent(manifest)), value))
    }
}

struct ChunkSender {
    sender: mpsc::Sender<SealedChunk>,
    /// `None` once the copy has been given up.
    copy: Option<CacheCopy>,
}

impl ChunkSender {
    /// The upload does not depend on the copy.
    fn update_copy(&mut self, update: impl FnOnce(&mut CacheCopy) -> io::Result<()>) {
        if let Some(Err(error)) = self.copy.as_mut().map(update) {
            tracing::debug!(%error, "the cache gets no copy of a result");
            self.copy = None;
        }
    }
}

impl ChunkSink for ChunkSender {
    fn add(&mut self, chunk: &[u8], position: ChunkPosition) -> Result<ChunkId, chunks::Error> {
        let (id, seal) = Seal::of(chunk, position);
        let sealed = SealedChunk { id, bytes: chunk.to_vec(), seal };
        self.update_copy(|copy| copy.add(&sealed));
        self.sender.blocking_send(sealed).map_err(|_| chunks::Error::Stopped)?;
        Ok(id)
    }

    fn commit(&mut self) -> Result<(), chunks::Error> {
        self.update_copy(|copy| copy.group.commit().map_err(io::Error::other));
        Ok(())
    }
}

/// A copy of a result in the cache, which saves a later stage the download.
pub(super) struct CacheCopy {
    group: ChunkWriteGroup,
    folder: PathBuf,
    remaining_bytes: u64,
    /// The space that has to stay free for tasks.
    reserved_bytes: u64,
}

impl CacheCopy {
    pub fn new(cache: &ChunkStore, length: u64, reserved_bytes: u64) -> CacheCopy {
        CacheCopy {
            group: cache.cache_group(),
            folder: cache.root().to_owned(),
            remaining_bytes: length,
            reserved_bytes,
        }
    }

    /// Measures the disk for each chunk, because tasks and other uploads write to it too.
    fn add(&mut self, chunk: &SealedChunk) -> io::Result<()> {
        let free_bytes = MeasuredSpace::measure_blocking(&self.folder)?.free_bytes;
        if free_bytes < self.reserved_bytes.saturating_add(self.remaining_bytes) {
            return Err(io::ErrorKind::StorageFull.into());
        }

        self.remaining_bytes = self.remaining_bytes.saturating_sub(chunk.bytes.len() as u64);
        self.group.add_sealed(chunk.id, &chunk.seal, &chunk.bytes).map_err(io::Error::other)
    }
}
