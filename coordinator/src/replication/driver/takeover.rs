//! Tracks the leader that this member knows, and decides when this member may call itself the
//! leader.

use super::{Metrics, RaftDriver, RequestTarget, TermAndLeader};
use crate::leadership::{LeaderInfo, Leadership};
use crate::replication::data_dir::disk_space::WriteGate;
use crate::replication::entry_payload::Payload;
use crate::replication::openraft_types::{RaftMember, RaftTypes};
use futures::future::BoxFuture;
use openraft::ServerState;

impl<C: RaftTypes> RaftDriver<C> {
    pub(super) fn request_target(&self, metrics: &Metrics) -> RequestTarget {
        if let Some(leadership) = self.announced {
            return RequestTarget::Local(leadership);
        }

        match metrics.current_leader {
            Some(leader) if leader != metrics.id => {
                RequestTarget::Remote((metrics.vote.leader_id.term, leader))
            }
            _ => RequestTarget::NoLeader,
        }
    }

    /// Whether this member should stop leading, because its disk is full or its clock is wrong. The
    /// member then answers no reads either: a read sends heartbeats, which would keep the other
    /// members from electing a new leader.
    pub(super) fn should_step_down(&self, metrics: &Metrics) -> bool {
        let is_unfit = self.gate.as_ref().is_some_and(WriteGate::should_step_down);
        is_unfit && metrics.membership_config.membership().voter_ids().count() > 1
    }

    /// Appends a log entry that has a timestamp and no commands.
    pub(super) fn write_takeover_entry(&mut self) -> BoxFuture<'static, bool> {
        let payload = Payload::new(self.stamp(), std::iter::empty());
        let raft = self.parts.raft.clone();
        Box::pin(async move { raft.client_write(payload).await.is_ok() })
    }

    pub(super) fn on_takeover_result(&mut self, is_committed: bool, metrics: &Metrics) {
        let Some((leadership, _)) = self.takeover.take() else { return };

        // Announce the leadership only if this member still leads. Otherwise the next check of
        // Raft's metrics handles the change.
        if is_committed && elected_term(metrics) == Some(leadership) {
            tracing::info!(term = leadership.0, "this coordinator is the leader");
            self.announced = Some(leadership);
        }
    }

    pub(super) fn publish(&self, metrics: &Metrics) {
        let leadership = Leadership {
            term: metrics.vote.leader_id.term,
            leader: metrics.current_leader.map(|member| {
                let known = metrics.membership_config.membership().get_node(&member);
                let RaftMember { peer, addresses } = known.cloned().unwrap_or_default();
                LeaderInfo { member, peer, addresses }
            }),
            is_ours: self.announced.is_some(),
        };

        self.parts.leadership.send_if_modified(|current| {
            let is_new = *current != leadership;
            *current = leadership;
            is_new
        });
    }
}

/// Returns the term and this member's id if Raft has elected this member, even if the leadership is
/// not announced yet.
pub(super) fn elected_term(metrics: &Metrics) -> Option<TermAndLeader> {
    let vote = &metrics.vote;
    let leads = metrics.state == ServerState::Leader
        && vote.committed
        && vote.leader_id.node_id == metrics.id;
    leads.then_some((vote.leader_id.term, metrics.id))
}
