//! Read-index requests, which find the log index that a read must wait for. One request serves all
//! reads that arrived before it was sent.

use super::takeover::elected_term;
use super::{Metrics, RETRY_DELAY, RaftDriver, RequestTarget};
use crate::replication::openraft_types::RaftTypes;
use crate::replication::peers::forward::{EngineRequest, EngineResponse};
use crate::replication::pending_replies::{PendingReplies, WaitingRead};
use futures::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// A read-index request in flight, with the reads that wait for it.
pub(super) struct ReadIndexInFlight {
    pub target: RequestTarget,
    pub local: Vec<WaitingRead>,
    pub forwarded: Vec<oneshot::Sender<EngineResponse>>,
    pub result: BoxFuture<'static, Option<u64>>,
}

impl<C: RaftTypes> RaftDriver<C> {
    pub(super) fn request_read_index(
        &mut self,
        target: RequestTarget,
        metrics: &Metrics,
    ) -> Option<ReadIndexInFlight> {
        if target == RequestTarget::NoLeader
            || (self.reads.is_empty() && self.forwarded_reads.is_empty())
        {
            return None;
        }

        let result: BoxFuture<'static, Option<u64>> = match target {
            RequestTarget::Local(leadership) => {
                let raft = self.parts.raft.clone();
                Box::pin(async move {
                    let response = raft.get_read_log_id().await;
                    // Terms only grow, so an unchanged term proves that the quorum answered in that
                    // term.
                    let is_same_term =
                        elected_term(&raft.server_metrics().borrow()) == Some(leadership);
                    response
                        .ok()
                        .filter(|_| is_same_term)
                        .map(|(read, _)| read.map_or(0, |id| id.index))
                })
            }
            _ => {
                let response = self.send_to_leader(metrics, EngineRequest::ReadIndex);
                Box::pin(async move {
                    match response.await {
                        Some(EngineResponse::Index(index)) => Some(index),
                        _ => None,
                    }
                })
            }
        };

        let local = std::mem::take(&mut self.reads);
        let forwarded = std::mem::take(&mut self.forwarded_reads);
        Some(ReadIndexInFlight { target, local, forwarded, result })
    }

    pub(super) fn on_read_index(&mut self, index: Option<u64>) {
        let Some(ReadIndexInFlight { mut local, forwarded, .. }) = self.read_in_flight.take()
        else {
            return;
        };
        match index {
            Some(index) => {
                for answer in forwarded {
                    let _ = answer.send(EngineResponse::Index(index));
                }

                let deadline =
                    local.iter().map(|read| read.deadline).max().unwrap_or_else(Instant::now);
                self.push_pending(PendingReplies {
                    index,
                    deadline,
                    replies: Vec::new(),
                    reads: local,
                });
            }
            None => {
                self.retry_at = Some(Instant::now() + RETRY_DELAY);
                local.append(&mut self.reads);
                self.reads = local;
            }
        }
    }
}
