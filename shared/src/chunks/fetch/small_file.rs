//! Transfers a small file in one round trip, from memory or into it.

use super::upload::SealedChunk;
use super::{DataClient, Error, commit_request, read_chunk};
use crate::chunks::file_trailer::Seal;
use crate::chunks::{ChunkId, ChunkLayout, ChunkPosition, ChunkStore, Manifest};
use crate::protocol_io::data::{self, BlobHeaders, DataRequest, DataResponse, is_small_file};
use lote_types::model::Producer;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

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
        let read = match self.receive_blob().await {
            Err(Error::Refused(refusal)) => Err(refusal),
            received => Ok(received?),
        };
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
        if bytes.is_empty() {
            return self.commit(url, &Manifest::empty(), headers, metadata, producer).await;
        }

        let (id, seal) = Seal::of(&bytes, ChunkPosition::Whole);
        let manifest = Manifest { length: bytes.len() as u64, root: id, tree: ChunkLayout::Chunk };
        let commit = commit_request(url, manifest, headers, metadata, producer);
        match self.put_and_call(&SealedChunk { id, bytes, seal }, &commit).await? {
            DataResponse::Committed { etag } => Ok(etag),
            _ => Err(Error::Protocol),
        }
    }

    /// Does [`DataClient::give`] and [`DataClient::keep`] for a small file.
    pub async fn keep_small_file(
        &mut self,
        store: &ChunkStore,
        root: ChunkId,
    ) -> Result<(), Error> {
        let chunk = read_chunk(store.clone(), root).await?;
        match self.put_and_call(&chunk, &DataRequest::Keep).await? {
            DataResponse::Kept => Ok(()),
            _ => Err(Error::Protocol),
        }
    }

    /// Sends a chunk and a request together. After an error, the stream is of no further use.
    async fn put_and_call(
        &mut self,
        chunk: &SealedChunk,
        request: &DataRequest,
    ) -> Result<DataResponse, Error> {
        let mut both = Vec::new();
        chunk.write_put(&mut both).await?;
        data::send(&mut both, request).await?;
        self.stream.write_all(&both).await?;

        // Only the first answer says why a chunk was refused, and `Keep` succeeds even then.
        match self.read_response().await? {
            DataResponse::Stored => self.read_response().await,
            _ => Err(Error::Protocol),
        }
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
