//! Uploads a file as a blob. A small file is sent from memory, in a batch (`small_outputs`). A
//! larger one streams from its file, and the coordinator gets the chunks that it lacks. So a later
//! try resumes, and a result needs its size on the disk only once.
//!
//! A coordinator that is busy or full is passed over. For a while after such a refusal, uploads ask
//! for room first, so that a result which does not fit is not sent again and again.

use super::chunk_stream::{CacheCopy, ChunkStream};
use super::streams::{Exchange, Reached};
use super::tracking::{FailedTry, TrackedTransfer};
use super::{ClusterStore, StorageClient, StorageRoute, convert_error};
use crate::spans::spawn_blocking;
use crate::transfer::http::ENCRYPTION_SCOPE_HEADER;
use crate::transfer::{DownloadSource, Error, UploadSink};
use base64::Engine;
use lote_shared::chunks::fetch::commit::{Upload, UploadContent};
use lote_shared::chunks::{CHUNK, Manifest};
use lote_shared::clock::monotonic_ms;
use lote_shared::network::PeerId;
use lote_shared::protocol_io::data::{
    BlobHeaders, BlobTarget, CommitTarget, DataRequest, SMALL_FILE_BYTES_MAX,
};
use lote_types::content::Md5Hasher;
use lote_types::model::Producer;
use lote_types::protocol::content_transfer::TAGS_HEADER;
use lote_types::protocol::swarm::SWARM_BYTES_MIN;
use rustix::io::{ReadWriteFlags, preadv2};
use std::fs::File;
use std::io::{self, IoSliceMut, Read};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

/// How long one try of an upload waits for the worker's first `Welcome` message.
const WELCOME_TIMEOUT: Duration = Duration::from_secs(60);

/// A file to upload; see [`UploadSink::upload`].
pub(super) struct Output<'a> {
    pub container: &'a str,
    pub name: &'a str,
    pub file: Arc<File>,
    pub headers: &'a [(String, String)],
    pub producer: Option<Producer>,
}

impl ClusterStore {
    pub(super) async fn try_upload(
        &self,
        transfer: &TrackedTransfer<'_>,
        output: &Output<'_>,
    ) -> Result<u64, FailedTry> {
        let Output { container, name, ref file, headers, producer } = *output;

        // Wait for the storage endpoints: an adopted task may end before the worker has a session,
        // and over HTTP the cluster could not refuse an outdated attempt's upload.
        if producer.is_some() && !self.endpoints.wait_until_announced(WELCOME_TIMEOUT).await {
            let reason = "no coordinator has announced its storage address yet";
            return Err(Error::Broken(reason.to_owned()).into());
        }

        let url = self.blob_url(container, name).ok();
        let Some(route) = url.and_then(|url| self.endpoints.route(&url)) else {
            let upload = self.http.upload(container, name, Arc::clone(file), headers, producer);
            return upload.await.map_err(FailedTry::of_user);
        };

        let uploaded = self.upload_to_places(transfer, &route, output).await;
        if let (Err(Error::Away(_)), Some(observer)) = (&uploaded, &self.observer) {
            observer.on_upload_put_off();
        }
        let content = uploaded?;

        self.note_output(&route, content, file);
        if let Some(leader) = route.peers.first()
            && content.length >= SWARM_BYTES_MIN
            && self.touch_cached(content).await
        {
            self.swarm.announce(*leader, &content).await;
        }
        Ok(content.length)
    }

    async fn upload_to_places(
        &self,
        transfer: &TrackedTransfer<'_>,
        route: &StorageRoute,
        output: &Output<'_>,
    ) -> Result<Manifest, Error> {
        let target = blob_target(&route.url, output)?;
        let content = examine(&output.file).await?;
        let length = content.length();

        let mut peers = self.places(&route.peers, &route.blob, length);
        let was_refused = self.order.lock().was_refused_lately(monotonic_ms());
        if was_refused {
            self.skip_full(transfer, &mut peers, &route.url, length).await?;
        }
        self.make_room(length).await;

        loop {
            let (peer, error) =
                match self.send_output(transfer, &peers, &content, target.clone()).await {
                    (Some(peer), Err(error)) => (peer, error),
                    (_, sent) => return sent,
                };
            if matches!(error, Error::TimedOut | Error::Broken(_)) {
                self.note_unreachable(peer);
            }
            if !matches!(error, Error::Away(_)) || !self.pass_over(&mut peers, peer) {
                return Err(error);
            }
            self.skip_full(transfer, &mut peers, &route.url, length).await?;
        }
    }

    /// Sends the output to the first of `peers` that can be reached.
    async fn send_output(
        &self,
        transfer: &TrackedTransfer<'_>,
        peers: &[PeerId],
        content: &OutputContent,
        mut target: Box<BlobTarget>,
    ) -> Reached<Manifest> {
        let (file, length) = match content {
            OutputContent::InFile { file, length } => (file, *length),
            OutputContent::InMemory(bytes) => {
                target.headers.content_md5.get_or_insert_with(|| Md5Hasher::digest(bytes));
                let content = UploadContent::of_bytes(bytes.clone());
                let upload = Upload { content, target: CommitTarget::Blob(target) };
                return self.send_small_output(transfer, peers, upload).await;
            }
        };

        let _permit = match transfer.queue(self.acquire_stream_permit()).await {
            Ok(permit) => permit,
            Err(error) => return (None, Err(error)),
        };

        let send = async |client: &mut StorageClient| {
            let peer = client.peer();
            let chunks = self.stream_file(Arc::clone(file), length);
            let on_sent = |offset| transfer.on_offset(Some(peer), offset);
            let (content, md5) = chunks.send(client, self.idle_timeout, on_sent).await?;

            let manifest = content.manifest();
            target.headers.content_md5.get_or_insert(md5);
            client.commit(content, CommitTarget::Blob(target)).await.map_err(convert_error)?;
            Ok(manifest)
        };
        self.exchange(Exchange::Upload, peers, send).await
    }

    /// Begins to read a file. The stream also yields its MD5 hash.
    fn stream_file(&self, file: Arc<File>, length: u64) -> ChunkStream<[u8; 16]> {
        let reserved_bytes = self.observer.as_ref().map_or(0, |observer| observer.reserved_bytes());
        let copy = CacheCopy::new(&self.cache, length, reserved_bytes);

        let write = move |writer: &mut dyn io::Write| {
            let mut reader = SharedFile { file, offset: 0 };
            let mut md5 = Md5Hasher::default();
            let mut buffer = vec![0; CHUNK];
            loop {
                let count = reader.read(&mut buffer)?;
                if count == 0 {
                    return Ok(md5.finish());
                }
                md5.update(&buffer[..count]);
                writer.write_all(&buffer[..count])?;
            }
        };
        ChunkStream::start(write, Some(copy))
    }

    /// Removes coordinators from the front of `peers` until one does not deny having room. Fails if
    /// none is left.
    async fn skip_full(
        &self,
        transfer: &TrackedTransfer<'_>,
        peers: &mut Vec<PeerId>,
        url: &str,
        bytes: u64,
    ) -> Result<(), Error> {
        let request = DataRequest::HasRoom { url: url.to_owned(), bytes };
        loop {
            let _permit = transfer.queue(self.acquire_stream_permit()).await?;
            let ask = async |client: &mut StorageClient| {
                client.send_acknowledged(&request).await.map_err(convert_error)
            };

            // The upload itself reports other errors.
            let (peer, answer) = self.exchange(Exchange::Query, peers, ask).await;
            let Err(refusal @ Error::Away(_)) = answer else { return Ok(()) };
            if !peer.is_some_and(|peer| self.pass_over(peers, peer)) {
                return Err(refusal);
            }
        }
    }

    /// Removes a busy coordinator from `peers`, with the unreachable ones before it. Returns
    /// whether any is left.
    fn pass_over(&self, peers: &mut Vec<PeerId>, busy: PeerId) -> bool {
        self.note_busy(busy);
        let tried = peers.iter().position(|peer| *peer == busy).map_or(peers.len(), |at| at + 1);
        peers.drain(..tried);
        !peers.is_empty()
    }
}

/// Reads a file if it is small.
async fn examine(file: &Arc<File>) -> Result<OutputContent, Error> {
    if let Some(bytes) = read_from_page_cache(file) {
        return Ok(OutputContent::InMemory(bytes));
    }

    // The file may be on a server that hangs.
    let file = Arc::clone(file);
    let read = move || {
        let length = file.metadata().map_err(Error::Read)?.len();
        if length <= SMALL_FILE_BYTES_MAX {
            // The file may have grown since.
            let reader = SharedFile { file: Arc::clone(&file), offset: 0 };
            let mut bytes = Vec::with_capacity(length as usize);
            reader.take(SMALL_FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(Error::Read)?;
            if bytes.len() as u64 <= SMALL_FILE_BYTES_MAX {
                return Ok(OutputContent::InMemory(bytes));
            }
        }
        Ok(OutputContent::InFile { file, length })
    };
    spawn_blocking(read).await?
}

/// Reads a small file if that takes no wait, which is usual for one that a task has just written.
/// This is faster than a switch of threads. File systems that cannot promise it refuse the flag.
fn read_from_page_cache(file: &File) -> Option<Vec<u8>> {
    let mut bytes = vec![0; SMALL_FILE_BYTES_MAX as usize];
    let count =
        preadv2(file, &mut [IoSliceMut::new(&mut bytes)], 0, ReadWriteFlags::NOWAIT).ok()?;
    bytes.truncate(count);

    // The read stops at the first page that is not in memory.
    let is_whole = file.metadata().ok()?.len() == count as u64;
    is_whole.then_some(bytes)
}

enum OutputContent {
    InMemory(Vec<u8>),
    InFile { file: Arc<File>, length: u64 },
}

impl OutputContent {
    fn length(&self) -> u64 {
        match self {
            OutputContent::InMemory(bytes) => bytes.len() as u64,
            OutputContent::InFile { length, .. } => *length,
        }
    }
}

/// Reads a file at an offset of its own, because the tries of an upload share the descriptor.
struct SharedFile {
    file: Arc<File>,
    offset: u64,
}

impl io::Read for SharedFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(buffer, self.offset)?;
        self.offset += count as u64;
        Ok(count)
    }
}

/// Interprets the headers as Put Blob does: `x-ms-blob-…` overrides the plain header.
fn blob_target(url: &str, output: &Output) -> Result<Box<BlobTarget>, Error> {
    let Output { headers, producer, .. } = *output;
    if headers.iter().any(|(name, _)| name.eq_ignore_ascii_case(ENCRYPTION_SCOPE_HEADER)) {
        return Err(Error::Refused(format!(
            "the cluster does not encrypt stored files; remove {ENCRYPTION_SCOPE_HEADER} from \
             `uploadHeaders`"
        )));
    }

    let find = |name: &str| {
        let value = |header_name: &str| {
            headers
                .iter()
                .find(|(name, _)| name.eq_ignore_ascii_case(header_name))
                .map(|(_, value)| value.clone())
        };
        value(&format!("x-ms-blob-{name}")).or_else(|| value(name))
    };

    let parse_md5 = |text: String| {
        let bytes = base64::engine::general_purpose::STANDARD.decode(text).ok();
        bytes.and_then(|bytes| <[u8; 16]>::try_from(bytes).ok()).ok_or(Error::Status(400))
    };
    let metadata = headers.iter().filter_map(|(name, value)| {
        let name = name.to_ascii_lowercase();
        Some((name.strip_prefix("x-ms-meta-")?.to_owned(), value.clone()))
    });
    let tags = headers.iter().find(|(name, _)| name.eq_ignore_ascii_case(TAGS_HEADER));
    let tags = tags.map(|(_, value)| value.clone());

    let blob = BlobHeaders {
        content_type: find("content-type"),
        content_encoding: find("content-encoding"),
        content_language: find("content-language"),
        content_disposition: find("content-disposition"),
        cache_control: find("cache-control"),
        content_md5: find("content-md5").map(parse_md5).transpose()?,
    };
    let metadata = metadata.collect();
    Ok(Box::new(BlobTarget { url: url.to_owned(), headers: blob, metadata, tags, producer }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::fs::{Advice, fadvise};

    #[tokio::test]
    async fn a_small_file_is_read_whole_even_if_its_end_has_left_the_page_cache() {
        for length in [0, 20_000, SMALL_FILE_BYTES_MAX, SMALL_FILE_BYTES_MAX + 1] {
            let bytes: Vec<u8> = (0..length).map(|index| (index % 251) as u8).collect();
            let file = Arc::new(tempfile::tempfile().unwrap());
            file.write_all_at(&bytes, 0).unwrap();
            file.sync_all().unwrap();

            let expected = (length, (length <= SMALL_FILE_BYTES_MAX).then_some(bytes));
            for cached_bytes in [length, 16_384, 0] {
                fadvise(&file, cached_bytes, None, Advice::DontNeed).unwrap();
                let found = match examine(&file).await.unwrap() {
                    OutputContent::InMemory(bytes) => (bytes.len() as u64, Some(bytes)),
                    OutputContent::InFile { length, .. } => (length, None),
                };
                assert_eq!(found, expected);
            }
        }
    }
}
