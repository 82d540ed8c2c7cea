//! Uploads a file as a blob. A small file is sent from memory, together with its commit. A larger
//! one is split into chunks in the cache, and the coordinator gets those that it lacks.
//!
//! A coordinator that is busy or full is passed over. For a while after such a refusal, uploads ask
//! for room first, so that a result which does not fit is not sent again and again.

use super::{ClusterStore, StorageClient, StorageRoute, blocking, convert_error};
use crate::transfer::Error;
use base64::Engine;
use lote_shared::chunks::{self, ChunkId, ChunkLayout, ChunkStore, FileWriter, Manifest};
use lote_shared::clock::monotonic_ms;
use lote_shared::network::{PeerId, PeerStream, Protocol};
use lote_shared::protocol_io::data::{BlobHeaders, DataRequest, SMALL_FILE_BYTES_MAX};
use lote_types::content::Md5Hasher;
use lote_types::model::Producer;
use lote_types::protocol::content_transfer::TAGS_HEADER;
use lote_types::protocol::swarm::SWARM_BYTES_MIN;
use rustix::io::{ReadWriteFlags, preadv2};
use std::fs::File;
use std::io::{self, IoSliceMut, Read};
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Weak};

/// A blob that is ready to be sent.
struct PreparedOutput<'a> {
    url: &'a str,
    content: OutputContent,
    headers: BlobHeaders,
    metadata: Metadata,
    producer: Option<Producer>,
}

impl ClusterStore {
    pub(super) async fn upload_file(
        &self,
        route: &StorageRoute,
        file: Arc<File>,
        headers: &[(String, String)],
        producer: Option<Producer>,
    ) -> Result<u64, Error> {
        let uploaded = self.upload_to_places(route, &file, headers, producer).await;
        if let (Err(Error::Away(_)), Some(observer)) = (&uploaded, &self.observer) {
            observer.on_upload_put_off();
        }
        let content = uploaded?;

        self.note_output(route, content, &file);
        if let Some(leader) = route.peers.first().filter(|_| content.length >= SWARM_BYTES_MIN) {
            self.swarm.announce(*leader, &content).await;
        }
        Ok(content.length)
    }

    async fn upload_to_places(
        &self,
        route: &StorageRoute,
        file: &Arc<File>,
        headers: &[(String, String)],
        producer: Option<Producer>,
    ) -> Result<Manifest, Error> {
        let (mut headers, metadata) = blob_headers(headers)?;
        let caller = Arc::new(());
        let caller_alive = Arc::downgrade(&caller);
        let reader = CancellableFile { file: Arc::clone(file), offset: 0, caller_alive };

        let (length, small_content) = examine(reader.clone()).await?;

        let mut peers = self.places(&route.peers, &route.blob, length);
        let was_refused = self.order.lock().was_refused_lately(monotonic_ms());
        if was_refused {
            self.skip_full(&mut peers, &route.url, length).await?;
        }

        self.make_room(length).await;
        let _hold = self.cache.hold();
        let cache = self.cache.clone();
        let (content, md5) = match small_content {
            Some(bytes) => OutputContent::from_bytes(bytes),
            None => blocking(move || OutputContent::read_into_cache(reader, &cache)).await?,
        };
        headers.content_md5.get_or_insert(md5);

        let output = PreparedOutput { url: &route.url, content, headers, metadata, producer };
        loop {
            let (peer, error) = match self.send_output(&peers, &output).await {
                (_, Ok(())) => return Ok(output.content.manifest()),
                (None, Err(error)) => return Err(error),
                (Some(peer), Err(error)) => (peer, error),
            };
            if matches!(error, Error::TimedOut | Error::Broken(_)) {
                self.note_unreachable(peer);
            }
            if !matches!(error, Error::Away(_)) || !self.pass_over(&mut peers, peer) {
                return Err(error);
            }
            self.skip_full(&mut peers, &route.url, length).await?;
        }
    }

    /// Sends the output to the first of `peers` that can be reached, and also returns that one.
    async fn send_output(
        &self,
        peers: &[PeerId],
        output: &PreparedOutput<'_>,
    ) -> (Option<PeerId>, Result<(), Error>) {
        let _permit = match self.acquire_stream_permit().await {
            Ok(permit) => permit,
            Err(error) => return (None, Err(error)),
        };
        let stream = self.open(peers, output.content.protocols()).await;
        let peer = stream.as_ref().ok().map(PeerStream::peer);
        // A coordinator that serves only `Data` cannot refuse the uploads of outdated attempts.
        let producer = match &stream {
            Ok(stream) if stream.protocol() == Protocol::Data => None,
            _ => output.producer,
        };

        let url = output.url;
        let headers = output.headers.clone();
        let metadata = output.metadata.clone();
        let send = async |client: &mut StorageClient| {
            let committed = match &output.content {
                OutputContent::InMemory(bytes) => {
                    client.commit_bytes(url, bytes.clone(), headers, metadata, producer).await
                }
                OutputContent::Cached(manifest) => {
                    client.give(&self.cache, manifest).await.map_err(convert_error)?;
                    client.commit(url, manifest, headers, metadata, producer).await
                }
            };
            committed.map(drop).map_err(convert_error)
        };
        (peer, self.with_client_on(stream, send).await)
    }

    /// Removes coordinators from the front of `peers` until one does not deny having room. Fails if
    /// none is left.
    async fn skip_full(&self, peers: &mut Vec<PeerId>, url: &str, bytes: u64) -> Result<(), Error> {
        let request = DataRequest::HasRoom { url: url.to_owned(), bytes };
        loop {
            let _permit = self.acquire_stream_permit().await?;
            let stream = self.open(peers, &[Protocol::ReusableData, Protocol::Data]).await;
            let peer = stream.as_ref().ok().map(PeerStream::peer);
            let ask = async |client: &mut StorageClient| {
                client.send_acknowledged(&request).await.map_err(convert_error)
            };

            // The upload itself reports other errors, and an older coordinator cannot answer.
            let Err(refusal @ Error::Away(_)) = self.with_client_on(stream, ask).await else {
                return Ok(());
            };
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

/// Returns the length of a file, and its bytes if it is small.
async fn examine(reader: CancellableFile) -> Result<(u64, Option<Vec<u8>>), Error> {
    if let Some(bytes) = read_from_page_cache(&reader.file) {
        return Ok((bytes.len() as u64, Some(bytes)));
    }

    // The file may be on a server that hangs.
    let read = move || {
        let length = reader.file.metadata().map_err(Error::Read)?.len();
        if length > SMALL_FILE_BYTES_MAX {
            return Ok((length, None));
        }

        // The file may have grown since.
        let mut bytes = Vec::with_capacity(length as usize);
        reader.take(SMALL_FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(Error::Read)?;
        let is_small = bytes.len() as u64 <= SMALL_FILE_BYTES_MAX;
        Ok((length, is_small.then_some(bytes)))
    };
    blocking(read).await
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
    Cached(Manifest),
}

type ContentAndMd5 = (OutputContent, [u8; 16]);

impl OutputContent {
    fn from_bytes(bytes: Vec<u8>) -> ContentAndMd5 {
        let md5 = Md5Hasher::digest(&bytes);
        (OutputContent::InMemory(bytes), md5)
    }

    /// Splits a whole file into chunks. Blocks.
    fn read_into_cache(file: impl Read, cache: &ChunkStore) -> Result<ContentAndMd5, Error> {
        match FileWriter::cached(cache, Md5Hasher::default()).copy_from(file) {
            Ok((manifest, hasher)) => Ok((OutputContent::Cached(manifest), hasher.finish())),
            Err(chunks::Error::Io { source, .. }) => Err(Error::Read(source)),
            Err(error) => Err(Error::Broken(error.to_string())),
        }
    }

    fn manifest(&self) -> Manifest {
        match self {
            OutputContent::InMemory(bytes) => Manifest {
                length: bytes.len() as u64,
                root: ChunkId(*blake3::hash(bytes).as_bytes()),
                tree: ChunkLayout::Chunk,
            },
            OutputContent::Cached(manifest) => *manifest,
        }
    }

    /// The protocols that may carry this content, the best first. Long uploads stay off the
    /// reusable streams, so that small files never wait behind them at the coordinator.
    fn protocols(&self) -> &'static [Protocol] {
        match self {
            OutputContent::InMemory(_) => {
                &[Protocol::ReusableData, Protocol::Output, Protocol::Data]
            }
            OutputContent::Cached(_) => &[Protocol::Output, Protocol::Data],
        }
    }
}

/// A file whose reads fail once the caller stops waiting. A blocking thread cannot be cancelled,
/// and would delay the worker's exit.
#[derive(Clone)]
struct CancellableFile {
    file: Arc<File>,
    /// Each try of an upload has its own offset, because they share the descriptor.
    offset: u64,
    caller_alive: Weak<()>,
}

impl io::Read for CancellableFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.caller_alive.strong_count() == 0 {
            return Err(io::Error::other("the upload was cancelled"));
        }

        let count = self.file.read_at(buffer, self.offset)?;
        self.offset += count as u64;
        Ok(count)
    }
}

type Metadata = Vec<(String, String)>;

/// Interprets the headers as Put Blob does: `x-ms-blob-…` overrides the plain header.
fn blob_headers(headers: &[(String, String)]) -> Result<(BlobHeaders, Metadata), Error> {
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
    let tags = tags.map(|(_, value)| (TAGS_HEADER.to_owned(), value.clone()));

    let blob = BlobHeaders {
        content_type: find("content-type"),
        content_encoding: find("content-encoding"),
        content_language: find("content-language"),
        content_disposition: find("content-disposition"),
        cache_control: find("cache-control"),
        content_md5: find("content-md5").map(parse_md5).transpose()?,
    };
    Ok((blob, metadata.chain(tags).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::fs::{Advice, fadvise};

    #[tokio::test]
    async fn a_small_file_is_read_whole_even_if_its_end_has_left_the_page_cache() {
        let caller = Arc::new(());
        for length in [0, 20_000, SMALL_FILE_BYTES_MAX, SMALL_FILE_BYTES_MAX + 1] {
            let bytes: Vec<u8> = (0..length).map(|index| (index % 251) as u8).collect();
            let file = Arc::new(tempfile::tempfile().unwrap());
            file.write_all_at(&bytes, 0).unwrap();
            file.sync_all().unwrap();

            let expected = (length, (length <= SMALL_FILE_BYTES_MAX).then_some(bytes));
            let reader = CancellableFile { file, offset: 0, caller_alive: Arc::downgrade(&caller) };
            for cached_bytes in [length, 16_384, 0] {
                fadvise(&reader.file, cached_bytes, None, Advice::DontNeed).unwrap();
                assert_eq!(examine(reader.clone()).await.unwrap(), expected);
            }
        }
    }

    #[test]
    fn what_nobody_waits_for_is_not_read_on() {
        let wanted = Arc::new(());
        let file = Arc::new(File::open("/dev/zero").unwrap());
        let mut reader = CancellableFile { file, offset: 0, caller_alive: Arc::downgrade(&wanted) };
        assert_eq!(reader.read(&mut [1; 8]).unwrap(), 8);
        drop(wanted);
        assert!(reader.read(&mut [1; 8]).is_err());
    }
}
