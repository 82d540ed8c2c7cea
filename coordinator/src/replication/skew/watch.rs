//! Asks the other voters for their clocks once a second, and publishes whether this member may
//! lead.

use super::{ClockFacts, ElectionPermission, Keeper, Offset, is_off, judge};
use crate::replication::clock::Time;
use crate::replication::peers::transport::{Links, peer_of};
use crate::replication::peers::wire::{RaftAnswer, RaftQuestion};
use crate::replication::types::{Member, MemberId, Types};
use futures::future::join_all;
use lote_shared::network::PeerId;
use lote_types::model::Timestamp;
use openraft::{Raft, RaftMetrics, ServerState};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const ASK_EVERY: Duration = Duration::from_secs(1);
const ASK_WITHIN: Duration = Duration::from_millis(800);
/// A member's clock is forgotten after this many rounds without an answer.
const ROUNDS_KEPT: u64 = 10;
/// Maximum number of entries by which a voter may lag and still take over as leader. Such a voter
/// catches up before the election.
const LAG_MAX: u64 = 200;

/// The clocks as this member sees them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Clocks {
    /// Each known clock's distance from the median in milliseconds, reduced by the measurement
    /// error; positive if the clock is ahead. The map covers the voters and this member.
    pub off_ms: BTreeMap<MemberId, i64>,
    /// Whether this member's clock is wrong. The member then leads only if no other member can.
    pub is_off: bool,
    pub(in crate::replication) duty: ElectionPermission,
}

/// Polls the other voters' clocks until Raft ends.
pub async fn watch_clocks<C: Types>(
    raft: Raft<C>,
    links: Option<Arc<Links>>,
    time: Arc<dyn Time>,
    clocks: watch::Sender<Clocks>,
) {
    let metrics = raft.metrics();
    let mut keeper = Keeper::default();
    let mut heard: BTreeMap<MemberId, (u64, Offset)> = BTreeMap::new();
    let mut round: u64 = 0;

    while metrics.has_changed().is_ok() {
        let now = metrics.borrow().clone();
        let asking = voters(&now).into_iter().filter(|(member, _)| *member != now.id);
        let asked = asking.filter_map(|(member, peer)| Some((member, links.as_ref()?, peer?)));
        let asked = asked.map(|(member, links, peer)| {
            let asked = ask(links, peer, now.id, &*time);
            async move { Some((member, asked.await?)) }
        });
        let answers = join_all(asked).await;

        round += 1;
        heard.extend(
            answers.into_iter().flatten().map(|(member, offset)| (member, (round, offset))),
        );

        let now = metrics.borrow().clone();
        let voting = voters(&now);
        heard.retain(|member, (at, _)| *at + ROUNDS_KEPT > round && voting.contains_key(member));

        let mut known: BTreeMap<MemberId, Offset> =
            heard.iter().map(|(member, (_, offset))| (*member, *offset)).collect();
        // Include this member's clock even if it is not a voter, because it still serves clients.
        known.insert(now.id, Offset::default());
        let off_ms = judge(&known, voting.len() + usize::from(!voting.contains_key(&now.id)));

        let look = look(&now, &off_ms, time.read().monotonic_us / 1_000);
        let was_off = keeper.is_off();
        let duty = keeper.next(look);
        if keeper.is_off() != was_off {
            let off_ms = look.off_ms;
            let is_off = keeper.is_off();
            tracing::warn!(
                off_ms,
                is_off,
                "the difference between this coordinator's clock and those of the others has \
                 changed"
            );
        }

        if !duty.leads && clocks.borrow().duty.leads {
            tracing::warn!(
                "this coordinator's clock is wrong; it stops leading so that another takes over"
            );
        }

        clocks.send_replace(Clocks { off_ms, is_off: keeper.is_off(), duty });
        tokio::time::sleep(ASK_EVERY).await;
    }
}

type Metrics = RaftMetrics<MemberId, Member>;

fn voters(metrics: &Metrics) -> BTreeMap<MemberId, Option<PeerId>> {
    let membership = metrics.membership_config.membership();
    membership.voter_ids().map(|id| (id, membership.get_node(&id).and_then(peer_of))).collect()
}

fn look(metrics: &Metrics, off_ms: &BTreeMap<MemberId, i64>, now_ms: u64) -> ClockFacts {
    let last = metrics.last_log_index.unwrap_or(0);
    let has_all = |member: &MemberId| {
        let matched = metrics
            .replication
            .as_ref()
            .and_then(|replication| replication.get(member).copied()?);
        matched.is_some_and(|matched| matched.index.saturating_add(LAG_MAX) >= last)
    };

    let mut others = off_ms.iter().filter(|(member, _)| **member != metrics.id);
    let voters = metrics.membership_config.membership().voter_ids();
    ClockFacts {
        now_ms,
        off_ms: off_ms.get(&metrics.id).copied().filter(|_| off_ms.len() > 1),
        is_alone: voters.filter(|voter| *voter != metrics.id).count() == 0,
        leads: metrics.state == ServerState::Leader,
        follows: metrics.current_leader.is_some_and(|leader| leader != metrics.id),
        has_successor: others.any(|(member, off)| !is_off(*off, false) && has_all(member)),
    }
}

async fn ask(links: &Links, peer: PeerId, me: MemberId, time: &dyn Time) -> Option<Offset> {
    let before = time.read();
    let link = links.raft(peer);
    let asked = link.ask(RaftQuestion::Clock { member: me });
    match tokio::time::timeout(ASK_WITHIN, asked).await {
        Ok(Ok(RaftAnswer::Clock { wall_ms })) => {
            Some(Offset::measured(before, Timestamp(wall_ms), time.read()))
        }
        _ => None,
    }
}
