//! The state machine to which committed commands are applied.

use crate::engine::Engine;
use crate::replication::openraft_types::MemberId;
use crate::sled_store::{self, RowStore, RowWrite, SwitchStore};
use lote_core::state::persistence::keys;
use lote_core::state::{
    Cluster, ClusterVersion, Command, LoadError, LogStamp, Reply, WriteBatch, cluster_version,
};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

/// A state machine that applies commands and keeps its state in a store. The coordinator's is
/// [`EngineMachine`]; tests and the simulator use smaller machines.
pub trait CommandMachine: Send + Sync + 'static {
    /// Applies one entry's commands and writes their rows, together with those that `position`
    /// adds, as one batch. Answers each command, in order. Called by one thread only.
    fn apply(
        &self,
        stamp: LogStamp,
        commands: &[Command],
        position: &mut dyn FnMut(&WriteBatch) -> Vec<RowWrite>,
    ) -> Result<Vec<Reply>, sled_store::Error>;

    /// Receives the voters as of the last applied entry: at the start, after a load, and after each
    /// change. There are two sets during a membership change.
    fn set_voters(&self, _voters: &[BTreeSet<MemberId>]) {}

    /// Returns the store that holds the state's rows.
    fn store(&self) -> Arc<dyn RowStore>;

    /// The cluster version of the applied state. Replication writes a new format only once this
    /// version guarantees that all members can read it.
    fn version(&self) -> ClusterVersion {
        cluster_version::OLDEST
    }

    /// Replaces the whole state with the content of `store`, and uses that store from now on. An
    /// error changes nothing.
    fn load(&self, store: Arc<dyn RowStore>) -> Result<(), LoadError>;
}

/// The production state machine: the engine's state, with a replaceable store.
#[derive(Debug)]
pub struct EngineMachine {
    engine: Engine,
    /// The store that the engine was made with.
    store: Arc<SwitchStore>,
    /// A copy of [`Cluster::clock_offset_ms`], which the driver reads without the lock of the
    /// state.
    pub clock_offset_ms: Arc<AtomicI64>,
}

impl EngineMachine {
    /// Wraps `engine`, which must have been created with `store`.
    pub fn new(engine: &Engine, store: Arc<SwitchStore>) -> EngineMachine {
        EngineMachine { engine: engine.for_driver(), store, clock_offset_ms: Arc::default() }
    }

    fn copy_clock_offset(&self) {
        self.clock_offset_ms.store(self.engine.read(Cluster::clock_offset_ms), Ordering::Relaxed);
    }
}

impl CommandMachine for EngineMachine {
    fn apply(
        &self,
        stamp: LogStamp,
        commands: &[Command],
        position: &mut dyn FnMut(&WriteBatch) -> Vec<RowWrite>,
    ) -> Result<Vec<Reply>, sled_store::Error> {
        let replies = self.engine.apply(stamp, commands, position);
        self.copy_clock_offset();
        replies
    }

    fn set_voters(&self, voters: &[BTreeSet<MemberId>]) {
        self.engine.set_voters(voters.to_vec());
    }

    fn store(&self) -> Arc<dyn RowStore> {
        self.store.current()
    }

    fn version(&self) -> ClusterVersion {
        self.engine.version()
    }

    fn load(&self, store: Arc<dyn RowStore>) -> Result<(), LoadError> {
        let cluster = load_cluster(&*store)?;
        self.store.set(store);
        self.engine.replace(cluster);
        self.copy_clock_offset();
        Ok(())
    }
}

/// Rebuilds the in-memory state from the store's rows.
pub(in crate::replication) fn load_cluster(store: &dyn RowStore) -> Result<Cluster, LoadError> {
    let mut failure = None;
    let mut rows = sled_store::rows(store);
    let mut next_hot = || -> Result<Option<sled_store::Row>, String> {
        while let Some((key, value)) = rows.next().transpose().map_err(|error| error.to_string())? {
            let (_, table, _) = keys::split(&key)
                .ok_or_else(|| format!("a database row has the unknown key {key:02x?}"))?;
            if table.is_hot() {
                return Ok(Some((key, value)));
            }
            rows.skip_prefix(&key[..keys::HEAD_BYTES]);
        }
        Ok(None)
    };

    let hot = std::iter::from_fn(|| {
        next_hot().map_err(|reason| failure = Some(LoadError::Inconsistent(reason))).ok()?
    });
    let cluster = Cluster::load(hot);
    match failure {
        Some(failure) => Err(failure),
        None => cluster,
    }
}
