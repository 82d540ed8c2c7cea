//! Sends requests to a gateway. `protocol::Request` says what each of them does.

use super::multiplexer::StreamOpener;
use super::protocol::{
    FolderState, OutboxState, PARCELS_VERSION, Request, WorkerProcess, read_message, write_message,
};
use super::slurm::{SlurmReply, SlurmRequest};
use lote_types::model::AllocationId;
use serde::de::DeserializeOwned;

/// Requests may run concurrently. They have no timeout, and fail when the connection ends.
#[derive(Debug, Clone)]
pub struct GatewayClient {
    streams: StreamOpener,
    /// The version of the gateway's protocol.
    version: u32,
}

impl GatewayClient {
    pub fn new(streams: StreamOpener, version: u32) -> GatewayClient {
        GatewayClient { streams, version }
    }

    pub async fn ping(&self) -> anyhow::Result<()> {
        self.call(Request::Ping).await
    }

    pub async fn listen(&self, token: String, is_for_other_nodes: bool) -> anyhow::Result<()> {
        self.call(Request::Listen { token, is_for_other_nodes }).await
    }

    pub async fn find_worker(&self) -> anyhow::Result<WorkerProcess> {
        self.call(Request::FindWorker).await
    }

    pub async fn start_worker(&self, options: Vec<String>) -> anyhow::Result<AllocationId> {
        self.call(Request::StartWorker { options }).await
    }

    pub async fn stop_worker(&self) -> anyhow::Result<()> {
        self.call(Request::StopWorker).await
    }

    pub async fn slurm(&self, request: SlurmRequest) -> anyhow::Result<SlurmReply> {
        self.call(Request::Slurm(request)).await
    }

    pub async fn deliver_parcels(&self, workers: Vec<String>) -> anyhow::Result<OutboxState> {
        // The workers of an older program leave no parcels.
        if self.version < PARCELS_VERSION {
            return Ok(OutboxState::default());
        }
        self.call(Request::DeliverParcels { workers }).await
    }

    pub async fn inspect_folder(&self) -> anyhow::Result<FolderState> {
        self.call(Request::InspectFolder).await
    }

    pub async fn remove_folder(&self) -> anyhow::Result<Option<String>> {
        self.call(Request::RemoveFolder).await
    }

    async fn call<T: DeserializeOwned>(&self, request: Request) -> anyhow::Result<T> {
        let mut stream = self.streams.open().await?;
        write_message(&mut stream, &request).await?;

        let reply: Result<T, String> = read_message(&mut stream).await?;
        reply.map_err(anyhow::Error::msg)
    }
}
