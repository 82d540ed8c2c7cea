//! The context for applying one command: its time, account and writes, how many more records it may
//! change, and which ones to recheck.

use super::stored_message::StoredMessage;
use crate::state::cluster_version::ClusterVersion;
use crate::state::collections::dirty_set::DirtySet;
use crate::state::events::StateEvent;
use crate::state::persistence::keys::RowKey;
use crate::state::persistence::write_batch::WriteBatch;
use crate::state::records::Day;
use crate::state::reply::{Refusal, RefusalCode};
use lote_types::model::{
    AccountId, ExitJobAction, JobKey, NodeKey, PoolKey, ScheduleKey, TaskKey, Timestamp,
};
use serde::Serialize;
use std::collections::BTreeMap;

/// The format version byte of rows without specs (see [`crate::state::persistence::spec_rows`] for the others).
/// Add variants to stored enums only at the end.
pub const ROW_VERSION: u8 = 1;
/// Maximum records that one command may touch (`ARCHITECTURE.md`, invariants). Larger operations
/// continue in later log entries.
pub const RECORDS_MAX: usize = 1_000;

pub(in crate::state) struct ApplyContext<'a> {
    pub now: Timestamp,
    pub index: u64,
    /// The cluster version when the command began.
    pub version: ClusterVersion,
    pub account: AccountId,
    pub batch: &'a mut WriteBatch,
    /// How many more records this command may touch.
    pub budget: usize,
    /// Jobs to terminate or disable because of a task's exit conditions.
    pub exits: BTreeMap<JobKey, ExitJobAction>,
    /// Jobs that may have to terminate because their manager task ended.
    pub managers: DirtySet<JobKey>,
    /// Jobs with a newly satisfied dependency that tasks wait for.
    pub deliveries: DirtySet<JobKey>,
    /// Tasks whose per-task start conditions must be rechecked (`jobs::gates`).
    pub gates: DirtySet<TaskKey>,
    /// Jobs in which the start conditions of every task must be rechecked.
    pub gated_jobs: DirtySet<JobKey>,
    pub schedules: DirtySet<ScheduleKey>,
    /// Multi-node tasks that this command changed.
    pub gangs: DirtySet<TaskKey>,
    /// Jobs to recheck before the command finishes.
    pub jobs: DirtySet<JobKey>,
    /// Nodes to recheck before the command finishes.
    pub nodes: DirtySet<NodeKey>,
    /// Pools to recheck before the command finishes.
    pub pools: DirtySet<PoolKey>,
    /// Node records to be written once at the end, however often they changed.
    pub node_rows: DirtySet<NodeKey>,
    /// Changed array segments, identified by their first task. Each row is written once, at the end
    /// of the command.
    pub stretches: DirtySet<(AccountId, JobKey, TaskKey)>,
    /// Changed usage ledger entries. Each is written once, at the end of the command.
    pub spent: DirtySet<(AccountId, Day, JobKey)>,
    /// Pools that get one `Dispatch` event at the end.
    pub dispatch: DirtySet<PoolKey>,
    /// Nodes whose load fell, and their pools.
    pub freed: DirtySet<(NodeKey, PoolKey)>,
}

impl<'a> ApplyContext<'a> {
    pub fn new(
        now: Timestamp,
        index: u64,
        version: ClusterVersion,
        account: AccountId,
        batch: &'a mut WriteBatch,
    ) -> ApplyContext<'a> {
        ApplyContext {
            now,
            index,
            version,
            account,
            batch,
            budget: RECORDS_MAX,
            exits: BTreeMap::new(),
            managers: DirtySet::default(),
            deliveries: DirtySet::default(),
            gates: DirtySet::default(),
            gated_jobs: DirtySet::default(),
            schedules: DirtySet::default(),
            gangs: DirtySet::default(),
            jobs: DirtySet::default(),
            nodes: DirtySet::default(),
            pools: DirtySet::default(),
            node_rows: DirtySet::default(),
            stretches: DirtySet::default(),
            spent: DirtySet::default(),
            dispatch: DirtySet::default(),
            freed: DirtySet::default(),
        }
    }

    pub fn put<T: Serialize>(&mut self, key: RowKey, value: &T) {
        self.batch.put(key, value);
    }

    pub fn delete(&mut self, key: RowKey) {
        self.batch.delete(key);
    }

    pub fn event(&mut self, event: StateEvent) {
        self.batch.events.push(event);
    }

    /// Subtracts `count` records from the command's budget. Refuses if `count` exceeds the limit
    /// for one log entry.
    pub fn spend_all(&mut self, count: usize) -> Result<(), Refusal> {
        if count > RECORDS_MAX {
            let detail =
                StoredMessage::TooManyEntries { count, max: RECORDS_MAX }.text(self.version);
            return Err(Refusal::new(RefusalCode::InvalidPropertyValue).because(detail));
        }

        self.budget = self.budget.saturating_sub(count);
        Ok(())
    }

    /// Subtracts one record from the command's budget. Returns false if the budget is exhausted.
    pub fn spend(&mut self) -> bool {
        let has_budget = self.budget > 0;
        self.budget = self.budget.saturating_sub(1);
        has_budget
    }
}

/// A command's position in the log, and its time by the leader's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogStamp {
    /// Index of the Raft entry; several commands share one.
    pub index: u64,
    pub now: Timestamp,
}
