//! The engine: the interface through which callers read and change the replicated state.
//!
//! [`Engine`] is a cheap handle for proposals (writes) and reads. *Proposals* go through a bounded
//! queue to a driver that makes them durable and applies them: the Raft driver of
//! [`crate::replication`], or [`direct`] (no log) in tests. *Reads* access [`Cluster`] under a read
//! lock. Call [`Engine::linearize`] first if a client must see its own writes. Rows that are not
//! kept in memory ("cold" rows) come straight from the store.
//!
//! Only the apply thread changes the state. One exception: a reader that has unpacked many finished
//! tasks from their compact form briefly takes the write lock to pack them again.

mod lock_time;

pub use lock_time::ReadBudget;

use crate::audit;
use crate::clock::{self, monotonic};
use crate::leadership::Leadership;
use crate::replication::{ClockStep, ClusterClock, SoleLeaderCheck};
use crate::sled_store::{self, RowStore};
use lote_core::leader::LeaderTime;
use lote_core::state::{
    Action, Cluster, ClusterVersion, Command, IdempotencyKey, LogStamp, ROW_VERSION, Reply,
    StateEvent, WriteBatch, cluster_version, read_task_spec,
};
use lote_types::model::{AccountId, EnvironmentSetting, JobKey, TaskKey, Timestamp, UserIdentity};
use lote_types::protocol::codec;
use lote_types::spec::TaskSpec;
use parking_lot::RwLock;
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use std::panic::Location;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, broadcast, mpsc, oneshot, watch};

/// Maximum number of commands queued for the driver; beyond it callers get `Busy` and have to
/// retry.
pub const QUEUE_MAX: usize = 8_192;
/// Maximum total size, in bytes, of the encoded commands queued for the driver.
pub(crate) const QUEUE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum number of event batches buffered for a slow subscriber. A subscriber that lags further
/// must reread the state.
const EVENTS_MAX: usize = 16_384;
/// [`Engine::caught_up`] waits until at most this many rows are unwritten.
const BACKLOG_ROWS: usize = 1_000;
/// Maximum number of times that [`Engine::caught_up`] polls the store, once a millisecond.
const CAUGHT_UP_POLLS_MAX: u32 = 50;

/// Why a proposal or a linearizable read was not answered. The command may still be applied later.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unavailable {
    #[error("too many requests are waiting")]
    Busy,
    /// The disk is full. The message contains no file path, because any caller may see it.
    #[error("{0}")]
    Full(String),
    #[error("the cluster has no quorum, or this coordinator is stopping")]
    NoQuorum,
    #[error("the requested change is too large: it takes {size} bytes, and the limit is {limit}")]
    TooLarge { size: u64, limit: u64 },
    /// The command needs a newer cluster version; older coordinators could not decode it.
    #[error(
        "this needs cluster version {needs}, but the cluster is still at version {has}; `lote \
         upgrade status` shows what the upgrade is waiting for"
    )]
    NotYet { needs: ClusterVersion, has: ClusterVersion },
}

/// A command that is queued for the Raft log.
#[derive(Debug)]
pub struct CommandProposal {
    pub command: Command,
    /// The command as encoded by `Command::encode`.
    pub bytes: Vec<u8>,
    pub answer: oneshot::Sender<Result<Reply, Unavailable>>,
    /// If set, the command may enter the log only while this member leads in this term. Otherwise
    /// the answer is `NoQuorum`, and the command is neither forwarded nor retried
    /// ([`Engine::in_term`]).
    pub term: Option<u64>,
    /// The command's reservation of queue space ([`QUEUE_BYTES_MAX`]). It is released when the
    /// driver takes the command.
    pub waiting: OwnedSemaphorePermit,
}

type ReplyReceiver = oneshot::Receiver<Result<Reply, Unavailable>>;

/// A request to the driver. Nearly all requests are proposals, so the large variant wastes little
/// memory.
#[derive(Debug)]
#[allow(clippy::large_enum_variant)]
pub enum DriverRequest {
    Propose(CommandProposal),
    /// Answer once this member has applied everything that was committed at the time of the
    /// request.
    Linearize(oneshot::Sender<Result<(), Unavailable>>),
    /// Like `Linearize`, but succeeds only if this member is the leader in `term`. A quorum must
    /// confirm the leadership after the request was made. Never forwarded to another member.
    Confirm {
        term: u64,
        answer: oneshot::Sender<Result<(), Unavailable>>,
    },
}

#[derive(Debug)]
struct EngineShared {
    cluster: RwLock<Cluster>,
    /// Whether the cluster version is the newest version that this binary supports.
    is_at_newest: AtomicBool,
    store: Arc<dyn RowStore>,
    events: broadcast::Sender<Arc<Vec<StateEvent>>>,
    changes: watch::Sender<()>,
    /// Empty in an engine without replication.
    cluster_clock: OnceLock<ClusterClock>,
    /// Empty in an engine without replication.
    sole_leader_check: OnceLock<SoleLeaderCheck>,
}

/// Handle to the state; clone freely.
#[derive(Debug, Clone)]
pub struct Engine {
    shared: Arc<EngineShared>,
    requests: mpsc::Sender<DriverRequest>,
    queue_permits: Arc<Semaphore>,
    fence: Option<TermFence>,
}

/// Lets a loop that polls the state sleep while nothing changes.
pub(crate) struct StateChanges(watch::Receiver<()>);

impl StateChanges {
    /// Waits until the state has changed since the last wait, but at least for `pause`.
    pub(crate) async fn wait_after(&mut self, pause: Duration) {
        let earliest = tokio::time::Instant::now() + pause;
        // Without an engine, the state never changes again.
        if self.0.changed().await.is_err() {
            return std::future::pending().await;
        }
        tokio::time::sleep_until(earliest).await;
    }
}

/// The leadership term to which a handle from [`Engine::in_term`] is bound.
#[derive(Debug, Clone)]
struct TermFence {
    term: u64,
    leadership: watch::Receiver<Leadership>,
    in_log: bool,
}

impl TermFence {
    fn check(&self) -> Result<(), Unavailable> {
        let leadership = self.leadership.borrow();
        (leadership.is_ours && leadership.term == self.term)
            .then_some(())
            .ok_or(Unavailable::NoQuorum)
    }
}

impl Engine {
    /// Returns the handle and the request queue that the driver reads.
    pub fn new(
        cluster: Cluster,
        store: Arc<dyn RowStore>,
    ) -> (Engine, mpsc::Receiver<DriverRequest>) {
        let (requests, queue) = mpsc::channel(QUEUE_MAX);
        let (events, _) = broadcast::channel(EVENTS_MAX);
        let shared = EngineShared {
            cluster: RwLock::new(cluster),
            is_at_newest: AtomicBool::new(false),
            store,
            events,
            changes: watch::Sender::default(),
            cluster_clock: OnceLock::new(),
            sole_leader_check: OnceLock::new(),
        };
        let queue_permits = Arc::new(Semaphore::new(QUEUE_BYTES_MAX));
        (Engine { shared: Arc::new(shared), requests, queue_permits, fence: None }, queue)
    }

    /// Returns a handle for work that only the leader of `term` may do. The handle is *fenced*: its
    /// proposals enter the log in that term or not at all. Its [`Engine::linearize`] confirms that
    /// this member still led in that term at the time of the call.
    ///
    /// The fence is needed because a deposed leader finds out late, and its proposals would be
    /// forwarded to the new leader. The old leader's actors could then propose `HostLost` for a
    /// host that is connected to the new leader, `HostUnknown` for a host that has reconnected
    /// elsewhere, or `Assign` for tasks that would never be sent. They could also renew leases
    /// using the new leader's quorum. With the fence, all entries from one term's actors precede
    /// the first entry of the next term. The new leader applies that entry before it starts its own
    /// actors.
    ///
    /// openraft may elect two members in one term; the later leader has the higher member number.
    /// Each leads at most once in that term, and a fenced command only enters the log of the member
    /// whose actors proposed it. So all entries of the earlier leader precede those of the later
    /// leader, as if the terms differed.
    ///
    /// `in_log` says whether `term` is a real Raft term. Tests that fake leadership pass false;
    /// then only `leadership` is checked.
    pub fn in_term(
        &self,
        term: u64,
        leadership: watch::Receiver<Leadership>,
        in_log: bool,
    ) -> Engine {
        Engine { fence: Some(TermFence { term, leadership, in_log }), ..self.clone() }
    }

    pub(crate) fn set_sole_leader_check(&self, check: SoleLeaderCheck) {
        self.shared.sole_leader_check.get_or_init(|| check);
    }

    /// Whether reads see every acknowledged write even without [`Engine::linearize`]. Unlike that
    /// call, this does not show that Raft is making progress.
    pub(crate) fn is_sole_leader(&self) -> bool {
        self.shared.sole_leader_check.get().is_some_and(SoleLeaderCheck::is_sole_leader)
    }

    pub(crate) fn set_cluster_clock(&self, cluster_clock: ClusterClock) {
        self.shared.cluster_clock.get_or_init(|| cluster_clock);
    }

    pub(crate) fn cluster_clock(&self) -> Option<&ClusterClock> {
        self.shared.cluster_clock.get()
    }

    pub(crate) fn clock_step(&self) -> Option<ClockStep> {
        self.cluster_clock()?.step()
    }

    /// The time by which the leader judges deadlines. After a step, the wall clock would make
    /// commands due that the state still refuses.
    pub(crate) fn now(&self) -> Timestamp {
        self.cluster_clock().map_or_else(clock::wall, ClusterClock::now)
    }

    pub(crate) fn leader_time(&self) -> LeaderTime {
        LeaderTime { time: self.now(), ..clock::now() }
    }

    /// The time for every deletion by age. Takes the state's lock.
    pub(crate) fn age_time(&self) -> Timestamp {
        self.read(Cluster::age_clock).min(clock::wall())
    }

    /// Makes a command durable on a quorum, waits until this member has applied it, and returns the
    /// state's reply. Waits up to 10 s while the cluster elects a leader
    /// ([`crate::replication::NO_LEADER_TIMEOUT`]).
    pub async fn propose(&self, account: AccountId, action: Action) -> Result<Reply, Unavailable> {
        let key = IdempotencyKey(uuid::Uuid::new_v4().as_u128());
        let action = audit::with_caller(action, || self.version());
        self.propose_command(Command { account, key, action }).await
    }

    /// As [`Engine::propose`] with the caller's own idempotency key.
    pub async fn propose_command(&self, command: Command) -> Result<Reply, Unavailable> {
        self.submit_command(command)?.await.map_err(|_| Unavailable::NoQuorum)?
    }

    fn submit_command(&self, command: Command) -> Result<ReplyReceiver, Unavailable> {
        self.fence.as_ref().map_or(Ok(()), TermFence::check)?;
        self.check_version(&command.action)?;
        crate::task_log::submission(&command.action);

        let bytes = command.encode(self.encoding_version()).map_err(|error| match error {
            codec::Error::TooLarge { size, limit } => Unavailable::TooLarge { size, limit },
            _ => {
                Unavailable::TooLarge { size: u64::MAX, limit: lote_core::state::command::SIZE_MAX }
            }
        })?;

        // The conversion cannot overflow, because a command is far smaller than 4 GiB.
        let size = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        let waiting = self.queue_permits.clone().try_acquire_many_owned(size);
        let waiting = waiting.map_err(|_| Unavailable::Busy)?;

        let (answer, receiver) = oneshot::channel();
        let term = self.fence.as_ref().filter(|fence| fence.in_log).map(|fence| fence.term);
        self.submit(DriverRequest::Propose(CommandProposal {
            command,
            bytes,
            answer,
            term,
            waiting,
        }))?;
        Ok(receiver)
    }

    /// Rejects an action that needs a newer cluster version: this build follows the rules of the
    /// versions that it serves, and an older coordinator would halt on a command that it cannot
    /// decode. Checking against a lagging local state is safe, because the version never decreases.
    fn check_version(&self, action: &Action) -> Result<(), Unavailable> {
        if action.may_precede_upgrade() {
            return Ok(());
        }

        let needs = action.since().max(cluster_version::OLDEST_SERVED);
        let has =
            if needs > cluster_version::NEWEST { self.version() } else { self.encoding_version() };
        if needs <= has { Ok(()) } else { Err(Unavailable::NotYet { needs, has }) }
    }

    /// Returns the cluster version to encode commands for. Once the cluster is at the newest
    /// version, this needs no lock.
    fn encoding_version(&self) -> ClusterVersion {
        if self.shared.is_at_newest.load(Ordering::Relaxed) {
            return cluster_version::NEWEST;
        }
        let version = self.version();
        self.shared.is_at_newest.fetch_or(version >= cluster_version::NEWEST, Ordering::Relaxed);
        version
    }

    /// The spec of a task; `None` if the task was deleted, or is not stored yet.
    pub fn task_spec(
        &self,
        account: AccountId,
        task: TaskKey,
    ) -> Result<Option<TaskSpec>, sled_store::Error> {
        if let Some(spec) = self.read(|cluster| cluster.array_task_spec(task)) {
            return Ok(Some(spec));
        }
        read_task_spec(account, task, |key| self.cold(key))
    }

    /// Returns the environment variables of a single job that a Slurm command submitted; empty for
    /// other jobs. They are stored in the job's task, to keep them on disk and out of memory.
    pub fn slurm_variables(
        &self,
        job: JobKey,
    ) -> Result<Vec<EnvironmentSetting>, sled_store::Error> {
        let first = self.read(|cluster| {
            let record = cluster.job(job).filter(|record| record.spec.slurm.is_some())?;
            record.spec.slurm_options().filter(|order| order.array.is_none())?;
            Some((record.account, cluster.first_task(job)?))
        });

        let task = first.map_or(Ok(None), |(account, task)| self.task_spec(account, task))?;
        // Skip a task that runs as the submitting user: the variables belong to the task alone, not
        // to the job.
        let task = task.filter(|task| !matches!(task.user_identity, UserIdentity::Person(_)));
        Ok(task.map(|task| task.environment).unwrap_or_default())
    }

    /// Returns the cluster version according to the entries that this member has applied.
    pub fn version(&self) -> ClusterVersion {
        self.read(Cluster::version)
    }

    /// Queues the action immediately, so that consecutive calls are proposed in order. Returns a
    /// future for the reply.
    pub(crate) fn submit_action(
        &self,
        account: AccountId,
        action: Action,
    ) -> Result<impl Future<Output = Result<Reply, Unavailable>> + Send + use<>, Unavailable> {
        let key = IdempotencyKey(uuid::Uuid::new_v4().as_u128());
        let receiver = self.submit_command(Command { account, key, action })?;
        Ok(async move { receiver.await.map_err(|_| Unavailable::NoQuorum)? })
    }

    /// Waits until local reads see every write that any member acknowledged before this call.
    pub async fn linearize(&self) -> Result<(), Unavailable> {
        let (answer, receiver) = oneshot::channel();
        self.fence.as_ref().map_or(Ok(()), TermFence::check)?;
        self.submit(match &self.fence {
            Some(TermFence { term, in_log: true, .. }) => {
                DriverRequest::Confirm { term: *term, answer }
            }
            _ => DriverRequest::Linearize(answer),
        })?;
        receiver.await.map_err(|_| Unavailable::NoQuorum)?
    }

    fn submit(&self, request: DriverRequest) -> Result<(), Unavailable> {
        self.requests.try_send(request).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => Unavailable::Busy,
            mpsc::error::TrySendError::Closed(_) => Unavailable::NoQuorum,
        })
    }

    /// Calls `reader` with the state under the read lock. Keep `reader` short, because no log entry
    /// can be applied while it runs. For work that grows with the number of records, use
    /// [`Engine::read_in_batches`].
    #[track_caller]
    pub fn read<T>(&self, reader: impl FnOnce(&Cluster) -> T) -> T {
        self.read_with_caller(Location::caller(), reader)
    }

    fn read_with_caller<T>(
        &self,
        caller: &'static Location<'static>,
        reader: impl FnOnce(&Cluster) -> T,
    ) -> T {
        let cluster = self.shared.cluster.read();
        let locked_at = monotonic();
        let result = reader(&cluster);
        let is_untidy = cluster.is_untidy();
        drop(cluster);

        lock_time::log_if_slow(caller, locked_at);
        // If the lock is busy, leave it to the next read or apply to return finished tasks to their
        // compact form.
        if is_untidy && let Some(mut cluster) = self.shared.cluster.try_write() {
            cluster.tidy();
        }

        result
    }

    /// Reads a row that is kept only in the store, not in memory (a "cold" row).
    pub fn cold(&self, key: &[u8]) -> Result<Option<Vec<u8>>, sled_store::Error> {
        self.shared.store.get(key)
    }

    /// Reads and decodes a cold row. A row that cannot be decoded is an error.
    pub fn cold_record<T: DeserializeOwned>(
        &self,
        key: &[u8],
    ) -> Result<Option<T>, sled_store::Error> {
        let Some(row) = self.cold(key)? else { return Ok(None) };
        Ok(Some(codec::decode(ROW_VERSION, &row, codec::LIMIT_DEFAULT)?))
    }

    /// Waits until the store has written nearly all applied rows, or until a short timeout. Long
    /// operations call this between their steps, so that other callers' writes do not queue behind
    /// their rows.
    pub async fn caught_up(&self) {
        for _ in 0..CAUGHT_UP_POLLS_MAX {
            if self.shared.store.backlog() <= BACKLOG_ROWS {
                return;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    pub fn store(&self) -> &Arc<dyn RowStore> {
        &self.shared.store
    }

    /// Subscribes to future events, one batch per applied entry. A receiver that lags must read the
    /// state again.
    pub fn events(&self) -> broadcast::Receiver<Arc<Vec<StateEvent>>> {
        self.shared.events.subscribe()
    }

    /// For the driver only: applies one log entry's commands under one write lock. Stores the
    /// changed rows and `extra_writes` (the applied log position) as one batch. If the entry raises
    /// the cluster version beyond what this binary supports, fails and stores nothing: this member
    /// must stop at that entry, and a newer binary can resume from it.
    pub fn apply(
        &self,
        stamp: LogStamp,
        commands: &[Command],
        extra_writes: impl FnOnce(&WriteBatch) -> Vec<sled_store::RowWrite>,
    ) -> Result<Vec<Reply>, sled_store::Error> {
        let mut batch = WriteBatch::for_commands(commands.len());
        let (replies, locked_at) = {
            let mut cluster = self.shared.cluster.write();
            let locked_at = monotonic();
            let mut replies = Vec::with_capacity(commands.len());
            for command in commands {
                replies.push(cluster.apply(stamp, command, &mut batch));
                // Stop here if the version is unsupported: this build does not know the next
                // command's rules and must store nothing.
                cluster_version::supported()
                    .check(cluster_version::software(), cluster.version())?;
            }
            (replies, locked_at)
        };
        lock_time::log_if_slow(Location::caller(), locked_at);

        let extra = extra_writes(&batch);
        batch.writes.extend(extra);
        self.shared.store.write(&batch.writes)?;

        if !batch.events.is_empty() {
            let _ = self.shared.events.send(Arc::new(batch.events));
        }
        self.shared.changes.send_replace(());
        Ok(replies)
    }

    /// For the driver only: returns a handle that cannot propose, so that the queue closes when all
    /// other handles are dropped.
    pub(crate) fn for_driver(&self) -> Engine {
        Engine {
            shared: self.shared.clone(),
            requests: mpsc::channel(1).0,
            queue_permits: self.queue_permits.clone(),
            fence: None,
        }
    }

    /// For the driver only: records the voters as of the last applied entry.
    pub fn set_voters(&self, voters: Vec<BTreeSet<u64>>) {
        self.shared.cluster.write().set_voters(voters);
    }

    /// For the driver only: replaces the state after a snapshot was installed.
    pub fn replace(&self, cluster: Cluster) {
        let old = std::mem::replace(&mut *self.shared.cluster.write(), cluster);
        // Dropping the old state is slow, so do it outside the lock, where it delays no request.
        drop(old);
        self.shared.changes.send_replace(());
    }

    /// Call this before reading the state, so that no later change is missed.
    pub(crate) fn watch_changes(&self) -> StateChanges {
        StateChanges(self.shared.changes.subscribe())
    }
}

/// A driver without a log: applies in memory, for tests of everything above the engine.
pub mod direct {
    use super::*;

    /// Starts an engine with an in-memory store. `clock` supplies the time.
    pub fn start(
        cluster: Cluster,
        store: Arc<dyn RowStore>,
        clock: impl Fn() -> Timestamp + Send + 'static,
    ) -> Engine {
        let (engine, mut queue) = Engine::new(cluster, store);
        let driver = engine.for_driver();

        tokio::spawn(async move {
            let mut index = 0;
            while let Some(request) = queue.recv().await {
                match request {
                    DriverRequest::Linearize(answer) | DriverRequest::Confirm { answer, .. } => {
                        let _ = answer.send(Ok(()));
                    }
                    DriverRequest::Propose(proposal) => {
                        index += 1;
                        let stamp = LogStamp { index, now: clock() };
                        let commands = std::slice::from_ref(&proposal.command);
                        let reply = driver.apply(stamp, commands, |_| Vec::new());
                        let reply = reply.ok().and_then(|mut replies| replies.pop());
                        let _ = proposal.answer.send(reply.ok_or(Unavailable::NoQuorum));
                    }
                }
            }
        });

        engine
    }
}
