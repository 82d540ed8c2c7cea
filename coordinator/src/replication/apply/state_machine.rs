//! Implements openraft's state machine with the [`Applier`], which runs on its own thread (or
//! inline, for the simulator).
//!
//! Log entries and the steps of a snapshot build ([`super::build_snapshot`]) share one queue, so they never
//! run concurrently.

use super::applied_position::Applied;
use super::applier::{self, Applier, ApplierStatus, Error};
use super::build_snapshot;
use super::command_machine::CommandMachine;
use super::snapshot::{self, SnapshotFile};
use crate::replication::data_dir::blocking_thread::BlockingMode;
use crate::replication::data_dir::disk_space::DiskSpaceCheck;
use crate::replication::openraft_types::{MemberId, RaftMember, RaftTypes, Replies};
use openraft::storage::RaftStateMachine;
use openraft::{
    AnyError, LogId, OptionalSend, RaftSnapshotBuilder, Snapshot, SnapshotMeta, StorageError,
    StorageIOError, StoredMembership,
};
use parking_lot::Mutex;
use std::io;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::oneshot;

/// Maximum number of requests queued for the applier. It is never reached: openraft and its
/// snapshot builder each wait for an answer before they ask again.
const JOBS_MAX: usize = 64;

type ApplierJob<M> = Box<dyn FnOnce(&mut Applier<M>) + Send>;

enum ApplierMode<M> {
    /// The applier runs on its own thread, which ends when the last handle is dropped.
    Thread(mpsc::SyncSender<ApplierJob<M>>),
    Inline(Arc<Mutex<Applier<M>>>),
}

impl<M> Clone for ApplierMode<M> {
    fn clone(&self) -> ApplierMode<M> {
        match self {
            ApplierMode::Thread(queue) => ApplierMode::Thread(queue.clone()),
            ApplierMode::Inline(applier) => ApplierMode::Inline(applier.clone()),
        }
    }
}

/// A handle to the applier. It also serves as openraft's snapshot builder.
pub struct StateMachine<M> {
    mode: ApplierMode<M>,
    status: Arc<ApplierStatus>,
    disk_space: DiskSpaceCheck,
}

impl<M> Clone for StateMachine<M> {
    fn clone(&self) -> StateMachine<M> {
        StateMachine {
            mode: self.mode.clone(),
            status: self.status.clone(),
            disk_space: self.disk_space.clone(),
        }
    }
}

impl<M: CommandMachine> StateMachine<M> {
    /// Starts the applying thread; it gives the applier back when all handles are dropped.
    pub fn on_thread(applier: Applier<M>) -> io::Result<(StateMachine<M>, JoinHandle<Applier<M>>)> {
        let status = applier.view();
        let disk_space = applier.snapshots().room();
        let (queue, jobs) = mpsc::sync_channel::<ApplierJob<M>>(JOBS_MAX);

        let work = move || {
            let mut applier = applier;
            for job in jobs {
                job(&mut applier);
            }
            applier
        };

        let thread = std::thread::Builder::new().name("lote-apply".to_owned()).spawn(work)?;
        Ok((StateMachine { mode: ApplierMode::Thread(queue), status, disk_space }, thread))
    }

    /// Applies entries on the caller's thread, which blocks but is deterministic.
    pub fn inline(applier: Applier<M>) -> StateMachine<M> {
        let status = applier.view();
        let disk_space = applier.snapshots().room();
        StateMachine {
            mode: ApplierMode::Inline(Arc::new(Mutex::new(applier))),
            status,
            disk_space,
        }
    }

    /// Returns the applier's status for other threads.
    pub fn view(&self) -> Arc<ApplierStatus> {
        self.status.clone()
    }

    /// Returns the check for free disk space.
    pub fn room(&self) -> &DiskSpaceCheck {
        &self.disk_space
    }

    /// Loads a received, verified snapshot into a fresh store, so that the install is quick and
    /// cannot run out of space. openraft treats a failed install as fatal.
    pub async fn prepare(&self, file: SnapshotFile) -> Result<Applied, Error> {
        let fresh_store = self.call(Applier::fresh).await?;

        let store = fresh_store.clone();
        let disk_space = self.disk_space.clone();
        let filled = move || -> Result<Applied, Error> {
            let position = snapshot::load_with_space_check(&file, &*store, &disk_space)?;
            applier::check_position(&*store, &position)?;
            // The snapshot must be durable before it is installed.
            file.sync()?;
            Ok(position)
        };
        let filled = self.blocking(filled).await?;

        let (position, failure) = match filled {
            Ok(position) => (Some(position), None),
            Err(error) => (None, Some(error)),
        };

        let prepared_position = position.clone();
        let hand_over = move |applier: &mut Applier<M>| {
            match prepared_position {
                Some(position) => applier.prepared(position, fresh_store),
                None => {
                    drop(fresh_store);
                    applier.discard();
                }
            }
            Ok(())
        };
        self.call(hand_over).await?;

        match (position, failure) {
            (Some(position), _) => Ok(position),
            (None, failure) => Err(failure.unwrap_or_else(|| {
                Error::Home(
                    "internal error: the received snapshot was not prepared for installation"
                        .to_owned(),
                )
            })),
        }
    }

    /// Drops the store that [`StateMachine::prepare`] filled, unless the snapshot was installed.
    pub async fn discard(&self) -> Result<(), Error> {
        self.call(|applier| {
            applier.discard();
            Ok(())
        })
        .await
    }

    /// Returns where this state machine runs its blocking disk work.
    pub fn place(&self) -> BlockingMode {
        match self.mode {
            ApplierMode::Thread(_) => BlockingMode::OnThreads,
            ApplierMode::Inline(_) => BlockingMode::InPlace,
        }
    }

    pub(in crate::replication) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let ended =
            |_| Error::Stopped("the thread that writes snapshots exited unexpectedly".to_owned());
        self.place().run(work).await.map_err(ended)
    }

    /// Sleeps for `pause`. An inline state machine has no timer, and returns false.
    pub(in crate::replication) async fn pause(&self, pause: Duration) -> bool {
        let has_clock = matches!(self.mode, ApplierMode::Thread(_));
        if has_clock {
            tokio::time::sleep(pause).await;
        }
        has_clock
    }

    pub(in crate::replication) async fn call<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Applier<M>) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        match &self.mode {
            ApplierMode::Inline(applier) => job(&mut applier.lock()),
            ApplierMode::Thread(queue) => {
                let (answer, receiver) = oneshot::channel();
                let job: ApplierJob<M> = Box::new(move |applier| {
                    let _ = answer.send(job(applier));
                });

                let stopped =
                    || Error::Stopped("the thread that applies log entries has exited".to_owned());
                queue.send(job).map_err(|_| stopped())?;
                receiver.await.map_err(|_| stopped())?
            }
        }
    }
}

fn read_error(error: Error) -> StorageError<MemberId> {
    StorageIOError::read_state_machine(AnyError::error(error)).into()
}

fn write_error(error: Error) -> StorageError<MemberId> {
    StorageIOError::write_state_machine(AnyError::error(error)).into()
}

impl<C: RaftTypes, M: CommandMachine> RaftSnapshotBuilder<C> for StateMachine<M> {
    async fn build_snapshot(&mut self) -> Result<Snapshot<C>, StorageError<MemberId>> {
        let built = build_snapshot::build(self).await.map_err(write_error)?;
        // Without a snapshot, empty metadata is enough, because openraft reads only the position.
        let (meta, file) = built.unwrap_or_default();
        Ok(Snapshot { meta, snapshot: Box::new(file) })
    }
}

impl<C: RaftTypes, M: CommandMachine> RaftStateMachine<C> for StateMachine<M> {
    type SnapshotBuilder = StateMachine<M>;

    async fn applied_state(
        &mut self,
    ) -> Result<
        (Option<LogId<MemberId>>, StoredMembership<MemberId, RaftMember>),
        StorageError<MemberId>,
    > {
        let applied = self.status.applied();
        Ok((applied.log_id(), applied.stored_membership()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<Replies>, StorageError<MemberId>>
    where
        I: IntoIterator<Item = C::Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<openraft::Entry<C>> = entries.into_iter().collect();
        self.status.wait_until_unblocked().await;
        let apply = move |applier: &mut Applier<M>| {
            entries.iter().map(|entry| applier.apply(entry)).collect()
        };
        self.call(apply).await.map_err(write_error)
    }

    async fn get_snapshot_builder(&mut self) -> StateMachine<M> {
        self.clone()
    }

    async fn begin_receiving_snapshot(
        &mut self,
    ) -> Result<Box<SnapshotFile>, StorageError<MemberId>> {
        let file = self.call(|applier| Ok(applier.receiving())).await.map_err(write_error)?;
        Ok(Box::new(file))
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta<MemberId, RaftMember>,
        snapshot: Box<SnapshotFile>,
    ) -> Result<(), StorageError<MemberId>> {
        let expected = meta.snapshot_id.clone();
        self.call(move |applier| applier.install(&expected, &snapshot)).await.map_err(write_error)
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<Snapshot<C>>, StorageError<MemberId>> {
        let current =
            self.call(|applier| Ok(applier.current_snapshot())).await.map_err(read_error)?;
        Ok(current.map(|(meta, file)| Snapshot { meta, snapshot: Box::new(file) }))
    }
}
