//! The worker: runs tasks on a machine for a cluster.
//!
//! ```text
//!  leader ◄─ session ─► Host ─► NodeActor ─► AttemptActor ─► keeper ─► process
//!                                (NodeMachine) (AttemptMachine)
//! ```
//!
//! Each module uses only those below it in this list:
//!
//! * [`host`]: connects the keeper, the nodes and the session, and restarts them after a failure.
//! * [`services`]: answers the requests of coordinators and of this machine's users.
//! * [`node`]: a pool's share of this machine, with its slots, start task and directories.
//! * [`attempt`]: one run of a task, from its directory to its report.
//! * `context`: the state that the actors of nodes and attempts share.
//! * [`hooks`]: the operator's health check, prolog and epilog.
//! * [`session`]: finds the leader, and exchanges messages with it.
//! * [`files`]: reads and archives the files that tasks have left on a node.
//! * [`folders`]: runs tasks in a snapshot of their folder, and stores their changes.
//! * [`transfer`]: downloads and uploads files, and shares their chunks with other workers.
//! * [`terminals`]: the terminals of `lote shell`.
//! * [`machine`]: cores, memory and GPUs, the clocks, and the network address.
//! * [`users`]: the users that tasks run as, and the ownership of files.
//! * [`disk`]: the layout and the free space of the data folder.

pub mod attempt;
mod context;
pub mod disk;
pub mod hooks;
pub mod host;
pub mod machine;
pub mod node;
pub mod node_files;
mod released_paths;
pub mod services;
pub mod session;
#[cfg(test)]
#[path = "../keeper/src/small_disk.rs"]
mod small_disk;
pub mod snapshots;
pub mod terminals;
pub mod transfer;
pub mod users;

pub use session::Coordinator;

use futures::future::BoxFuture;
use host::{Control, Supervisor};
use lote_shared::chunks::{self, ChunkStore};
use lote_shared::network::{self, Multiaddr, Network, PeerId, PeerIdentity, Protocol};
use lote_shared::voucher::SOCKETS_FOLDER;
use lote_types::model::{
    CONTAINERS_LABEL, HostCapacity, Machine, PortRange, USER_LABEL, USERS_LABEL,
};
use lote_types::protocol::files::LOGINS_LABEL;
use lote_types::protocol::host::{PROTOCOL, PROTOCOL_LABEL};
use node_files::ServedNodes;
use node_files::log_uploads::LogUploads;
use rustix::fs::Mode;
use services::Services;
use services::identity_socket::IdentitySocket;
use services::logins::Logins;
use services::tunnel::TunnelTargets;
use session::coordinators::KnownCoordinators;
use snapshots::SnapshotStore;
use snapshots::requests::FolderRequests;
use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use terminals::Terminals;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use transfer::Retries;
use transfer::cluster_store::ClusterStore;
use transfer::http::{HttpLimits, HttpStore};
use transfer::swarm::{HostSwarm, Rates};
use users::TaskUsers;

#[doc(hidden)]
pub use crate::released_paths::root::*;

/// The cap, in bytes, on the default disk reserve. The default is a tenth of the disk, which would
/// be too much on a large shared disk.
pub const RESERVED_DISK_MAX: u64 = 4 << 30;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Config(&'static str),
    #[error("{0}")]
    Users(String),
    #[error("the data directory `{}` cannot be used: {source}", path.display())]
    DataDir { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Identity(#[from] network::identity::Error),
    #[error(transparent)]
    Network(#[from] network::Error),
    #[error("the HTTP client cannot be made: {0}")]
    Http(#[from] transfer::Error),
    #[error("the cache of chunks cannot be opened: {0}")]
    Cache(#[from] chunks::Error),
    #[error("the worker's thread cannot be started: {0}")]
    Thread(io::Error),
}

/// A worker's settings; start from [`WorkerConfig::new`].
#[derive(Clone)]
pub struct WorkerConfig {
    /// The directory for the host's identity, the keeper, the nodes and the chunk cache.
    pub data_dir: PathBuf,
    /// The host's display name.
    pub name: String,
    /// The coordinators to try in turn until one accepts this host. Coordinators saved in the data
    /// directory are tried too.
    pub coordinators: Vec<Coordinator>,
    pub capacity: HostCapacity,
    /// The program and first arguments that start the keeper; `--dir <data dir>/keeper` is
    /// appended.
    pub keeper_command: Vec<OsString>,
    /// The network address at which this host's tasks can be reached; shown as the address of its
    /// nodes.
    pub address: machine::address::AnnouncedAddress,
    /// The ports at which the other machines of a job reach this one.
    pub step_ports: PortRange,
    /// Where to listen for peers; empty = only dial.
    pub listen: Vec<Multiaddr>,
    /// The machine's resources, for tasks that request more than slots (such as cores or memory).
    /// Shared by all workers in one process.
    pub shares: machine::MachineResources,
    /// Whether coordinators are looked for on the local network.
    pub discover: bool,
    /// The host's network identity; if `None`, it is stored in `<data dir>/identity`.
    pub identity: Option<PeerIdentity>,
    /// Identifies this machine; see [`lote_shared::machine`].
    pub machine: String,
    /// The time between SIGTERM and SIGKILL when a task is ended.
    pub grace: Duration,
    /// The grace period for jobs from Slurm's commands.
    pub slurm_grace_ms: u64,
    pub transfers: HttpLimits,
    /// Rate limits for large transfers to and from other machines.
    pub rates: Rates,
    pub retries: Retries,
    /// `USER` and `LOGNAME` of tasks that run as the worker's user.
    pub user: String,
    /// The users that tasks may run as; `None`: their own users if the worker is root, else the
    /// worker's user.
    pub task_users: Option<TaskUsers>,
    /// Whether tasks that the local root user submits with `--here` run as root. Set it only for
    /// `lote up`: elsewhere the owner of the cluster's account may not be root on this machine.
    pub serves_root: bool,
    /// The port of the machine's SSH server, if users may log in to nodes.
    pub login_port: Option<u16>,
    /// The free disk space below which nodes take no tasks
    /// (`AZ_BATCH_TASK_RESERVED_EPHEMERAL_DISK_SPACE_BYTES`). 0 = a tenth of the disk, at most
    /// [`RESERVED_DISK_MAX`].
    pub reserved_disk_bytes: u64,
    /// The maximum size of the chunk cache; `None` = [`transfer::cache::default_size`].
    pub cache_bytes: Option<u64>,
    /// The directory to which task logs are copied before their task or node is deleted; see
    /// [`kept_logs`].
    pub kept_logs: Option<PathBuf>,
    pub hooks: hooks::Hooks,
}

/// A running worker. Dropping it without [`Worker::shutdown`] acts like a crash: tasks keep running
/// under the keeper until the lease expires, and a worker started on the same directory adopts
/// them.
pub struct Worker {
    control: mpsc::Sender<Control>,
    thread: Option<JoinHandle<()>>,
    network: Network,
    /// The background tasks that limit the size of the chunk cache and store unsent results;
    /// aborted when the worker is dropped.
    _sweeper: JoinSet<()>,
    identity_sockets: Vec<IdentitySocket>,
}

impl Worker {
    /// Starts the keeper, if none runs, and the session with a coordinator. Returns at once; the
    /// worker continues on its own thread. Must be called on a tokio runtime, which runs the
    /// network.
    ///
    /// The coordinators must admit this host's peer id ([`Worker::peer`], the id of
    /// [`WorkerConfig::identity`]).
    ///
    /// The future is boxed so that the transfer code is compiled only here, and not again in every
    /// crate that starts a worker.
    pub fn start(config: WorkerConfig) -> BoxFuture<'static, Result<Worker, Error>> {
        Box::pin(Worker::open(config))
    }

    async fn open(mut config: WorkerConfig) -> Result<Worker, Error> {
        config.check()?;

        let data_dir_error = |path: PathBuf| move |source| Error::DataDir { path, source };
        std::fs::create_dir_all(&config.data_dir)
            .map_err(data_dir_error(config.data_dir.clone()))?;
        config.data_dir =
            config.data_dir.canonicalize().map_err(data_dir_error(config.data_dir.clone()))?;
        if config.data_dir.to_str().is_none() {
            return Err(Error::Config("the data directory's name must be UTF-8"));
        }

        let users = TaskUsers::choose(config.task_users, &config.data_dir).map_err(Error::Users)?;
        if users != TaskUsers::Worker {
            // Task users must be able to read most of a node's files, whatever umask the worker was
            // started with.
            rustix::process::umask(Mode::WGRP | Mode::WOTH);
        }
        // Users who log in over SSH must also be able to traverse the data directory.
        let is_traversable = users != TaskUsers::Worker || config.login_port.is_some();
        users::permissions::set_host_permissions(&config.data_dir, is_traversable)
            .map_err(data_dir_error(config.data_dir.clone()))?;
        config.task_users = Some(users);

        let disk_bytes = rustix::fs::statvfs(&config.data_dir)
            .map(|disk_bytes| disk_bytes.f_blocks.saturating_mul(disk_bytes.f_frsize))
            .map_err(|source| data_dir_error(config.data_dir.clone())(source.into()))?;
        node::reclaim::clear_unfinished(&config.data_dir);
        if config.reserved_disk_bytes == 0 {
            config.reserved_disk_bytes = (disk_bytes / 10).min(RESERVED_DISK_MAX);
        }

        for (name, value) in lote_types::versions::host::FEATURE_LABELS {
            config.capacity.labels.push((name.to_owned(), value.to_owned()));
        }
        config.capacity.labels.push((PROTOCOL_LABEL.to_owned(), PROTOCOL.to_string()));

        let id = match config.machine.is_empty() {
            true => lote_shared::machine_id::kernel(),
            // Leave the host name out of the id for `lote up`, so that the id survives renaming the
            // machine.
            false if config.serves_root => config.machine.clone(),
            false => lote_shared::machine_id::with_name(&config.machine),
        };
        let machine = Machine { id, has: config.shares.has() };
        config.capacity.labels.push(machine.label());

        config
            .capacity
            .labels
            .push((CONTAINERS_LABEL.to_owned(), attempt::container::runtime_name()));
        config.capacity.labels.push((USERS_LABEL.to_owned(), users.name().to_owned()));
        if users == TaskUsers::Worker {
            let worker_user = format!("{} {}", rustix::process::geteuid().as_raw(), config.user);
            config.capacity.labels.push((USER_LABEL.to_owned(), worker_user));
        }

        if let Some(port) = config.login_port {
            if !rustix::process::geteuid().is_root() {
                return Err(Error::Users(
                    "--node-users needs a worker that runs as root".to_owned(),
                ));
            }
            config.capacity.labels.push((LOGINS_LABEL.to_owned(), port.to_string()));
        }
        if machine::sendmail::find().is_some() {
            config
                .capacity
                .labels
                .push((lote_types::spec::slurm::mail::MAIL_LABEL.to_owned(), String::new()));
        }

        let identity = match config.identity.clone() {
            Some(identity) => identity,
            None => PeerIdentity::load_or_create(&config.data_dir.join("identity"))?,
        };
        let mut identity_sockets = Vec::new();
        if users == TaskUsers::People {
            identity_sockets.push(IdentitySocket::open(identity.clone()).map_err(|error| {
                Error::Users(format!(
                    "no socket in {SOCKETS_FOLDER} for people of this machine: {error}"
                ))
            })?);
        }

        // If all tasks run as root anyway, no voucher is needed.
        let is_local_cluster = config.serves_root;
        config.serves_root &= users != TaskUsers::Worker && rustix::process::geteuid().is_root();
        if config.serves_root {
            match IdentitySocket::open_for_root(identity.clone()) {
                Ok(socket) => identity_sockets.push(socket),
                Err(error) => {
                    tracing::warn!(%error, "could not open a socket in {SOCKETS_FOLDER}; jobs that root submits with --here will not run as root")
                }
            }
        }

        let network = network::NetworkConfig::new(identity, config.listen.clone());
        let network =
            Network::start(network::NetworkConfig { discover: config.discover, ..network }).await?;
        let coordinators =
            KnownCoordinators::open(&config.data_dir, network.clone(), &config.coordinators);

        // Offer no keyless access if a local cluster (`lote up`) runs all tasks as root: every user
        // of the machine could become root.
        let allows_keyless_access = users != TaskUsers::Worker || !is_local_cluster;
        if rustix::process::geteuid().is_root() && allows_keyless_access {
            match IdentitySocket::open_for_passes(network.clone(), coordinators.clone()) {
                Ok(socket) => identity_sockets.push(socket),
                Err(error) => {
                    tracing::warn!(%error, "could not open a socket in {SOCKETS_FOLDER}; users of this machine must sign in with an account key")
                }
            }
        }

        let roots = ServedNodes::default();
        let cache_bytes =
            config.cache_bytes.unwrap_or_else(|| transfer::cache::default_size(disk_bytes));
        let cache = ChunkStore::open(&config.data_dir.join("chunks"))?;
        let idle_timeout = config.transfers.idle;
        let swarm =
            HostSwarm::new(network.clone(), cache.clone(), config.rates.clone(), idle_timeout);
        tokio::spawn(swarm.clone().serve(network.accept(Protocol::Swarm)?));
        let store = ClusterStore::new(
            network.clone(),
            cache,
            HttpStore::new(config.transfers)?,
            idle_timeout,
            swarm,
        );

        let snapshots = Arc::new(SnapshotStore::open(&config.data_dir, store.clone()));
        let mut sweeper = JoinSet::new();
        sweeper.spawn(snapshots::cache_limit::maintain(
            store.cache().clone(),
            Arc::clone(&snapshots),
            cache_bytes,
        ));
        sweeper.spawn(Arc::clone(&snapshots).keep_storing_unsent());

        let logs = LogUploads { sink: Arc::new(store.clone()), retries: config.retries };
        let nodes_dir = config.data_dir.join("nodes");
        let logins = config.login_port.map(|_| Logins::new(network.peer().to_string(), nodes_dir));
        let services = Services {
            roots: roots.clone(),
            logs,
            logins,
            machine: config.shares.clone(),
            folders: Arc::new(FolderRequests {
                folders: Arc::clone(&snapshots),
                task_users: users,
                serves_root: config.serves_root,
                people: Default::default(),
            }),
            keeper: config.data_dir.join("keeper"),
        };
        tokio::spawn(services::serve(network.accept(Protocol::Files)?, services));

        let terminals = Terminals::new(config.data_dir.join("keeper"));
        let tunnel_targets = TunnelTargets {
            roots: roots.clone(),
            terminals: terminals.clone(),
            keeper: config.data_dir.join("keeper"),
        };
        tokio::spawn(services::tunnel::serve(network.accept(Protocol::Tunnel)?, tunnel_targets));

        let (control, receiver) = mpsc::channel(1);
        let session_network = network.clone();
        let supervisor = Supervisor {
            config,
            network: session_network,
            coordinators,
            roots,
            terminals,
            folders: snapshots,
            store,
            control: receiver,
        };

        let thread = std::thread::Builder::new()
            .name("lote-worker".to_owned())
            .spawn(move || supervisor.run())
            .map_err(Error::Thread)?;
        Ok(Worker { control, thread: Some(thread), network, _sweeper: sweeper, identity_sockets })
    }

    /// This host's id in the network.
    pub fn peer(&self) -> PeerId {
        self.network.peer()
    }

    /// Ends every task within `grace` and stops the keeper. The tasks are reported as lost, so they
    /// run again elsewhere without using up a retry.
    pub async fn shutdown(mut self, grace: Duration) {
        let (done, stopped) = oneshot::channel();
        if self.control.send(Control::Stop { grace, done }).await.is_ok() {
            let _ = stopped.await;
        }
        if let Some(thread) = self.thread.take() {
            let _ = tokio::task::spawn_blocking(move || thread.join()).await;
        }
        self.network.shutdown().await;
    }

    /// Stops this worker because its machine shuts down. Each task gets its own grace period, and
    /// some time to store its results.
    pub async fn stop_with_machine(self) {
        // A worker whose thread has ended has nothing left to stop.
        let _ = self.control.send(Control::ShutDown).await;
        self.detach().await;
    }

    /// Stops this worker but leaves its tasks running, as for an upgrade. The next worker on the
    /// same directory adopts them.
    pub async fn detach(mut self) {
        self.identity_sockets.drain(..).for_each(IdentitySocket::leave_for_successor);
        let (control, _) = mpsc::channel(1);
        self.control = control;
        if let Some(thread) = self.thread.take() {
            let _ = tokio::task::spawn_blocking(move || thread.join()).await;
        }
        self.network.shutdown().await;
    }
}
