//! The steps that start a worker, in the order in which `Worker::open` takes them.
//!
//! What they start runs on the caller's tokio runtime, and so survives a restart of the actors.

use super::Supervisor;
use crate::disk::health::WorkerDisk;
use crate::disk::space::{essential_free_bytes, wanted_free_bytes};
use crate::node_files::log_uploads::LogUploads;
use crate::node_files::reclaim::{ConfirmFn, Reclaimer};
use crate::services::ssh_logins::Logins;
use crate::services::tunnel::{self, TunnelTargets};
use crate::services::{self, Services};
use crate::snapshots::requests::FolderRequests;
use crate::snapshots::{SnapshotStore, cache_limit};
use crate::transfer::chunk_folder::ChunkFolder;
use crate::transfer::cluster_store::ClusterStore;
use crate::transfer::hint_fetcher::HintLimits;
use crate::transfer::http::HttpStore;
use crate::transfer::swarm::HostSwarm;
use crate::users::{TaskUsers, permissions};
use crate::{Error, WorkerConfig};
use lote_shared::chunks::ChunkStore;
use lote_shared::chunks::swarm::PULL_PROTOCOLS;
use lote_shared::disk_monitor::{DiskMonitor, MeasuredSpace};
use lote_shared::network::{DiscoveryMode, Network, NetworkConfig, PeerIdentity, Protocol};
use rustix::fs::Mode;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::task::JoinSet;

/// Creates the data directory if it is missing, and returns its canonical path.
pub fn create_data_dir(path: &Path) -> Result<PathBuf, Error> {
    std::fs::create_dir_all(path).map_err(|source| data_dir_error(path, source))?;
    let canonical = path.canonicalize().map_err(|source| data_dir_error(path, source))?;
    if canonical.to_str().is_none() {
        return Err(Error::Config("the path of the data folder must be valid UTF-8"));
    }
    Ok(canonical)
}

/// Sets the process's umask and the permissions of the data directory to suit the users of tasks.
pub fn set_permissions(config: &WorkerConfig, users: TaskUsers) -> Result<(), Error> {
    if users != TaskUsers::Worker {
        // Task users must be able to read most of a node's files, whatever umask the worker was
        // started with.
        rustix::process::umask(Mode::WGRP | Mode::WOTH);
    }

    // Users who log in over SSH must also be able to traverse the data directory.
    let is_traversable = users != TaskUsers::Worker || config.login_port.is_some();
    permissions::set_host_permissions(&config.data_dir, is_traversable)
        .map_err(|source| data_dir_error(&config.data_dir, source))
}

/// Returns the size of the file system that holds the data directory.
pub fn disk_size_bytes(data_dir: &Path) -> Result<u64, Error> {
    let space = MeasuredSpace::measure_blocking(data_dir)
        .map_err(|source| data_dir_error(data_dir, source))?;
    Ok(space.total_bytes)
}

/// In a local cluster, the coordinator probes the same disk, so the worker writes a probe only
/// after a failure.
pub(crate) fn monitor_disk(data_dir: &Path, is_local_cluster: bool) -> Result<WorkerDisk, Error> {
    let monitor =
        DiskMonitor::start(data_dir).map_err(|source| data_dir_error(data_dir, source))?;
    monitor.set_idle(is_local_cluster);
    Ok(WorkerDisk { monitor })
}

/// Returns the configured identity, or else that of the data directory, which the first start
/// creates.
pub fn load_identity(config: &WorkerConfig) -> Result<PeerIdentity, Error> {
    match &config.identity {
        Some(identity) => Ok(identity.clone()),
        None => Ok(PeerIdentity::load_or_create(&config.data_dir.join("identity"))?),
    }
}

pub async fn start_network(
    config: &WorkerConfig,
    identity: PeerIdentity,
) -> Result<Network, Error> {
    let network_config = NetworkConfig {
        discover: config.discover,
        discovery_mode: DiscoveryMode::Worker,
        ..NetworkConfig::new(identity, config.listen.clone())
    };
    let network = Network::start(network_config).await?;

    for (peer, name) in &config.coordinator_names {
        network.set_host_name(*peer, name.clone());
    }
    Ok(network)
}

/// Opens the chunk cache, serves it to other workers, and returns the client of the cluster's
/// storage that fills it.
pub fn start_store(config: &WorkerConfig, network: &Network) -> Result<ClusterStore, Error> {
    let cache = ChunkStore::open(&config.data_dir.join("chunks"))?;
    let idle_timeout = config.transfers.idle;

    let open_folder = |folder| ChunkFolder::open(folder, cache.clone()).map_err(Error::Thread);
    let chunk_folder = config.chunk_folder.clone().map(open_folder).transpose()?;

    let swarm = HostSwarm::new(network.clone(), cache.clone(), config.rates.clone(), idle_timeout)
        .with_chunk_folder(chunk_folder);
    for protocol in PULL_PROTOCOLS {
        tokio::spawn(swarm.clone().serve(network.accept(protocol)?));
    }

    let http = HttpStore::new(config.transfers)?;
    let store = ClusterStore::new(network.clone(), cache, http, idle_timeout, swarm);
    if config.gateway.is_some() {
        store.prefer_leader();
    }
    Ok(store)
}

/// Returns the part that frees disk space, and lets it find the tasks that have ended earlier.
pub(crate) fn start_reclaimer(
    config: &WorkerConfig,
    store: &ClusterStore,
    disk: WorkerDisk,
    disk_bytes: u64,
) -> Arc<Reclaimer> {
    let asked_store = store.clone();
    let confirm: ConfirmFn = Box::new(move |copy| {
        let store = asked_store.clone();
        Box::pin(async move { store.confirm(&copy).await })
    });

    let data_dir = config.data_dir.clone();
    let wanted_bytes = wanted_free_bytes(disk_bytes, config.reserved_disk_bytes);
    let essential_bytes = essential_free_bytes(disk_bytes, config.reserved_disk_bytes);
    let cache = store.cache().clone();
    let reclaimer = Reclaimer::new(disk, wanted_bytes, essential_bytes, cache, confirm);

    let tasks = Arc::clone(&reclaimer.tasks);
    tokio::task::spawn_blocking(move || tasks.load(&data_dir));
    Arc::new(reclaimer)
}

pub(crate) fn hint_limits(config: &WorkerConfig, cache_bytes: u64, disk_bytes: u64) -> HintLimits {
    let wanted_free_bytes = wanted_free_bytes(disk_bytes, config.reserved_disk_bytes);
    HintLimits { cache_bytes, wanted_free_bytes }
}

/// Starts the background tasks that limit the size of the chunk cache and store unsent results.
/// Dropping the set aborts them.
pub fn start_sweeper(
    store: &ClusterStore,
    snapshots: &Arc<SnapshotStore>,
    cache_bytes: u64,
) -> JoinSet<()> {
    let mut sweeper = JoinSet::new();
    sweeper.spawn(cache_limit::maintain(store.cache().clone(), Arc::clone(snapshots), cache_bytes));
    sweeper.spawn(Arc::clone(snapshots).keep_storing_unsent());
    sweeper
}

/// Answers the requests of coordinators about nodes and users' folders, until the network shuts
/// down.
pub fn serve_node_requests(supervisor: &Supervisor, users: TaskUsers) -> Result<(), Error> {
    let Supervisor { config, network, roots, store, folders, .. } = supervisor;

    let nodes_dir = config.data_dir.join("nodes");
    let services = Services {
        roots: roots.clone(),
        logs: LogUploads { sink: Arc::new(store.clone()), retries: config.retries },
        logins: config.login_port.map(|_| Logins::new(network.peer().to_string(), nodes_dir)),
        machine: config.shares.clone(),
        folders: Arc::new(FolderRequests {
            folders: Arc::clone(folders),
            task_users: users,
            serves_root: config.serves_root,
            people: Default::default(),
        }),
        keeper: config.data_dir.join("keeper"),
    };

    tokio::spawn(services::serve(network.accept(Protocol::Files)?, services));
    Ok(())
}

/// Accepts the tunnels of coordinators to running tasks, until the network shuts down.
pub fn serve_tunnels(supervisor: &Supervisor) -> Result<(), Error> {
    let targets = TunnelTargets {
        roots: supervisor.roots.clone(),
        terminals: supervisor.terminals.clone(),
        keeper: supervisor.config.data_dir.join("keeper"),
        machine: supervisor.config.shares.clone(),
    };
    tokio::spawn(tunnel::serve(supervisor.network.accept(Protocol::Tunnel)?, targets));
    Ok(())
}

fn data_dir_error(path: &Path, source: io::Error) -> Error {
    Error::DataDir { path: path.to_owned(), source }
}
