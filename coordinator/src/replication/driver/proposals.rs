//! Batches of commands: takes them from the queue, writes them to the log or forwards them to the
//! leader, and answers the callers.

use super::{Metrics, PENDING_REPLIES_MAX, RETRY_DELAY, RaftDriver, RequestTarget};
use crate::replication::entry_payload::Payload;
use crate::replication::openraft_types::RaftTypes;
use crate::replication::peers::forward::{EngineRequest, EngineResponse};
use crate::replication::pending_replies::PendingReplies;
use crate::replication::proposal_queue::QueuedProposal;
use futures::future::BoxFuture;
use lote_core::state::Reply;
use lote_types::model::Timestamp;
use tokio::time::Instant;

/// The result of a batch: the log index by which all of it is applied, and the replies. `None` if
/// the outcome is unknown.
pub(super) type BatchResult = Option<(u64, Vec<Reply>)>;

/// A batch in flight.
pub(super) struct BatchInFlight {
    pub target: RequestTarget,
    pub items: Vec<QueuedProposal>,
    pub result: BoxFuture<'static, BatchResult>,
}

impl<C: RaftTypes> RaftDriver<C> {
    pub(super) fn send_batch(
        &mut self,
        target: RequestTarget,
        metrics: &Metrics,
    ) -> Option<BatchInFlight> {
        if target == RequestTarget::NoLeader
            || self.proposals.is_empty()
            || self.pending_replies.len() >= PENDING_REPLIES_MAX
        {
            return None;
        }

        let items = self.proposals.take_batch();
        if items.is_empty() {
            return None;
        }

        let result: BoxFuture<'static, BatchResult> = match target {
            RequestTarget::Local(_) => {
                let stamp = self.stamp();
                let payload = build_payload(&items, stamp);
                let raft = self.parts.raft.clone();
                Box::pin(async move {
                    let written = raft.client_write(payload).await;
                    let written = written.inspect_err(|error| {
                        tracing::debug!(
                            %error,
                            "could not commit a log entry; \
                             its proposers learn that the outcome is unknown"
                        )
                    });
                    written.ok().map(|response| (response.log_id.index, response.data))
                })
            }
            _ => {
                let commands = items.iter().flat_map(QueuedProposal::commands).cloned().collect();
                let response = self.send_to_leader(metrics, EngineRequest::Propose(commands));
                Box::pin(async move {
                    match response.await {
                        Some(EngineResponse::Replies { index, replies }) => Some((index, replies)),
                        _ => None,
                    }
                })
            }
        };

        Some(BatchInFlight { target, items, result })
    }

    pub(super) fn on_batch_result(&mut self, result: BatchResult) {
        let Some(BatchInFlight { items, target, .. }) = self.batch_in_flight.take() else { return };

        let count: usize = items.iter().map(|item| item.commands().len()).sum();
        let result = result.filter(|(_, replies)| replies.len() == count);
        let Some((index, replies)) = result else {
            self.retry_at = Some(Instant::now() + RETRY_DELAY);
            self.proposals.put_back(items);
            if !matches!(target, RequestTarget::Local(_)) || self.announced.is_none() {
                self.proposals.reject_forwarded();
            }
            return;
        };

        let mut replies = replies.into_iter();
        let mut local_replies = Vec::new();
        for item in items {
            match item {
                QueuedProposal::Local { answer, .. } => {
                    local_replies.extend(answer.zip(replies.next()))
                }
                QueuedProposal::Forwarded { commands, answer } => {
                    let replies = replies.by_ref().take(commands.len()).collect();
                    let _ = answer.send(EngineResponse::Replies { index, replies });
                }
            }
        }

        self.push_pending(PendingReplies {
            index,
            deadline: self.new_deadline(),
            replies: local_replies,
            reads: Vec::new(),
        });
    }
}

/// Builds one log entry from the commands of these items.
fn build_payload(items: &[QueuedProposal], now: Timestamp) -> Payload {
    let term = items.iter().find_map(QueuedProposal::term);
    let commands =
        items.iter().flat_map(|item| item.commands().iter().map(|command| (command, item.term())));
    let commands: Vec<(&[u8], bool)> =
        commands.map(|(command, fence)| (&*command.0, fence.is_some())).collect();
    Payload::fenced(now, term, commands.into_iter())
}
