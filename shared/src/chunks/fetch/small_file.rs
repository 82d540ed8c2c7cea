//! Reads small files into memory in one round trip.
//!
//! A batch is a row of ordinary requests that are sent together. A coordinator that finds them
//! together waits only once for its log and its disk.

use super::upload::SealedChunk;
use super::{DataClient, Error};
use crate::chunks::{ChunkId, ChunkLayout, Manifest};
use crate::protocol_io::data::{self, DataRequest, DataResponse, is_small_file};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// A request to resolve a URL, and to get its bytes if it is a small file.
#[derive(Debug)]
pub struct SmallRead {
    pub url: String,
    /// The root of a file whose bytes the caller already has.
    pub known: Option<ChunkId>,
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
                let chunk = receive_small_file(&mut self.stream, manifest).await?;
                Ok(ReadBlob { manifest, bytes: Some(chunk.bytes) })
            }
            DataResponse::Resolved(blob) if blob.manifest.is_plausible() => {
                Ok(ReadBlob { manifest: blob.manifest, bytes: None })
            }
            DataResponse::Resolved(_) => Err(Error::BadManifest),
            _ => Err(Error::Protocol),
        }
    }
}

/// Reads the raw bytes of a small file, and verifies them.
pub(super) async fn receive_small_file(
    stream: &mut (impl AsyncRead + Unpin),
    manifest: Manifest,
) -> Result<SealedChunk, Error> {
    if !is_small_file(&manifest) {
        return Err(Error::BadManifest);
    }

    let mut bytes = vec![0; manifest.length as usize];
    stream.read_exact(&mut bytes).await?;

    let chunk = SealedChunk::of_whole_file(bytes);
    if chunk.id != manifest.root {
        return Err(Error::WrongChunk { id: manifest.root, why: "its checksum does not match" });
    }
    Ok(chunk)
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
        let root = SealedChunk::of_whole_file(b"right".to_vec()).id;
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
