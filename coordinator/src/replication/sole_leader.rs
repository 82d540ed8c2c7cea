//! Tells whether this member leads a cluster that has no other member.
//!
//! Such a leader has applied every write that was acknowledged, and no other member can be elected
//! without it. So its state is current, and a read need not queue in Raft behind a sync of the log.

use super::openraft_types::{MemberId, RaftMember};
use crate::leadership::Leadership;
use openraft::metrics::RaftServerMetrics;
use tokio::sync::watch;

#[derive(Debug)]
pub(crate) struct SoleLeaderCheck {
    pub(super) leadership: watch::Receiver<Leadership>,
    /// Raft publishes a learner here before that learner can become a voter.
    pub(super) metrics: watch::Receiver<RaftServerMetrics<MemberId, RaftMember>>,
}

impl SoleLeaderCheck {
    pub fn is_sole_leader(&self) -> bool {
        if !self.leadership.borrow().is_ours {
            return false;
        }

        let metrics = self.metrics.borrow();
        metrics.membership_config.nodes().map(|(member, _)| *member).eq([metrics.id])
    }
}
