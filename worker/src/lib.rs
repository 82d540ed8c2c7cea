//! The worker: runs tasks on a machine for a cluster.
//!
//! ```text
//!  leader ◄─ session ─► Host ─► NodeActor ─► AttemptActor ─► keeper ─► process
//!                                (NodeMachine) (AttemptMachine)
//! ```
//!
//! To see how a worker is put together, read [`Worker::open`] for the parts that live as long as
//! the worker, and then `host/keeper_generation.rs` for those that are rebuilt after a failure.
//!
//! Each module uses only those below it in this list.
//!
//! * [`parcels`]: what a remote's worker could not send before it left, and its delivery.
//! * [`host`]: starts the parts below, connects the keeper, the nodes and the session, and restarts
//!   the actors after a failure.
//! * [`services`]: answers the requests of coordinators and of this machine's users.
//! * [`node`]: a pool's share of this machine, with its slots, start task and directories.
//! * [`attempt`]: one run of a task, from its directory to its report.
//! * [`context`]: the state that the actors of nodes and attempts share.
//! * [`system`]: the record, ids, paths and image of a node's own operating system.
//! * [`azure_proxy`]: the processes that lead Azure's host names to the cluster, for tasks.
//! * [`temporary`]: the settings and the activity of a worker that is meant to end.
//! * [`disk_sync`]: syncs the files of finished tasks in the background.
//! * [`hooks`]: the operator's health check, prolog and epilog.
//! * [`session`]: finds the leader, and exchanges messages with it.
//! * [`node_files`]: reads, archives and removes the files that tasks have left on a node.
//! * [`snapshots`]: runs tasks in a snapshot of their folder, and stores their changes.
//! * [`transfer`]: downloads and uploads files, and shares their chunks with other workers.
//! * [`terminals`]: the terminals of `lote shell`.
//! * [`machine`]: cores, memory and GPUs, the clocks, the network address and the container
//!   runtime.
//! * [`users`]: the users that tasks run as, and the ownership of files.
//! * [`disk`]: the layout, the health and the free space of the data folder.
//! * [`spans`]: keeps the ids of a node or an attempt on its log lines.

pub mod attempt;
pub mod azure_proxy;
mod context;
pub mod disk;
pub mod disk_sync;
pub mod hooks;
pub mod host;
pub mod machine;
pub mod node;
pub mod node_files;
pub mod parcels;
pub mod services;
pub mod session;
#[cfg(test)]
#[path = "../keeper/src/small_disk.rs"]
mod small_disk;
pub mod snapshots;
mod spans;
mod system;
pub mod temporary;
pub mod terminals;
pub mod transfer;
pub mod users;

pub use attempt::mounts::check_mounted;
pub use session::Coordinator;

use disk_sync::DiskSync;
use futures::future::BoxFuture;
use host::{Control, Supervisor, capability_labels, disk_report, startup};
use lote_shared::chunks;
use lote_shared::network::{self, GatewayLookup, Multiaddr, Network, PeerId, PeerIdentity};
use lote_shared::voucher::SOCKETS_FOLDER;
use lote_types::model::pools::node_system::NodeImage;
use lote_types::model::{HostCapacity, MachineFault, PortRange};
use machine::clock::HostClock;
use node_files::ServedNodes;
use services::identity_socket::IdentitySocket;
use session::coordinators::KnownCoordinators;
use snapshots::SnapshotStore;
use snapshots::rescue::{RescueTarget, UnsentResult};
use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use temporary::TemporaryHandle;
use terminals::Terminals;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use transfer::Retries;
use transfer::http::HttpLimits;
use transfer::swarm::Rates;
use users::TaskUsers;

/// The cap, in bytes, on the default disk reserve. The default is a tenth of the disk, which would
/// be too much on a large shared disk.
pub(crate) const RESERVED_DISK_MAX: u64 = 4 << 30;
/// The grace period of the processes that still run when a temporary worker leaves.
const LEAVE_GRACE: Duration = Duration::from_secs(1);
/// How long a leaving worker waits for its actors before it rescues the results anyway.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(10);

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
    #[error("could not create the HTTP client: {0}")]
    Http(#[from] transfer::Error),
    #[error("could not open the chunk cache: {0}")]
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
    /// Whether a lost coordinator is searched for, by multicast and by its name.
    pub discover: bool,
    /// The names that such a search looks up.
    pub coordinator_names: Vec<(PeerId, String)>,
    /// Faults of this machine that the caller has found, to be reported with the worker's own.
    pub external_faults: watch::Receiver<Vec<MachineFault>>,
    /// The host's network identity; if `None`, it is stored in `<data dir>/identity`.
    pub identity: Option<PeerIdentity>,
    /// Identifies this machine; see [`lote_shared::machine_id`].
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
    pub account_groups: users::AccountGroups,
    /// Whether tasks' containers are kept from the ports below 1024, which NFS servers trust.
    pub no_reserved_ports: bool,
    /// Whether tasks that the local root user submits with `--here` run as root. Set it only for
    /// `lote up`: elsewhere the owner of the cluster's account may not be root on this machine.
    pub serves_root: bool,
    /// The port of the machine's SSH server, if users may log in to nodes.
    pub login_port: Option<u16>,
    /// The images from which new nodes get an operating system of their own.
    pub node_images: Vec<NodeImage>,
    /// The free disk space below which nodes take no tasks
    /// (`AZ_BATCH_TASK_RESERVED_EPHEMERAL_DISK_SPACE_BYTES`). 0 = a tenth of the disk, at most
    /// [`RESERVED_DISK_MAX`].
    pub reserved_disk_bytes: u64,
    /// The maximum size of the chunk cache; `None` = [`transfer::cache::default_size`].
    pub cache_bytes: Option<u64>,
    /// A folder of chunks that outlives this worker, and that other workers may share.
    pub chunk_folder: Option<transfer::chunk_folder::ChunkFolderConfig>,
    /// The directory to which task logs are copied before their task or node is deleted; see
    /// [`node_files::kept_logs`].
    pub kept_logs: Option<PathBuf>,
    pub hooks: hooks::Hooks,
    /// Makes this a worker that is meant to end.
    pub temporary: Option<TemporaryHandle>,
    /// The only way to the coordinators, whichever addresses they have.
    pub gateway: Option<GatewayLookup>,
}

/// A running worker. Dropping it without [`Worker::shutdown`] acts like a crash: tasks keep running
/// under the keeper until the lease expires, and a worker started on the same directory adopts
/// them.
pub struct Worker {
    control: mpsc::Sender<Control>,
    thread: Option<JoinHandle<()>>,
    network: Network,
    /// The tasks that limit the size of the chunk cache, store unsent results and report the disk's
    /// faults; aborted when the worker is dropped.
    _background: JoinSet<()>,
    identity_sockets: Vec<IdentitySocket>,
    snapshots: Arc<SnapshotStore>,
    temporary: Option<TemporaryHandle>,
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

        // The data directory, and the users whose files it will hold.
        config.data_dir = startup::create_data_dir(&config.data_dir)?;
        let users = TaskUsers::choose(config.task_users, &config.data_dir).map_err(Error::Users)?;
        config.account_groups.check(users).map_err(Error::Users)?;
        startup::set_permissions(&config, users)?;
        config.task_users = Some(users);

        let disk_bytes = startup::disk_size_bytes(&config.data_dir)?;
        node::free_disk_space::clear_unfinished(&config.data_dir);
        if config.reserved_disk_bytes == 0 {
            config.reserved_disk_bytes = (disk_bytes / 10).min(RESERVED_DISK_MAX);
        }

        // What the leader learns about this host.
        let labels = capability_labels::built_in(&config, users)?;
        config.capacity.labels.extend(labels);

        // The host's identity, with which it vouches for this machine's users. If all tasks run as
        // root anyway, root needs no voucher.
        let identity = startup::load_identity(&config)?;
        let is_root = rustix::process::geteuid().is_root();
        let is_local_cluster = config.serves_root;
        config.serves_root &= users != TaskUsers::Worker && is_root;
        let mut identity_sockets = open_voucher_sockets(&config, users, &identity)?;

        // The network, and the coordinators to reach through it.
        let network = startup::start_network(&config, identity).await?;
        if let Some(lookup) = config.gateway.clone() {
            network.use_gateway(lookup);
        }
        let coordinators =
            KnownCoordinators::open(&config.data_dir, network.clone(), &config.coordinators);

        // Offer no keyless access if a local cluster (`lote up`) runs all tasks as root: every user
        // of the machine could become root.
        let allows_keyless_access = users != TaskUsers::Worker || !is_local_cluster;
        if is_root && allows_keyless_access {
            identity_sockets.extend(open_pass_socket(&network, &coordinators));
        }

        // The cluster's storage, and the snapshots of users' folders.
        let cache_bytes =
            config.cache_bytes.unwrap_or_else(|| transfer::cache::default_size(disk_bytes));
        let store = startup::start_store(&config, &network)?;
        let snapshots = Arc::new(SnapshotStore::open(&config.data_dir, store.clone()));
        let mut background = startup::start_sweeper(&store, &snapshots, cache_bytes);

        // The disk's health and its free space.
        let disk = startup::monitor_disk(&config.data_dir, is_local_cluster)?;
        let reclaimer = startup::start_reclaimer(&config, &store, disk.clone(), disk_bytes);
        background.spawn(Arc::clone(&reclaimer).keep_disposing(is_local_cluster));
        background.spawn(disk_report::run(
            disk.monitor.clone(),
            network.clone(),
            coordinators.clone(),
        ));

        let roots = ServedNodes::default();
        background.spawn(node::old_output::delete_while_it_helps(
            roots.clone(),
            disk.clone(),
            config.reserved_disk_bytes,
        ));

        // A temporary worker does not return after a power cut, so its mark would have no reader.
        let clock = HostClock::new();
        let disk_sync = match config.temporary {
            Some(_) => None,
            None => Some(DiskSync::start(&config.data_dir, clock.clone()).map_err(Error::Thread)?),
        };

        // The supervisor holds these parts for the actors, and shares them with two servers.
        let (control, receiver) = mpsc::channel(1);
        let temporary = config.temporary.clone();
        let supervisor = Supervisor {
            network: network.clone(),
            coordinators,
            roots,
            terminals: Terminals::new(config.data_dir.join("keeper")),
            folders: Arc::clone(&snapshots),
            store,
            disk,
            disk_sync,
            clock,
            reclaimer,
            hint_limits: startup::hint_limits(&config, cache_bytes, disk_bytes),
            control: receiver,
            config,
        };
        startup::serve_node_requests(&supervisor, users)?;
        startup::serve_tunnels(&supervisor)?;

        // The supervisor's thread connects to the keeper and to the leader, and runs the tasks.
        let thread = std::thread::Builder::new()
            .name("lote-worker".to_owned())
            .spawn(move || supervisor.run())
            .map_err(Error::Thread)?;
        Ok(Worker {
            control,
            thread: Some(thread),
            network,
            _background: background,
            identity_sockets,
            snapshots,
            temporary,
        })
    }

    /// This host's id in the network.
    pub fn peer(&self) -> PeerId {
        self.network.peer()
    }

    /// Ends every task within `grace` and stops the keeper. Commands that have succeeded may then
    /// store their results until `patience` completes. The other tasks run again elsewhere without
    /// using up a retry.
    pub async fn shutdown(mut self, grace: Duration, patience: impl Future<Output = ()>) {
        let give_up = CancellationToken::new();
        let (done, mut stopped) = oneshot::channel();
        let stop = Control::Stop { grace, give_up: give_up.clone(), done };
        if self.control.send(stop).await.is_ok() {
            tokio::select! {
                _ = &mut stopped => {}
                () = patience => {
                    give_up.cancel();
                    let _ = stopped.await;
                }
            }
        }

        if let Some(thread) = self.thread.take() {
            let _ = tokio::task::spawn_blocking(move || thread.join()).await;
        }
        self.network.shutdown().await;
    }

    /// Ends a temporary worker whose tasks were told to stop: stops the keeper, and leaves the
    /// cluster. Returns the results that the cluster does not have, after copying them to `target`.
    pub async fn leave(self, target: Option<RescueTarget>) -> Vec<UnsentResult> {
        let snapshots = Arc::clone(&self.snapshots);
        let temporary = self.temporary.clone();
        let save = move || {
            let mut unsent = snapshots.rescue_results(target.as_ref());
            unsent.extend(temporary.iter().flat_map(|it| it.handover.unstored_results()));
            unsent
        };
        self.stop_and_save(save).await
    }

    /// Stops a temporary worker, and then runs `save` on a blocking thread.
    async fn stop_and_save<T: Send + 'static>(
        self,
        save: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let stopping = self.shutdown(LEAVE_GRACE, async {});
        if tokio::time::timeout(LEAVE_TIMEOUT, stopping).await.is_err() {
            tracing::warn!("the worker's components did not stop in time");
        }

        let saving = tokio::task::spawn_blocking(save);
        // After a panic the caller must not take the data folder for empty, and delete it.
        saving.await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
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

/// Opens the sockets at which those whose tasks run as themselves get a proof of their identity.
fn open_voucher_sockets(
    config: &WorkerConfig,
    users: TaskUsers,
    identity: &PeerIdentity,
) -> Result<Vec<IdentitySocket>, Error> {
    let mut sockets = Vec::new();
    if users == TaskUsers::People {
        let socket = IdentitySocket::open(identity.clone()).map_err(|error| {
            Error::Users(format!(
                "could not open the socket in {SOCKETS_FOLDER} through which users of this machine \
                 sign in: {error}"
            ))
        })?;
        sockets.push(socket);
    }

    if config.serves_root {
        match IdentitySocket::open_for_root(identity.clone()) {
            Ok(socket) => sockets.push(socket),
            Err(error) => tracing::warn!(
                %error,
                "could not open a socket in {SOCKETS_FOLDER}; jobs that root submits with --here \
                 will not run as root"
            ),
        }
    }
    Ok(sockets)
}

/// Opens the socket at which this machine's users sign in without a key. The worker can run without
/// it, so a failure is only logged.
fn open_pass_socket(network: &Network, coordinators: &KnownCoordinators) -> Option<IdentitySocket> {
    match IdentitySocket::open_for_passes(network.clone(), coordinators.clone()) {
        Ok(socket) => Some(socket),
        Err(error) => {
            tracing::warn!(
                %error,
                "could not open a socket in {SOCKETS_FOLDER}; users of this machine must sign in \
                 with an account key"
            );
            None
        }
    }
}
