//! Transfers small files in one round trip, from memory or into it.
//!
//! A batch is a row of ordinary requests that are sent together. Every coordinator answers them in
//! order, and one that finds them together also syncs and commits them together.

use super::upload::SealedChunk;
use super::{DataClient, Error, commit_request, read_chunk};
use crate::chunks::file_trailer::Seal;
use crate::chunks::{ChunkId, ChunkLayout, ChunkPosition, ChunkStore, Manifest};
use crate::protocol_io::data::{self, BlobHeaders, DataRequest, DataResponse, is_small_file};
use lote_types::model::Producer;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The maximum number of files in a batch. Each side holds all of them in memory.
pub const BATCH_FILES_MAX: usize = 32;

/// A request to resolve a URL, and to get its bytes if it is a small file.
#[derive(Debug)]
pub struct SmallRead {
    pub url: String,
    /// The root of a file whose bytes the caller already has.
    pub known: Option<ChunkId>,
}

/// A small or empty file, and the blob that it becomes.
#[derive(Debug)]
pub struct SmallUpload {
    pub url: String,
    pub bytes: Vec<u8>,
    pub headers: BlobHeaders,
    pub metadata: Vec<(String, String)>,
    pub producer: Option<Producer>,
}

#[derive(Debug)]
pub struct CommittedBlob {
    pub manifest: Manifest,
    pub etag: String,
}

/// The manifest of a blob, and the verified bytes that came with it.
#[derive(Debug)]
pub struct ReadBlob {
    pub manifest: Manifest,
    pub bytes: Option<Vec<u8>>,
}

/// The answers to [`DataClient::list_and_read`].
#[derive(Debug)]
pub struct ListedAndRead {
    pub blobs: Vec<(String, data::ResolvedBlob)>,
    /// The name at which the next page starts.
    pub next: Option<String>,
    pub read: Result<ReadBlob, data::Error>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> DataClient<S> {
    /// Resolves a URL. Also returns the verified bytes of a small file, unless its root is `known`.
    pub async fn read(&mut self, url: &str, known: Option<ChunkId>) -> Result<ReadBlob, Error> {
        data::send(&mut self.stream, &DataRequest::Read { url: url.to_owned(), known }).await?;
        self.receive_blob().await
    }

    /// Does [`DataClient::read`] for a batch.
    pub async fn read_batch(
        &mut self,
        reads: Vec<SmallRead>,
    ) -> Result<Vec<Result<ReadBlob, data::Error>>, Error> {
        let count = reads.len();
        let mut requests = Vec::new();
        for SmallRead { url, known } in reads {
            data::send(&mut requests, &DataRequest::Read { url, known }).await?;
        }
        self.stream.write_all(&requests).await?;

        let mut blobs = Vec::with_capacity(count);
        for _ in 0..count {
            blobs.push(split_off_refusal(self.receive_blob().await)?);
        }
        Ok(blobs)
    }

    /// Lists the first page of a container, and reads the blob at `url` in the same round trip.
    pub async fn list_and_read(
        &mut self,
        container: &str,
        prefix: &str,
        url: &str,
        known: Option<ChunkId>,
    ) -> Result<ListedAndRead, Error> {
        let list = DataRequest::List {
            url: container.to_owned(),
            prefix: prefix.to_owned(),
            from: String::new(),
            max: data::LIST_MAX,
        };
        let mut both = Vec::new();
        data::send(&mut both, &list).await?;
        data::send(&mut both, &DataRequest::Read { url: url.to_owned(), known }).await?;
        self.stream.write_all(&both).await?;

        let DataResponse::Entries { blobs, next } = self.read_response().await? else {
            return Err(Error::Protocol);
        };
        let read = split_off_refusal(self.receive_blob().await)?;
        Ok(ListedAndRead { blobs, next, read })
    }

    async fn receive_blob(&mut self) -> Result<ReadBlob, Error> {
        match self.read_response().await? {
            DataResponse::SmallFile { root, length } => {
                let manifest = Manifest { length: length.into(), root, tree: ChunkLayout::Chunk };
                Ok(ReadBlob { manifest, bytes: Some(self.receive_small_file(manifest).await?) })
            }
            DataResponse::Resolved(blob) if blob.manifest.is_plausible() => {
                Ok(ReadBlob { manifest: blob.manifest, bytes: None })
            }
            DataResponse::Resolved(_) => Err(Error::BadManifest),
            _ => Err(Error::Protocol),
        }
    }

    async fn receive_small_file(&mut self, manifest: Manifest) -> Result<Vec<u8>, Error> {
        if !is_small_file(&manifest) {
            return Err(Error::BadManifest);
        }

        let mut bytes = vec![0; manifest.length as usize];
        self.stream.read_exact(&mut bytes).await?;

        let (id, _) = Seal::of(&bytes, ChunkPosition::Whole);
        if id != manifest.root {
            return Err(Error::WrongChunk {
                id: manifest.root,
                why: "its checksum does not match",
            });
        }
        Ok(bytes)
    }

    /// Uploads the bytes of a small or empty file, and commits them like [`DataClient::commit`].
    pub async fn commit_bytes(
        &mut self,
        url: &str,
        bytes: Vec<u8>,
        headers: BlobHeaders,
        metadata: Vec<(String, String)>,
        producer: Option<Producer>,
    ) -> Result<String, Error> {
        let upload = SmallUpload { url: url.to_owned(), bytes, headers, metadata, producer };
        let committed = self.commit_batch(vec![upload]).await?.pop().ok_or(Error::Protocol)?;
        committed.map(|blob| blob.etag).map_err(Error::Refused)
    }

    /// Does [`DataClient::commit_bytes`] for a batch. After a refusal, the peer keeps the file's
    /// chunk from garbage collection until the stream is closed.
    pub async fn commit_batch(
        &mut self,
        uploads: Vec<SmallUpload>,
    ) -> Result<Vec<Result<CommittedBlob, data::Error>>, Error> {
        let mut requests = Vec::new();
        let mut commits = Vec::new();
        let mut manifests = Vec::new();
        for SmallUpload { url, bytes, headers, metadata, producer } in uploads {
            let manifest = write_content(&mut requests, bytes).await?;
            let commit = commit_request(&url, manifest, headers, metadata, producer);
            data::send(&mut commits, &commit).await?;
            manifests.push(manifest);
        }
        requests.extend(commits);
        self.stream.write_all(&requests).await?;

        let mut puts = Vec::new();
        for manifest in &manifests {
            let stored = if manifest.length == 0 { Ok(()) } else { self.receive_stored().await };
            puts.push(split_off_refusal(stored)?);
        }

        let mut blobs = Vec::new();
        for (manifest, put) in manifests.into_iter().zip(puts) {
            blobs.push(match split_off_refusal(self.read_response().await)? {
                Ok(DataResponse::Committed { etag }) => Ok(CommittedBlob { manifest, etag }),
                Ok(_) => return Err(Error::Protocol),
                // If the chunk was refused, only that answer says why.
                Err(refusal) => put.and(Err(refusal)),
            });
        }
        Ok(blobs)
    }

    /// Does [`DataClient::give`] and [`DataClient::keep`] for a small file. After an error, the
    /// stream is of no further use.
    pub async fn keep_small_file(
        &mut self,
        store: &ChunkStore,
        root: ChunkId,
    ) -> Result<(), Error> {
        let mut both = Vec::new();
        read_chunk(store.clone(), root).await?.write_put(&mut both).await?;
        data::send(&mut both, &DataRequest::Keep).await?;
        self.stream.write_all(&both).await?;

        // `Keep` succeeds even if the chunk was refused.
        self.receive_stored().await?;
        match self.read_response().await? {
            DataResponse::Kept => Ok(()),
            _ => Err(Error::Protocol),
        }
    }

    async fn receive_stored(&mut self) -> Result<(), Error> {
        match self.read_response().await? {
            DataResponse::Stored => Ok(()),
            _ => Err(Error::Protocol),
        }
    }
}

/// Writes the request that uploads a small file, and returns the file's manifest. An empty file
/// needs no request.
async fn write_content(requests: &mut Vec<u8>, bytes: Vec<u8>) -> Result<Manifest, Error> {
    if bytes.is_empty() {
        return Ok(Manifest::empty());
    }

    let (id, seal) = Seal::of(&bytes, ChunkPosition::Whole);
    let manifest = Manifest { length: bytes.len() as u64, root: id, tree: ChunkLayout::Chunk };
    SealedChunk { id, bytes, seal }.write_put(requests).await?;
    Ok(manifest)
}

/// Separates a refusal, after which the next answer follows, from an error that ends the stream.
fn split_off_refusal<T>(answer: Result<T, Error>) -> Result<Result<T, data::Error>, Error> {
    match answer {
        Err(Error::Refused(refusal)) => Ok(Err(refusal)),
        answer => answer.map(Ok),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads from a peer that announces the file `right` with this length, and sends `bytes`.
    async fn read(length: u32, bytes: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let (root, _) = Seal::of(b"right", ChunkPosition::Whole);
        let (near, mut far) = tokio::io::duplex(1024);
        data::send(&mut far, &DataResponse::SmallFile { root, length }).await.unwrap();
        far.write_all(bytes).await.unwrap();

        DataClient::new(near).read("url", None).await.map(|blob| blob.bytes)
    }

    #[tokio::test]
    async fn a_small_file_is_verified_and_its_length_is_bounded() {
        assert_eq!(read(5, b"right").await.unwrap().unwrap(), b"right");
        assert!(matches!(read(5, b"wrong").await, Err(Error::WrongChunk { .. })));
        assert!(matches!(read(4, b"right").await, Err(Error::WrongChunk { .. })));
        assert!(matches!(read(u32::MAX, b"").await, Err(Error::BadManifest)));
    }
}
