//! Bugs planted on purpose, to show that the checks find such bugs. They are injected in the
//! simulation's wrappers around the production code, where they have the same effect as a real bug.

use super::runtime::{SimulatedRuntime, TypeConfig};
use super::world::RaftWorld;
use crate::planted_bugs::bugs;
use lote_coordinator::replication::data_dir::log::disk::{LogDisk, LogFile};
use lote_coordinator::replication::data_dir::log::simulated::SimulatedDisk;
use lote_coordinator::replication::{LogStore, MemberId};
use lote_core::state::{Command, IdempotencyKey};
use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{AsyncRuntime, LogId, LogState, OptionalSend, RaftLogReader, StorageError, Vote};
use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::Arc;

bugs! { Bug:
    /// Log entries count as durable before they are synced to disk.
    AcknowledgeBeforeSync in "raft",
    /// A member sends its vote before saving it to disk.
    VoteBeforeSync in "raft",
    /// After a restart, a member forgets the votes that it has cast.
    ForgetVote in "raft",
    /// Truncating the log keeps the first of the entries that it should remove.
    TruncateTooLittle in "raft",
    /// The last entry is lost whenever the log is opened.
    LoseTail in "raft",
    /// A leader answers reads without confirming its leadership with a quorum.
    ReadWithoutQuorum in "raft",
    /// Resent commands are not recognised as duplicates, and are applied twice.
    ApplyTwice in "raft",
    /// The index of the last applied entry is saved separately from the data, so a crash can leave
    /// the two inconsistent.
    PositionApart in "raft",
    /// A leader renews leases without confirming its leadership with a quorum.
    LeaseWithoutQuorum in "raft",
    /// A new leader does not wait for the previous leader's leases to expire.
    TrustNoLease in "raft",
    /// Task processes are not killed when their host's lease expires.
    IgnoreDeadline in "raft",
    /// Entries whose answer takes longer than a heartbeat are sent again, as in version 16.
    ResendSlowAppend in "raft",
}

/// Returns the disk for the log, with the planted bug if that bug affects the disk.
pub fn wrap_disk(bug: Option<Bug>, disk: SimulatedDisk) -> Arc<dyn LogDisk> {
    match bug {
        Some(Bug::AcknowledgeBeforeSync) => Arc::new(NoSyncDisk(disk)),
        _ => Arc::new(disk),
    }
}

/// Returns the commands to apply for the entry at `index`, as altered by the planted bug.
pub fn alter_commands(bug: Option<Bug>, index: u64, logged: &[Command]) -> Vec<Command> {
    let mut commands = logged.to_vec();
    if bug == Some(Bug::ApplyTwice) {
        // A key that depends on the place in the log differs for each copy of a resent command.
        for (number, command) in commands.iter_mut().enumerate() {
            command.key = IdempotencyKey((u128::from(index) << 64) + number as u128);
        }
    }
    commands
}

/// A disk whose files say that they are synced when they are not.
#[derive(Debug)]
struct NoSyncDisk(SimulatedDisk);

#[derive(Debug)]
struct NoSyncFile(Arc<dyn LogFile>);

impl LogDisk for NoSyncDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        self.0.list()
    }
    fn create(&self, name: &str) -> io::Result<Arc<dyn LogFile>> {
        Ok(Arc::new(NoSyncFile(self.0.create(name)?)))
    }
    fn open(&self, name: &str) -> io::Result<Arc<dyn LogFile>> {
        Ok(Arc::new(NoSyncFile(self.0.open(name)?)))
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to)
    }
    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }
    fn sync(&self) -> io::Result<()> {
        self.0.sync()
    }
}

impl LogFile for NoSyncFile {
    fn size(&self) -> io::Result<u64> {
        self.0.size()
    }
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.0.read_at(offset, buffer)
    }
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_at(offset, bytes)
    }
    fn truncate(&self, size: u64) -> io::Result<()> {
        self.0.truncate(size)
    }
    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}

/// The log storage for openraft, with an optional planted bug. Reports every vote to the
/// simulation.
#[derive(Clone)]
pub struct SimulatedLogStore {
    pub store: LogStore,
    pub member: MemberId,
    pub world: Arc<RaftWorld>,
    pub bug: Option<Bug>,
}

type Result<T> = std::result::Result<T, StorageError<MemberId>>;
type Entry = openraft::Entry<TypeConfig>;

impl RaftLogReader<TypeConfig> for SimulatedLogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>> {
        RaftLogReader::<TypeConfig>::try_get_log_entries(&mut self.store, range).await
    }
}

impl RaftLogStorage<TypeConfig> for SimulatedLogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>> {
        self.store.get_log_state().await
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.store.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<MemberId>) -> Result<()> {
        let mut store = self.store.clone();
        let owned_vote = *vote;
        let saving =
            async move { RaftLogStorage::<TypeConfig>::save_vote(&mut store, &owned_vote).await };
        if self.bug == Some(Bug::VoteBeforeSync) {
            drop(SimulatedRuntime::spawn(saving));
        } else {
            saving.await?;
        }

        self.world.record_vote(self.member, vote);
        Ok(())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote<MemberId>>> {
        match self.bug {
            Some(Bug::ForgetVote) => Ok(None),
            _ => RaftLogStorage::<TypeConfig>::read_vote(&mut self.store).await,
        }
    }

    async fn save_committed(&mut self, committed: Option<LogId<MemberId>>) -> Result<()> {
        RaftLogStorage::<TypeConfig>::save_committed(&mut self.store, committed).await
    }

    async fn read_committed(&mut self) -> Result<Option<LogId<MemberId>>> {
        RaftLogStorage::<TypeConfig>::read_committed(&mut self.store).await
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<TypeConfig>) -> Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.store.append(entries, callback).await
    }

    async fn truncate(&mut self, mut from: LogId<MemberId>) -> Result<()> {
        if self.bug == Some(Bug::TruncateTooLittle) {
            from.index += 1;
        }
        RaftLogStorage::<TypeConfig>::truncate(&mut self.store, from).await
    }

    async fn purge(&mut self, upto: LogId<MemberId>) -> Result<()> {
        RaftLogStorage::<TypeConfig>::purge(&mut self.store, upto).await
    }
}
