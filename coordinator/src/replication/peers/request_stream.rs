//! Client and server side of a long-lived stream that carries numbered requests to a peer.
//!
//! A [`PeerLink`] opens its stream at the first request, and again after the stream broke. A break
//! fails all waiting requests, and their callers decide whether to retry. Answers come in any
//! order, each with the number of its request.

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use lote_shared::network::{Network, PeerId, PeerStream, PeerStreamError, Protocol};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// Maximum number of requests, or of answers, that wait to be written.
const QUEUE_MAX: usize = 64;
/// Maximum number of unanswered requests on one stream. Beyond this limit the peer is assumed to
/// hang.
const PENDING_REQUESTS_MAX: usize = 1_024;

/// A request or a response, with the number that pairs them.
#[derive(Debug, Serialize, Deserialize)]
struct NumberedMessage<T> {
    number: u64,
    body: T,
}

#[derive(Debug)]
struct LinkCall<Q, A> {
    request: Q,
    answer: oneshot::Sender<A>,
}

/// The request got no answer. The peer may or may not have received it.
#[derive(Debug, Clone, thiserror::Error)]
#[error("no answer from peer `{peer}`: {reason}")]
pub struct LinkError {
    peer: PeerId,
    reason: String,
}

/// A handle to the stream; clone freely. The stream ends when the last handle is dropped.
#[derive(Debug)]
pub struct PeerLink<Q, A> {
    peer: PeerId,
    calls: mpsc::Sender<LinkCall<Q, A>>,
    /// Why the stream broke last or could not be opened.
    failure: Arc<Mutex<String>>,
}

impl<Q, A> Clone for PeerLink<Q, A> {
    fn clone(&self) -> PeerLink<Q, A> {
        PeerLink { peer: self.peer, calls: self.calls.clone(), failure: self.failure.clone() }
    }
}

impl<Q, A> PeerLink<Q, A>
where
    Q: Serialize + Send + Sync + 'static,
    A: DeserializeOwned + Send + 'static,
{
    /// Spawns the link's task on the current runtime.
    pub fn start(network: Network, peer: PeerId, protocol: Protocol) -> PeerLink<Q, A> {
        let (calls, queue) = mpsc::channel(QUEUE_MAX);
        let failure = Arc::new(Mutex::new("no connection has been established yet".to_owned()));
        tokio::spawn(keep_open(network, peer, protocol, queue, failure.clone()));
        PeerLink { peer, calls, failure }
    }

    /// Sends a request and waits for the answer without a timeout. The caller sets the limit, and
    /// may drop the future at any time.
    pub async fn call(&self, request: Q) -> Result<A, LinkError> {
        self.send(request).await.wait().await
    }

    /// Queues a request. If the future is dropped, nothing is sent.
    pub async fn send(&self, request: Q) -> PendingAnswer<A> {
        let (answer, receiver) = oneshot::channel();
        // If the link has ended, the call is dropped, which the receiver reports.
        let _ = self.calls.send(LinkCall { request, answer }).await;
        PendingAnswer { peer: self.peer, receiver, failure: self.failure.clone() }
    }
}

/// The answer to a queued request. Dropping it withdraws the request, unless that is on its way.
#[derive(Debug)]
pub struct PendingAnswer<A> {
    peer: PeerId,
    receiver: oneshot::Receiver<A>,
    failure: Arc<Mutex<String>>,
}

impl<A> PendingAnswer<A> {
    /// Waits without a timeout. It may be called again until it has returned once.
    pub async fn wait(&mut self) -> Result<A, LinkError> {
        let answer = (&mut self.receiver).await;
        answer.map_err(|_| LinkError { peer: self.peer, reason: self.failure.lock().clone() })
    }
}

async fn keep_open<Q, A>(
    network: Network,
    peer: PeerId,
    protocol: Protocol,
    mut calls: mpsc::Receiver<LinkCall<Q, A>>,
    failure: Arc<Mutex<String>>,
) where
    Q: Serialize + Send + Sync + 'static,
    A: DeserializeOwned + Send + 'static,
{
    while let Some(first) = calls.recv().await {
        let mut first = Some(first);
        let result = match network.open(peer, protocol).await {
            Ok(stream) => {
                run_stream(stream, &mut first, &mut calls).await.map_err(|error| error.to_string())
            }
            Err(error) => Err(error.to_string()),
        };

        let Err(why) = result else { return };
        tracing::debug!(
            %peer,
            %protocol,
            why,
            "the link to another coordinator is down; \
             waiting requests fail, and the next one reconnects"
        );

        *failure.lock() = why;
        drop(first);
        // Fail the queued requests, since the peer is unreachable. The next request connects again.
        while calls.try_recv().is_ok() {}
    }
}

type PendingRequests<A> = Mutex<BTreeMap<u64, oneshot::Sender<A>>>;

/// Returns an error when the stream breaks, and `Ok` when the link is dropped.
async fn run_stream<Q: Serialize, A: DeserializeOwned>(
    stream: PeerStream,
    first: &mut Option<LinkCall<Q, A>>,
    calls: &mut mpsc::Receiver<LinkCall<Q, A>>,
) -> Result<(), PeerStreamError> {
    let (mut send, mut receive) = stream.split();
    let pending: PendingRequests<A> = Mutex::default();

    let sending = async {
        let mut number = 0;
        loop {
            let next = match first.take() {
                Some(call) => Some(call),
                None => calls.recv().await,
            };
            let Some(LinkCall { request, answer }) = next else { break };
            if answer.is_closed() {
                continue;
            }

            number += 1;
            {
                let mut pending = pending.lock();
                if pending.len() >= PENDING_REQUESTS_MAX {
                    pending.retain(|_, answer| !answer.is_closed());
                }
                if pending.len() >= PENDING_REQUESTS_MAX {
                    continue;
                }
                pending.insert(number, answer);
            }
            send.send(&NumberedMessage { number, body: request }).await?;
        }

        send.close().await;
        Ok(())
    };

    let receiving = async {
        while let Some(NumberedMessage { number, body }) = receive.receive().await? {
            if let Some(answer) = pending.lock().remove(&number) {
                let _ = answer.send(body);
            }
        }
        Err(PeerStreamError::Cut { buffered: 0 })
    };

    tokio::select! {
        biased;
        ended = sending => ended,
        ended = receiving => ended,
    }
}

/// Answers a peer's requests until its stream ends. `handle` is called in their order, and up to
/// `concurrency_max` of its futures run at once.
pub async fn serve_requests<Q, A, F>(
    stream: PeerStream,
    concurrency_max: usize,
    mut handle: impl FnMut(Q) -> F,
) -> Result<(), PeerStreamError>
where
    Q: DeserializeOwned,
    A: Serialize,
    F: Future<Output = A>,
{
    let (mut send, mut receive) = stream.split();
    let (answers, mut ready) = mpsc::channel::<NumberedMessage<A>>(QUEUE_MAX);

    let handling = async move {
        let mut in_flight = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                Some(response) = in_flight.next(), if !in_flight.is_empty() => {
                    if answers.send(response).await.is_err() {
                        break;
                    }
                }
                request = receive.receive(), if in_flight.len() < concurrency_max => {
                    let Some(NumberedMessage { number, body }) = request? else { break };
                    let work = handle(body);
                    in_flight.push(async move { NumberedMessage { number, body: work.await } });
                }
            }
        }
        Ok(())
    };

    let writing = async move {
        while let Some(handle) = ready.recv().await {
            send.send(&handle).await?;
        }
        send.close().await;
        Ok(())
    };

    tokio::try_join!(handling, writing).map(|_| ())
}
