//! What the state keeps about commands themselves: the replies to recent ones, so that a repeated
//! command changes nothing, and the progress of those that are too large for one log entry.

pub mod cursors;
pub mod reply_cache;

use self::cursors::CursorRecord;
use self::reply_cache::ReplyCache;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster_version::ClusterVersion;
use crate::state::command::{Command, CursorKey};
use crate::state::events::StateEvent;
use crate::state::persistence::digest_writer::DigestWriter;
use crate::state::persistence::keys;
use crate::state::persistence::keys::StoreTable;
use crate::state::persistence::stored_row::{LoadError, RowKind, StoredRow, SubTable};
use crate::state::reply::Reply;
use std::collections::BTreeMap;

#[derive(Debug, Clone, Default)]
pub struct Operations {
    replies: ReplyCache,
    cursors: BTreeMap<CursorKey, CursorRecord>,
}

impl Operations {
    pub fn earlier_reply(&self, command: &Command, version: ClusterVersion) -> Option<Reply> {
        self.replies.find(command, version)
    }

    pub fn remember_reply(&mut self, context: &mut ApplyContext, command: &Command, reply: &Reply) {
        self.replies.remember(context, command, reply);
    }

    pub fn reply_count(&self) -> usize {
        self.replies.len()
    }

    pub fn cursor(&self, key: CursorKey) -> Option<&CursorRecord> {
        self.cursors.get(&key)
    }

    pub fn is_unfinished(&self, key: CursorKey) -> bool {
        self.cursors.contains_key(&key)
    }

    pub fn unfinished(&self) -> impl Iterator<Item = CursorKey> {
        self.cursors.keys().copied()
    }

    /// Stores an operation's progress, and asks the leader to continue it.
    pub fn suspend(&mut self, context: &mut ApplyContext, cursor: CursorRecord) {
        context.put(keys::cursor(cursor.key), &cursor);
        self.cursors.insert(cursor.key, cursor);
        context.event(StateEvent::CursorPending(cursor.key));
    }

    pub fn drop_cursor(&mut self, context: &mut ApplyContext, key: CursorKey) {
        if self.cursors.remove(&key).is_some() {
            context.delete(keys::cursor(key));
        }
    }

    pub fn load_row(&mut self, row: &StoredRow) -> Result<(), LoadError> {
        match row.kind {
            RowKind::Table(StoreTable::Cursor) => {
                let cursor: CursorRecord = row.decode()?;
                self.cursors.insert(cursor.key, cursor);
            }
            RowKind::SubTable(SubTable::CachedReply) => {
                self.replies.load(u64::from_be_bytes(row.key_bytes()?), row.decode()?);
            }
            _ => return Err(row.unknown_kind()),
        }
        Ok(())
    }

    pub fn add_to_digest(&self, digest: &mut DigestWriter) {
        let Operations { replies, cursors } = self;
        let (in_order, by_key, totals) = replies.parts();
        in_order.for_each(|reply| digest.add_row(&reply));
        by_key.for_each(|reply| digest.add_row(&reply));
        digest.add((totals, cursors));
    }
}
