//! The context that a host's actors share. It holds no state of a node or an attempt.

use crate::attempt::read_lists::ReadLists;
use crate::azure_proxy::TaskProxies;
use crate::disk::health::WorkerDisk;
use crate::disk::layout::NodeLayout;
use crate::disk::runaway::DiskWatch;
use crate::disk_sync::DiskSync;
use crate::hooks::HookRunner;
use crate::host::keeper_watch::KeeperWatch;
use crate::machine::MachineResources;
use crate::machine::address::AnnouncedAddress;
use crate::machine::clock::HostClock;
use crate::machine::known_folders::KnownFolders;
use crate::node_files::reclaim::Reclaimer;
use crate::node_files::usage_recorder::UsageRecorder;
use crate::session::outbox::HostOutbox;
use crate::session::saved_ends::EndStore;
use crate::snapshots::SnapshotStore;
use crate::system::SystemContainer;
use crate::system::image_builder::ImageBuilder;
use crate::temporary::TemporaryHandle;
use crate::terminals::Terminals;
use crate::transfer::Retries;
use crate::transfer::cluster_store::ClusterStore;
use crate::users::local_users::LocalPeople;
use crate::users::{AccountGroups, TaskUsers};
use actix::dev::ToEnvelope;
use actix::{Addr, Handler, Message};
use lote_keeper::leftovers::StoppedWork;
use lote_keeper::protocol::client::KeeperLink;
use lote_keeper::protocol::other_builds::KeeperFeatures;
use lote_keeper::protocol::wire::KeeperRequest;
use lote_shared::ca_bundle;
use lote_types::model::{BootId, HostHealth, MachineFault, NodeKey, PortRange};
use lote_types::protocol::host::NodeGrant;
use lote_types::spec::folder_snapshot::MOUNTS_LABEL;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The context that the host's actors share. It is created when the keeper connects, and dropped
/// when any part of the host fails.
pub struct HostContext {
    /// The host's display name.
    pub name: String,
    /// The path of `lote`, for tasks that call it.
    pub program: String,
    pub data_dir: PathBuf,
    pub boot: BootId,
    pub clock: HostClock,
    pub keeper: KeeperLink,
    pub(crate) keeper_watch: Mutex<KeeperWatch>,
    pub outgoing: HostOutbox,
    pub(crate) has_session: AtomicBool,
    /// The protocol of the latest leader; 0 before the first session.
    pub(crate) leader_protocol: AtomicU32,
    /// Is cancelled when a stopping worker has no time left for uploads.
    pub(crate) stop_deadline: CancellationToken,
    /// What the keeper has reported ahead of each exit, until the attempt takes it.
    pub(crate) stopped_work: Mutex<BTreeMap<String, Vec<StoppedWork>>>,
    pub(crate) ends: Arc<EndStore>,
    pub(crate) store: ClusterStore,
    pub retries: Retries,
    /// The time between SIGTERM and SIGKILL when a task is ended.
    pub grace_ms: u64,
    pub slurm_grace_ms: u64,
    pub task_users: TaskUsers,
    pub(crate) account_groups: AccountGroups,
    pub(crate) no_reserved_ports: bool,
    /// Whether tasks that this machine's root user submits may run as root.
    pub serves_root: bool,
    pub people: LocalPeople,
    /// The name of the worker's user.
    pub user: String,
    pub keeper_features: KeeperFeatures,
    pub terminals: Terminals,
    pub machine: MachineResources,
    pub step_ports: PortRange,
    pub address: AnnouncedAddress,
    pub(crate) external_faults: watch::Receiver<Vec<MachineFault>>,
    /// Why an image of `--node-image` cannot be used.
    pub(crate) image_fault: watch::Sender<Option<MachineFault>>,
    pub(crate) image_builder: Arc<ImageBuilder>,
    pub trust: ClusterCaFile,
    pub(crate) azure_proxies: TaskProxies,
    pub reserved_disk_bytes: u64,
    pub(crate) disk: WorkerDisk,
    /// `None` for a temporary worker.
    pub(crate) disk_sync: Option<Arc<DiskSync>>,
    pub(crate) disk_watch: Arc<DiskWatch>,
    pub(crate) reclaimer: Arc<Reclaimer>,
    /// The directory to which logs are copied before they are deleted.
    pub kept_logs: Option<PathBuf>,
    pub hooks: Arc<HookRunner>,
    pub known_folders: KnownFolders,
    pub folders: Arc<SnapshotStore>,
    pub(crate) read_lists: ReadLists,
    pub(crate) usage_recorder: UsageRecorder,
    pub(crate) temporary: Option<TemporaryHandle>,
    /// Whether tasks are held to the cores that they have reserved.
    pub(crate) pins_cores: bool,
}

/// The first protocol in which a leader knows why a GPU is withheld.
const WITHHELD_GPUS_PROTOCOL: u32 = 20;

impl HostContext {
    /// The machine's health, in a form that the leader can read. Idle GPUs are reported only for
    /// the nodes that `is_own` accepts.
    pub(crate) fn health(&self, is_own: impl Fn(NodeKey) -> bool) -> HostHealth {
        let gpus = self.machine.gpus();
        let cgroups = self.keeper_features.groups;
        // A task that runs as the worker has no control group.
        let has_cgroups = self.task_users != TaskUsers::Worker;
        let health = HostHealth {
            has_kernel_limits: has_cgroups && cgroups.has_controllers,
            has_gpu_filter: has_cgroups && cgroups.filters_devices && gpus.can_be_filtered(),
            has_old_keeper: self.keeper_features.is_old(),
            usable_gpus: gpus.usable(),
            gpu_troubles: gpus.problems(is_own),
        };

        if self.leader_protocol.load(Ordering::Relaxed) < WITHHELD_GPUS_PROTOCOL {
            return health.for_version_19();
        }
        health
    }

    /// Sends a request to the keeper. If the connection is lost, the worker's actors restart and
    /// read the keeper's state again.
    pub fn send_to_keeper(&self, request: KeeperRequest) {
        if let Err(error) = self.keeper.send(request)
            && !self.keeper.is_closed()
        {
            tracing::warn!(%error, "could not send a request to the task supervisor (keeper)");
        }
    }

    /// The host label that says whether this machine can run tasks in a folder snapshot.
    pub fn mounts_label(&self) -> (String, String) {
        (MOUNTS_LABEL.to_owned(), self.folders.obstacle.clone().unwrap_or_default())
    }

    pub fn node_directory(&self, node_id: &str) -> PathBuf {
        self.data_dir.join("nodes").join(node_id)
    }
}

/// The file in which tasks find the cluster's CA certificate, once the leader has sent it.
#[derive(Debug)]
pub struct ClusterCaFile {
    file: PathBuf,
    is_written: AtomicBool,
}

impl ClusterCaFile {
    pub fn new(data_dir: &Path) -> ClusterCaFile {
        ClusterCaFile { file: data_dir.join("trust.pem"), is_written: AtomicBool::new(false) }
    }

    pub fn set(&self, authority: &str) {
        match ca_bundle::write(&self.file, authority) {
            Ok(()) => self.is_written.store(true, Ordering::Release),
            Err(error) => {
                tracing::warn!(
                    %error,
                    file = %self.file.display(),
                    "tasks will not be able to verify the cluster's certificate"
                );
            }
        }
    }

    /// The CA file, once it has been written.
    pub fn file(&self) -> Option<&Path> {
        self.is_written.load(Ordering::Acquire).then_some(&*self.file)
    }

    /// Points a task's environment to the CA file, unless the task overrides that. A container gets
    /// its own file.
    pub fn add_variables(&self, environment: &mut BTreeMap<String, String>, in_container: bool) {
        if let Some(file) = self.file().filter(|_| !in_container) {
            for (name, value) in ca_bundle::variables(file) {
                environment.entry(name.to_owned()).or_insert(value);
            }
        }
    }
}

/// The data about a node that its attempts need.
#[derive(Debug, Clone)]
pub struct NodeContext {
    pub grant: NodeGrant,
    pub layout: NodeLayout,
    /// `None` if tasks run in the machine's own operating system.
    pub(crate) system: Option<SystemContainer>,
}

/// Runs a step, and turns a panic into an error with the panic's message.
pub fn catch_panic<T>(step: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(step)).map_err(|panic| {
        let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
        text.or_else(|| panic.downcast_ref::<String>().cloned())
            .unwrap_or_else(|| "panicked".to_owned())
    })
}

/// Sends a message between a parent actor and its child, even if the mailbox is full. Use it only
/// for messages that must not be lost and whose number is bounded: by the keeper's processes, by a
/// node's attempts, or by the trusted leader, which sends only as many tasks as the node asked for.
#[expect(
    clippy::disallowed_methods,
    reason = "the number of these signals is bounded by something else"
)]
pub fn signal<A, M>(recipient: &Addr<A>, message: M)
where
    A: Handler<M>,
    A::Context: ToEnvelope<A, M>,
    M: Message + Send + 'static,
    M::Result: Send,
{
    recipient.do_send(message);
}
