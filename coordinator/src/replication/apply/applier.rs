//! Applies log entries to the state; builds and installs snapshots. No other code writes to the
//! state machine or its store.
//!
//! An entry is applied once, because its position is stored in the same batch as its rows. An entry
//! that cannot be decoded, or panics, stops this member with an error that names the entry.
//! Skipping it would make the replicas differ.

use super::applied_position::Applied;
use super::build_snapshot::RunningBuild;
use super::command_machine::CommandMachine;
use super::snapshot::{self, SnapshotFile, Snapshots};
use crate::replication::data_dir::log::EntryId;
use crate::replication::openraft_types::{self, MemberId, RaftMember, RaftTypes, Replies};
use crate::sled_store::{self, RowStore, RowWrite};
use lote_core::state::{LoadError, LogStamp, WriteBatch};
use lote_types::model::Timestamp;
use lote_types::protocol::codec;
use openraft::{EntryPayload, SnapshotMeta};
use parking_lot::Mutex;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use tokio::sync::watch;

/// The reason why a member stops.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("log entry {index} cannot be applied: {why}")]
    Entry { index: u64, why: String },
    #[error(transparent)]
    Store(#[from] sled_store::Error),
    #[error(transparent)]
    Snapshot(#[from] snapshot::Error),
    #[error("the snapshot of the cluster's state cannot be loaded: {0}")]
    Load(#[from] LoadError),
    #[error("could not save the index of the last applied log entry: {0}")]
    Position(#[from] codec::Error),
    #[error("expected snapshot `{expected}`, but received snapshot `{found}`")]
    OtherSnapshot { found: String, expected: String },
    #[error("could not create a new folder for the cluster's state: {0}")]
    Home(String),
    #[error("this coordinator has stopped: {0}")]
    Stopped(String),
    #[error("could not flush the state database to disk: {0}")]
    Unflushed(String),
}

/// Creates the empty stores into which snapshots are loaded.
pub trait StoreFactory: Send + 'static {
    /// Creates an empty store that is not in use yet.
    fn fresh(&mut self) -> Result<Arc<dyn RowStore>, Error>;
    /// Makes the store from the last call of `fresh` the current store, which a restart opens.
    fn adopt(&mut self) -> Result<(), Error>;
    /// Deletes the store from the last call of `fresh`, unless `adopt` was called. All handles to
    /// that store must have been dropped.
    fn discard(&mut self);
}

/// Creates in-memory stores, for tests and the simulator.
#[derive(Debug, Default)]
pub struct MemoryStoreFactory;

impl StoreFactory for MemoryStoreFactory {
    fn fresh(&mut self) -> Result<Arc<dyn RowStore>, Error> {
        Ok(Arc::new(sled_store::MemoryStore::new()))
    }

    fn adopt(&mut self) -> Result<(), Error> {
        Ok(())
    }

    fn discard(&mut self) {}
}

/// The applier's status, which other threads may read at any time.
#[derive(Debug, Default)]
pub struct ApplierStatus {
    inner: Mutex<ApplierStatusInner>,
    position: watch::Sender<AppliedPosition>,
    /// Whether entries should wait for the build of a snapshot.
    backpressure: watch::Sender<bool>,
}

/// The last entry that was applied, and its time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AppliedPosition {
    pub id: Option<EntryId>,
    pub now: Timestamp,
}

impl AppliedPosition {
    /// Whether the entry at `index` and everything before it is applied.
    pub fn has_reached(&self, index: u64) -> bool {
        self.id.is_some_and(|id| id.index >= index)
    }
}

#[derive(Debug, Default)]
struct ApplierStatusInner {
    applied: Applied,
    stopped: Option<String>,
    /// The error of the last snapshot build, if it failed.
    snapshot_error: Option<String>,
    /// The number of failed builds since the last success.
    failures: u32,
}

impl ApplierStatus {
    pub fn applied(&self) -> Applied {
        self.inner.lock().applied.clone()
    }

    /// Watches the applied position.
    pub fn position(&self) -> watch::Receiver<AppliedPosition> {
        self.position.subscribe()
    }

    fn set_applied(&self, applied: Applied) {
        let position = AppliedPosition { id: applied.id, now: applied.now };
        self.inner.lock().applied = applied;
        self.position.send_replace(position);
    }

    /// Waits until no snapshot build blocks the applying of entries.
    pub async fn wait_until_unblocked(&self) {
        // `self` owns the sender, so the wait cannot fail.
        let _ = self.backpressure.subscribe().wait_for(|is_blocked| !*is_blocked).await;
    }

    pub(in crate::replication) fn set_backpressure(&self, is_blocked: bool) {
        self.backpressure
            .send_if_modified(|current| std::mem::replace(current, is_blocked) != is_blocked);
    }

    /// The error of the last snapshot build, if it failed. Failed builds are retried.
    pub fn snapshot_trouble(&self) -> Option<String> {
        self.inner.lock().snapshot_error.clone()
    }

    /// Records the result of a build, and returns the number of failures since the last success.
    pub(in crate::replication) fn set_snapshot_error(&self, error: Option<String>) -> u32 {
        let mut inner = self.inner.lock();
        inner.failures = if error.is_some() { inner.failures.saturating_add(1) } else { 0 };
        inner.snapshot_error = error;
        inner.failures
    }

    /// The reason why the applier has stopped, if it has.
    pub fn stopped(&self) -> Option<String> {
        self.inner.lock().stopped.clone()
    }

    /// Marks the applier as stopped: it applies no more entries.
    pub fn stop(&self, reason: String) {
        self.inner.lock().stopped.get_or_insert(reason);
    }
}

pub struct Applier<M> {
    machine: Arc<M>,
    store_factory: Box<dyn StoreFactory>,
    snapshots: Snapshots,
    applied: Applied,
    status: Arc<ApplierStatus>,
    /// The snapshot that is being built.
    build: Option<RunningBuild>,
    /// The number of snapshot builds started so far.
    builds: u64,
    /// A received snapshot that is loaded into a fresh store but not installed yet.
    prepared: Option<(Applied, Arc<dyn RowStore>)>,
}

impl<M: CommandMachine> Applier<M> {
    /// Creates the applier. `machine` must already have loaded the state from its store.
    pub fn open(
        machine: Arc<M>,
        store_factory: Box<dyn StoreFactory>,
        snapshots: Snapshots,
    ) -> Result<Applier<M>, Error> {
        let applied = read_applied(&*machine.store())?;
        let status = Arc::new(ApplierStatus::default());
        status.set_applied(applied.clone());
        machine.set_voters(applied.membership.voters());
        Ok(Applier {
            machine,
            store_factory,
            snapshots,
            applied,
            status,
            build: None,
            builds: 0,
            prepared: None,
        })
    }

    pub fn view(&self) -> Arc<ApplierStatus> {
        self.status.clone()
    }

    pub fn applied(&self) -> &Applied {
        &self.applied
    }

    /// Applies an entry, unless it was applied before. After an error nothing is applied any more.
    pub fn apply<C: RaftTypes>(&mut self, entry: &openraft::Entry<C>) -> Result<Replies, Error> {
        self.check_running()?;
        self.try_apply(entry).inspect_err(|error| {
            tracing::error!(%error, "could not apply a log entry; this coordinator is stopping");
            self.status.inner.lock().stopped = Some(error.to_string());
        })
    }

    pub(in crate::replication) fn check_running(&self) -> Result<(), Error> {
        self.status.stopped().map_or(Ok(()), |reason| Err(Error::Stopped(reason)))
    }

    fn try_apply<C: RaftTypes>(&mut self, entry: &openraft::Entry<C>) -> Result<Replies, Error> {
        let id = openraft_types::to_entry_id(&entry.log_id);
        let index = id.index;
        if self.applied.index().is_some_and(|applied| index <= applied) {
            return Ok(Replies::new());
        }

        let failed = |reason: String| Error::Entry { index, why: reason };
        let mut next = Applied { id: Some(id), ..self.applied.clone() };
        let mut content = None;
        match &entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Membership(membership) => {
                next.membership_id = Some(id);
                next.membership = membership.into();
            }
            EntryPayload::Normal(payload) => {
                let decoded = payload.decode(id.term).map_err(|error| failed(error.to_string()))?;
                // Never let time run backwards, even if the leader's timestamp is older.
                next.now = next.now.max(decoded.now);
                content = Some(decoded);
            }
        }

        let stamp = LogStamp { index, now: next.now };
        let mut write_error = None;
        let build = &mut self.build;
        let status = &self.status;
        let mut position_writes = |batch: &WriteBatch| {
            next.hash = self.applied.hash_after(index, batch);
            let writes = position_write(&next).unwrap_or_else(|error| {
                write_error = Some(error.into());
                Vec::new()
            });

            if let Some(build) = build {
                let keys = batch.writes.iter().chain(&writes).map(|(key, _)| key.as_slice());
                match build.before_write(keys, status) {
                    // A full disk fails only the snapshot build; the entry is still applied.
                    Ok(()) | Err(sled_store::Error::Full(_)) => {}
                    Err(error) => write_error = Some(Error::Store(error)),
                }
            }
            writes
        };

        let commands = content.as_ref().map_or(&[][..], |content| &content.commands);
        let apply = || self.machine.apply(stamp, commands, &mut position_writes);
        let replies = catch_unwind(AssertUnwindSafe(apply)).map_err(|panic| {
            failed(format!("internal error (panic): {}", panic_message(&*panic)))
        })??;
        if let Some(error) = write_error {
            return Err(error);
        }

        let count = replies.len();
        let answers =
            content.map_or(Some(Replies::new()), |content| content.merge_replies(replies));
        let answers = answers.ok_or_else(|| {
            failed(format!(
                "internal error: the number of replies ({count}) differs from the number of \
                 commands"
            ))
        })?;
        self.set_applied(next);
        Ok(answers)
    }

    fn set_applied(&mut self, applied: Applied) {
        if applied.membership_id != self.applied.membership_id {
            self.machine.set_voters(applied.membership.voters());
        }
        self.status.set_applied(applied.clone());
        self.applied = applied;
    }

    /// Returns the folder of snapshots, for the module that builds them.
    pub(in crate::replication) fn snapshots(&self) -> &Snapshots {
        &self.snapshots
    }

    pub(in crate::replication) fn snapshots_mut(&mut self) -> &mut Snapshots {
        &mut self.snapshots
    }

    pub(in crate::replication) fn build_mut(&mut self) -> Option<&mut RunningBuild> {
        self.build.as_mut()
    }

    /// Starts a snapshot build: from now on, the old values of changed rows are saved. Returns the
    /// build's number and the store to read.
    pub(in crate::replication) fn start_build(&mut self) -> (u64, Arc<dyn RowStore>) {
        let store = self.machine.store();
        self.builds += 1;
        self.build = Some(RunningBuild::new(self.builds, store.clone()));
        (self.builds, store)
    }

    pub(in crate::replication) fn drop_build(&mut self, number: u64) {
        self.build.take_if(|build| build.number() == number);
    }

    pub fn current_snapshot(&self) -> Option<(SnapshotMeta<MemberId, RaftMember>, SnapshotFile)> {
        self.snapshots.current().map(|(applied, file)| (applied.snapshot_meta(), file))
    }

    pub fn receiving(&mut self) -> SnapshotFile {
        self.snapshots.receiving()
    }

    /// Creates an empty store for a received snapshot. The caller passes the store to
    /// [`Applier::prepared`] or discards it.
    pub fn fresh(&mut self) -> Result<Arc<dyn RowStore>, Error> {
        self.check_running()?;
        self.store_factory.fresh()
    }

    /// Records that the fresh store holds a snapshot, which may be installed next.
    pub fn prepared(&mut self, position: Applied, store: Arc<dyn RowStore>) {
        self.prepared = Some((position, store));
    }

    /// Drops a received snapshot that was loaded into a new store but not installed.
    pub fn discard(&mut self) {
        self.prepared = None;
        self.store_factory.discard();
    }

    /// Replaces the state with a snapshot's, using the prepared store or filling a fresh one.
    /// Aborts a running build of a snapshot.
    pub fn install(&mut self, expected: &str, file: &SnapshotFile) -> Result<(), Error> {
        self.check_running()?;
        let prepared = self.prepared.take().filter(|(position, _)| position.name() == expected);
        let (position, store) = match prepared {
            Some(prepared) => prepared,
            None => {
                let store = self.store_factory.fresh()?;
                (snapshot::load(file, &*store)?, store)
            }
        };

        if position.name() != expected {
            return Err(Error::OtherSnapshot {
                found: position.name(),
                expected: expected.to_owned(),
            });
        }
        check_position(&*store, &position)?;

        self.snapshots.adopt(position.clone(), file)?;
        self.build = None;
        self.status.set_backpressure(false);
        self.machine.load(store)?;
        self.store_factory.adopt()?;

        // Pass the voters to the newly loaded state, which does not know them yet.
        self.machine.set_voters(position.membership.voters());
        self.set_applied(position);
        Ok(())
    }
}

/// Checks that a snapshot's rows record the same position as its header.
pub fn check_position(store: &dyn RowStore, position: &Applied) -> Result<(), Error> {
    let found = read_applied(store)?;
    if found == *position {
        Ok(())
    } else {
        Err(Error::OtherSnapshot { found: found.name(), expected: position.name() })
    }
}

/// Reads a store's applied position. An unreadable row counts as damage.
pub fn read_applied(store: &dyn RowStore) -> Result<Applied, sled_store::Error> {
    match store.get(&Applied::key())? {
        None => Ok(Applied::default()),
        Some(bytes) => Applied::decode(&bytes).map_err(|error| {
            sled_store::Error::Damaged(format!(
                "the index of the last applied log entry is unreadable: {error}"
            ))
        }),
    }
}

fn position_write(applied: &Applied) -> Result<Vec<RowWrite>, codec::Error> {
    Ok(vec![(Applied::key(), Some(applied.encode()?))])
}

fn panic_message(panic: &(dyn std::any::Any + Send)) -> &str {
    panic
        .downcast_ref::<String>()
        .map(String::as_str)
        .or_else(|| panic.downcast_ref::<&str>().copied())
        .unwrap_or("no error message")
}
