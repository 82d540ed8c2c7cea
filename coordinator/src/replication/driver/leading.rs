//! Tracks the leader that this member knows, and decides when this member may call itself the
//! leader.

use super::{Destination, Driver, Metrics, TermAndLeader};
use crate::leadership::{Leader, Leadership};
use crate::replication::folder::room::Gate;
use crate::replication::payload::Payload;
use crate::replication::types::{Member, Types};
use futures::future::BoxFuture;
use openraft::ServerState;

impl<C: Types> Driver<C> {
    pub(super) fn place(&self, metrics: &Metrics) -> Destination {
        if let Some(reign) = self.settled {
            return Destination::Here(reign);
        }

        match metrics.current_leader {
            Some(leader) if leader != metrics.id => {
                Destination::There((metrics.vote.leader_id.term, leader))
            }
            _ => Destination::Nowhere,
        }
    }

    /// Whether this member should stop leading, because its disk is full or its clock is wrong. The
    /// member then answers no reads either: a read sends heartbeats, which would keep the other
    /// members from electing a new leader.
    pub(super) fn steps_back(&self, metrics: &Metrics) -> bool {
        let is_told_to = self.gate.as_ref().is_some_and(Gate::steps_back);
        is_told_to && metrics.membership_config.membership().voter_ids().count() > 1
    }

    /// Appends a log entry that has a timestamp and no commands.
    pub(super) fn settle(&mut self) -> BoxFuture<'static, bool> {
        let payload = Payload::new(self.stamp(), std::iter::empty());
        let raft = self.parts.raft.clone();
        Box::pin(async move { raft.client_write(payload).await.is_ok() })
    }

    pub(super) fn on_settled(&mut self, is_settled: bool, metrics: &Metrics) {
        let Some((reign, _)) = self.settling.take() else { return };

        // Announce the leadership only if this member still leads. Otherwise the next check of
        // Raft's metrics handles the change.
        if is_settled && reign_led(metrics) == Some(reign) {
            tracing::info!(term = reign.0, "this coordinator is the leader");
            self.settled = Some(reign);
        }
    }

    pub(super) fn publish(&self, metrics: &Metrics) {
        let look = Leadership {
            term: metrics.vote.leader_id.term,
            leader: metrics.current_leader.map(|member| {
                let known = metrics.membership_config.membership().get_node(&member);
                let Member { peer, addresses } = known.cloned().unwrap_or_default();
                Leader { member, peer, addresses }
            }),
            is_ours: self.settled.is_some(),
        };

        self.parts.leadership.send_if_modified(|current| {
            let is_new = *current != look;
            *current = look;
            is_new
        });
    }
}

/// Returns the term and this member's id if Raft has elected this member, even if the leadership is
/// not announced yet.
pub(super) fn reign_led(metrics: &Metrics) -> Option<TermAndLeader> {
    let vote = &metrics.vote;
    let leads = metrics.state == ServerState::Leader
        && vote.committed
        && vote.leader_id.node_id == metrics.id;
    leads.then_some((vote.leader_id.term, metrics.id))
}
