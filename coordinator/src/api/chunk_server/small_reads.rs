//! Resolves URLs, and adds the bytes of small files. A batch shares one wait for the log, and one
//! blocking call.

use super::{ChunkServer, ResponseAndBytes};
use lote_shared::chunks::ChunkId;
use lote_shared::chunks::fetch::small_file::SmallRead;
use lote_shared::protocol_io::data::{self, DataResponse, Error, ResolvedBlob};

impl ChunkServer<'_> {
    /// Returns an answer for each request.
    pub(super) async fn read_files(&self, reads: Vec<SmallRead>) -> Vec<ResponseAndBytes> {
        let blobs = self.resolve_all(&reads).await;
        let roots: Vec<Option<ChunkId>> =
            blobs.iter().zip(&reads).map(|(blob, read)| root_to_send(blob, read.known)).collect();
        let mut chunks =
            self.read_chunks(roots.iter().flatten().copied().collect()).await.into_iter();

        let answer = |(blob, root): (Result<ResolvedBlob, Error>, Option<ChunkId>)| {
            let blob = blob?;
            let Some(root) = root else { return Ok((DataResponse::Resolved(blob), None)) };
            let (_, bytes) = chunks.next().expect("each root has been read")?;
            Ok((DataResponse::SmallFile { root, length: bytes.len() as u32 }, Some(bytes)))
        };
        let answers = blobs.into_iter().zip(roots).map(answer);
        answers
            .map(|answer| answer.unwrap_or_else(|error| (DataResponse::Error(error), None)))
            .collect()
    }

    async fn resolve_all(&self, reads: &[SmallRead]) -> Vec<Result<ResolvedBlob, Error>> {
        let mut targets = Vec::new();
        for read in reads {
            targets.push(self.authorize_read(&read.url).await);
        }

        let is_any_allowed = targets.iter().any(Result::is_ok);
        let linearized = if is_any_allowed { self.linearize().await } else { Ok(()) };
        let look_up = |target: Result<_, Error>| {
            let target = target?;
            linearized.clone()?;
            self.look_up(&target)
        };
        targets.into_iter().map(look_up).collect()
    }
}

/// The root of a small file that the caller does not have.
fn root_to_send(blob: &Result<ResolvedBlob, Error>, known: Option<ChunkId>) -> Option<ChunkId> {
    let content = blob.as_ref().ok()?.manifest;
    (data::is_small_file(&content) && known != Some(content.root)).then_some(content.root)
}
