//! Runs an exchange with the first coordinator that can be reached, since each serves every blob.

use super::{ClusterStore, StorageClient};
use crate::transfer::Error;
use lote_shared::chunks::fetch::DataClient;
use lote_shared::network::{OpenError, PeerId, PeerStream, Protocol, StreamPool};
use std::time::Duration;
use tokio::sync::SemaphorePermit;

/// The connection timeout, after which the next coordinator is tried.
const OPEN_TIMEOUT: Duration = Duration::from_secs(3);

/// What a stream is used for.
#[derive(Debug, Clone, Copy)]
pub(super) enum Exchange {
    /// A question or a short download, on a stream that is kept for the next one.
    Query,
    /// The commit of small files, on such a stream too.
    Batch,
    Download,
    Upload,
}

/// The outcome of an exchange, and the coordinator that was reached.
pub(super) type Reached<T> = (Option<PeerId>, Result<T, Error>);

impl ClusterStore {
    pub(super) async fn acquire_stream_permit(&self) -> Result<SemaphorePermit<'_>, Error> {
        self.permits.acquire().await.map_err(|_| Error::Broken("the worker is stopping".into()))
    }

    /// Waits for a permit, and then runs the exchange.
    pub(super) async fn with_client<T>(
        &self,
        kind: Exchange,
        peers: &[PeerId],
        run: impl AsyncFnOnce(&mut StorageClient) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let _permit = self.acquire_stream_permit().await?;
        self.exchange(kind, peers, run).await.1
    }

    pub(super) async fn exchange<T>(
        &self,
        kind: Exchange,
        peers: &[PeerId],
        run: impl AsyncFnOnce(&mut StorageClient) -> Result<T, Error>,
    ) -> Reached<T> {
        let mut client = match self.open_first(kind, peers).await {
            Ok(stream) => DataClient::over(stream, self.idle_timeout),
            Err(error) => return (None, Err(convert_open_error(error))),
        };
        let peer = client.peer();
        let result = run(&mut client).await;

        // After an error the stream may be mid-message, and dropping it signals the error to the
        // peer.
        if result.is_ok() {
            client.release(self.pool_of(kind)).await;
        }
        (Some(peer), result)
    }

    async fn open_first(&self, kind: Exchange, peers: &[PeerId]) -> Result<PeerStream, OpenError> {
        let (last, earlier) = peers.split_last().ok_or(OpenError::NotServed)?;
        for peer in earlier {
            let opened = tokio::time::timeout(OPEN_TIMEOUT, self.open(kind, *peer)).await;
            match opened.unwrap_or(Err(OpenError::Timeout)) {
                // Coordinators are interchangeable, so `NotServed` from one of them is final too.
                result @ (Ok(_) | Err(OpenError::NotServed)) => return result,
                Err(error) => {
                    tracing::debug!(
                        %peer,
                        %error,
                        "could not reach a coordinator for a file transfer; trying the next one"
                    );
                    self.note_unreachable(*peer);
                }
            }
        }

        self.open(kind, *last).await
    }

    async fn open(&self, kind: Exchange, peer: PeerId) -> Result<PeerStream, OpenError> {
        match (self.pool_of(kind), kind) {
            (Some(pool), _) => pool.open(&self.network, peer).await,
            (None, Exchange::Upload) => self.network.open(peer, Protocol::Commit).await,
            (None, _) => self.network.open(peer, Protocol::Data).await,
        }
    }

    fn pool_of(&self, kind: Exchange) -> Option<&StreamPool> {
        match kind {
            Exchange::Query => Some(&self.query_streams),
            Exchange::Batch => Some(&self.batch_streams),
            Exchange::Download | Exchange::Upload => None,
        }
    }
}

fn convert_open_error(error: OpenError) -> Error {
    match error {
        OpenError::Timeout
        | OpenError::Unreachable { .. }
        | OpenError::NotServed
        | OpenError::Busy => {
            Error::Away(format!("no coordinator is available for file transfers: {error}"))
        }
        error => Error::Broken(format!("could not connect to a coordinator: {error}")),
    }
}
