//! Streams results of snapshots, and archives of output, to a coordinator. No copy of them
//! touches this machine's disk.

use super::chunk_stream::ChunkStream;
use super::{ClusterStore, Exchange, StorageClient, convert_error};
use crate::transfer::Error;
use lote_shared::chunks::Manifest;
use lote_shared::clock::monotonic_ms;
use lote_shared::protocol_io::data::{CommitTarget, DataRequest};
use lote_types::protocol::output_archives::{MissingOutput, OutputQuery};
use lote_types::protocol::snapshot_results::ResultTicket;
use std::io;
use std::time::Duration;

const TICKET_CHECK_INTERVAL: Duration = Duration::from_secs(10);

impl ClusterStore {
    /// Uploads what `pack` writes on a blocking thread, and commits it. Returns the content, and
    /// the value that `pack` returned, from which `target` is made.
    pub async fn stream_result<T: Send + 'static>(
        &self,
        pack: impl FnOnce(&mut dyn io::Write) -> io::Result<T> + Send + 'static,
        target: impl FnOnce(&T) -> CommitTarget,
    ) -> Result<(Manifest, T), Error> {
        let send = async move |client: &mut StorageClient| send_content(client, pack, target).await;

        let mut peers = self.endpoints.peers();
        self.order.lock().sort_for_stream(monotonic_ms(), &mut peers);
        let _permit = self.acquire_stream_permit().await?;

        let (peer, sent) = self.exchange(Exchange::Upload, &peers, send).await;
        if let (Err(Error::Away(_)), Some(peer)) = (&sent, peer) {
            // The next try begins at another coordinator.
            self.note_busy(peer);
        }
        sent
    }

    /// Returns once the cluster refuses the ticket, as it does for a deleted job. This takes no
    /// permit, because the uploads that it should end may hold all of them.
    pub(crate) async fn wait_for_refusal(&self, ticket: &ResultTicket) -> Error {
        loop {
            tokio::time::sleep(TICKET_CHECK_INTERVAL).await;

            let request = DataRequest::ResultAnnounced { ticket: ticket.clone(), bytes: 0 };
            let send = async move |client: &mut StorageClient| {
                client.send_acknowledged(&request).await.map_err(convert_error)
            };
            let (_, answer) = self.exchange(Exchange::Query, &self.endpoints.peers(), send).await;
            if let Err(refusal @ Error::Refused(_)) = answer {
                return refusal;
            }
        }
    }

    pub(crate) async fn missing_output(
        &self,
        query: OutputQuery,
    ) -> Result<Vec<MissingOutput>, Error> {
        let ask = async move |client: &mut StorageClient| {
            client.missing_output(query).await.map_err(convert_error)
        };
        self.with_client(Exchange::Query, &self.endpoints.peers(), ask).await
    }

    /// Sends a request about a result that needs no content.
    pub async fn tell_about_result(&self, request: DataRequest) -> Result<(), Error> {
        let send = async move |client: &mut StorageClient| {
            client.send_acknowledged(&request).await.map_err(convert_error)
        };
        self.with_client(Exchange::Query, &self.endpoints.peers(), send).await
    }
}

/// Does the work of [`ClusterStore::stream_result`] on an open stream.
pub(crate) async fn send_content<T: Send + 'static>(
    client: &mut StorageClient,
    pack: impl FnOnce(&mut dyn io::Write) -> io::Result<T> + Send + 'static,
    target: impl FnOnce(&T) -> CommitTarget,
) -> Result<(Manifest, T), Error> {
    let (content, packed) =
        ChunkStream::start(pack, None).send(client, Duration::MAX, drop).await?;
    let manifest = content.manifest();
    client.commit(content, target(&packed)).await.map_err(convert_error)?;
    Ok((manifest, packed))
}
