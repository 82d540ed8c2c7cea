//! Implements openraft's log storage with [`RaftLog`].

// openraft's traits require its large error type.
#![allow(clippy::result_large_err)]

use super::log::{self, RaftLog, Vote};
use crate::replication::openraft_types::{self, MemberId, RaftTypes};
use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{
    AnyError, LogId, LogState, OptionalSend, RaftLogReader, StorageError, StorageIOError,
    Vote as RaftVote,
};
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use tokio::sync::oneshot;

/// The approximate limit on the bytes of entries in one message to a follower.
const SEND_BYTES_MAX: usize = crate::replication::peers::wire::APPEND_BYTES_MAX;

/// A handle to the log. It also serves as openraft's log reader.
#[derive(Debug, Clone)]
pub struct LogStore {
    log: Arc<RaftLog>,
    /// The member that owns the log; set if that member may have been the leader before.
    me: Option<MemberId>,
}

impl LogStore {
    pub fn new(log: Arc<RaftLog>) -> LogStore {
        LogStore { log, me: None }
    }

    /// Wraps the log so that a former leader must stand for election again. openraft would let that
    /// member resume its old term at once. With an outdated copy of its disk, the member would then
    /// reuse indexes for other entries.
    pub fn for_member(log: Arc<RaftLog>, me: MemberId) -> LogStore {
        LogStore { log, me: Some(me) }
    }

    fn read<C: RaftTypes>(
        &self,
        start: u64,
        end: u64,
        bytes_max: usize,
    ) -> Result<Vec<C::Entry>, StorageError<MemberId>> {
        let entries = self.log.read(start..end, bytes_max).map_err(read_error)?;
        entries
            .iter()
            .map(|entry| {
                openraft_types::from_log_entry::<C>(entry).map_err(|error| {
                    StorageIOError::read_log_at_index(entry.id.index, AnyError::error(error)).into()
                })
            })
            .collect()
    }
}

fn read_error(error: log::Error) -> StorageError<MemberId> {
    StorageIOError::read_logs(AnyError::error(error)).into()
}

fn write_error(error: log::Error) -> StorageError<MemberId> {
    StorageIOError::write_logs(AnyError::error(error)).into()
}

/// Starts a log operation and waits until it is durable.
async fn wait_until_durable(
    start: impl FnOnce(log::WriteCallback) -> Result<(), log::Error>,
) -> Result<(), StorageError<MemberId>> {
    let (sender, receiver) = oneshot::channel();
    let done: log::WriteCallback = Box::new(move |result| {
        let _ = sender.send(result);
    });
    start(done).map_err(write_error)?;

    let stopped = |_| log::Error::Failed("the writer thread has stopped".to_owned());
    receiver.await.map_err(stopped).flatten().map_err(write_error)
}

impl<C: RaftTypes> RaftLogReader<C> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<C::Entry>, StorageError<MemberId>> {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(before) => before.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(last) => last.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };

        self.read::<C>(start, end, usize::MAX)
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<C::Entry>, StorageError<MemberId>> {
        self.read::<C>(start, end, SEND_BYTES_MAX)
    }
}

impl<C: RaftTypes> RaftLogStorage<C> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> Result<LogState<C>, StorageError<MemberId>> {
        let state = self.log.state();
        Ok(LogState {
            last_purged_log_id: state.purged.map(openraft_types::from_entry_id),
            last_log_id: state.last.map(openraft_types::from_entry_id),
        })
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &RaftVote<MemberId>) -> Result<(), StorageError<MemberId>> {
        let vote = Vote {
            term: vote.leader_id.term,
            node: vote.leader_id.node_id,
            committed: vote.committed,
        };
        wait_until_durable(|done| self.log.save_vote(vote, done)).await
    }

    async fn read_vote(&mut self) -> Result<Option<RaftVote<MemberId>>, StorageError<MemberId>> {
        Ok(self.log.state().vote.map(|vote| {
            if vote.committed && self.me != Some(vote.node) {
                RaftVote::new_committed(vote.term, vote.node)
            } else {
                RaftVote::new(vote.term, vote.node)
            }
        }))
    }

    async fn save_committed(
        &mut self,
        committed: Option<LogId<MemberId>>,
    ) -> Result<(), StorageError<MemberId>> {
        match committed {
            Some(id) => {
                self.log.save_committed(openraft_types::to_entry_id(&id)).map_err(write_error)
            }
            None => Ok(()),
        }
    }

    async fn read_committed(&mut self) -> Result<Option<LogId<MemberId>>, StorageError<MemberId>> {
        Ok(self.log.state().committed.map(openraft_types::from_entry_id))
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: LogFlushed<C>,
    ) -> Result<(), StorageError<MemberId>>
    where
        I: IntoIterator<Item = C::Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut log_entries = Vec::new();
        for entry in entries {
            let encoded = openraft_types::to_log_entry::<C>(&entry);
            log_entries
                .push(encoded.map_err(|error| StorageIOError::write_logs(AnyError::error(error)))?);
        }

        let done: log::WriteCallback =
            Box::new(move |result| callback.log_io_completed(result.map_err(io::Error::other)));
        self.log.append(log_entries, done).map_err(write_error)
    }

    async fn truncate(&mut self, from: LogId<MemberId>) -> Result<(), StorageError<MemberId>> {
        wait_until_durable(|done| self.log.truncate(from.index, done)).await
    }

    async fn purge(&mut self, upto: LogId<MemberId>) -> Result<(), StorageError<MemberId>> {
        wait_until_durable(|done| self.log.purge(openraft_types::to_entry_id(&upto), done)).await
    }
}
