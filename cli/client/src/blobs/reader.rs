//! Reads one version of a blob, and continues at the same byte if the connection breaks.

use super::blob_path;
use super::requests::{BlobRequest, IF_MATCH_HEADER};
use crate::connection::coordinator_failover::ResendPolicy;
use crate::{Client, StreamingResponse, error_status};
use anyhow::bail;
use bytes::Bytes;
use std::ops::Range;

pub(super) struct BlobReader<'a> {
    client: &'a Client,
    path: String,
    /// The bytes that are still to be read. An end of `u64::MAX` stands for the blob's end.
    rest: Range<u64>,
    /// The version that the first response had.
    etag: Option<String>,
    response: Option<StreamingResponse>,
}

impl<'a> BlobReader<'a> {
    pub fn new(client: &'a Client, container: &str, name: &str, range: Range<u64>) -> Self {
        let path = blob_path(container, name);
        BlobReader { client, path, rest: range, etag: None, response: None }
    }

    pub async fn next_piece(&mut self) -> anyhow::Result<Option<Bytes>> {
        let mut retries = None;
        loop {
            let error = match self.try_next_piece().await {
                Err(error) => error,
                piece => return piece,
            };
            if let Some(broken) = self.response.take() {
                self.client.coordinators.demote(&broken.coordinator);
            }
            self.client.wait_to_resend(error, &mut retries).await?;
        }
    }

    async fn try_next_piece(&mut self) -> anyhow::Result<Option<Bytes>> {
        if self.response.is_none() && !self.rest.is_empty() {
            self.response = self.open().await?;
            self.etag = self.response.as_ref().and_then(|response| response.etag().ok());
        }
        let Some(response) = &mut self.response else { return Ok(None) };

        let piece = self.client.next_chunk(response, ResendPolicy::Safe).await?;
        self.rest.start += piece.as_ref().map_or(0, |piece| piece.len() as u64);
        Ok(piece)
    }

    /// Requests the rest; `None` if the blob has no more bytes.
    async fn open(&self) -> anyhow::Result<Option<StreamingResponse>> {
        let range = match self.rest {
            Range { start: 0, end: u64::MAX } => None,
            Range { start, end: u64::MAX } => Some(format!("bytes={start}-")),
            Range { start, end } => Some(format!("bytes={start}-{}", end - 1)),
        };
        let mut headers = Vec::new();
        headers.extend(range.as_deref().map(|range| ("x-ms-range", range)));
        headers.extend(self.etag.as_deref().map(|etag| (IF_MATCH_HEADER, etag)));

        let request = BlobRequest { path: &self.path, headers: &headers, ..BlobRequest::default() };
        match self.client.send_blob(&request, ResendPolicy::Safe).await {
            Err(error) if error_status(&error) == Some(412) => {
                bail!("the file changed on the cluster during the download; copy it again")
            }
            Err(error) if error_status(&error) == Some(416) && self.rest.end == u64::MAX => {
                Ok(None)
            }
            response => response.map(Some),
        }
    }
}
