//! [`DownloadSource`] and [`UploadSink`] for the cluster's own storage: chunks over libp2p
//! instead of HTTP.
//!
//! The leader marks the URLs of the cluster's files ([`own_url`]). An unmarked URL is the cluster's
//! if it lies below an endpoint that a coordinator has named in its `Welcome` message. Such a URL is
//! resolved, with its signature, at the coordinator that sent the last `Welcome`, or at any
//! reachable one. The blob's chunks go into the host's shared cache, from which the file is
//! written, so later fetches transfer only missing chunks. Outputs stream from their files, and
//! only chunks that the coordinator lacks are sent before the blob is committed. All other URLs use
//! HTTP. The cluster's URLs never fall back to HTTP: an unreachable coordinator or a broken stream
//! is a transient fault, after which an attempt tries again (`tracking`). Uploads wait for the
//! worker's first `Welcome`.
//!
//! Small files bypass the cache, and take one round trip on a stream that is kept for the next one
//! (`small_inputs`, `small_outputs`). Several of them share that round trip.
//!
//! The data of a large blob travels to and from the coordinators that its name ranks first
//! (`coordinator_order`).
//!
//! An upload to the cluster's storage names its attempt, and is refused if the attempt is outdated
//! (fenced). So it never overwrites the next attempt's output. Other URLs have no such protection.
//!
//! The cache survives crashes, but nothing depends on it: a torn or missing chunk is noticed and
//! fetched again.

mod chunk_stream;
mod coordinator_order;
mod endpoints;
mod hinted;
mod observed;
mod outputs;
mod reader;
mod results;
mod small_inputs;
mod small_outputs;
mod streams;
mod tracking;

pub use endpoints::StorageEndpoints;
pub(crate) use observed::Confirmation;
pub(crate) use reader::RunningDownload;
pub(crate) use results::send_content;
pub(crate) use small_inputs::SmallInput;
pub(crate) use tracking::TransferTracker;

use self::coordinator_order::CoordinatorOrder;
use self::endpoints::StorageRoute;
use self::outputs::Output;
use self::small_inputs::RecentInputs;
use self::small_outputs::OutputBatches;
use self::streams::Exchange;
use self::tracking::{FailedTry, TrackedTransfer};
use super::cluster_copy::TransferObserver;
use super::content_part::{ContentPart, LocalChunks};
use super::http::HttpStore;
use super::task_downloads::TaskDownloads;
use super::write_from_cache::{self, ChunksPending, Destination, write_file};
use super::{ContainerListPage, DownloadSource, Error, FileToFetch, ListedBlob, UploadSink};
use crate::spans::spawn_blocking;
use crate::transfer::cache;
use crate::transfer::swarm::{Bundle, DownloadPermit, HoldingCoordinator, HostSwarm};
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use lote_shared::chunks::fetch::{self, ChunkFetcher, DataClient};
use lote_shared::chunks::in_flight::InFlightChunks;
use lote_shared::chunks::read_from_task_files::TargetFile;
use lote_shared::chunks::{self, ChunkId, ChunkStore, Manifest};
use lote_shared::clock::monotonic_ms;
use lote_shared::network::{IdleTimeoutStream, Network, PeerId, Protocol, StreamPool};
use lote_shared::protocol_io::data::{self, DataStreamError, LIST_MAX};
use lote_shared::protocol_io::own_url;
use lote_types::model::Producer;
use lote_types::protocol::swarm::SWARM_BYTES_MIN;
use parking_lot::Mutex;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// The maximum number of concurrent streams, half of a peer's limit; each holds a few chunks in
/// memory.
const STREAMS_MAX: usize = 8;
/// Up to this many small files are read as they are resolved, because they cannot fill a bundle.
const UNBUNDLED_FILES_MAX: usize = ((SWARM_BYTES_MIN - 1) / data::SMALL_FILE_BYTES_MAX) as usize;

/// A client of the cluster's own storage that uses HTTP for all other URLs. Cheap to clone.
#[derive(Clone)]
pub struct ClusterStore {
    network: Network,
    endpoints: StorageEndpoints,
    cache: ChunkStore,
    http: HttpStore,
    /// The timeout for a coordinator that sends nothing.
    idle_timeout: Duration,
    permits: Arc<Semaphore>,
    query_streams: StreamPool,
    batch_streams: StreamPool,
    recent_inputs: RecentInputs,
    output_batches: OutputBatches,
    /// See [`ClusterStore::wait_for_fuller_batches`].
    waits_for_batches: bool,
    swarm: HostSwarm,
    order: Arc<Mutex<CoordinatorOrder>>,
    task_downloads: TaskDownloads,
    /// Set in the clone that one attempt uses.
    observer: Option<Arc<dyn TransferObserver>>,
}

type StorageClient = DataClient<IdleTimeoutStream>;

/// Fetches from a coordinator the chunks that this host does not have.
struct CoordinatorChunks<'a> {
    client: &'a mut StorageClient,
    local: &'a LocalChunks,
}

impl ChunkFetcher for CoordinatorChunks<'_> {
    async fn get(&mut self, ids: &[ChunkId]) -> Result<(), fetch::Error> {
        self.local.restore(ids).await?;
        self.client.fetch_chunks(&self.local.cache, ids).await?;
        self.local.keep(ids);
        Ok(())
    }
}

impl ClusterStore {
    pub fn new(
        network: Network,
        cache: ChunkStore,
        http: HttpStore,
        idle_timeout: Duration,
        swarm: HostSwarm,
    ) -> ClusterStore {
        let permits = Arc::new(Semaphore::new(STREAMS_MAX));
        ClusterStore {
            network,
            endpoints: StorageEndpoints::default(),
            cache,
            http,
            idle_timeout,
            permits,
            query_streams: StreamPool::for_small_files(Protocol::ReusableData),
            batch_streams: StreamPool::for_small_files(Protocol::Commit),
            recent_inputs: RecentInputs::default(),
            output_batches: OutputBatches::default(),
            waits_for_batches: false,
            swarm,
            order: Arc::default(),
            task_downloads: TaskDownloads::default(),
            observer: None,
        }
    }

    /// Sends large blobs through the leader too, for a worker that has only one way to the cluster.
    pub(crate) fn prefer_leader(&self) {
        self.order.lock().prefers_leader = true;
    }

    /// The coordinators in the order in which they are asked for the data of a blob.
    fn places(&self, peers: &[PeerId], blob: &str, length: u64) -> Vec<PeerId> {
        let mut peers = peers.to_vec();
        self.order.lock().sort_for_blob(monotonic_ms(), &mut peers, blob, length);
        peers
    }

    fn note_unreachable(&self, peer: PeerId) {
        self.order.lock().note_unreachable(monotonic_ms(), peer);
    }

    fn note_busy(&self, peer: PeerId) {
        self.order.lock().note_busy(monotonic_ms(), peer);
    }

    pub fn home(&self) -> StorageEndpoints {
        self.endpoints.clone()
    }

    pub fn cache(&self) -> &ChunkStore {
        &self.cache
    }

    /// Fetches a part of `content` into the cache: from the chunk folder, else from the swarm, else
    /// from a coordinator. The caller must prevent eviction with `ChunkStore::hold`.
    pub(crate) async fn fetch_part(
        &self,
        content: Manifest,
        part: &ContentPart,
    ) -> Result<(), Error> {
        let mut local = self.swarm.local.clone();
        if part.fetch(&self.cache, &content, &mut local).await.is_ok() {
            return Ok(());
        }

        let _download = self.task_downloads.begin();
        let peers = self.endpoints.peers();
        if let Some(coordinator) = peers.first().filter(|_| content.length >= SWARM_BYTES_MIN) {
            match self.swarm.fetch_part(*coordinator, &content, part).await {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(error) => tracing::info!(
                    %error,
                    "could not download a whole folder from other hosts; fetching the rest from a \
                     coordinator"
                ),
            }
        }

        let fetch = async |client: &mut StorageClient| {
            self.fetch_over(client, &content, part).await.map_err(convert_error)
        };
        self.with_client(Exchange::Download, &peers, fetch).await
    }

    /// Fetches a part of `content` into the cache, over a stream to a coordinator.
    async fn fetch_over(
        &self,
        client: &mut StorageClient,
        content: &Manifest,
        part: &ContentPart,
    ) -> Result<(), fetch::Error> {
        let mut fetcher = CoordinatorChunks { client, local: &self.swarm.local };
        part.fetch(&self.cache, content, &mut fetcher).await
    }

    /// Resolves the URL of one of `count` files that are fetched together.
    async fn resolve(&self, peers: &[PeerId], url: &str, count: usize) -> Result<Manifest, Error> {
        let resolve = async |client: &mut StorageClient| {
            if count <= UNBUNDLED_FILES_MAX {
                self.recent_inputs.resolve(client, url).await
            } else {
                client.resolve(url).await.map_err(convert_error).map(|blob| blob.manifest)
            }
        };
        self.with_client(Exchange::Query, peers, resolve).await
    }

    /// Returns `None` for a file outside the cluster.
    pub(crate) async fn manifest_of(&self, file: &FileToFetch) -> Result<Option<Manifest>, Error> {
        match (file.content, self.endpoints.route(&file.url)) {
            (None, Some(route)) => {
                let resolve =
                    || async { Ok(self.resolve(&self.endpoints.peers(), &route.url, 1).await?) };
                self.track().persist_download(&route.blob, resolve).await.map(Some)
            }
            (known, _) => Ok(known),
        }
    }

    /// Resolves the files and prefetches the small ones. Small files that many hosts may need come
    /// as one bundle from the peer that the coordinator names, as a large file does.
    async fn gather_files(&self, mut files: Vec<FileToFetch>) -> Vec<FileToFetch> {
        let count = files.len();
        let routes: Vec<_> = files.iter().map(|file| self.endpoints.route(&file.url)).collect();

        // Check read access, since a signature may allow only listing. One check is enough: the
        // signature covers all listed blobs.
        let listed =
            files.iter().zip(&routes).find_map(|(file, route)| file.content.and(route.as_ref()));
        if let Some(StorageRoute { peers, url, .. }) = listed
            && !self.recent_inputs.take_read_proof(url)
            && let Err(error) = self.resolve(peers, url, count).await
        {
            tracing::debug!(
                %error,
                "could not look up a file from a container's listing; \
                 looking up each file separately"
            );
            files.iter_mut().for_each(|file| file.content = None);
            return files;
        }

        let unresolved =
            files.iter().zip(&routes).enumerate().filter_map(|(index, (file, route))| {
                let StorageRoute { peers, url, .. } =
                    route.as_ref().filter(|_| file.content.is_none())?;
                Some(async move { (index, self.resolve(peers, url, count).await.ok()) })
            });
        // A single file is resolved later, by its fetch.
        let resolved: Vec<_> = match count {
            0 | 1 => Vec::new(),
            _ => stream::iter(unresolved.collect::<Vec<_>>()).buffered(STREAMS_MAX).collect().await,
        };
        for (index, content) in resolved {
            files[index].content = content;
        }

        let small = files.iter().zip(&routes).filter(|(_, route)| route.is_some());
        let bundle = Bundle::of(small.filter_map(|(file, _)| file.content.as_ref()));
        let peers = routes.iter().flatten().next().map(|route| route.peers.as_slice());
        if let (Some(bundle), Some([coordinator, ..])) = (bundle, peers)
            && !bundle.is_here(&self.cache)
        {
            let _download = self.task_downloads.begin();
            let fetched = match self.swarm.acquire_bundle_permit(&bundle).await {
                Ok(permit) => permit.fetch_bundle(*coordinator, &bundle).await,
                Err(error) => Err(error),
            };
            if let Err(error) = fetched {
                tracing::info!(
                    %error,
                    "could not download all files from other hosts; fetching the rest from a \
                     coordinator"
                );
            }
        }

        files
    }

    async fn fetch_anywhere(
        &self,
        file: &FileToFetch,
        target: &Path,
        mode: u32,
    ) -> Result<u64, Error> {
        let Some(route) = self.endpoints.route(&file.url) else {
            let _download = self.task_downloads.begin();
            return self.http.fetch(file, target, mode).await;
        };

        let transfer = self.track();
        let fetch = || self.try_fetch(&transfer, &route, file.content, target, mode);
        transfer.persist_download(&route.blob, fetch).await
    }

    async fn try_fetch(
        &self,
        transfer: &TrackedTransfer<'_>,
        route: &StorageRoute,
        content: Option<Manifest>,
        target: &Path,
        mode: u32,
    ) -> Result<u64, FailedTry> {
        let route = self.endpoints.renew(route);
        let manifest = match content {
            Some(manifest) => manifest,
            None => self.resolve(&route.peers, &route.url, 1).await?,
        };

        // This guard prevents eviction of the chunks from the cache until the file is written.
        let _hold = self.cache.hold();
        let is_large = manifest.length >= SWARM_BYTES_MIN;
        let is_missing = is_large && !self.touch_cached(manifest).await;
        let _download = is_missing.then(|| self.task_downloads.begin());

        // A missing file is written twice: into the task's folder, and into the cache.
        let copies = if is_missing { 2 } else { 1 };
        self.make_room(manifest.length.saturating_mul(copies)).await;
        let is_written =
            is_large && !is_missing && self.reuse_cached(&route, manifest, target, mode).await?;
        if !is_written && let Err(failed) = self.fetch_blob(&route, manifest, target, mode).await {
            let cache = self.cache.clone();
            let counted = spawn_blocking(move || cache::count_chunks(&cache, &manifest)).await;
            transfer.on_offset(None, counted.map_err(Error::from)?);
            return Err(failed);
        }
        self.note_input(&route, manifest, target).await;
        Ok(manifest.length)
    }

    /// Writes a large file from the cache without asking the leader for sources, because during an
    /// upload each round trip waits behind its data. Returns false if a chunk is gone or damaged.
    async fn reuse_cached(
        &self,
        route: &StorageRoute,
        manifest: Manifest,
        target: &Path,
        mode: u32,
    ) -> Result<bool, Error> {
        match self.write_cached_file(manifest, target, mode, false).await {
            Ok(true) => {}
            Err(error @ (Error::Create(_) | Error::Write(_))) => return Err(error),
            Ok(false) | Err(_) => return Ok(false),
        }

        // A new leader does not know that this host has the file.
        if let Some(&leader) = route.peers.first() {
            let swarm = self.swarm.clone();
            tokio::spawn(async move {
                if let Ok(_permit) = swarm.acquire_permit(manifest.root).await {
                    swarm.announce(leader, &manifest).await;
                }
            });
        }
        Ok(true)
    }

    async fn fetch_blob(
        &self,
        route: &StorageRoute,
        manifest: Manifest,
        target: &Path,
        mode: u32,
    ) -> Result<(), FailedTry> {
        if let Some(bytes) = self.recent_inputs.bytes_of(&manifest) {
            let target = target.to_owned();
            let write = move || SmallInput { manifest, bytes }.write_to(&target, mode);
            return Ok(spawn_blocking(write).await.map_err(Error::from)??);
        }

        // A large file comes from the peer that the coordinator names.
        if manifest.length >= SWARM_BYTES_MIN
            && self.fetch_from_swarm(route, &manifest, target, mode).await?
        {
            return Ok(());
        }

        if !self.write_cached_file(manifest, target, mode, false).await? {
            // Fetch the rest from a coordinator: the file is too short for the swarm, peers did not
            // deliver every chunk, or the cache evicted a chunk.
            self.fetch_from_coordinator(&route.peers, &manifest).await?;
            self.write_cached_file(manifest, target, mode, true).await?;
        }

        Ok(())
    }

    async fn fetch_from_coordinator(
        &self,
        peers: &[PeerId],
        manifest: &Manifest,
    ) -> Result<(), FailedTry> {
        let mut is_lost = false;
        let fetch = async |client: &mut StorageClient| {
            let fetched = self.fetch_over(client, manifest, &ContentPart::Whole).await;
            is_lost = matches!(fetched, Err(fetch::Error::Refused(data::Error::Missing(_))));
            fetched.map_err(convert_error)
        };
        let is_short = manifest.length < SWARM_BYTES_MIN;
        let kind = if is_short { Exchange::Query } else { Exchange::Download };
        let fetched = self.with_client(kind, peers, fetch).await;

        // Waiting does not bring back a chunk that no coordinator has.
        fetched.map_err(if is_lost { FailedTry::of_user } else { FailedTry::from })
    }

    /// Writes a file from the cache in one blocking call, as there may be thousands of small files.
    /// A missing chunk gives false, or an error if `is_required` is set.
    async fn write_cached_file(
        &self,
        manifest: Manifest,
        target: &Path,
        mode: u32,
        is_required: bool,
    ) -> Result<bool, Error> {
        let cache = self.cache.clone();
        let target = target.to_owned();
        let write = move || {
            if !cache::touch(&cache, &manifest) && !is_required {
                return Ok(false);
            }
            let file = write_from_cache::create(&target, mode)?;
            write_file(
                &cache,
                &InFlightChunks::default(),
                &manifest,
                Destination { file, direct: None },
                &ChunksPending::finished(),
            )
            .map(|()| true)
        };
        spawn_blocking(write).await?
    }

    /// Downloads from peers, and writes the file as chunks arrive. Returns false if any chunk did
    /// not arrive.
    async fn fetch_from_swarm(
        &self,
        route: &StorageRoute,
        manifest: &Manifest,
        target: &Path,
        mode: u32,
    ) -> Result<bool, Error> {
        // Writing occupies a thread for the whole download, so wait for a download slot first.
        let permit = self.swarm.acquire_permit(manifest.root).await?;
        let path = target.to_owned();
        let file = spawn_blocking(move || write_from_cache::create(&path, mode)).await??;

        let pending = ChunksPending::new();
        let cache = self.cache.clone();
        let in_flight = self.swarm.in_flight.clone();
        let content = *manifest;
        let pending_reader = pending.reader();
        let target = write_from_cache::direct_target(target, &file, manifest);
        let direct = target.clone();
        let writer = tokio::task::spawn_blocking(move || {
            let destination = Destination { file, direct: direct.as_deref() };
            write_file(&cache, &in_flight, &content, destination, &pending_reader)
        });

        let fetched = self.pull_blob(permit, &route.peers, &route.blob, manifest, target).await;
        if let Err(error) = &fetched {
            tracing::info!(
                %error,
                "could not download a whole file from other hosts; fetching the rest from a \
                 coordinator"
            );
        }
        if matches!(fetched, Ok(true)) {
            let cache = self.cache.clone();
            let manifest = *manifest;
            spawn_blocking(move || cache::touch(&cache, &manifest)).await?;
        }

        drop(pending);
        match writer.await.map_err(Error::from).flatten() {
            Ok(()) => Ok(true),
            // The task's disk failed, so another source would not help.
            Err(error @ Error::Write(_)) => Err(error),
            Err(error) => {
                tracing::debug!(
                    %error,
                    "could not write a task's file during its download; \
                     writing it again from the cache"
                );
                Ok(false)
            }
        }
    }

    /// Downloads a blob from the sources that the leader, which is the first of `peers`, names.
    /// Returns false if it has not planned the download.
    async fn pull_blob(
        &self,
        permit: DownloadPermit<'_>,
        peers: &[PeerId],
        blob: &str,
        manifest: &Manifest,
        target: Option<Arc<TargetFile>>,
    ) -> Result<bool, Error> {
        let Some(coordinator) = peers.first() else { return Ok(false) };

        let places = self.places(peers, blob, manifest.length);
        let on_failure = |peer| self.note_unreachable(peer);
        let holder = places.first().filter(|holder| *holder != coordinator);
        let holder = holder.map(|peer| HoldingCoordinator { peer: *peer, on_failure: &on_failure });
        permit.fetch_with_holder(*coordinator, holder, manifest, target).await
    }

    async fn list_blobs(
        &self,
        peers: &[PeerId],
        url: &str,
        prefix: &str,
        marker: Option<&str>,
    ) -> Result<ContainerListPage, Error> {
        let may_name_file = marker.is_none() && !prefix.is_empty() && !prefix.ends_with('/');
        let file_url = if may_name_file { self.blob_url(url, prefix).ok() } else { None };
        let marker = marker.unwrap_or_default();

        let list = async |client: &mut StorageClient| match &file_url {
            Some(file_url) => self.recent_inputs.list(client, url, prefix, file_url).await,
            None => client.list(url, prefix, marker, LIST_MAX).await.map_err(convert_error),
        };
        let (blobs, next) = self.with_client(Exchange::Query, peers, list).await?;

        let to_listed_blob = |(name, blob): (String, data::ResolvedBlob)| ListedBlob {
            name,
            length: blob.manifest.length,
            content: Some(blob.manifest).filter(Manifest::is_plausible),
        };
        Ok(ContainerListPage { blobs: blobs.into_iter().map(to_listed_blob).collect(), next })
    }
}

impl DownloadSource for ClusterStore {
    fn gather(&self, files: Vec<FileToFetch>) -> BoxFuture<'_, Vec<FileToFetch>> {
        Box::pin(self.gather_files(files))
    }

    fn find_manifest<'a>(&'a self, url: &'a str) -> BoxFuture<'a, Result<Option<Manifest>, Error>> {
        Box::pin(async move { self.manifest_of(&FileToFetch::at(url)).await })
    }

    fn fetch<'a>(
        &'a self,
        file: &'a FileToFetch,
        target: &'a Path,
        mode: u32,
    ) -> BoxFuture<'a, Result<u64, Error>> {
        Box::pin(async move {
            let fetched = self.fetch_anywhere(file, target, mode).await;
            let is_full = matches!(
                &fetched,
                Err(Error::Create(error) | Error::Write(error))
                    if error.kind() == io::ErrorKind::StorageFull
            );
            if is_full && self.free_disk().await {
                return self.fetch_anywhere(file, target, mode).await;
            }
            fetched
        })
    }

    fn free_disk(&self) -> BoxFuture<'_, bool> {
        Box::pin(self.make_room(u64::MAX))
    }

    fn list<'a>(
        &'a self,
        container: &'a str,
        prefix: &'a str,
        marker: Option<&'a str>,
    ) -> BoxFuture<'a, Result<ContainerListPage, Error>> {
        match self.endpoints.route(container) {
            Some(StorageRoute { url, blob, .. }) => Box::pin(async move {
                let list = || async {
                    Ok(self.list_blobs(&self.endpoints.peers(), &url, prefix, marker).await?)
                };
                self.track().persist_download(&blob, list).await
            }),
            None => self.http.list(container, prefix, marker),
        }
    }

    fn blob_url(&self, container: &str, name: &str) -> Result<String, Error> {
        let mut url = self.http.blob_url(container, name)?;
        if own_url::is_marked(container) {
            own_url::mark(&mut url);
        }
        Ok(url)
    }
}

impl UploadSink for ClusterStore {
    fn upload<'a>(
        &'a self,
        container: &'a str,
        name: &'a str,
        file: Arc<std::fs::File>,
        headers: &'a [(String, String)],
        producer: Option<Producer>,
    ) -> BoxFuture<'a, Result<u64, Error>> {
        Box::pin(async move {
            let transfer = self.track();
            let output = Output { container, name, file, headers, producer };
            transfer.persist(name, || self.try_upload(&transfer, &output)).await
        })
    }
}

/// Maps a fetch error to its HTTP equivalent, so that both transports give the same failure codes.
pub(crate) fn convert_error(error: fetch::Error) -> Error {
    match error {
        fetch::Error::Refused(refusal) => match refusal {
            data::Error::ContainerNotFound | data::Error::BlobNotFound => Error::NotFound,
            data::Error::Denied(reason) => Error::Denied(403, reason),
            data::Error::NotOwnResult => Error::Conflict(409),
            data::Error::Invalid(_) => Error::Status(400),
            data::Error::Busy(reason) => {
                Error::Away(format!("the cluster's storage is busy: {reason}"))
            }
            data::Error::Failed(_) => Error::Status(500),
            data::Error::NotOurs | data::Error::Fenced => Error::Refused(refusal.to_string()),
            data::Error::Missing(_) => Error::Broken(refusal.to_string()),
        },
        fetch::Error::Stream(DataStreamError::Io(error))
            if error.kind() == io::ErrorKind::TimedOut =>
        {
            Error::TimedOut
        }
        // The next try fetches the chunk again.
        fetch::Error::Store(error) if error.lacking_chunk().is_some() => {
            Error::Broken(error.to_string())
        }
        fetch::Error::Store(chunks::Error::Io { source, .. }) => Error::Write(source),
        error => Error::Broken(error.to_string()),
    }
}
