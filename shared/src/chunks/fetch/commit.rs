//! Sends and receives the one request that stores results. A small file travels with its commit, so
//! a batch of them takes one round trip.

use super::small_file::receive_small_file;
use super::upload::SealedChunk;
use super::{DataClient, Error};
use crate::chunks::Manifest;
use crate::protocol_io::data::{
    self, BATCH_FILES_MAX, Commit, CommitTarget, DataRequest, DataResponse,
};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};

#[derive(Debug, Clone)]
pub enum UploadContent {
    /// The coordinator has all its chunks.
    Sent(Manifest),
    /// A small file, which travels with the commit.
    Attached(SealedChunk),
}

impl UploadContent {
    /// The content of a small or empty file.
    pub fn of_bytes(bytes: Vec<u8>) -> UploadContent {
        if bytes.is_empty() {
            UploadContent::Sent(Manifest::empty())
        } else {
            UploadContent::Attached(SealedChunk::of_whole_file(bytes))
        }
    }

    pub fn manifest(&self) -> Manifest {
        match self {
            UploadContent::Sent(manifest) => *manifest,
            UploadContent::Attached(chunk) => chunk.as_whole_file(),
        }
    }
}

/// A [`Commit`] with its attached file.
#[derive(Debug, Clone)]
pub struct Upload {
    pub content: UploadContent,
    pub target: CommitTarget,
}

impl<S: AsyncRead + AsyncWrite + Unpin> DataClient<S> {
    pub async fn commit(
        &mut self,
        content: UploadContent,
        target: CommitTarget,
    ) -> Result<(), Error> {
        let outcome = self.commit_batch(vec![Upload { content, target }]).await?.pop();
        outcome.ok_or(Error::Protocol)?.map_err(Error::Refused)
    }

    /// Returns an outcome for each upload. After a refusal, the peer keeps the chunks from garbage
    /// collection until the stream is closed.
    pub async fn commit_batch(
        &mut self,
        uploads: Vec<Upload>,
    ) -> Result<Vec<Result<(), data::Error>>, Error> {
        let count = uploads.len();
        let mut commits = Vec::new();
        let mut attached = Vec::new();
        for Upload { content, target } in uploads {
            let is_attached = matches!(content, UploadContent::Attached(_));
            commits.push(Commit { content: content.manifest(), is_attached, target });
            if let UploadContent::Attached(chunk) = content {
                attached.extend(chunk.bytes);
            }
        }

        // Write once, because the multiplexer sends each write separately.
        let mut request = Vec::new();
        data::send(&mut request, &DataRequest::Commit(commits)).await?;
        request.extend(attached);
        self.stream.write_all(&request).await?;

        match self.read_response().await? {
            DataResponse::Committed(outcomes) if outcomes.len() == count => Ok(outcomes),
            _ => Err(Error::Protocol),
        }
    }
}

/// Reads and verifies the files that follow a request with these commits.
pub async fn receive_uploads(
    stream: &mut (impl AsyncRead + Unpin),
    commits: Vec<Commit>,
) -> Result<Vec<Upload>, Error> {
    if commits.len() > BATCH_FILES_MAX {
        return Err(Error::Protocol);
    }

    let mut uploads = Vec::new();
    for Commit { content, is_attached, target } in commits {
        let content = if is_attached {
            UploadContent::Attached(receive_small_file(stream, content).await?)
        } else {
            UploadContent::Sent(content)
        };
        uploads.push(Upload { content, target });
    }
    Ok(uploads)
}
