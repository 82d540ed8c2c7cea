//! Sends and answers the requests of `/lote/storage/1`.

use super::ChunkMaintenance;
use lote_shared::chunks::ChunkStore;
use lote_shared::network::{IncomingStreams, Network, OpenError, PeerId, PeerStream, Protocol};
use lote_types::protocol::storage::{
    CopyRoom, ExpectedChunk, HOLDS_MAX, StorageRequest, StorageResponse, StorageSpace,
};
use std::time::Duration;

/// Idle timeout for both sides of a stream. The limit allows for a busy disk.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
const OPEN_TIMEOUT: Duration = Duration::from_secs(3);
/// A coordinator counts as silent if it does not report the age of its open writes within this
/// time.
const OLDEST_HOLD_TIMEOUT: Duration = Duration::from_secs(3);

/// An open request stream to another coordinator.
pub struct PeerConnection {
    stream: PeerStream,
}

impl std::fmt::Debug for PeerConnection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PeerConnection").finish_non_exhaustive()
    }
}

/// Why a request to another coordinator failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error("could not communicate with the other coordinator: {0}")]
    Broken(String),
    #[error("the request timed out")]
    Late,
}

impl PeerConnection {
    pub async fn open(network: &Network, peer: PeerId) -> Result<PeerConnection, Error> {
        let open = network.open(peer, Protocol::Storage);
        let stream =
            tokio::time::timeout(OPEN_TIMEOUT, open).await.unwrap_or(Err(OpenError::Timeout))?;
        Ok(PeerConnection { stream })
    }

    pub async fn request(&mut self, request: &StorageRequest) -> Result<StorageResponse, Error> {
        let exchange = async {
            self.stream.send(request).await.map_err(|error| Error::Broken(error.to_string()))?;
            let answer =
                self.stream.receive().await.map_err(|error| Error::Broken(error.to_string()))?;
            answer.ok_or_else(|| {
                Error::Broken("the other coordinator closed it without responding".to_owned())
            })
        };
        tokio::time::timeout(IDLE_TIMEOUT, exchange).await.unwrap_or(Err(Error::Late))
    }

    pub async fn close(mut self) {
        self.stream.close().await;
    }
}

/// Sends a single request to a coordinator.
pub(crate) async fn request_once(
    network: &Network,
    peer: PeerId,
    request: &StorageRequest,
) -> Result<StorageResponse, Error> {
    let mut connection = PeerConnection::open(network, peer).await?;
    let response = connection.request(request).await?;
    connection.close().await;
    Ok(response)
}

/// Asks a coordinator for its space; `None` if it does not tell.
pub(crate) async fn request_space(network: &Network, peer: PeerId) -> Option<StorageSpace> {
    match request_once(network, peer, &StorageRequest::Space).await {
        Ok(StorageResponse::Space(space)) => Some(space),
        _ => None,
    }
}

/// Asks a coordinator for its room for copies; `None` if it does not tell.
pub(super) async fn request_copy_room(network: &Network, peer: PeerId) -> Option<CopyRoom> {
    match request_once(network, peer, &StorageRequest::CopyRoom).await {
        Ok(StorageResponse::CopyRoom(room)) => Some(room),
        _ => None,
    }
}

/// Asks a coordinator for the age of its oldest open write in ms; `None` if no write is open.
pub(super) async fn request_oldest_hold(
    network: &Network,
    peer: PeerId,
) -> Result<Option<u64>, Error> {
    let request = StorageRequest::OldestHold;
    let asking = tokio::time::timeout(OLDEST_HOLD_TIMEOUT, request_once(network, peer, &request));
    match asking.await.map_err(|_| Error::Late)?? {
        StorageResponse::OldestHold(age_ms) => Ok(age_ms),
        other => Err(Error::Broken(format!("unexpected response: {other:?}"))),
    }
}

/// Answers the other coordinators until the network shuts down.
pub async fn serve(mut incoming: IncomingStreams, maintenance: ChunkMaintenance) {
    while let Some((peer, stream)) = incoming.next().await {
        let maintenance = maintenance.clone();
        tokio::spawn(async move {
            if let Err(error) = serve_stream(stream, &maintenance).await {
                tracing::debug!(
                    %peer,
                    %error,
                    "could not answer another coordinator's storage request"
                );
            }
        });
    }
}

async fn serve_stream(mut stream: PeerStream, maintenance: &ChunkMaintenance) -> Result<(), Error> {
    let broken = |error: String| Error::Broken(error);
    let store = &maintenance.inner.storage.chunks;
    loop {
        let next = tokio::time::timeout(10 * IDLE_TIMEOUT, stream.receive::<StorageRequest>())
            .await
            .map_err(|_| Error::Late)?;
        let Some(request) = next.map_err(|error| broken(error.to_string()))? else { break };

        let response = match request {
            StorageRequest::Retired => break,
            StorageRequest::Holds { chunks } => answer_holds(store, chunks).await?,
            StorageRequest::CopyRoom => StorageResponse::CopyRoom(maintenance.copy_room()),
            StorageRequest::Status => StorageResponse::Status(Box::new(maintenance.status())),
            StorageRequest::Begin(work) => {
                maintenance.begin(work);
                StorageResponse::Begun
            }
            StorageRequest::OldestHold => {
                // A count is beginning, which is wrong if this folder is also another's.
                store.request_probe();
                let age = store.oldest_hold();
                StorageResponse::OldestHold(age.map(|age| age.as_millis() as u64))
            }
            StorageRequest::Defer => {
                maintenance.defer_locally();
                StorageResponse::Begun
            }
            StorageRequest::Space => {
                let unknown = || broken("the disk cannot be measured".to_owned());
                StorageResponse::Space(maintenance.space().ok_or_else(unknown)?)
            }
            StorageRequest::HasRoom { bytes } => {
                let asked = store.run_blocking(move |store| store.ask_for_room(bytes)).await;
                StorageResponse::HasRoom(asked.is_ok())
            }
        };

        stream.send(&response).await.map_err(|error| broken(error.to_string()))?;
    }

    stream.close().await;
    Ok(())
}

/// Bad storage ends the stream, which the asking coordinator treats as silence.
async fn answer_holds(
    store: &ChunkStore,
    chunks: Vec<ExpectedChunk>,
) -> Result<StorageResponse, Error> {
    if chunks.len() > HOLDS_MAX {
        return Ok(StorageResponse::TooMany);
    }

    let held = store.run_blocking(move |store| store.holds_each(&chunks)).await;
    held.map(StorageResponse::Holds).map_err(|error| Error::Broken(error.to_string()))
}
