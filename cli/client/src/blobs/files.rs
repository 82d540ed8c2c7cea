//! Uploads and downloads local files, many at a time, within one budget of memory.
//!
//! A large file is read once. Each block goes both to the thread that computes the file's MD5 and
//! into a request, and returns its share of the budget when both are done with it.

use super::md5_thread::Md5Thread;
use super::reader::BlobReader;
use super::upload_body::UploadBody;
use super::{BlobFingerprint, blob_path};
use crate::connection::retry_policy::RetryPolicy;
use crate::{Client, error_code, error_status};
use anyhow::{Context, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::future::LocalBoxFuture;
use futures::{StreamExt, TryStreamExt, future, stream};
use indicatif::{ProgressBar, ProgressStyle};
use lote_terminal::note;
use lote_types::content::Md5Hasher;
use lote_types::format;
use lote_types::model::files::result_stamp::mode_header;
use std::collections::BTreeSet;
use std::fs::{self, File, Metadata};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::spawn_blocking;

/// The limit on the bytes that are in flight, for all files together.
const BUDGET_BYTES: u64 = 64 * 1024 * 1024;
/// Larger files are uploaded in blocks, so that an interrupted upload can resume.
const SINGLE_UPLOAD_BYTES_MAX: u64 = 64 * 1024 * 1024;
const BLOCK_BYTES: u64 = 16 * 1024 * 1024;
/// A blob has at most 50 000 blocks.
const UPLOAD_BYTES_MAX: u64 = 50_000 * BLOCK_BYTES;
const CONCURRENT_BLOCKS_MAX: usize = (BUDGET_BYTES / BLOCK_BYTES) as usize;

/// A file was written to while it was read, so nothing was stored.
#[derive(Debug, thiserror::Error)]
#[error("{} changed during its upload; try again once the writing has finished", .0.display())]
pub struct FileChanged(PathBuf);

/// Transfers to and from one container, which share a progress bar and the budget.
pub struct FileTransfers<'a> {
    client: &'a Client,
    container: &'a str,
    bar: &'a ProgressBar,
    budget: Arc<Semaphore>,
}

impl<'a> FileTransfers<'a> {
    pub fn new(client: &'a Client, container: &'a str, bar: &'a ProgressBar) -> FileTransfers<'a> {
        let budget = Arc::new(Semaphore::new(BUDGET_BYTES as usize));
        FileTransfers { client, container, bar, budget }
    }

    /// Waits for room for a request of this length. None holds more than a block in memory.
    async fn reserve(&self, length: u64) -> anyhow::Result<OwnedSemaphorePermit> {
        Ok(Arc::clone(&self.budget).acquire_many_owned(length.min(BLOCK_BYTES) as u32).await?)
    }

    /// Uploads a file of about this length, and returns the length of the blob.
    pub async fn upload(&self, name: &str, path: &Path, length: u64) -> anyhow::Result<u64> {
        self.upload_with_mode(name, path, length, None).await
    }

    /// Like [`FileTransfers::upload`]. The blob records `mode` as its permission bits.
    pub fn upload_with_mode<'b>(
        &'b self,
        name: &'b str,
        path: &'b Path,
        length: u64,
        mode: Option<u32>,
    ) -> LocalBoxFuture<'b, anyhow::Result<u64>> {
        Box::pin(async move {
            if length <= SINGLE_UPLOAD_BYTES_MAX {
                let _share = self.reserve(length).await?;
                return self.upload_whole(name, path, None, mode).await;
            }
            ensure!(
                length <= UPLOAD_BYTES_MAX,
                "it has {}, but a stored file can have at most {}; split it into smaller files",
                format::size(length),
                format::size(UPLOAD_BYTES_MAX)
            );

            let mut retries = RetryPolicy::CONFLICT.start();
            loop {
                match self.upload_in_blocks(name, path, mode).await {
                    // Another upload to this name finished first, which drops the staged blocks.
                    Err(error) if error_code(&error) == "InvalidBlockList" => {
                        retries.pause_after(error).await?
                    }
                    result => return result,
                }
            }
        })
    }

    /// Uploads a file, or its first `length` bytes, in one request.
    async fn upload_whole(
        &self,
        name: &str,
        path: &Path,
        length: Option<u64>,
        mode: Option<u32>,
    ) -> anyhow::Result<u64> {
        let file = path.to_owned();
        let bar = self.bar.clone();
        let read = move || {
            let before = fs::metadata(&file)?;
            UploadBody::of_file(&file, length.unwrap_or(u64::MAX), bar).map(|body| (before, body))
        };
        let (before, body) = spawn_blocking(read).await?.with_context(|| unreadable(path))?;
        let sent = body.length;
        ensure!(length.is_none_or(|length| length == sent), FileChanged(path.to_owned()));

        let Err(error) = self.client.put_whole(&blob_path(self.container, name), &body, mode).await
        else {
            return Ok(sent);
        };

        // A file that was overwritten fails its checksum, and one that shrank breaks the request.
        let is_explained = |now: Metadata| match error_status(&error) {
            Some(_) => error_code(&error) == "Crc64Mismatch" && has_changed(&before, &now),
            None => now.len() < before.len(),
        };
        ensure!(!fs::metadata(path).is_ok_and(is_explained), FileChanged(path.to_owned()));
        Err(error)
    }

    async fn upload_in_blocks(
        &self,
        name: &str,
        path: &Path,
        mode: Option<u32>,
    ) -> anyhow::Result<u64> {
        // The list only saves work. It may be lost with the blob that this upload is to repair.
        let listed = self.client.block_ids(self.container, name).await;
        let stored_ids = listed.unwrap_or_else(|error| {
            note!("could not list the stored blocks of `{name}`, so all of it is sent: {error}");
            BTreeSet::new()
        });
        let source = Arc::new(BlockSource::open(path).with_context(|| unreadable(path))?);
        let length = source.opened.len();

        let md5 = Md5Thread::start(Md5Hasher::default());
        let mut ids = Vec::new();
        let missing = stream::iter(0..length.div_ceil(BLOCK_BYTES))
            .then(|number| self.read_block(&source, number, &md5))
            .map_ok(FileBlock::with_id)
            .try_buffered(CONCURRENT_BLOCKS_MAX)
            .try_filter(|(id, bytes)| {
                ids.push(id.clone());
                let is_stored = stored_ids.contains(id);
                self.bar.inc(if is_stored { bytes.len() as u64 } else { 0 });
                future::ready(!is_stored)
            });
        self.client.stage_blocks((self.container, name), missing, self.bar).await?;
        let md5 = STANDARD.encode(md5.finish().await?);

        source.check_unchanged()?;
        let mode = mode.map(mode_header);
        let mut headers = vec![("x-ms-blob-content-md5", md5.as_str())];
        headers.extend(mode.iter().map(|(header, value)| (header.as_str(), value.as_str())));
        self.client.commit_blocks(self.container, name, &ids, &headers).await?;
        Ok(length)
    }

    async fn read_block(
        &self,
        source: &Arc<BlockSource>,
        number: u64,
        md5: &Md5Thread,
    ) -> anyhow::Result<FileBlock> {
        let share = self.reserve(BLOCK_BYTES).await?;
        let buffer = BlockBuffer { bytes: Vec::with_capacity(BLOCK_BYTES as usize), _share: share };

        let source = Arc::clone(source);
        let bytes = spawn_blocking(move || source.read_next(buffer)).await??;
        md5.update(bytes.clone()).await?;
        Ok(FileBlock { number, bytes })
    }

    /// Appends to `file` what it lacks of a blob of about this length, and returns the fingerprint
    /// of the whole file. The file must be readable and positioned at its start, and must have no
    /// other writer.
    pub fn download<'b>(
        &'b self,
        name: &'b str,
        mut file: File,
        length: u64,
    ) -> LocalBoxFuture<'b, anyhow::Result<BlobFingerprint>> {
        Box::pin(async move {
            let _share = self.reserve(length).await?;

            let mut received = file.metadata()?.len();
            let mut hasher = Md5Hasher::default();
            if received > 0 {
                let hash_start = move || io::copy(&mut file, &mut hasher).map(|_| (file, hasher));
                (file, hasher) = spawn_blocking(hash_start).await??;
                self.bar.inc(received);
            }

            let md5 = Md5Thread::start(hasher);
            let mut reader = BlobReader::new(self.client, self.container, name, received..u64::MAX);
            while let Some(piece) = reader.next_piece().await? {
                file.write_all(&piece)?;
                received += piece.len() as u64;
                self.bar.inc(piece.len() as u64);
                md5.update(piece).await?;
            }
            Ok(BlobFingerprint { length: received, md5: md5.finish().await? })
        })
    }
}

impl Client {
    /// Reads a whole blob to find its fingerprint. The MD5 in a listing is only a property, which
    /// an SDK may have carried over from other content.
    pub fn hash_blob<'a>(
        &'a self,
        container: &'a str,
        name: &'a str,
    ) -> LocalBoxFuture<'a, anyhow::Result<BlobFingerprint>> {
        Box::pin(async move {
            let md5 = Md5Thread::start(Md5Hasher::default());
            let mut reader = BlobReader::new(self, container, name, 0..u64::MAX);
            let mut length = 0;
            while let Some(piece) = reader.next_piece().await? {
                length += piece.len() as u64;
                md5.update(piece).await?;
            }
            Ok(BlobFingerprint { length, md5: md5.finish().await? })
        })
    }

    /// Uploads a file and shows a progress bar.
    pub async fn put_blob_file(
        &self,
        container: &str,
        name: &str,
        file: &Path,
        length: u64,
    ) -> anyhow::Result<()> {
        let bar = ProgressBar::new(length);
        bar.set_style(ProgressStyle::with_template(
            "{bar:40} {binary_bytes} of {binary_total_bytes}",
        )?);
        self.send_file(container, name, file, length, &bar).await?;
        bar.finish_and_clear();
        Ok(())
    }

    /// Uploads a file and adds its bytes to the progress bar.
    pub async fn send_file(
        &self,
        container: &str,
        name: &str,
        file: &Path,
        length: u64,
        bar: &ProgressBar,
    ) -> anyhow::Result<()> {
        let transfers = FileTransfers::new(self, container, bar);
        transfers.upload_whole(name, file, Some(length), None).await.map(drop)
    }
}

/// A file that is read block by block.
struct BlockSource {
    path: PathBuf,
    file: File,
    /// The metadata from before the first read.
    opened: Metadata,
}

impl BlockSource {
    fn open(path: &Path) -> io::Result<BlockSource> {
        let file = File::open(path)?;
        Ok(BlockSource { path: path.to_owned(), opened: file.metadata()?, file })
    }

    fn read_next(&self, mut buffer: BlockBuffer) -> anyhow::Result<Bytes> {
        let read = (&self.file).take(BLOCK_BYTES).read_to_end(&mut buffer.bytes);
        read.with_context(|| unreadable(&self.path))?;
        self.check_unchanged()?;
        Ok(Bytes::from_owner(buffer))
    }

    fn check_unchanged(&self) -> anyhow::Result<()> {
        let now = self.file.metadata()?;
        ensure!(!has_changed(&self.opened, &now), FileChanged(self.path.clone()));
        Ok(())
    }
}

struct FileBlock {
    number: u64,
    bytes: Bytes,
}

impl FileBlock {
    /// The id contains a hash, so the blocks of an interrupted upload are not sent again.
    async fn with_id(self) -> anyhow::Result<(String, Bytes)> {
        let FileBlock { number, bytes } = self;
        let (hash, bytes) = spawn_blocking(move || (blake3::hash(&bytes), bytes)).await?;
        Ok((STANDARD.encode(format!("{number:05}{}", &hash.to_hex()[..32])), bytes))
    }
}

/// The memory of a block, with its share of the budget.
struct BlockBuffer {
    bytes: Vec<u8>,
    _share: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for BlockBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

fn has_changed(before: &Metadata, now: &Metadata) -> bool {
    before.len() != now.len() || before.modified().ok() != now.modified().ok()
}

fn unreadable(path: &Path) -> String {
    format!("could not read {}", path.display())
}
