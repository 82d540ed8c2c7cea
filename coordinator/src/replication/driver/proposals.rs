//! Batches of commands: takes them from the queue, writes them to the log or forwards them to the
//! leader, and answers the callers.

use super::{DUE_MAX, Destination, Driver, Metrics, RETRY_AFTER};
use crate::replication::due::Due;
use crate::replication::payload::Payload;
use crate::replication::peers::forward::{EngineAnswer, EngineQuestion};
use crate::replication::types::Types;
use crate::replication::waiting::QueuedProposal;
use futures::future::BoxFuture;
use lote_core::state::Reply;
use lote_types::model::Timestamp;
use tokio::time::Instant;

/// The result of a batch: the log index by which all of it is applied, and the replies. `None` if
/// the outcome is unknown.
pub(super) type BatchResult = Option<(u64, Vec<Reply>)>;

/// A batch in flight.
pub(super) struct BatchInFlight {
    pub place: Destination,
    pub items: Vec<QueuedProposal>,
    pub landing: BoxFuture<'static, BatchResult>,
}

impl<C: Types> Driver<C> {
    pub(super) fn take_off(
        &mut self,
        place: Destination,
        metrics: &Metrics,
    ) -> Option<BatchInFlight> {
        if place == Destination::Nowhere || self.waiting.is_empty() || self.due.len() >= DUE_MAX {
            return None;
        }

        let items = self.waiting.take();
        if items.is_empty() {
            return None;
        }

        let landing: BoxFuture<'static, BatchResult> = match place {
            Destination::Here(_) => {
                let stamp = self.stamp();
                let payload = entry_of(&items, stamp);
                let raft = self.parts.raft.clone();
                Box::pin(async move {
                    let written = raft.client_write(payload).await;
                    let written =
                        written.inspect_err(|error| tracing::debug!(%error, "could not commit a log entry; its proposers learn that the outcome is unknown"));
                    written.ok().map(|response| (response.log_id.index, response.data))
                })
            }
            _ => {
                let commands = items.iter().flat_map(QueuedProposal::commands).cloned().collect();
                let asked = self.ask_leader(metrics, EngineQuestion::Propose(commands));
                Box::pin(async move {
                    match asked.await {
                        Some(EngineAnswer::Replies { index, replies }) => Some((index, replies)),
                        _ => None,
                    }
                })
            }
        };

        Some(BatchInFlight { place, items, landing })
    }

    pub(super) fn on_landed(&mut self, landed: BatchResult) {
        let Some(BatchInFlight { items, place, .. }) = self.flight.take() else { return };

        let count: usize = items.iter().map(|item| item.commands().len()).sum();
        let landed = landed.filter(|(_, replies)| replies.len() == count);
        let Some((index, replies)) = landed else {
            self.retry_at = Some(Instant::now() + RETRY_AFTER);
            self.waiting.put_back(items);
            if !matches!(place, Destination::Here(_)) || self.settled.is_none() {
                self.waiting.turn_away_forwarded();
            }
            return;
        };

        let mut replies = replies.into_iter();
        let mut own = Vec::new();
        for item in items {
            match item {
                QueuedProposal::Own { answer, .. } => own.extend(answer.zip(replies.next())),
                QueuedProposal::Forwarded { commands, answer } => {
                    let replies = replies.by_ref().take(commands.len()).collect();
                    let _ = answer.send(EngineAnswer::Replies { index, replies });
                }
            }
        }

        self.push_due(Due { index, deadline: self.give_up_at(), replies: own, reads: Vec::new() });
    }
}

/// Builds one log entry from the commands of these items.
fn entry_of(items: &[QueuedProposal], now: Timestamp) -> Payload {
    let term = items.iter().find_map(QueuedProposal::term);
    let commands =
        items.iter().flat_map(|item| item.commands().iter().map(|command| (command, item.term())));
    let commands: Vec<(&[u8], bool)> =
        commands.map(|(command, fence)| (&*command.0, fence.is_some())).collect();
    Payload::fenced(now, term, commands.into_iter())
}
