//! Remembers the replies to commands, so that a command proposed twice is applied once.
//!
//! A proposal that timed out may have been applied. The proposer retries with the same key and gets
//! the first reply. The state keeps the last [`REPLIES_MAX`] replies of the last [`RETENTION_MS`],
//! in order, as stored rows, so a rebuilt replica gives the same reply. The proposer retries a
//! command for 10 s, so [`REPLIES_MAX`] is enough for 10 000 remembered commands a second; an add
//! of a hundred tasks is one command. Commands that change nothing when applied again are not
//! remembered ([`Action::is_repeatable`]): they are the bulk of the traffic, and a repeat may get a
//! different reply (a report that already arrived is then refused as outdated).

use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster_version::ClusterVersion;
use crate::state::command::{Action, Command, IdempotencyKey, TaskAdd};
use crate::state::persistence::keys;
use crate::state::reply::{CommandOutcome, RecordVersion, Refusal, Reply};
use crate::state::stored_formats;
use crate::state::stored_formats::since;
use lote_types::model::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::fmt::Debug;

pub const REPLIES_MAX: usize = 100_000;
/// Maximum number of attempt references in all remembered replies together, so that replies to
/// large `Assign` commands do not fill the memory.
pub const WEIGHT_MAX: u64 = 1_000_000;
pub const RETENTION_MS: u64 = 10 * 60 * 1000;
/// Maximum number of old replies that are deleted each time a new reply is remembered.
const EVICTIONS_MAX: usize = 16;

impl Action {
    /// Whether applying the command twice is harmless: it sets an absolute value, or its attempt
    /// numbers expose a repeat as outdated.
    pub fn is_repeatable(&self) -> bool {
        matches!(
            self.bare(),
            Action::AccountAdd { .. }
                | Action::HostUnknown { .. }
                | Action::HostLost { .. }
                | Action::LeaseExpired { .. }
                | Action::LeaseSettled { .. }
                | Action::Resume { .. }
                | Action::GiveUp { .. }
                | Action::NodeGone { .. }
                | Action::NodeRebooted { .. }
                | Action::NodeReport { .. }
                | Action::JobsCheck { .. }
                | Action::JobExpire { .. }
                | Action::JobCheckComplete { .. }
                | Action::Recalled { .. }
                | Action::Preempt { .. }
                | Action::Evict { .. }
                | Action::IdleReport { .. }
                | Action::Report { .. }
                | Action::Storing { .. }
                | Action::RetryDue { .. }
                | Action::Continue { .. }
                | Action::ScheduleCheck { .. }
                | Action::ClusterInit { .. }
                | Action::TokenRevoke { .. }
                | Action::CoordinatorFounded { .. }
                | Action::CoordinatorLeft { .. }
        )
    }
}

/// A command's reply, in the compact form that is stored for retries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CompactReply {
    Whole(Reply),
    /// The reply to `TasksAdd`, without the task ids, which the retried command supplies. Accepted
    /// tasks' ETags count up from `first`.
    Added {
        first: RecordVersion,
        refused: Vec<(u32, Refusal)>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RememberedReply {
    key: IdempotencyKey,
    at: Timestamp,
    answer: CompactReply,
}

#[derive(Debug, Clone, Default)]
pub struct ReplyCache {
    /// The remembered replies, oldest first.
    in_order: VecDeque<(u64, (IdempotencyKey, Timestamp, u64))>,
    by_key: BTreeMap<IdempotencyKey, (u64, CompactReply)>,
    last_sequence: u64,
    weight: u64,
}

impl ReplyCache {
    /// Returns the earlier reply to this command, if one is remembered.
    pub fn find(&self, command: &Command, version: ClusterVersion) -> Option<Reply> {
        if command.action.is_repeatable() {
            return None;
        }

        let (_, answer) = self.by_key.get(&command.key)?;
        match (answer, command.action.bare()) {
            (CompactReply::Whole(reply), _) => Some(reply.clone()),
            (CompactReply::Added { first, refused }, Action::TasksAdd { tasks, .. }) => {
                // Below version 10, match version 9: it reapplies a repeated add of tasks with
                // extra fields, and reports duplicates.
                let is_forgotten =
                    version < since::JSON_SPECS && stored_formats::command::has_extras(tasks);
                (!is_forgotten)
                    .then(|| Ok(CommandOutcome::TasksAdded(expand(*first, refused, tasks.iter()))))
            }
            // Two different commands drew the same random key; apply both.
            (CompactReply::Added { .. }, _) => None,
        }
    }

    pub fn remember(&mut self, context: &mut ApplyContext, command: &Command, reply: &Reply) {
        if command.action.is_repeatable() {
            return;
        }

        for _ in 0..EVICTIONS_MAX {
            let Some(&(sequence, (key, at, weight))) = self.in_order.front() else { break };
            let expired = context.now.since_ms(at) > RETENTION_MS;
            if !expired && self.in_order.len() < REPLIES_MAX && self.weight <= WEIGHT_MAX {
                break;
            }

            self.in_order.pop_front();
            self.weight = self.weight.saturating_sub(weight);
            if self.by_key.get(&key).is_some_and(|(current, _)| *current == sequence) {
                self.by_key.remove(&key);
            }
            context.delete(keys::cached_reply(sequence));
        }

        let remembered =
            RememberedReply { key: command.key, at: context.now, answer: compact(reply) };
        let sequence = self.last_sequence + 1;
        context.put(keys::cached_reply(sequence), &remembered);
        self.load(sequence, remembered);
    }

    /// Adds a remembered reply to the in-memory indexes.
    pub fn load(&mut self, sequence: u64, remembered: RememberedReply) {
        self.last_sequence = self.last_sequence.max(sequence);
        let weight = match &remembered.answer {
            CompactReply::Whole(Ok(CommandOutcome::Assigned(attempts))) => attempts.len() as u64,
            _ => 0,
        };
        self.weight += weight;

        // Rows are loaded oldest first, so a key that was used twice keeps its latest reply.
        self.in_order.push_back((sequence, (remembered.key, remembered.at, weight)));
        self.by_key.insert(remembered.key, (sequence, remembered.answer));
    }

    pub fn len(&self) -> usize {
        self.in_order.len()
    }

    /// Returns all contents, for the state hash.
    pub fn parts(
        &self,
    ) -> (
        impl Iterator<Item = impl Serialize + Debug>,
        impl Iterator<Item = impl Serialize + Debug>,
        [u64; 2],
    ) {
        (self.in_order.iter(), self.by_key.iter(), [self.last_sequence, self.weight])
    }
}

fn compact(reply: &Reply) -> CompactReply {
    let Ok(CommandOutcome::TasksAdded(tasks)) = reply else {
        return CompactReply::Whole(reply.clone());
    };
    let first =
        tasks.iter().find_map(|(_, result)| result.as_ref().ok().copied()).unwrap_or_default();
    let refused = (0_u32..)
        .zip(tasks)
        .filter_map(|(index, (_, result))| {
            result.as_ref().err().map(|refusal| (index, refusal.clone()))
        })
        .collect();
    CompactReply::Added { first, refused }
}

fn expand<'a>(
    first: RecordVersion,
    refused: &[(u32, Refusal)],
    tasks: impl ExactSizeIterator<Item = &'a TaskAdd>,
) -> Vec<(lote_types::model::TaskId, Result<RecordVersion, Refusal>)> {
    let mut version = first;
    let mut refused = refused.iter().peekable();
    let mut results = Vec::with_capacity(tasks.len());

    for (position, task) in (0_u32..).zip(tasks) {
        let result = match refused.next_if(|(index, _)| *index == position) {
            Some((_, refusal)) => Err(refusal.clone()),
            None => {
                let task_version = version;
                version.etag += 1;
                Ok(task_version)
            }
        };
        results.push((task.spec.id.clone(), result));
    }
    results
}
