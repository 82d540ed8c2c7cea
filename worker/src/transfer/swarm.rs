//! Downloads large files of the cluster's storage from the peers that the coordinator names, and
//! serves them to other peers (`lote_types::protocol::swarm`).
//!
//! All tasks of the host that need a file share one download. The download keeps a stream to the
//! coordinator that this host has its session with, and pulls from the first source named there. It
//! switches to the next source if that one times out, disconnects, stalls or sends wrong bytes, or
//! if the coordinator offers a faster one. Chunks already received are kept. Chunks that the host's
//! chunk folder has are not pulled, and pulled ones are added to it.

mod planner;
mod probe;

use self::planner::Planner;
use crate::transfer::chunk_folder::ChunkFolder;
use crate::transfer::cluster_store::convert_error;
use crate::transfer::content_part::{ContentPart, LocalChunks};
use crate::transfer::{Error, cache};
use lote_shared::chunks::fetch::{self, ChunkFetcher, fetch_file};
use lote_shared::chunks::in_flight::{InFlightChunks, TransferGuard};
use lote_shared::chunks::read_from_task_files::TargetFile;
use lote_shared::chunks::swarm::{ChunkPuller, PullServer, SourceFailure};
use lote_shared::chunks::{ChunkId, ChunkLayout, ChunkSpan, ChunkStore, Manifest};
use lote_shared::keyed_lock::KeyedLock;
use lote_shared::network::rate_limit::RateLimiter;
use lote_shared::network::{
    IdleTimeoutStream, IncomingStreams, Multiaddr, Network, OpenError, PeerId, PeerStream, Protocol,
};
use lote_shared::protocol_io::data::{self, DataStreamError};
use lote_types::protocol::swarm::{
    ADDRESSES_MAX, SWARM_BYTES_MIN, SourceFault, SwarmRequest, SwarmResponse, SwarmSource,
};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::sync::{OwnedMutexGuard, Semaphore, SemaphorePermit};

/// The limit on concurrent downloads, each with a chunk or two in memory. Large files and bundles
/// count separately, so that small files do not wait for large ones.
const DOWNLOADS_MAX: usize = 8;
/// The maximum number of peers that download from this host at once; each keeps a chunk in memory.
const PULLS_MAX: usize = 32;
/// The timeout for a silent source. A source that is itself waiting for data sends keep-alives.
const SOURCE_IDLE_TIMEOUT: Duration = Duration::from_millis(800);
/// The timeout for connecting to a source.
const OPEN_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of source failures in one download.
const FAILURES_MAX: usize = 64;
/// How long the coordinator has to name sources.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a task's end may be delayed by telling the coordinator of an output.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(2);

/// The log target of the `debug` event that ends each download. Its fields are [`DownloadedBytes`].
pub const DOWNLOAD_LOG_TARGET: &str = "lote_worker::downloads";

/// How many bytes of a download came from which kind of source.
#[derive(Debug, Default, serde::Deserialize)]
pub struct DownloadedBytes {
    pub from_workers: u64,
    pub from_coordinator: u64,
}

/// This host's upload and download limits, in bytes per second.
#[derive(Debug, Clone, Default)]
pub struct Rates {
    pub upload: RateLimiter,
    pub download: RateLimiter,
}

/// This host's side of peer-to-peer file transfers. Clones share their state.
#[derive(Clone)]
pub struct HostSwarm {
    network: Network,
    pub(super) local: LocalChunks,
    /// The chunks in transit, which peers and file writers read as they arrive.
    pub(crate) in_flight: InFlightChunks,
    rates: Rates,
    /// The timeout for a silent coordinator, whose disk may be busy.
    idle_timeout: Duration,
    file_permits: Arc<Semaphore>,
    bundle_permits: Arc<Semaphore>,
    pull_permits: Arc<Semaphore>,
    downloads: Arc<KeyedLock<ChunkId>>,
    /// Adds up what the finished downloads have pulled from other workers. An attempt's clone has a
    /// counter of its own.
    pub(super) bytes_from_workers: Arc<AtomicU64>,
}

impl Rates {
    /// Takes the limits in Mbit/s; `None`: unlimited.
    pub fn of_mbit(upload: Option<u64>, download: Option<u64>) -> Rates {
        let rate = |mbit: Option<u64>| {
            RateLimiter::new(mbit.map(|mbit| mbit.saturating_mul(1_000_000) / 8))
        };
        Rates { upload: rate(upload), download: rate(download) }
    }
}

impl HostSwarm {
    pub fn new(
        network: Network,
        cache: ChunkStore,
        rates: Rates,
        idle_timeout: Duration,
    ) -> HostSwarm {
        HostSwarm {
            network,
            local: LocalChunks { cache, folder: None },
            in_flight: InFlightChunks::default(),
            rates,
            idle_timeout,
            file_permits: Arc::new(Semaphore::new(DOWNLOADS_MAX)),
            bundle_permits: Arc::new(Semaphore::new(DOWNLOADS_MAX)),
            pull_permits: Arc::new(Semaphore::new(PULLS_MAX)),
            downloads: Arc::default(),
            bytes_from_workers: Arc::default(),
        }
    }

    #[must_use]
    pub(crate) fn with_chunk_folder(mut self, folder: Option<ChunkFolder>) -> HostSwarm {
        self.local.folder = folder;
        self
    }

    /// Serves chunks to peers until the network shuts down.
    pub async fn serve(self, mut incoming: IncomingStreams) {
        while let Some((peer, mut stream)) = incoming.next().await {
            let Ok(permit) = Arc::clone(&self.pull_permits).acquire_owned().await else { return };
            let swarm = self.clone();
            tokio::spawn(async move {
                match swarm.serve_stream(&mut stream).await {
                    Ok(()) => stream.close().await,
                    Err(error) => tracing::debug!(
                        %peer,
                        %error,
                        "could not finish sending chunks of a file to another host"
                    ),
                }
                drop(permit);
            });
        }
    }

    async fn serve_stream(&self, stream: &mut PeerStream) -> Result<(), DataStreamError> {
        let Some(first) = data::receive::<SwarmRequest>(stream).await? else { return Ok(()) };
        let server = PullServer {
            store: &self.local.cache,
            in_flight: &self.in_flight,
            rate_limit: &self.rates.upload,
            protocol: stream.protocol(),
        };
        server.serve(stream, || true, first).await
    }

    /// As [`DownloadPermit::fetch`], for a part of a content. The caller has looked for single
    /// chunks in the chunk folder.
    pub(super) async fn fetch_part(
        &self,
        coordinator: PeerId,
        content: &Manifest,
        part: &ContentPart,
    ) -> Result<bool, Error> {
        // An index is distributed like a bundle, under a name of its own. Its chain thus ends
        // before that of the tree begins, and a host that has only the index is no source of more.
        let (name, permits) = match part {
            ContentPart::TreeIndex => (index_name(content), &self.bundle_permits),
            ContentPart::Whole | ContentPart::Chunks(_) => (content.root, &self.file_permits),
        };
        let permit = self.acquire_from(permits, name).await?;

        let fetch_chunks = async |download: &mut SwarmDownload| {
            let ContentPart::Chunks(ids) = part else {
                return part.fetch(&self.local.cache, content, download).await;
            };

            download.transfer.expect_only(ids.iter().copied());
            download.pull(ids).await?;
            let cache = self.local.cache.clone();
            let content = *content;
            let has_all = tokio::task::spawn_blocking(move || cache::touch(&cache, &content));
            download.is_partial = !has_all.await.unwrap_or(false);
            Ok(())
        };
        let wanted = WantedContent { content: name, length: content.length };
        permit.download(coordinator, None, wanted, fetch_chunks).await
    }

    /// Tells the coordinator that the cache has this content, so that a task which needs it runs on
    /// this host or pulls it from here. A failure costs only that advantage.
    pub(super) async fn announce(&self, coordinator: PeerId, content: &Manifest) {
        let Manifest { root, length, .. } = *content;
        let addresses = self.reachable_addresses();
        let want = SwarmRequest::Want { content: root, length, have: length, addresses };

        let exchange = async {
            let mut stream = self.network.open(coordinator, Protocol::Swarm).await.ok()?;
            data::send(&mut stream, &want).await.ok()?;
            data::send(&mut stream, &SwarmRequest::Done).await.ok()?;
            stream.flush().await.ok()?;
            data::receive::<SwarmResponse>(&mut stream).await.ok()?;
            stream.close().await;
            Some(())
        };
        if !matches!(tokio::time::timeout(ANNOUNCE_TIMEOUT, exchange).await, Ok(Some(()))) {
            tracing::debug!(content = %root, "could not tell a coordinator of a cached file");
        }
    }

    /// Returns a source's peer id, and tells the network where to reach it.
    fn locate(&self, source: &SwarmSource, coordinator: PeerId) -> Option<PeerId> {
        let SwarmSource::Host { peer, addresses } = source else { return Some(coordinator) };
        let peer = peer.parse::<PeerId>().ok()?;
        for address in addresses.iter().take(ADDRESSES_MAX) {
            if let Ok(address) = address.parse::<Multiaddr>() {
                self.network.add_address(peer, address);
            }
        }
        Some(peer)
    }

    /// Reports a download's progress until the coordinator offers a source that sends the missing
    /// ones of these chunks much faster. Returns the new sources. May be cancelled.
    async fn find_faster_source(
        &self,
        planner: &mut Planner,
        coordinator: PeerId,
        ids: &[ChunkId],
    ) -> VecDeque<SwarmSource> {
        loop {
            let sources = planner.report_until_offered().await;
            let Some(offered) = sources.front() else { continue };

            let missing = ids.iter().copied().filter(|id| !self.local.cache.contains(*id));
            let missing: Vec<ChunkId> = missing.take(probe::PROBE_CHUNKS_MAX).collect();
            let pace = planner.pace();
            if let Some(peer) = self.locate(offered, coordinator)
                && probe::is_much_faster(&self.network, peer, &missing, &pace).await
            {
                return sources;
            }
            planner.decline(offered);
        }
    }

    /// Waits until no other download of this content runs and a download slot is free.
    pub async fn acquire_permit(&self, content: ChunkId) -> Result<DownloadPermit<'_>, Error> {
        self.acquire_from(&self.file_permits, content).await
    }

    /// Like [`HostSwarm::acquire_permit`], for a bundle of small files. Bundles have their own
    /// slots, so large files do not delay them.
    pub async fn acquire_bundle_permit(
        &self,
        bundle: &Bundle,
    ) -> Result<DownloadPermit<'_>, Error> {
        self.acquire_from(&self.bundle_permits, bundle.id).await
    }

    async fn acquire_from<'a>(
        &'a self,
        permits: &'a Semaphore,
        content: ChunkId,
    ) -> Result<DownloadPermit<'a>, Error> {
        let stopped = |_| Error::Broken("the worker is stopping".into());
        let exclusive = self.downloads.of(content).lock_owned().await;
        let permits = permits.acquire().await.map_err(stopped)?;
        Ok(DownloadPermit { swarm: self, _exclusive: exclusive, _slot: permits })
    }

    /// Returns the addresses at which peers can reach this host. Loopback is included only if the
    /// host listens nowhere else.
    fn reachable_addresses(&self) -> Vec<String> {
        let (loopback, external): (Vec<String>, Vec<String>) = self
            .network
            .addresses()
            .iter()
            .map(Multiaddr::to_string)
            .partition(|address| is_loopback(address));
        let mut addresses = if external.is_empty() { loopback } else { external };
        addresses.truncate(ADDRESSES_MAX);
        addresses
    }
}

/// The name under which the index of a tree is distributed.
fn index_name(tree: &Manifest) -> ChunkId {
    ChunkId(blake3::derive_key("lote 2026-12 index of a tree", &tree.root.0))
}

/// Small files that are downloaded together. The same files in the same order give the same bundle
/// on every host.
#[derive(Debug)]
pub struct Bundle {
    pub id: ChunkId,
    length: u64,
    chunks: Vec<ChunkId>,
}

impl Bundle {
    /// Bundles the small files among `contents`; `None` if their total is still small.
    pub fn of<'a>(contents: impl Iterator<Item = &'a Manifest>) -> Option<Bundle> {
        let mut hash = blake3::Hasher::new_derive_key("lote 2026-11 bundle of contents");
        let mut length = 0;
        let mut chunks = Vec::new();
        let mut seen = BTreeSet::new();

        for content in contents.filter(|content| (1..SWARM_BYTES_MIN).contains(&content.length)) {
            // A file this small is a single chunk, unless it was composed from parts.
            if content.tree == ChunkLayout::Chunk && seen.insert(content.root) {
                hash.update(&content.root.0);
                chunks.push(content.root);
                length += content.length;
            }
        }

        (length >= SWARM_BYTES_MIN).then(|| Bundle {
            id: ChunkId(*hash.finalize().as_bytes()),
            length,
            chunks,
        })
    }

    pub fn is_here(&self, cache: &ChunkStore) -> bool {
        self.chunks.iter().all(|id| cache.contains(*id))
    }
}

/// The coordinator that should have a content, if that is not the one that plans the download.
#[derive(Clone, Copy)]
pub(super) struct HoldingCoordinator<'a> {
    pub peer: PeerId,
    /// Is called if it fails. The download then continues from the planning coordinator.
    pub on_failure: &'a (dyn Fn(PeerId) + Sync),
}

/// The exclusive right to download one file or bundle.
pub struct DownloadPermit<'a> {
    swarm: &'a HostSwarm,
    _exclusive: OwnedMutexGuard<()>,
    _slot: SemaphorePermit<'a>,
}

/// A file or a bundle, as the leader's plan knows it.
#[derive(Clone, Copy)]
struct WantedContent {
    content: ChunkId,
    length: u64,
}

impl DownloadPermit<'_> {
    /// Downloads all of the content into the cache, or into a file from which the cache can read
    /// it. False: this coordinator does not support the swarm protocol, and nothing was done.
    pub async fn fetch(
        self,
        coordinator: PeerId,
        manifest: &Manifest,
        target: Option<Arc<TargetFile>>,
    ) -> Result<bool, Error> {
        self.fetch_with_holder(coordinator, None, manifest, target).await
    }

    /// As [`DownloadPermit::fetch`], but pulls from `holder` where the plan names the coordinator.
    pub(super) async fn fetch_with_holder(
        self,
        coordinator: PeerId,
        holder: Option<HoldingCoordinator<'_>>,
        manifest: &Manifest,
        target: Option<Arc<TargetFile>>,
    ) -> Result<bool, Error> {
        let fetch_chunks = async |download: &mut SwarmDownload| {
            download.target = target;
            fetch_file(&self.swarm.local.cache, manifest, download).await
        };
        let wanted = WantedContent { content: manifest.root, length: manifest.length };
        self.download(coordinator, holder, wanted, fetch_chunks).await
    }

    /// As [`DownloadPermit::fetch`], for the contents of a bundle.
    pub async fn fetch_bundle(self, coordinator: PeerId, bundle: &Bundle) -> Result<bool, Error> {
        let fetch_chunks = async |download: &mut SwarmDownload| {
            download.transfer.expect_only(bundle.chunks.iter().copied());
            download.get(&bundle.chunks).await
        };
        let wanted = WantedContent { content: bundle.id, length: bundle.length };
        self.download(coordinator, None, wanted, fetch_chunks).await
    }

    async fn download(
        &self,
        coordinator: PeerId,
        holder: Option<HoldingCoordinator<'_>>,
        wanted: WantedContent,
        fetch_chunks: impl AsyncFnOnce(&mut SwarmDownload) -> Result<(), fetch::Error>,
    ) -> Result<bool, Error> {
        let swarm = self.swarm;
        let opened = tokio::time::timeout(
            OPEN_TIMEOUT * 3,
            swarm.network.open(coordinator, Protocol::Swarm),
        )
        .await;
        let stream = match opened.unwrap_or(Err(OpenError::Timeout)) {
            Ok(stream) => stream,
            Err(OpenError::NotServed) => return Ok(false),
            Err(error) => {
                return Err(Error::Broken(format!(
                    "could not get the list of download sources from a coordinator: {error}"
                )));
            }
        };

        let mut download = SwarmDownload {
            swarm,
            coordinator,
            holder,
            planner: Planner::new(stream, wanted, RESPONSE_TIMEOUT.max(swarm.idle_timeout)),
            transfer: swarm.in_flight.transfer(),
            sources: VecDeque::new(),
            current: None,
            target: None,
            downloaded: DownloadedBytes::default(),
            failures: 0,
            is_partial: false,
        };

        download.sources = download.planner.first_sources(swarm.reachable_addresses()).await?;
        fetch_chunks(&mut download).await.map_err(convert_error)?;

        let DownloadedBytes { from_workers, from_coordinator } = download.downloaded;
        swarm.bytes_from_workers.fetch_add(from_workers, Ordering::Relaxed);
        tracing::debug!(
            target: DOWNLOAD_LOG_TARGET,
            content = %wanted.content,
            from_workers,
            from_coordinator,
            "downloaded a file"
        );
        download.finish().await;
        Ok(true)
    }
}

/// The state of one download.
struct SwarmDownload<'a> {
    swarm: &'a HostSwarm,
    coordinator: PeerId,
    holder: Option<HoldingCoordinator<'a>>,
    planner: Planner,
    transfer: TransferGuard,
    /// The sources that have not been tried yet, best first.
    sources: VecDeque<SwarmSource>,
    current: Option<(SwarmSource, ChunkPuller<IdleTimeoutStream>)>,
    target: Option<Arc<TargetFile>>,
    downloaded: DownloadedBytes,
    failures: usize,
    /// Whether the host ends without some chunks of the content, because it does not need them.
    is_partial: bool,
}

/// How a pull from one source ends.
enum PullEnd {
    Pulled(Result<(), SourceFailure>),
    /// The first of these sources is much faster.
    Moved(VecDeque<SwarmSource>),
}

impl SwarmDownload<'_> {
    /// The coordinator that sends the data where the plan names a coordinator.
    fn data_coordinator(&self) -> PeerId {
        self.holder.map_or(self.coordinator, |holder| holder.peer)
    }

    /// Pulls these chunks, trying the sources in turn.
    async fn pull(&mut self, ids: &[ChunkId]) -> Result<(), fetch::Error> {
        loop {
            // Cached chunks need no source.
            if ids.iter().all(|id| self.swarm.local.cache.contains(*id)) {
                return Ok(());
            }

            if self.current.is_none() && !self.open_next_source().await? {
                return Err(fetch::Error::Protocol);
            }
            let coordinator = self.data_coordinator();
            let Some((source, puller)) = &mut self.current else { continue };

            let HostSwarm { local, in_flight, rates, .. } = self.swarm;
            let received_bytes = match source {
                SwarmSource::Host { .. } => &mut self.downloaded.from_workers,
                SwarmSource::Coordinator => &mut self.downloaded.from_coordinator,
            };
            let mut on_chunk = |bytes: u64| *received_bytes += bytes;
            let pulling = puller.pull(&local.cache, in_flight, &rates.download, ids, &mut on_chunk);

            // Report during the pull, because each pause would idle the link for a round trip.
            let searching = self.swarm.find_faster_source(&mut self.planner, coordinator, ids);
            let end = tokio::select! {
                pulled = pulling => PullEnd::Pulled(pulled),
                sources = searching => PullEnd::Moved(sources),
            };
            let pulled = match end {
                PullEnd::Pulled(pulled) => pulled,
                PullEnd::Moved(sources) => {
                    self.change_sources(sources).await?;
                    continue;
                }
            };

            let why = match pulled {
                Ok(()) => return Ok(()),
                // The local disk failed, so another source would not help.
                Err(SourceFailure::Broken(fetch::Error::Store(error))) => return Err(error.into()),
                Err(why) => why,
            };

            tracing::info!(
                ?source,
                %why,
                "could not download a file from one source; trying the next one"
            );
            let source = source.clone();
            let fault = classify_failure(&why);
            self.current = None;
            self.report_failure(source, fault).await?;
        }
    }

    async fn change_sources(&mut self, sources: VecDeque<SwarmSource>) -> Result<(), fetch::Error> {
        tracing::debug!(source = ?sources.front(), "changing to a faster source of a file");
        self.sources = sources;
        match self.current.take() {
            Some((_, puller)) => puller.abandon().await,
            None => Ok(()),
        }
    }

    async fn report_failure(
        &mut self,
        source: SwarmSource,
        why: SourceFault,
    ) -> Result<(), fetch::Error> {
        self.failures += 1;
        if self.failures > FAILURES_MAX {
            return Err(fetch::Error::Protocol);
        }

        let source = match source {
            SwarmSource::Host { peer, .. } => Some(peer),
            SwarmSource::Coordinator => None,
        };
        if let Some(holder) = self.holder.take_if(|_| source.is_none()) {
            (holder.on_failure)(holder.peer);
        }
        match self.planner.ask(&SwarmRequest::Failed { source, why }).await {
            Ok(sources) => self.sources = sources,
            Err(error) => tracing::info!(
                %error,
                "could not get new download sources for a file; keeping the current ones"
            ),
        }
        Ok(())
    }

    /// Opens the first source that can be reached; false if there is none.
    async fn open_next_source(&mut self) -> Result<bool, fetch::Error> {
        while let Some(source) = self.sources.pop_front() {
            let coordinator = self.data_coordinator();
            let Some(peer) = self.swarm.locate(&source, coordinator) else { continue };
            let idle_timeout = match source {
                SwarmSource::Coordinator => self.swarm.idle_timeout,
                SwarmSource::Host { .. } => SOURCE_IDLE_TIMEOUT,
            };

            let open = self.swarm.network.open(peer, Protocol::CompressedSwarm);
            let open_timeout =
                if source == SwarmSource::Coordinator { OPEN_TIMEOUT * 3 } else { OPEN_TIMEOUT };
            match tokio::time::timeout(open_timeout, open).await.unwrap_or(Err(OpenError::Timeout))
            {
                Ok(stream) => {
                    let stream = IdleTimeoutStream::new(stream, idle_timeout);
                    let additions = self.swarm.local.folder.as_ref().map(ChunkFolder::additions);
                    let puller = ChunkPuller::new(stream, self.target.clone())
                        .reporting_to(additions.cloned())
                        .counting_into(self.planner.received_bytes());
                    self.current = Some((source, puller));
                    return Ok(true);
                }
                Err(error) => {
                    tracing::info!(
                        ?source,
                        %error,
                        "could not reach one of the download sources of a file"
                    );
                    self.report_failure(source, SourceFault::Dead).await?;
                }
            }
        }
        Ok(false)
    }

    async fn finish(self) {
        drop(self.transfer);
        if let Some((_, puller)) = self.current {
            puller.end().await.into_inner().close().await;
        }

        // The coordinator names no host as a source that has ended the conversation without `Done`.
        let last_request = (!self.is_partial).then_some(SwarmRequest::Done);
        self.planner.end(last_request).await;
    }
}

impl ChunkFetcher for SwarmDownload<'_> {
    fn expect(&mut self, pieces: &[ChunkSpan]) {
        self.target.iter().for_each(|target| target.expect(pieces));
    }

    fn transfer(&self) -> Option<&TransferGuard> {
        Some(&self.transfer)
    }

    async fn get(&mut self, ids: &[ChunkId]) -> Result<(), fetch::Error> {
        self.swarm.local.restore(ids).await?;
        self.pull(ids).await
    }
}

fn is_loopback(address: &str) -> bool {
    address.starts_with("/ip4/127.") || address.starts_with("/ip6/::1/")
}

fn classify_failure(failure: &SourceFailure) -> SourceFault {
    match failure {
        SourceFailure::Broken(fetch::Error::WrongChunk { .. }) => SourceFault::Lying,
        SourceFailure::Broken(_) => SourceFault::Dead,
        SourceFailure::Slow => SourceFault::Slow,
        SourceFailure::Missing => SourceFault::Missing,
    }
}
