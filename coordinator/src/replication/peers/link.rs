//! Client and server side of a long-lived stream that carries numbered requests to a peer.
//!
//! A [`Link`] opens its stream at the first request, and again after the stream broke. A break
//! fails all waiting requests, and their callers decide whether to retry. Answers come in any
//! order, each with the number of its request.

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use lote_shared::network::{Network, PeerId, Protocol, Stream, StreamError};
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
const OPEN_QUESTIONS_MAX: usize = 1_024;

/// A request or a response, with the number that pairs them.
#[derive(Debug, Serialize, Deserialize)]
struct Numbered<T> {
    number: u64,
    body: T,
}

#[derive(Debug)]
struct Call<Q, A> {
    question: Q,
    answer: oneshot::Sender<A>,
}

/// The request got no answer. The peer may or may not have received it.
#[derive(Debug, Clone, thiserror::Error)]
#[error("no answer from peer `{peer}`: {why}")]
pub struct Unanswered {
    peer: PeerId,
    why: String,
}

/// A handle to the stream; clone freely. The stream ends when the last handle is dropped.
#[derive(Debug)]
pub struct Link<Q, A> {
    peer: PeerId,
    calls: mpsc::Sender<Call<Q, A>>,
    /// Why the stream broke last or could not be opened.
    failure: Arc<Mutex<String>>,
}

impl<Q, A> Clone for Link<Q, A> {
    fn clone(&self) -> Link<Q, A> {
        Link { peer: self.peer, calls: self.calls.clone(), failure: self.failure.clone() }
    }
}

impl<Q, A> Link<Q, A>
where
    Q: Serialize + Send + Sync + 'static,
    A: DeserializeOwned + Send + 'static,
{
    /// Spawns the link's task on the current runtime.
    pub fn start(network: Network, peer: PeerId, protocol: Protocol) -> Link<Q, A> {
        let (calls, queue) = mpsc::channel(QUEUE_MAX);
        let failure = Arc::new(Mutex::new("the link was not used yet".to_owned()));
        tokio::spawn(keep_open(network, peer, protocol, queue, failure.clone()));
        Link { peer, calls, failure }
    }

    /// Sends a request and waits for the answer without a timeout. The caller sets the limit, and
    /// may drop the future at any time.
    pub async fn ask(&self, question: Q) -> Result<A, Unanswered> {
        let (answer, wait) = oneshot::channel();
        let unanswered = || Unanswered { peer: self.peer, why: self.failure.lock().clone() };
        self.calls.send(Call { question, answer }).await.map_err(|_| unanswered())?;
        wait.await.map_err(|_| unanswered())
    }
}

async fn keep_open<Q, A>(
    network: Network,
    peer: PeerId,
    protocol: Protocol,
    mut calls: mpsc::Receiver<Call<Q, A>>,
    failure: Arc<Mutex<String>>,
) where
    Q: Serialize + Send + Sync + 'static,
    A: DeserializeOwned + Send + 'static,
{
    while let Some(first) = calls.recv().await {
        let mut first = Some(first);
        let broken = match network.open(peer, protocol).await {
            Ok(stream) => {
                converse(stream, &mut first, &mut calls).await.map_err(|error| error.to_string())
            }
            Err(error) => Err(error.to_string()),
        };

        let Err(why) = broken else { return };
        tracing::debug!(
            %peer,
            %protocol,
            why,
            "the link to another coordinator is down; waiting requests fail, and the next one reconnects"
        );

        *failure.lock() = why;
        drop(first);
        // Fail the queued requests, since the peer is unreachable. The next request connects again.
        while calls.try_recv().is_ok() {}
    }
}

type Open<A> = Mutex<BTreeMap<u64, oneshot::Sender<A>>>;

/// Returns an error when the stream breaks, and `Ok` when the link is dropped.
async fn converse<Q: Serialize, A: DeserializeOwned>(
    stream: Stream,
    first: &mut Option<Call<Q, A>>,
    calls: &mut mpsc::Receiver<Call<Q, A>>,
) -> Result<(), StreamError> {
    let (mut send, mut receive) = stream.split();
    let open: Open<A> = Mutex::default();

    let asking = async {
        let mut number = 0;
        loop {
            let next = match first.take() {
                Some(call) => Some(call),
                None => calls.recv().await,
            };
            let Some(Call { question, answer }) = next else { break };
            if answer.is_closed() {
                continue;
            }

            number += 1;
            {
                let mut open = open.lock();
                if open.len() >= OPEN_QUESTIONS_MAX {
                    open.retain(|_, answer| !answer.is_closed());
                }
                if open.len() >= OPEN_QUESTIONS_MAX {
                    continue;
                }
                open.insert(number, answer);
            }
            send.send(&Numbered { number, body: question }).await?;
        }

        send.close().await;
        Ok(())
    };

    let listening = async {
        while let Some(Numbered { number, body }) = receive.receive().await? {
            if let Some(answer) = open.lock().remove(&number) {
                let _ = answer.send(body);
            }
        }
        Err(StreamError::Cut { buffered: 0 })
    };

    tokio::select! {
        biased;
        ended = asking => ended,
        ended = listening => ended,
    }
}

/// Answers a peer's requests until its stream ends. `answer` is called in their order, and up to
/// `at_once_max` of its futures run at once.
pub async fn answer_all<Q, A, F>(
    stream: Stream,
    at_once_max: usize,
    mut answer: impl FnMut(Q) -> F,
) -> Result<(), StreamError>
where
    Q: DeserializeOwned,
    A: Serialize,
    F: Future<Output = A>,
{
    let (mut send, mut receive) = stream.split();
    let (answers, mut ready) = mpsc::channel::<Numbered<A>>(QUEUE_MAX);

    let working = async move {
        let mut under_way = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                Some(done) = under_way.next(), if !under_way.is_empty() => {
                    if answers.send(done).await.is_err() {
                        break;
                    }
                }
                question = receive.receive(), if under_way.len() < at_once_max => {
                    let Some(Numbered { number, body }) = question? else { break };
                    let work = answer(body);
                    under_way.push(async move { Numbered { number, body: work.await } });
                }
            }
        }
        Ok(())
    };

    let writing = async move {
        while let Some(answer) = ready.recv().await {
            send.send(&answer).await?;
        }
        send.close().await;
        Ok(())
    };

    tokio::try_join!(working, writing).map(|_| ())
}
