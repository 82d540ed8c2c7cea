//! The coordinator's side of the swarm's protocols. It tells each host where to download a file
//! from ([`super::swarm_plan`] decides), and serves chunks to the hosts whose source it is.
//!
//! The coordinator tracks only connected hosts. A false report does no harm, because each receiver
//! verifies the bytes that it pulls.
//!
//! Each remote has a plan of its own, because its workers can reach only each other and the
//! coordinator. So a file crosses a remote's connection once.

use super::swarm_plan::{DistributionPlan, HOSTS_MAX, PullSource, SlowLink};
use crate::clock;
use crate::engine::Engine;
use lote_core::scheduling::locality::ContentHolders;
use lote_shared::chunks::in_flight::InFlightChunks;
use lote_shared::chunks::swarm::PullServer;
use lote_shared::chunks::{ChunkId, ChunkStore};
use lote_shared::network::rate_limit::RateLimiter;
use lote_shared::network::{ConnectionEvent, IncomingStreams, Network, PeerId, PeerStream};
use lote_shared::protocol_io::data::{self, DataStreamError};
use lote_types::model::RemoteName;
use lote_types::protocol::swarm as wire;
use lote_types::protocol::swarm::{
    ADDRESS_MAX, ADDRESSES_MAX, SOURCES_MAX, SourceFault, SwarmRequest, SwarmResponse,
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
const STREAMS_MAX: usize = HOSTS_MAX + PULLS_MAX;

#[derive(Debug, Default)]
struct SwarmState {
    /// The plan of each remote, and under `None` that of the cluster's own machines.
    plans: BTreeMap<Option<RemoteName>, DistributionPlan>,
    /// The addresses that hosts have reported for themselves.
    addresses: BTreeMap<PeerId, Vec<String>>,
}

/// The host at the other end of a stream.
#[derive(Debug)]
struct SwarmHost {
    peer: PeerId,
    remote: Option<RemoteName>,
}

/// The distribution plans and their hosts. Clones share the state.
#[derive(Debug, Clone)]
pub struct SwarmService {
    state: Arc<Mutex<SwarmState>>,
    store: ChunkStore,
    pull_permits: Arc<Semaphore>,
    /// Knows the hosts' remotes. Without it, all hosts are local.
    engine: Option<Engine>,
}

/// How much of each large content the hosts have reported to this coordinator. Clones share the
/// data.
#[derive(Debug, Clone, Default)]
pub struct Holdings(Arc<Mutex<SwarmState>>);

impl Holdings {
    /// The hosts whose links recently held up others, by peer id.
    pub(crate) fn slow_links(&self) -> BTreeMap<String, SlowLink> {
        let now_ms = clock::monotonic_ms();
        let state = self.0.lock();
        let links = state.plans.values().flat_map(|plan| plan.slow_links(now_ms));
        links.map(|(host, link)| (host.to_string(), link)).collect()
    }
}

impl ContentHolders for Holdings {
    fn is_empty(&self) -> bool {
        self.0.lock().plans.values().all(DistributionPlan::is_empty)
    }

    fn of(&self, content: ChunkId) -> Vec<(String, u64)> {
        self.0.lock().plans.values().flat_map(|plan| plan.of(content)).collect()
    }

    fn is_slow(&self, peer: &str) -> bool {
        let now_ms = clock::monotonic_ms();
        let Ok(host) = peer.parse::<PeerId>() else { return false };
        self.0.lock().plans.values().any(|plan| plan.is_host_slow(now_ms, host))
    }
}

impl SwarmService {
    /// Creates the service that distributes the files in `store`. The store may fetch missing
    /// chunks from other coordinators.
    pub fn new(store: ChunkStore, holdings: Holdings) -> SwarmService {
        let pull_permits = Arc::new(Semaphore::new(PULLS_MAX));
        SwarmService { state: holdings.0, store, pull_permits, engine: None }
    }

    /// Keeps the workers of each of this cluster's remotes among themselves.
    #[must_use]
    pub(crate) fn with_remotes(self, engine: Engine) -> SwarmService {
        SwarmService { engine: Some(engine), ..self }
    }

    /// Bytes of a content that a host holds.
    pub fn held(&self, content: ChunkId, host: PeerId) -> u64 {
        self.state.lock().plans.values().map(|plan| plan.held(content, host)).max().unwrap_or(0)
    }

    /// Accepts streams until the network ends.
    pub async fn accept(self, mut incoming: IncomingStreams) {
        let permits = Arc::new(Semaphore::new(STREAMS_MAX));
        while let Some((peer, mut stream)) = incoming.next().await {
            let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { return };
            let swarm = self.clone();
            tokio::spawn(async move {
                match swarm.serve_stream(&swarm.identify(peer), &mut stream).await {
                    Ok(()) => stream.close().await,
                    Err(error) => tracing::debug!(
                        %peer,
                        %error,
                        "could not finish serving a host's request for a file or its sources"
                    ),
                }
                drop(permit);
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
        state.plans.retain(|remote, plan| {
            plan.gone(peer);
            remote.is_none() || !plan.is_empty()
        });
    }

    fn identify(&self, peer: PeerId) -> SwarmHost {
        let remote = self.engine.as_ref().and_then(|engine| {
            engine.read(|cluster| cluster.remote_of_peer(&peer.to_string()).cloned())
        });
        SwarmHost { peer, remote }
    }

    async fn serve_stream(
        &self,
        host: &SwarmHost,
        stream: &mut PeerStream,
    ) -> Result<(), DataStreamError> {
        let peer = host.peer;
        match data::receive::<SwarmRequest>(stream).await? {
            None => Ok(()),
            Some(SwarmRequest::Want { content, length, have, addresses }) => {
                self.record_addresses(peer, addresses);
                let mut is_done = false;
                let sources = self
                    .with_plan(host, |plan, now_ms| plan.want(now_ms, content, length, peer, have));
                let sent = self.send_sources(stream, &sources).await;
                let outcome = match sent {
                    Ok(()) => self.handle_reports(host, stream, content, &mut is_done).await,
                    error => error,
                };

                if !is_done {
                    self.with_plan(host, |plan, _| plan.gave_up(content, peer));
                }
                outcome
            }
            Some(request) => {
                let Ok(_permit) = self.pull_permits.acquire().await else { return Ok(()) };

                // Pass an empty `InFlightChunks`: unlike a host, the coordinator does not forward
                // chunks that it is still receiving.
                let server = PullServer {
                    store: &self.store,
                    in_flight: &InFlightChunks::default(),
                    rate_limit: &RateLimiter::default(),
                    protocol: stream.protocol(),
                };
                let may_serve =
                    || !self.with_plan(host, |plan, now_ms| plan.is_banned(now_ms, peer));
                server.serve(stream, may_serve, request).await
            }
        }
    }

    /// Handles a host's further messages about one content.
    async fn handle_reports(
        &self,
        host: &SwarmHost,
        stream: &mut PeerStream,
        content: ChunkId,
        is_done: &mut bool,
    ) -> Result<(), DataStreamError> {
        let peer = host.peer;
        while let Some(request) = data::receive::<SwarmRequest>(stream).await? {
            match request {
                SwarmRequest::Progress { have } => {
                    self.with_plan(host, |plan, _| plan.progress(content, peer, have))
                }
                SwarmRequest::Want { content: repeated, have, .. } if repeated == content => {
                    let sources = self
                        .with_plan(host, |plan, now_ms| plan.report(now_ms, content, peer, have));
                    self.send_sources(stream, &sources).await?;
                }
                SwarmRequest::Done => {
                    self.with_plan(host, |plan, now_ms| plan.done_at(now_ms, content, peer));
                    *is_done = true;
                }
                SwarmRequest::Failed { source, why } => {
                    let source = source.and_then(|source| source.parse().ok());
                    let source = source.map_or(PullSource::Coordinator, PullSource::Host);
                    match why {
                        SourceFault::Lying => {
                            tracing::warn!(
                                by = %peer,
                                ?source,
                                %content,
                                "a host sent corrupt file data to another host"
                            )
                        }
                        _ => tracing::debug!(
                            %peer,
                            ?source,
                            ?why,
                            %content,
                            "a host could not download a file from a source; \
                             sending it a new list of sources"
                        ),
                    }

                    let sources = self.with_plan(host, |plan, now_ms| {
                        plan.failed(now_ms, content, peer, source, why)
                    });
                    self.send_sources(stream, &sources).await?;
                }
                SwarmRequest::Want { .. } | SwarmRequest::Pull { .. } => {
                    let why = "only one file can be downloaded per stream".to_owned();
                    data::send(stream, &SwarmResponse::Invalid(why)).await?;
                    tokio::io::AsyncWriteExt::flush(stream).await?;
                }
            }
        }
        Ok(())
    }

    fn record_addresses(&self, peer: PeerId, mut addresses: Vec<String>) {
        addresses.retain(|address| address.len() <= ADDRESS_MAX);
        addresses.truncate(ADDRESSES_MAX);
        self.state.lock().addresses.insert(peer, addresses);
    }

    /// Runs `operation` on the plan to which the host belongs.
    fn with_plan<T>(
        &self,
        host: &SwarmHost,
        operation: impl FnOnce(&mut DistributionPlan, u64) -> T,
    ) -> T {
        let mut state = self.state.lock();
        operation(state.plans.entry(host.remote.clone()).or_default(), clock::monotonic_ms())
    }

    async fn send_sources(
        &self,
        stream: &mut PeerStream,
        sources: &[PullSource],
    ) -> Result<(), DataStreamError> {
        let sources = {
            let state = self.state.lock();
            let source = |source: &PullSource| match source {
                PullSource::Coordinator => wire::SwarmSource::Coordinator,
                PullSource::Host(peer) => wire::SwarmSource::Host {
                    peer: peer.to_string(),
                    addresses: state.addresses.get(peer).cloned().unwrap_or_default(),
                },
            };
            sources.iter().take(SOURCES_MAX).map(source).collect()
        };

        data::send(stream, &SwarmResponse::Sources(sources)).await?;
        Ok(tokio::io::AsyncWriteExt::flush(stream).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remotes::tests::{add_remote, engine_of, join_remote};
    use lote_core::state::testing::World;

    #[test]
    fn workers_pull_only_from_workers_of_their_own_remote() {
        let [local_1, local_2, uni_1, uni_2, gpu] = [(); 5].map(|()| PeerId::random());
        let mut world = World::new();
        let uni_token = add_remote(&mut world, "uni");
        let gpu_token = add_remote(&mut world, "gpu1");
        for (peer, token) in [(uni_1, uni_token), (uni_2, uni_token), (gpu, gpu_token)] {
            join_remote(&mut world, token, &peer.to_string());
        }

        let folder = tempfile::tempdir().unwrap();
        let store = ChunkStore::open(folder.path()).unwrap();
        let swarm = SwarmService::new(store, Holdings::default()).with_remotes(engine_of(&world));
        let content = ChunkId([7; 32]);
        let sources = |peer| {
            let host = swarm.identify(peer);
            swarm.with_plan(&host, |plan, now_ms| plan.want(now_ms, content, 100, peer, 0))
        };

        for first in [local_1, uni_1, gpu] {
            assert_eq!(sources(first), [PullSource::Coordinator]);
        }
        assert_eq!(sources(uni_2), [PullSource::Host(uni_1), PullSource::Coordinator]);
        assert_eq!(sources(local_2), [PullSource::Host(local_1), PullSource::Coordinator]);
    }
}
