//! The coordinator's side of `/lote/swarm/1`. The coordinator tells each host where to download a
//! file from ([`super::plan`] decides), and serves chunks to the hosts whose source it is.
//!
//! The coordinator tracks only connected hosts. A false report does no harm, because each receiver
//! verifies the bytes that it pulls.

use super::plan::{DistributionPlan, HOSTS_MAX, Source};
use crate::clock;
use lote_core::scheduling::locality::Holders;
use lote_shared::chunks::arriving::Arriving;
use lote_shared::chunks::swarm::serve_pulls;
use lote_shared::chunks::{ChunkId, ChunkStore};
use lote_shared::network::rate::Rate;
use lote_shared::network::{ConnectionEvent, Incoming, Network, PeerId, Stream};
use lote_shared::protocol::data::{self, StreamError};
use lote_types::protocol::swarm as wire;
use lote_types::protocol::swarm::{
    ADDRESS_MAX, ADDRESSES_MAX, Request, Response, SOURCES_MAX, Trouble,
};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Semaphore;
use tokio::sync::broadcast::error::RecvError;

/// Maximum number of concurrent pulls. Each holds one chunk in memory.
const PULLS_MAX: usize = 512;
/// The coordinator serves at most this many swarm streams at once. A stream on which a host asks
/// for sources stays open for the whole download but costs almost nothing, so the limit allows one
/// for every host in addition to the pulls.
const CONVERSATIONS_MAX: usize = HOSTS_MAX + PULLS_MAX;

#[derive(Debug, Default)]
struct State {
    plan: DistributionPlan,
    /// The addresses that hosts have reported for themselves.
    addresses: BTreeMap<PeerId, Vec<String>>,
}

/// The distribution plan and its hosts. Clones share the state.
#[derive(Debug, Clone)]
pub struct Swarm {
    state: Arc<Mutex<State>>,
    store: ChunkStore,
    pulls: Arc<Semaphore>,
}

/// How much of each large content the hosts have reported to this coordinator. Clones share the
/// data.
#[derive(Debug, Clone, Default)]
pub struct Holdings(Arc<Mutex<State>>);

impl Holders for Holdings {
    fn is_empty(&self) -> bool {
        self.0.lock().plan.is_empty()
    }

    fn of(&self, content: ChunkId) -> Vec<(String, u64)> {
        self.0.lock().plan.of(content)
    }
}

impl Swarm {
    /// Creates the service that distributes the files in `store`. The store may fetch missing
    /// chunks from other coordinators.
    pub fn new(store: ChunkStore, holdings: Holdings) -> Swarm {
        Swarm { state: holdings.0, store, pulls: Arc::new(Semaphore::new(PULLS_MAX)) }
    }

    /// Bytes of a content that a host holds.
    pub fn held(&self, content: ChunkId, host: PeerId) -> u64 {
        self.state.lock().plan.held(content, host)
    }

    /// Accepts streams until the network ends.
    pub async fn accept(self, mut incoming: Incoming) {
        let room = Arc::new(Semaphore::new(CONVERSATIONS_MAX));
        while let Some((peer, mut stream)) = incoming.next().await {
            let Ok(place) = Arc::clone(&room).acquire_owned().await else { return };
            let swarm = self.clone();
            tokio::spawn(async move {
                match swarm.converse(peer, &mut stream).await {
                    Ok(()) => stream.close().await,
                    Err(error) => tracing::debug!(
                        %peer,
                        %error,
                        "could not finish serving a host's request for a file or its sources"
                    ),
                }
                drop(place);
            });
        }
    }

    /// Forgets hosts whose connection ends.
    pub async fn watch(self, network: Network) {
        let mut events = network.connections();
        loop {
            match events.recv().await {
                Ok(ConnectionEvent::Disconnected(peer)) => self.forget(peer),
                Ok(ConnectionEvent::Connected(_)) => {}
                Err(RecvError::Lagged(_)) => {
                    let connected = network.connected();
                    let known: Vec<PeerId> = self.state.lock().addresses.keys().copied().collect();
                    known
                        .into_iter()
                        .filter(|peer| !connected.contains(peer))
                        .for_each(|peer| self.forget(peer));
                }
                Err(RecvError::Closed) => return,
            }
        }
    }

    fn forget(&self, peer: PeerId) {
        let mut state = self.state.lock();
        state.addresses.remove(&peer);
        state.plan.gone(peer);
    }

    async fn converse(&self, peer: PeerId, stream: &mut Stream) -> Result<(), StreamError> {
        match data::receive::<Request>(stream).await? {
            None => Ok(()),
            Some(Request::Want { content, length, have, addresses }) => {
                self.learn(peer, addresses);
                let mut is_done = false;
                let sources =
                    self.with_plan(|plan, now_ms| plan.want(now_ms, content, length, peer, have));
                let told = self.tell(stream, &sources).await;
                let outcome = match told {
                    Ok(()) => self.follow(peer, stream, content, &mut is_done).await,
                    error => error,
                };

                if !is_done {
                    self.with_plan(|plan, _| plan.gave_up(content, peer));
                }
                outcome
            }
            Some(request) => {
                let Ok(_place) = self.pulls.acquire().await else { return Ok(()) };

                // Pass an empty `Arriving`: unlike a host, the coordinator does not forward chunks
                // that it is still receiving.
                let gives = || !self.with_plan(|plan, now_ms| plan.is_banned(now_ms, peer));
                serve_pulls(
                    stream,
                    &self.store,
                    &Arriving::default(),
                    &Rate::default(),
                    gives,
                    request,
                )
                .await
            }
        }
    }

    /// Handles a host's further messages about one content.
    async fn follow(
        &self,
        peer: PeerId,
        stream: &mut Stream,
        content: ChunkId,
        is_done: &mut bool,
    ) -> Result<(), StreamError> {
        while let Some(request) = data::receive::<Request>(stream).await? {
            match request {
                Request::Progress { have } => {
                    self.with_plan(|plan, _| plan.progress(content, peer, have))
                }
                Request::Done => {
                    self.with_plan(|plan, _| plan.done(content, peer));
                    *is_done = true;
                }
                Request::Failed { source, why } => {
                    let source = source.and_then(|source| source.parse().ok());
                    let source = source.map_or(Source::Coordinator, Source::Host);
                    match why {
                        Trouble::Lying => {
                            tracing::warn!(by = %peer, ?source, %content, "a host sent wrong bytes of a file to another")
                        }
                        _ => tracing::debug!(
                            %peer,
                            ?source,
                            ?why,
                            %content,
                            "a host could not download a file from a source; sending it a new list of sources"
                        ),
                    }

                    let sources = self
                        .with_plan(|plan, now_ms| plan.failed(now_ms, content, peer, source, why));
                    self.tell(stream, &sources).await?;
                }
                Request::Want { .. } | Request::Pull { .. } => {
                    let why = "this conversation is about one content".to_owned();
                    data::send(stream, &Response::Invalid(why)).await?;
                    tokio::io::AsyncWriteExt::flush(stream).await?;
                }
            }
        }
        Ok(())
    }

    fn learn(&self, peer: PeerId, mut addresses: Vec<String>) {
        addresses.retain(|address| address.len() <= ADDRESS_MAX);
        addresses.truncate(ADDRESSES_MAX);
        self.state.lock().addresses.insert(peer, addresses);
    }

    fn with_plan<T>(&self, ask: impl FnOnce(&mut DistributionPlan, u64) -> T) -> T {
        ask(&mut self.state.lock().plan, clock::monotonic_ms())
    }

    async fn tell(&self, stream: &mut Stream, sources: &[Source]) -> Result<(), StreamError> {
        let sources = {
            let state = self.state.lock();
            let source = |source: &Source| match source {
                Source::Coordinator => wire::Source::Coordinator,
                Source::Host(peer) => wire::Source::Host {
                    peer: peer.to_string(),
                    addresses: state.addresses.get(peer).cloned().unwrap_or_default(),
                },
            };
            sources.iter().take(SOURCES_MAX).map(source).collect()
        };

        data::send(stream, &Response::Sources(sources)).await?;
        Ok(tokio::io::AsyncWriteExt::flush(stream).await?)
    }
}
