//! Uploads a file as a blob. A small file is sent from memory, together with its commit. A larger
//! one is split into chunks in the cache, and the coordinator gets those that it lacks.

use super::{ClusterStore, StorageClient, blocking, convert_error};
use crate::transfer::Error;
use base64::Engine;
use lote_shared::chunks::{self, ChunkStore, FileWriter, Manifest};
use lote_shared::network::{PeerId, Protocol};
use lote_shared::protocol_io::data::{BlobHeaders, SMALL_FILE_BYTES_MAX};
use lote_types::content::Md5Hasher;
use lote_types::model::Producer;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Weak};

impl ClusterStore {
    pub(super) async fn upload_file(
        &self,
        peers: &[PeerId],
        url: &str,
        file: Arc<std::fs::File>,
        headers: &[(String, String)],
        producer: Option<Producer>,
    ) -> Result<u64, Error> {
        let (mut headers, metadata) = blob_headers(headers)?;

        let _hold = self.cache.hold();
        let cache = self.cache.clone();
        let caller = Arc::new(());
        let file = CancellableFile { file, offset: 0, caller_alive: Arc::downgrade(&caller) };
        let (content, md5) = blocking(move || OutputContent::read(file, &cache)).await?;
        headers.content_md5.get_or_insert(md5);

        let _permit = self.acquire_stream_permit().await?;
        let stream = self.open(peers, content.protocols()).await;
        // A coordinator that serves only `Data` cannot refuse the uploads of outdated attempts.
        let producer = match &stream {
            Ok(stream) if stream.protocol() == Protocol::Data => None,
            _ => producer,
        };

        let length = content.length();
        let send = async |client: &mut StorageClient| {
            let committed = match content {
                OutputContent::InMemory(bytes) => {
                    client.commit_bytes(url, bytes, headers, metadata, producer).await
                }
                OutputContent::Cached(manifest) => {
                    client.give(&self.cache, &manifest).await.map_err(convert_error)?;
                    client.commit(url, &manifest, headers, metadata, producer).await
                }
            };
            committed.map_err(convert_error)
        };
        self.with_client_on(stream, send).await?;
        Ok(length)
    }
}

enum OutputContent {
    InMemory(Vec<u8>),
    Cached(Manifest),
}

impl OutputContent {
    /// Reads a whole file, and also returns its MD5. Blocks.
    fn read(mut file: impl Read, cache: &ChunkStore) -> Result<(OutputContent, [u8; 16]), Error> {
        let mut start = Vec::with_capacity(SMALL_FILE_BYTES_MAX as usize + 1);
        file.by_ref()
            .take(SMALL_FILE_BYTES_MAX + 1)
            .read_to_end(&mut start)
            .map_err(Error::Read)?;
        if start.len() as u64 <= SMALL_FILE_BYTES_MAX {
            let md5 = Md5Hasher::digest(&start);
            return Ok((OutputContent::InMemory(start), md5));
        }

        let writer = FileWriter::cached(cache, Md5Hasher::default());
        match writer.copy_from(start.as_slice().chain(file)) {
            Ok((manifest, hasher)) => Ok((OutputContent::Cached(manifest), hasher.finish())),
            Err(chunks::Error::Io { source, .. }) => Err(Error::Read(source)),
            Err(error) => Err(Error::Broken(error.to_string())),
        }
    }

    fn length(&self) -> u64 {
        match self {
            OutputContent::InMemory(bytes) => bytes.len() as u64,
            OutputContent::Cached(manifest) => manifest.length,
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
struct CancellableFile {
    file: Arc<std::fs::File>,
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

    let blob = BlobHeaders {
        content_type: find("content-type"),
        content_encoding: find("content-encoding"),
        content_language: find("content-language"),
        content_disposition: find("content-disposition"),
        cache_control: find("cache-control"),
        content_md5: find("content-md5").map(parse_md5).transpose()?,
    };
    Ok((blob, metadata.collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_nobody_waits_for_is_not_read_on() {
        let wanted = Arc::new(());
        let file = Arc::new(std::fs::File::open("/dev/zero").unwrap());
        let mut reader = CancellableFile { file, offset: 0, caller_alive: Arc::downgrade(&wanted) };
        assert_eq!(reader.read(&mut [1; 8]).unwrap(), 8);
        drop(wanted);
        assert!(reader.read(&mut [1; 8]).is_err());
    }
}
