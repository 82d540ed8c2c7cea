//! Downloads large files of the cluster's storage from the peers that the coordinator names, and
//! serves them to other peers (`lote_types::protocol::swarm`).
//!
//! All tasks of the host that need a file share one download. The download keeps a stream to the
//! coordinator that this host has its session with, and pulls from the first source named there. It
//! switches to the next source if that one times out, disconnects, stalls or sends wrong bytes.
//! Chunks already received are kept.

use crate::transfer::Error;
use crate::transfer::own::failed;
use lote_shared::chunks::arriving::Arriving;
use lote_shared::chunks::borrowed::Target;
use lote_shared::chunks::fetch::{self, Get, bring};
use lote_shared::chunks::swarm::{Leave, Puller, serve_pulls};
use lote_shared::chunks::{ChunkId, ChunkStore, Manifest, Piece, Tree};
use lote_shared::network::rate::Rate;
use lote_shared::network::{
    Incoming, Multiaddr, Network, OpenError, Patient, PeerId, Protocol, Stream,
};
use lote_shared::protocol::data::{self, StreamError};
use lote_shared::turns::Turns;
use lote_types::protocol::swarm::{
    ADDRESSES_MAX, LEAST, Request, Response, SOURCES_MAX, Source, Trouble,
};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::sync::{OwnedMutexGuard, Semaphore, SemaphorePermit};

/// The limit on concurrent downloads, each with a chunk or two in memory. Large files and bundles
/// count separately, so that small files do not wait for large ones.
const DOWNLOADS_MAX: usize = 8;
/// The maximum number of peers that download from this host at once; each keeps a chunk in memory.
const PULLS_MAX: usize = 32;
/// The timeout for a silent source. A source that is itself waiting for data sends keep-alives.
const SILENCE: Duration = Duration::from_millis(800);
/// The timeout for connecting to a source.
const OPEN_WITHIN: Duration = Duration::from_secs(1);
/// The number of chunks to download between two checks whether a progress report to the coordinator
/// is due.
const PART: usize = 32;
/// The number of bytes between two progress reports.
const TELL_EVERY: u64 = 4 * 1024 * 1024;
/// The maximum number of source failures in one download.
const FAILURES_MAX: usize = 64;
/// How long the coordinator has to name sources.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);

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
    pub upload: Rate,
    pub download: Rate,
}

/// This host's side of peer-to-peer file transfers. Clones share their state.
#[derive(Clone)]
pub struct Swarm {
    network: Network,
    cache: ChunkStore,
    /// The chunks in transit, which peers and file writers read as they arrive.
    pub(crate) arriving: Arriving,
    rates: Rates,
    /// The timeout for a silent coordinator, whose disk may be busy.
    idle: Duration,
    room: Arc<Semaphore>,
    room_of_bundles: Arc<Semaphore>,
    downloads: Arc<Turns<ChunkId>>,
}

impl Rates {
    /// Takes the limits in Mbit/s; `None`: unlimited.
    pub fn of_mbit(upload: Option<u64>, download: Option<u64>) -> Rates {
        let rate =
            |mbit: Option<u64>| Rate::new(mbit.map(|mbit| mbit.saturating_mul(1_000_000) / 8));
        Rates { upload: rate(upload), download: rate(download) }
    }
}

impl Swarm {
    pub fn new(network: Network, cache: ChunkStore, rates: Rates, idle: Duration) -> Swarm {
        Swarm {
            network,
            cache,
            arriving: Arriving::default(),
            rates,
            idle,
            room: Arc::new(Semaphore::new(DOWNLOADS_MAX)),
            room_of_bundles: Arc::new(Semaphore::new(DOWNLOADS_MAX)),
            downloads: Arc::default(),
        }
    }

    /// Serves chunks to peers until the network shuts down.
    pub async fn serve(self, mut incoming: Incoming) {
        let room = Arc::new(Semaphore::new(PULLS_MAX));
        while let Some((peer, mut stream)) = incoming.next().await {
            let Ok(place) = Arc::clone(&room).acquire_owned().await else { return };
            let swarm = self.clone();
            tokio::spawn(async move {
                match swarm.answer(&mut stream).await {
                    Ok(()) => stream.close().await,
                    Err(error) => tracing::debug!(
                        %peer,
                        %error,
                        "could not finish sending chunks of a file to another host"
                    ),
                }
                drop(place);
            });
        }
    }

    async fn answer(&self, stream: &mut Stream) -> Result<(), StreamError> {
        let Some(first) = data::receive::<Request>(stream).await? else { return Ok(()) };
        serve_pulls(stream, &self.cache, &self.arriving, &self.rates.upload, || true, first).await
    }

    /// Waits until no other download of this content runs and a download slot is free.
    pub async fn turn(&self, content: ChunkId) -> Result<Turn<'_>, Error> {
        self.turn_in(&self.room, content).await
    }

    /// Like [`Swarm::turn`], for a bundle of small files. Bundles have their own slots, so large
    /// files do not delay them.
    pub async fn turn_of(&self, bundle: &Bundle) -> Result<Turn<'_>, Error> {
        self.turn_in(&self.room_of_bundles, bundle.id).await
    }

    async fn turn_in<'a>(
        &'a self,
        room: &'a Semaphore,
        content: ChunkId,
    ) -> Result<Turn<'a>, Error> {
        let stopped = |_| Error::Broken("the worker stops".into());
        let alone = self.downloads.of(content).lock_owned().await;
        let room = room.acquire().await.map_err(stopped)?;
        Ok(Turn { swarm: self, _alone: alone, _room: room })
    }

    /// Returns the addresses at which peers can reach this host. Loopback is included only if the
    /// host listens nowhere else.
    fn reachable(&self) -> Vec<String> {
        let (near, far): (Vec<String>, Vec<String>) = self
            .network
            .addresses()
            .iter()
            .map(Multiaddr::to_string)
            .partition(|address| is_loopback(address));
        let mut addresses = if far.is_empty() { near } else { far };
        addresses.truncate(ADDRESSES_MAX);
        addresses
    }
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

        for content in contents.filter(|content| (1..LEAST).contains(&content.length)) {
            // A file this small is a single chunk, unless it was composed from parts.
            if content.tree == Tree::Chunk && seen.insert(content.root) {
                hash.update(&content.root.0);
                chunks.push(content.root);
                length += content.length;
            }
        }

        (length >= LEAST).then(|| Bundle {
            id: ChunkId(*hash.finalize().as_bytes()),
            length,
            chunks,
        })
    }

    pub fn is_here(&self, cache: &ChunkStore) -> bool {
        self.chunks.iter().all(|id| cache.contains(*id))
    }
}

/// The exclusive right to download one file or bundle.
pub struct Turn<'a> {
    swarm: &'a Swarm,
    _alone: OwnedMutexGuard<()>,
    _room: SemaphorePermit<'a>,
}

impl Turn<'_> {
    /// Downloads all of the content into the cache, or into a file from which the cache can read
    /// it. False: this coordinator does not support the swarm protocol, and nothing was done.
    pub async fn bring(
        self,
        coordinator: PeerId,
        manifest: &Manifest,
        target: Option<Arc<Target>>,
    ) -> Result<bool, Error> {
        let bring = async |download: &mut Download| {
            download.target = target;
            bring(&self.swarm.cache, manifest, download).await
        };
        self.download(coordinator, (manifest.root, manifest.length), bring).await
    }

    /// As [`Turn::bring`], for the contents of a bundle.
    pub async fn bring_bundle(self, coordinator: PeerId, bundle: &Bundle) -> Result<bool, Error> {
        let bring = async |download: &mut Download| download.get(&bundle.chunks).await;
        self.download(coordinator, (bundle.id, bundle.length), bring).await
    }

    async fn download(
        &self,
        coordinator: PeerId,
        (content, length): (ChunkId, u64),
        bring: impl AsyncFnOnce(&mut Download) -> Result<(), fetch::Error>,
    ) -> Result<bool, Error> {
        let swarm = self.swarm;
        let opened =
            tokio::time::timeout(OPEN_WITHIN * 3, swarm.network.open(coordinator, Protocol::Swarm))
                .await;
        let stream = match opened.unwrap_or(Err(OpenError::Timeout)) {
            Ok(stream) => stream,
            Err(OpenError::NotServed) => return Ok(false),
            Err(error) => return Err(Error::Broken(format!("no plan of a coordinator: {error}"))),
        };

        let expecting = swarm.arriving.transfer();
        let mut download = Download {
            swarm,
            coordinator,
            plan: Some(Patient::new(stream, ANSWER_WITHIN.max(swarm.idle))),
            sources: VecDeque::new(),
            current: None,
            target: None,
            downloaded: DownloadedBytes::default(),
            told: 0,
            failures: 0,
        };

        let addresses = swarm.reachable();
        download.ask(&Request::Want { content, length, have: 0, addresses }).await?;
        bring(&mut download).await.map_err(failed)?;
        drop(expecting);

        let DownloadedBytes { from_workers, from_coordinator } = download.downloaded;
        tracing::debug!(
            target: DOWNLOAD_LOG_TARGET,
            %content,
            from_workers,
            from_coordinator,
            "downloaded a file"
        );
        download.done().await;
        Ok(true)
    }
}

/// The state of one download.
struct Download<'a> {
    swarm: &'a Swarm,
    coordinator: PeerId,
    /// The stream to the coordinator. `None` once it breaks; the download then uses only the
    /// sources that it already knows.
    plan: Option<Patient>,
    /// The sources that have not been tried yet, best first.
    sources: VecDeque<Source>,
    current: Option<(Source, Puller<Patient>)>,
    target: Option<Arc<Target>>,
    downloaded: DownloadedBytes,
    /// The progress last reported to the coordinator.
    told: u64,
    failures: usize,
}

impl Download<'_> {
    /// Asks the coordinator which peers to download from.
    async fn ask(&mut self, request: &Request) -> Result<(), Error> {
        let lost = || Error::Broken("lost the stream to the distribution planner".into());
        let plan = self.plan.as_mut().ok_or_else(lost)?;
        let exchange = async {
            data::send(plan, request).await?;
            plan.flush().await?;
            data::receive::<Response>(plan).await
        };

        let error = match exchange.await {
            Ok(Some(Response::Sources(sources))) => {
                self.sources = sources.into_iter().take(SOURCES_MAX).collect();
                return Ok(());
            }
            Ok(_) => Error::Broken("the coordinator does not say from whom to pull".into()),
            Err(error) => Error::Broken(format!("no plan of a coordinator: {error}")),
        };
        self.plan = None;
        Err(error)
    }

    /// Pulls these chunks, trying the sources in turn.
    async fn pull(&mut self, ids: &[ChunkId]) -> Result<(), fetch::Error> {
        loop {
            // Cached chunks need no source.
            if ids.iter().all(|id| self.swarm.cache.contains(*id)) {
                return Ok(());
            }

            if self.current.is_none() && !self.next_source().await? {
                return Err(fetch::Error::Protocol);
            }
            let Some((source, puller)) = &mut self.current else { continue };

            let swarm = self.swarm;
            let have = match source {
                Source::Host { .. } => &mut self.downloaded.from_workers,
                Source::Coordinator => &mut self.downloaded.from_coordinator,
            };
            let pulled = puller
                .pull(&swarm.cache, &swarm.arriving, &swarm.rates.download, ids, &mut |bytes| {
                    *have += bytes
                })
                .await;
            let why = match pulled {
                Ok(()) => return Ok(()),
                // The local disk failed, so another source would not help.
                Err(Leave::Broken(fetch::Error::Store(error))) => return Err(error.into()),
                Err(why) => why,
            };

            tracing::info!(?source, %why, "a source of a file failed; trying the next one");
            let source = source.clone();
            let trouble = trouble(&why);
            self.current = None;
            self.report(source, trouble).await?;
        }
    }

    async fn report(&mut self, source: Source, why: Trouble) -> Result<(), fetch::Error> {
        self.failures += 1;
        if self.failures > FAILURES_MAX {
            return Err(fetch::Error::Protocol);
        }

        let source = match source {
            Source::Host { peer, .. } => Some(peer),
            Source::Coordinator => None,
        };
        self.tell().await;
        if let Err(error) = self.ask(&Request::Failed { source, why }).await {
            tracing::info!(%error, "could not get new sources for a file; keeping the current ones");
        }
        Ok(())
    }

    /// Opens the first source that can be reached; false if there is none.
    async fn next_source(&mut self) -> Result<bool, fetch::Error> {
        while let Some(source) = self.sources.pop_front() {
            let (peer, silence) = match &source {
                Source::Coordinator => (self.coordinator, self.swarm.idle),
                Source::Host { peer, addresses } => {
                    let Ok(peer) = peer.parse::<PeerId>() else { continue };
                    let known = addresses
                        .iter()
                        .take(ADDRESSES_MAX)
                        .filter_map(|address| address.parse().ok());
                    known.for_each(|address: Multiaddr| {
                        self.swarm.network.add_address(peer, address)
                    });
                    (peer, SILENCE)
                }
            };

            let open = self.swarm.network.open(peer, Protocol::Swarm);
            let within = if source == Source::Coordinator { OPEN_WITHIN * 3 } else { OPEN_WITHIN };
            match tokio::time::timeout(within, open).await.unwrap_or(Err(OpenError::Timeout)) {
                Ok(stream) => {
                    self.current = Some((
                        source,
                        Puller::new(Patient::new(stream, silence), self.target.clone()),
                    ));
                    return Ok(true);
                }
                Err(error) => {
                    tracing::info!(?source, %error, "could not reach a source of a file");
                    self.report(source, Trouble::Dead).await?;
                }
            }
        }
        Ok(false)
    }

    /// Reports progress to the coordinator, if enough has arrived since the last report.
    async fn tell(&mut self) {
        let have = self.downloaded.from_workers + self.downloaded.from_coordinator;
        let Some(plan) = self.plan.as_mut().filter(|_| have >= self.told + TELL_EVERY) else {
            return;
        };

        self.told = have;
        let told = async {
            data::send(plan, &Request::Progress { have }).await?;
            Ok::<_, StreamError>(plan.flush().await?)
        };
        if let Err(error) = told.await {
            tracing::info!(%error, "lost the stream to the distribution planner");
            self.plan = None;
        }
    }

    async fn done(mut self) {
        if let Some((_, puller)) = self.current.take() {
            puller.end().await.into_inner().close().await;
        }

        let Some(mut plan) = self.plan else { return };
        if data::send(&mut plan, &Request::Done).await.is_ok() {
            let _ = plan.flush().await;
            plan.into_inner().close().await;
        }
    }
}

impl Get for Download<'_> {
    fn expect(&mut self, pieces: &[Piece]) {
        self.target.iter().for_each(|target| target.expect(pieces));
    }

    async fn get(&mut self, ids: &[ChunkId]) -> Result<(), fetch::Error> {
        for part in ids.chunks(PART) {
            self.pull(part).await?;
            self.tell().await;
        }
        Ok(())
    }
}

fn is_loopback(address: &str) -> bool {
    address.starts_with("/ip4/127.") || address.starts_with("/ip6/::1/")
}

fn trouble(why: &Leave) -> Trouble {
    match why {
        Leave::Broken(fetch::Error::WrongChunk { .. }) => Trouble::Lying,
        Leave::Broken(_) => Trouble::Dead,
        Leave::Slow => Trouble::Slow,
        Leave::Missing => Trouble::Missing,
    }
}
