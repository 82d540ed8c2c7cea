//! Replication: makes commands durable on a quorum, applies them, and answers their callers.
//!
//! ```text
//! Engine ──queue──► driver ──one entry at a time──► openraft ──► log_store ──► log
//!   ▲                 ▲                                │ committed             (files, fdatasync)
//!   │ reads           └── replies ◄── state_machine ◄──┘
//!   └── memory, store ◄── applier (its own thread) ─┬─► store (rows and position in one batch)
//!                                                   └─► snapshots
//! ```
//! On a member that does not lead, the driver sends its batches to the leader instead
//! ([`peers::forward`]); openraft speaks to the other members through [`peers::transport`] and
//! [`peers::serve`], over libp2p.
//!
//! Threads: `lote-raft` runs openraft, the driver and the streams to other members on a tokio
//! runtime of its own and never waits for a disk (the swarm below the streams has tasks of its own
//! on the main runtime); `lote-log` writes and syncs the log; `lote-apply` alone changes the state;
//! `lote-flush` flushes the store now and then.
//!
//! The log and the vote survive a crash, up to the last acknowledged entry ([`log`]). The store
//! lags, and catches up from the log at the next start. A damaged store is rebuilt from snapshot
//! and log ([`data_dir`]).

mod apply;
mod clock;
mod clock_skew;
mod cluster_clock;
pub mod data_dir;
mod driver;
mod entry_payload;
mod failover;
pub mod member_thread;
pub mod membership;
mod openraft_types;
mod peers;
mod pending_replies;
mod proposal_queue;
mod replica;
mod sole_leader;
mod stale_disk;

#[cfg(test)]
mod tests;

pub use apply::applied_position::Applied;
pub use apply::applier::{
    AppliedPosition, Applier, ApplierStatus, MemoryStoreFactory, StoreFactory,
};
pub use apply::command_machine::{CommandMachine, EngineMachine};
pub use apply::snapshot::{SnapshotFile, Snapshots};
pub use apply::state_machine::StateMachine;
pub use clock::{ClockCore, SystemClocks, TimeReading, TimeSource};
pub use clock_skew::OFF_MS as CLOCK_OFF_MS;
pub use clock_skew::watch::ClusterClocks;
pub(crate) use cluster_clock::{ClockStep, ClusterClock};
pub use data_dir::disk_space::UploadSpaceCheck;
pub use data_dir::disk_trait::{Disks, MachineDisks};
use data_dir::log;
pub use data_dir::log_store::LogStore;
pub use driver::{DriverParts, NO_LEADER_TIMEOUT, RaftDriver};
pub use entry_payload::Payload;
pub use openraft_types::{MemberId, RaftMember, RaftTypes, Replies, TypeConfig};
pub use peers::forward::{EngineRequest, EngineResponse, ForwardedRequest};
pub use peers::transport::{PeerLinks, RaftConnection, RaftTransport};
pub use replica::{MemberStatus, RaftRole, Replica, ReplicaStatus};
pub(crate) use sole_leader::SoleLeaderCheck;

use self::apply::{applier, snapshot};
use crate::engine::Engine;
use crate::sled_store::{MemoryStore, SwitchStore};
use lote_core::state::cluster_version::Unsupported;
use lote_core::state::{Cluster, LoadError};
use lote_shared::network::{self as net, Multiaddr, Network};
use std::io;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const MIB: u64 = 1024 * 1024;

/// The settings for a coordinator's log, snapshots and store.
#[derive(Debug, Clone)]
pub struct ReplicationConfig {
    /// The data folder; created if it is missing.
    pub folder: PathBuf,
    /// Entries between two snapshots. `None`: a snapshot is built when the log outgrows the last
    /// snapshot.
    pub snapshot_entries: Option<u64>,
    /// The number of entries that stay in the log after a snapshot covers them.
    pub keep_entries: u64,
    /// Bounds on the log size that triggers a snapshot. A log below the lower bound (a few
    /// segments) never triggers a snapshot. A log above the upper bound always does, because its
    /// index takes memory.
    pub log_bytes: RangeInclusive<u64>,
    /// Size at which a segment of the log is closed.
    pub segment_bytes: u64,
    /// The size of sled's page cache.
    pub store_cache_bytes: u64,
    /// Additional addresses to try for the other members, besides their announced addresses.
    pub elsewhere: Vec<Multiaddr>,
}

impl ReplicationConfig {
    /// The defaults for everything but the folder.
    pub fn new(folder: impl Into<PathBuf>) -> ReplicationConfig {
        ReplicationConfig {
            folder: folder.into(),
            snapshot_entries: None,
            keep_entries: 5_000,
            log_bytes: 96 * MIB..=1024 * MIB,
            segment_bytes: 32 * MIB,
            store_cache_bytes: 32 * MIB,
            elsewhere: Vec::new(),
        }
    }
}

/// How a new folder becomes a member. An existing folder keeps its role.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StartMode {
    /// The first member of a new cluster; it gets the number 1.
    Found { me: RaftMember },
    /// Starts with an empty folder and waits until the leader adds `member`. The number must be
    /// new, because a member that lost its log may have forgotten votes. A folder that was
    /// recovered after joining keeps its higher number.
    Join { member: MemberId },
    /// Requires an existing member's folder.
    Resume,
}

/// Ends each error about a damaged data folder. A recovery would split a cluster that still works.
const DAMAGE_REMEDY: &str = "replace this coordinator if the others still run (`lote docs \
                             cluster`), and otherwise see `lote recover`";

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(
        "the data folder `{path}` belongs to member {found} of the cluster, not to member {asked}; \
         use an empty folder"
    )]
    OtherMember { path: PathBuf, found: MemberId, asked: MemberId },
    #[error(
        "`{path}` has not been set up as a coordinator's data folder yet; create a cluster or join \
         one"
    )]
    NoMember { path: PathBuf },
    #[error(transparent)]
    Network(#[from] net::Error),
    #[error("`{path}`: {source}")]
    Io { path: PathBuf, source: io::Error },
    #[error("another process is using the data folder `{path}`")]
    Locked { path: PathBuf },
    #[error("`{path}` cannot be used by this build of Lote: {why}")]
    NewerFormat { path: PathBuf, why: Unsupported },
    #[error(
        "`{path}` is not a Lote data folder, or its version file is unreadable; if it is a damaged \
         data folder, see `lote recover`"
    )]
    Unversioned { path: PathBuf },
    #[error(
        "this coordinator has run before, but the file with its member id, `{path}`, is missing or \
         unreadable; {DAMAGE_REMEDY}"
    )]
    MemberUnknown { path: PathBuf },
    #[error("a recovery of `{path}` was interrupted; finish it with `lote recover`")]
    Unfinished { path: PathBuf },
    /// No state can be recovered. This is an error, because continuing with an empty state would
    /// hide the loss.
    #[error(
        "the cluster's state in `{path}` is lost: neither the database nor any snapshot can be \
         read, and the log is incomplete; restore a backup with `lote restore`"
    )]
    NothingLeft { path: PathBuf },
    #[error("`{path}` is not a coordinator's data folder: it has no `raft` or `state` subfolder")]
    NoCoordinator { path: PathBuf },
    #[error("`{path}` already exists; choose another folder")]
    Exists { path: PathBuf },
    /// An error from the log, including the loss of acknowledged writes (such as
    /// [`log::Error::BehindMark`]).
    #[error(transparent)]
    Log(#[from] log::Error),
    #[error(
        "the cluster's state cannot be rebuilt: the log begins after entry {purged}, and no \
         snapshot reaches that far (last entry in a snapshot: {}); {DAMAGE_REMEDY}",
        format_index(*snapshot)
    )]
    StateLost { snapshot: Option<u64>, purged: u64 },
    /// The log is undamaged, but lacks acknowledged writes.
    #[error(
        "the Raft log appears to have been replaced by an older copy: it lacks recent entries or \
         the latest vote (last entry in the log: {}; last applied entry: {applied}); see `lote \
         recover`",
        format_index(*last)
    )]
    LogOlder { last: Option<u64>, applied: u64 },
    #[error(transparent)]
    Snapshot(#[from] snapshot::Error),
    #[error("the cluster's state cannot be loaded: {0}; {DAMAGE_REMEDY}")]
    Load(#[from] LoadError),
    #[error(transparent)]
    Apply(#[from] applier::Error),
    #[error("replication error: {0}")]
    Raft(String),
}

/// Formats the index of a log entry, which may be absent, for an error message.
fn format_index(index: Option<u64>) -> String {
    index.map_or_else(|| "none".to_owned(), |index| index.to_string())
}

impl Error {
    /// Returns the cause if the only problem is that this build does not support the data's cluster
    /// version.
    fn unsupported(&self) -> Option<&Unsupported> {
        use crate::sled_store::Error as Store;
        match self {
            Error::NewerFormat { why: cause, .. }
            | Error::Load(LoadError::Version(cause))
            | Error::Apply(applier::Error::Load(LoadError::Version(cause)))
            | Error::Apply(applier::Error::Store(Store::Version(cause))) => Some(cause),
            _ => None,
        }
    }
}

/// Converts a failure to load the state at `path` into an error that names the remedy: another
/// build, or a recovery.
fn load_error(path: &Path) -> impl FnOnce(LoadError) -> Error {
    let path = path.to_owned();
    move |error| match error {
        LoadError::Version(cause) => Error::NewerFormat { path, why: cause },
        error => error.into(),
    }
}

/// Opens or creates the data folder of a single-member cluster without a network. Returns once the
/// member leads and has applied everything in its log. The engine answers `NoQuorum` after
/// [`Replica::shutdown`].
pub async fn open(config: ReplicationConfig) -> Result<(Engine, Replica), Error> {
    open_member(config, StartMode::Found { me: RaftMember::default() }, None).await
}

/// Opens or creates a member's data folder, and returns once the member runs. A sole voter also
/// leads by then and has applied its whole log. The caller maintains the network's allow-list; the
/// members' addresses are added automatically from Raft's membership.
pub(crate) async fn open_member(
    config: ReplicationConfig,
    start: StartMode,
    network: Option<Network>,
) -> Result<(Engine, Replica), Error> {
    open_member_with_clock(config, start, network, Arc::new(SystemClocks::default())).await
}

/// Like [`open_member`], with the given clocks instead of the machine's.
pub(crate) async fn open_member_with_clock(
    config: ReplicationConfig,
    start: StartMode,
    network: Option<Network>,
    time: Arc<dyn TimeSource>,
) -> Result<(Engine, Replica), Error> {
    // A placeholder: the folder's store replaces it before anything is read or applied.
    let store = Arc::new(SwitchStore::new(Arc::new(MemoryStore::new())));
    let (engine, queue) = Engine::new(Cluster::new(), store.clone());
    let machine = Arc::new(EngineMachine::new(&engine, store));
    let time = Arc::new(clock::OffsetTime { time, offset_ms: machine.clock_offset_ms.clone() });
    let replica = Replica::start(config, start, network, machine, queue, time).await?;

    engine.set_cluster_clock(replica.cluster_clock.clone());
    engine.set_sole_leader_check(SoleLeaderCheck {
        leadership: replica.leadership.clone(),
        metrics: replica.raft.server_metrics(),
    });
    Ok((engine, replica))
}
