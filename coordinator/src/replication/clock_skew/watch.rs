//! Asks the other voters for their clocks once a second, and publishes whether this member may
//! lead.

use super::{ClockOffset, ElectionPermission, SkewInputs, SkewJudge, is_off, offsets_from_median};
use crate::replication::clock::TimeSource;
use crate::replication::openraft_types::{MemberId, RaftMember, RaftTypes};
use crate::replication::peers::transport::{PeerLinks, parse_peer_id};
use crate::replication::peers::wire::{RaftRequest, RaftResponse};
use futures::future::join_all;
use lote_shared::network::PeerId;
use lote_types::model::Timestamp;
use openraft::{Raft, RaftMetrics, ServerState};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const POLL_TIMEOUT: Duration = Duration::from_millis(800);
/// A member's clock is forgotten after this many rounds without an answer.
const ROUNDS_KEPT: u64 = 10;
/// Maximum number of entries by which a voter may lag and still take over as leader. Such a voter
/// catches up before the election.
const LAG_MAX: u64 = 200;

/// The clocks as this member sees them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterClocks {
    /// Each known clock's distance from the median in milliseconds, reduced by the measurement
    /// error; positive if the clock is ahead. The map covers the voters and this member.
    pub off_ms: BTreeMap<MemberId, i64>,
    /// Whether this member's clock is wrong. The member then leads only if no other member can.
    pub is_off: bool,
    /// Whether any other voter's clock disagrees with this member's, whichever of them is wrong.
    pub(in crate::replication) is_disputed: bool,
    pub(in crate::replication) permission: ElectionPermission,
}

/// Polls the other voters' clocks until Raft ends.
pub async fn watch_clocks<C: RaftTypes>(
    raft: Raft<C>,
    links: Option<Arc<PeerLinks>>,
    time: Arc<dyn TimeSource>,
    clocks: watch::Sender<ClusterClocks>,
) {
    let metrics = raft.metrics();
    let mut skew_judge = SkewJudge::default();
    let mut samples: BTreeMap<MemberId, (u64, ClockOffset)> = BTreeMap::new();
    let mut round: u64 = 0;

    while metrics.has_changed().is_ok() {
        let latest = metrics.borrow().clone();
        let other_voters = voters(&latest).into_iter().filter(|(member, _)| *member != latest.id);
        let requests =
            other_voters.filter_map(|(member, peer)| Some((member, links.as_ref()?, peer?)));
        let requests = requests.map(|(member, links, peer)| {
            let requests = measure_offset(links, peer, latest.id, &*time);
            async move { Some((member, requests.await?)) }
        });
        let answers = join_all(requests).await;

        round += 1;
        samples.extend(
            answers.into_iter().flatten().map(|(member, offset)| (member, (round, offset))),
        );

        let latest = metrics.borrow().clone();
        let voting = voters(&latest);
        samples.retain(|member, (sampled_round, _)| {
            *sampled_round + ROUNDS_KEPT > round && voting.contains_key(member)
        });

        let mut offsets: BTreeMap<MemberId, ClockOffset> =
            samples.iter().map(|(member, (_, offset))| (*member, *offset)).collect();
        // Include this member's clock even if it is not a voter, because it still serves clients.
        offsets.insert(latest.id, ClockOffset::default());
        let off_ms = offsets_from_median(
            &offsets,
            voting.len() + usize::from(!voting.contains_key(&latest.id)),
        );

        let inputs = collect_inputs(&latest, &off_ms, time.read().monotonic_us / 1_000);
        let was_off = skew_judge.is_off();
        let permission = skew_judge.decide(inputs);
        if skew_judge.is_off() != was_off {
            let off_ms = inputs.off_ms;
            let is_off = skew_judge.is_off();
            tracing::warn!(
                off_ms,
                is_off,
                "the offset between this coordinator's clock and the other coordinators' clocks \
                 has changed"
            );
        }

        if !permission.may_lead && clocks.borrow().permission.may_lead {
            tracing::warn!(
                "this coordinator's clock is wrong; stepping down as leader so that another \
                 coordinator can take over"
            );
        }

        clocks.send_replace(ClusterClocks {
            off_ms,
            is_off: skew_judge.is_off(),
            is_disputed: offsets.values().any(|offset| offset.disagrees()),
            permission,
        });
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

type Metrics = RaftMetrics<MemberId, RaftMember>;

fn voters(metrics: &Metrics) -> BTreeMap<MemberId, Option<PeerId>> {
    let membership = metrics.membership_config.membership();
    membership
        .voter_ids()
        .map(|id| (id, membership.get_node(&id).and_then(parse_peer_id)))
        .collect()
}

fn collect_inputs(metrics: &Metrics, off_ms: &BTreeMap<MemberId, i64>, now_ms: u64) -> SkewInputs {
    let last = metrics.last_log_index.unwrap_or(0);
    let has_caught_up = |member: &MemberId| {
        let matched = metrics
            .replication
            .as_ref()
            .and_then(|replication| replication.get(member).copied()?);
        matched.is_some_and(|matched| matched.index.saturating_add(LAG_MAX) >= last)
    };

    let mut peers = off_ms.iter().filter(|(member, _)| **member != metrics.id);
    let voters = metrics.membership_config.membership().voter_ids();
    SkewInputs {
        now_ms,
        off_ms: off_ms.get(&metrics.id).copied().filter(|_| off_ms.len() > 1),
        is_alone: voters.filter(|voter| *voter != metrics.id).count() == 0,
        is_leader: metrics.state == ServerState::Leader,
        is_follower: metrics.current_leader.is_some_and(|leader| leader != metrics.id),
        has_successor: peers.any(|(member, off)| !is_off(*off, false) && has_caught_up(member)),
    }
}

async fn measure_offset(
    links: &PeerLinks,
    peer: PeerId,
    me: MemberId,
    time: &dyn TimeSource,
) -> Option<ClockOffset> {
    let before = time.read();
    let link = links.raft(peer);
    let response = link.call(RaftRequest::Clock { member: me });
    match tokio::time::timeout(POLL_TIMEOUT, response).await {
        Ok(Ok(RaftResponse::Clock { wall_ms })) => {
            Some(ClockOffset::from_round_trip(before, Timestamp(wall_ms), time.read()))
        }
        _ => None,
    }
}
