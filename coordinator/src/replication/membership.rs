//! Changes Raft's membership, one step at a time, until it matches the coordinators recorded in the
//! cluster state.
//!
//! [`next_change`] decides and is pure; [`reconcile`] runs it on the leader. Each step follows from
//! the current inputs alone, so a new leader continues where the last one stopped.

use super::openraft_types::{MemberId, RaftMember, RaftTypes};
use crate::leadership::Leadership;
use futures::future::BoxFuture;
use openraft::{ChangeMembers, Raft};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::watch;

/// A learner may become a voter when it lags by at most this many entries, because it then catches
/// up almost at once.
const LAG_MAX: u64 = 200;
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A sole member is usually a personal queue, which should let its machine sleep.
const SOLE_MEMBER_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a step waits for a quorum. If the quorum is lost, the next leader repeats the step.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// The inputs for choosing the next membership change.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MembershipInputs {
    /// This member, which is the leader.
    pub me: MemberId,
    /// The coordinators that the cluster should have, without the leaving ones.
    pub desired: BTreeMap<MemberId, RaftMember>,
    /// The leaving coordinators. They stay connected until Raft has removed them.
    pub leaving: BTreeSet<MemberId>,
    /// The leaving coordinators whose chunks are still needed. They stay learners.
    pub needed: BTreeSet<MemberId>,
    /// All members to which Raft replicates: voters and learners.
    pub members: BTreeMap<MemberId, RaftMember>,
    pub voters: BTreeSet<MemberId>,
    /// Whether a change of voters is in progress (joint consensus).
    pub is_joint: bool,
    /// The last entry each member is known to have.
    pub matched: BTreeMap<MemberId, u64>,
    pub last_log: u64,
}

/// One change of Raft's membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MembershipChange {
    AddLearner(MemberId, RaftMember),
    /// The member's addresses have changed.
    Update(MemberId, RaftMember),
    /// Makes these members the voters, and all others learners.
    SetVoters(BTreeSet<MemberId>),
    /// Removes a learner.
    Remove(MemberId),
}

impl MembershipChange {
    pub fn change(self) -> ChangeMembers<MemberId, RaftMember> {
        match self {
            MembershipChange::AddLearner(id, member) => {
                ChangeMembers::AddNodes(BTreeMap::from([(id, member)]))
            }
            MembershipChange::Update(id, member) => {
                ChangeMembers::SetNodes(BTreeMap::from([(id, member)]))
            }
            MembershipChange::SetVoters(voters) => ChangeMembers::ReplaceAllVoters(voters),
            MembershipChange::Remove(id) => ChangeMembers::RemoveNodes(BTreeSet::from([id])),
        }
    }
}

/// Returns the next step towards the desired membership. The leader removes its own vote last, when
/// the others can take over.
pub(crate) fn next_change(inputs: &MembershipInputs) -> Option<MembershipChange> {
    let voters = desired_voters(inputs);
    if inputs.is_joint {
        return Some(MembershipChange::SetVoters(voters));
    }

    for (id, member) in &inputs.desired {
        match inputs.members.get(id) {
            None => return Some(MembershipChange::AddLearner(*id, member.clone())),
            // Update a member only if its peer id is the same or still unknown: a member number
            // never moves to another peer, and a member that lost its log gets a new number. The
            // peer id is unknown after a recovery, or if the cluster was created without a network.
            Some(known)
                if known != member && (known.peer == member.peer || known.peer.is_empty()) =>
            {
                return Some(MembershipChange::Update(*id, member.clone()));
            }
            Some(_) => {}
        }
    }

    if voters != inputs.voters && voters.contains(&inputs.me) {
        return Some(MembershipChange::SetVoters(voters));
    }

    let mut unwanted = inputs.members.keys().filter(|id| !inputs.desired.contains_key(id));
    let is_removable = |id: &MemberId| !inputs.voters.contains(id) && !inputs.needed.contains(id);
    if let Some(id) = unwanted.find(|id| **id != inputs.me && is_removable(id)) {
        return Some(MembershipChange::Remove(*id));
    }

    (voters != inputs.voters).then_some(MembershipChange::SetVoters(voters))
}

/// Chooses the largest odd set of possible voters. Current voters keep their vote, so that a short
/// outage changes nothing.
fn desired_voters(inputs: &MembershipInputs) -> BTreeSet<MemberId> {
    let has_caught_up = |id: &MemberId| {
        let matched = inputs.matched.get(id).copied();
        *id == inputs.me
            || matched.is_some_and(|matched| matched.saturating_add(LAG_MAX) >= inputs.last_log)
    };

    let mut eligible: Vec<MemberId> = inputs
        .desired
        .keys()
        .filter(|id| {
            inputs.members.contains_key(id) && (inputs.voters.contains(id) || has_caught_up(id))
        })
        .copied()
        .collect();
    if !eligible.iter().any(has_caught_up) {
        // Keep the current voters: no coordinator is left to take over.
        return inputs.voters.clone();
    }

    eligible
        .sort_by_key(|id| (*id != inputs.me, !inputs.voters.contains(id), !has_caught_up(id), *id));
    let count = round_down_to_odd(eligible.len());

    let mut departing =
        inputs.voters.iter().filter(|id| !inputs.desired.contains_key(id)).peekable();
    let are_all_leaving =
        departing.peek().is_some() && departing.all(|id| inputs.leaving.contains(id));
    if are_all_leaving
        && !inputs.is_joint
        && count < round_down_to_odd(inputs.desired.len()).min(inputs.voters.len())
    {
        // Keep the current voters while a coordinator joins. Dropping a voter now would leave fewer
        // copies of acknowledged writes.
        return inputs.voters.clone();
    }

    eligible.into_iter().take(count).collect()
}

fn round_down_to_odd(count: usize) -> usize {
    if count.is_multiple_of(2) { count.saturating_sub(1) } else { count }
}

/// Collects the current inputs from Raft; `None` unless this member leads.
pub(crate) fn collect_inputs<C: RaftTypes>(
    raft: &Raft<C>,
    roster: &impl Roster,
) -> Option<MembershipInputs> {
    let desired = roster.desired()?;
    let leaving = roster.leaving();
    let needed = roster.needed();

    let metrics = raft.metrics().borrow().clone();
    let replication = metrics.replication?;
    let membership = metrics.membership_config.membership();
    let matched =
        |(id, matched): (MemberId, Option<openraft::LogId<MemberId>>)| Some((id, matched?.index));

    Some(MembershipInputs {
        me: metrics.id,
        desired,
        leaving,
        needed,
        members: membership.nodes().map(|(id, member)| (*id, member.clone())).collect(),
        voters: membership.voter_ids().collect(),
        is_joint: membership.get_joint_config().len() > 1,
        matched: replication.into_iter().filter_map(matched).collect(),
        last_log: metrics.last_log_index.unwrap_or(0),
    })
}

/// Finds a leaving coordinator that Raft has already removed.
fn find_removed(inputs: &MembershipInputs) -> Option<MemberId> {
    inputs.leaving.iter().find(|id| !inputs.is_joint && !inputs.members.contains_key(id)).copied()
}

/// Carries out one step and waits until it is committed.
pub async fn apply_change<C: RaftTypes>(
    raft: &Raft<C>,
    step: MembershipChange,
) -> Result<(), String> {
    // A member that loses its vote stays a learner until it is removed.
    let changing = raft.change_membership(step.change(), true);
    match tokio::time::timeout(CHANGE_TIMEOUT, changing).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!(
            "a majority of the coordinators did not confirm the change within {} s",
            CHANGE_TIMEOUT.as_secs()
        )),
    }
}

/// The coordinators according to the replicated state, for [`reconcile`].
pub trait Roster: Send + Sync + 'static {
    /// Returns the coordinators that the cluster should have; `None` while they are unknown.
    fn desired(&self) -> Option<BTreeMap<MemberId, RaftMember>>;

    /// Returns the leaving coordinators that are still recorded in the cluster state.
    fn leaving(&self) -> BTreeSet<MemberId> {
        BTreeSet::new()
    }

    /// Returns the leaving coordinators that must wait, because they hold chunks that the remaining
    /// coordinators still need.
    fn needed(&self) -> BTreeSet<MemberId> {
        BTreeSet::new()
    }

    /// The leader of `term` reports that Raft has removed this member. The call repeats while the
    /// member is listed as leaving.
    fn left(&self, _term: u64, _member: MemberId) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }
}

impl<F: Fn() -> Option<BTreeMap<MemberId, RaftMember>> + Send + Sync + 'static> Roster for F {
    fn desired(&self) -> Option<BTreeMap<MemberId, RaftMember>> {
        self()
    }
}

/// Keeps Raft's membership in sync with `roster` whenever this member leads, until Raft ends.
pub async fn reconcile<C: RaftTypes>(
    raft: Raft<C>,
    mut leadership: watch::Receiver<Leadership>,
    roster: impl Roster,
) {
    loop {
        if leadership.wait_for(|leadership| leadership.is_ours).await.is_err() {
            return;
        }

        let inputs = collect_inputs(&raft, &roster);
        let removed = inputs.as_ref().and_then(find_removed);
        if let Some(member) = removed {
            let term = leadership.borrow().term;
            tracing::info!(member, "a coordinator has left the cluster");
            roster.left(term, member).await;
        }

        let Some(step) = inputs.as_ref().and_then(next_change) else {
            let is_alone = raft.metrics().borrow().membership_config.nodes().count() == 1;
            tokio::time::sleep(if is_alone { SOLE_MEMBER_POLL_INTERVAL } else { POLL_INTERVAL })
                .await;
            continue;
        };
        tracing::info!(?step, "changing the list of coordinators");
        if let Err(error) = apply_change(&raft, step).await {
            tracing::warn!(error, "could not change the list of coordinators; trying again");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: MemberId) -> RaftMember {
        RaftMember { peer: format!("peer{id}"), addresses: vec![format!("/ip4/10.0.0.{id}/tcp/1")] }
    }

    fn members(ids: &[MemberId]) -> BTreeMap<MemberId, RaftMember> {
        ids.iter().map(|id| (*id, member(*id))).collect()
    }

    /// Builds a test case in which member 1 leads. The log ends at entry 1000, which all members
    /// have unless they are listed as behind.
    fn case(
        desired: &[MemberId],
        known: &[MemberId],
        voters: &[MemberId],
        behind: &[MemberId],
    ) -> MembershipInputs {
        let matched = known.iter().map(|id| (*id, if behind.contains(id) { 10 } else { 1_000 }));
        MembershipInputs {
            me: 1,
            desired: members(desired),
            leaving: BTreeSet::new(),
            needed: BTreeSet::new(),
            members: members(known),
            voters: voters.iter().copied().collect(),
            is_joint: false,
            matched: matched.collect(),
            last_log: 1_000,
        }
    }

    #[test]
    fn one_step_at_a_time_to_the_largest_odd_number() {
        let add = |id| Some(MembershipChange::AddLearner(id, member(id)));
        let vote =
            |ids: &[MemberId]| Some(MembershipChange::SetVoters(ids.iter().copied().collect()));
        for (what, inputs, expected) in [
            ("one alone", case(&[1], &[1], &[1], &[]), None),
            ("a second is known", case(&[1, 2], &[1], &[1], &[]), add(2)),
            ("a second stays a learner", case(&[1, 2], &[1, 2], &[1], &[]), None),
            ("a third is known", case(&[1, 2, 3], &[1, 2], &[1], &[]), add(3)),
            ("the third is behind", case(&[1, 2, 3], &[1, 2, 3], &[1], &[3]), None),
            ("three have caught up", case(&[1, 2, 3], &[1, 2, 3], &[1], &[]), vote(&[1, 2, 3])),
            ("a voter is down", case(&[1, 2, 3], &[1, 2, 3], &[1, 2, 3], &[3]), None),
            ("a fourth waits", case(&[1, 2, 3, 4], &[1, 2, 3, 4], &[1, 2, 3], &[3]), None),
            (
                "five",
                case(&[1, 2, 3, 4, 5], &[1, 2, 3, 4, 5], &[1, 2, 3], &[]),
                vote(&[1, 2, 3, 4, 5]),
            ),
            ("one of three goes", case(&[1, 2], &[1, 2, 3], &[1, 2, 3], &[]), vote(&[1])),
            ("and leaves", case(&[1, 2], &[1, 2, 3], &[1], &[]), Some(MembershipChange::Remove(3))),
            ("one is replaced", case(&[1, 2, 4], &[1, 2, 3], &[1, 2, 3], &[]), add(4)),
            (
                "by one that caught up",
                case(&[1, 2, 4], &[1, 2, 3, 4], &[1, 2, 3], &[]),
                vote(&[1, 2, 4]),
            ),
            (
                "five lose two at once",
                case(&[1, 2, 3], &[1, 2, 3, 4, 5], &[1, 2, 3, 4, 5], &[]),
                vote(&[1, 2, 3]),
            ),
            (
                "of an even number the one behind goes",
                case(&[1, 2, 3, 4], &[1, 2, 3, 4], &[1, 2, 3, 4], &[2]),
                vote(&[1, 3, 4]),
            ),
        ] {
            assert_eq!(next_change(&inputs), expected, "{what}");
        }
    }

    #[test]
    fn the_leader_goes_last_and_only_if_others_can_take_over() {
        let vote =
            |ids: &[MemberId]| Some(MembershipChange::SetVoters(ids.iter().copied().collect()));
        for (what, inputs, expected) in [
            (
                "others first",
                case(&[2, 3, 4], &[1, 2, 3], &[1, 2, 3], &[]),
                Some(MembershipChange::AddLearner(4, member(4))),
            ),
            (
                "whoever else is gone leaves before",
                case(&[2], &[1, 2, 3], &[1, 2], &[]),
                Some(MembershipChange::Remove(3)),
            ),
            ("it hands over", case(&[2, 3, 4], &[1, 2, 3, 4], &[1, 2, 3], &[]), vote(&[2, 3, 4])),
            ("also to one", case(&[2], &[1, 2], &[1], &[]), vote(&[2])),
            ("nobody has caught up", case(&[2], &[1, 2], &[1], &[2]), None),
            ("nobody is left", case(&[], &[1], &[1], &[]), None),
        ] {
            assert_eq!(next_change(&inputs), expected, "{what}");
        }
    }

    #[test]
    fn whoever_leaves_keeps_its_vote_until_the_one_that_comes_has_caught_up() {
        let vote =
            |ids: &[MemberId]| Some(MembershipChange::SetVoters(ids.iter().copied().collect()));
        let leaves = |leaving: &[MemberId], mut inputs: MembershipInputs| {
            inputs.leaving = leaving.iter().copied().collect();
            inputs
        };
        for (what, inputs, expected) in [
            (
                "the new one is added",
                leaves(&[3], case(&[1, 2, 4], &[1, 2, 3], &[1, 2, 3], &[])),
                Some(MembershipChange::AddLearner(4, member(4))),
            ),
            ("it is behind", leaves(&[3], case(&[1, 2, 4], &[1, 2, 3, 4], &[1, 2, 3], &[4])), None),
            (
                "it has caught up",
                leaves(&[3], case(&[1, 2, 4], &[1, 2, 3, 4], &[1, 2, 3], &[])),
                vote(&[1, 2, 4]),
            ),
            ("nobody comes", leaves(&[3], case(&[1, 2], &[1, 2, 3], &[1, 2, 3], &[])), vote(&[1])),
            (
                "the one that came is to go as well",
                leaves(&[3, 4], case(&[1, 2], &[1, 2, 3, 4], &[1, 2, 3], &[4])),
                vote(&[1]),
            ),
            (
                "nothing is waited for once they have left",
                leaves(&[3], case(&[1, 2, 4], &[1, 2, 3, 4], &[1], &[4])),
                Some(MembershipChange::Remove(3)),
            ),
        ] {
            assert_eq!(next_change(&inputs), expected, "{what}");
        }
        let mut needed = leaves(&[3], case(&[1, 2], &[1, 2, 3], &[1, 2, 3], &[]));
        needed.needed = needed.leaving.clone();
        assert_eq!(next_change(&needed), vote(&[1]), "its vote goes first, whatever it holds");
        needed.voters = BTreeSet::from([1]);
        assert_eq!(
            (next_change(&needed), find_removed(&needed)),
            (None, None),
            "it stays for what it holds"
        );
        needed.needed.clear();
        assert_eq!(next_change(&needed), Some(MembershipChange::Remove(3)));
        for (what, inputs, expected) in [
            ("it votes", leaves(&[3], case(&[1, 2], &[1, 2, 3], &[1, 2, 3], &[])), None),
            ("it learns", leaves(&[3], case(&[1, 2], &[1, 2, 3], &[1], &[])), None),
            ("it is out", leaves(&[3], case(&[1, 2], &[1, 2], &[1], &[])), Some(3)),
            ("it never was in", leaves(&[2, 5], case(&[1], &[1, 2], &[1], &[])), Some(5)),
        ] {
            assert_eq!(find_removed(&inputs), expected, "{what}");
        }
    }

    #[test]
    fn what_was_begun_is_ended_and_addresses_follow() {
        let mut joint = case(&[1, 2, 3], &[1, 2, 3], &[1, 2, 3], &[]);
        joint.is_joint = true;
        assert_eq!(
            next_change(&joint),
            Some(MembershipChange::SetVoters(BTreeSet::from([1, 2, 3])))
        );

        let mut moved = case(&[1, 2], &[1, 2], &[1], &[]);
        let new = RaftMember { addresses: vec!["/ip4/10.9.9.9/tcp/1".to_owned()], ..member(2) };
        moved.desired.insert(2, new.clone());
        assert_eq!(next_change(&moved), Some(MembershipChange::Update(2, new)));

        let mut lone = case(&[1], &[1], &[1], &[]);
        lone.members.insert(1, RaftMember::default());
        assert_eq!(next_change(&lone), Some(MembershipChange::Update(1, member(1))));

        let mut usurped = case(&[1, 2], &[1, 2], &[1], &[]);
        usurped.desired.insert(2, RaftMember { peer: "another".to_owned(), ..member(2) });
        assert_eq!(next_change(&usurped), None, "a number keeps its peer");
    }

    proptest::proptest! {
        /// From any membership, the steps terminate. If enough members have caught up, the voters
        /// are then all desired and odd in number.
        #[test]
        fn steps_come_to_an_end(
            desired in proptest::collection::btree_set(1_u64..7, 1..6),
            known in proptest::collection::btree_set(1_u64..7, 0..6),
            voters in proptest::collection::btree_set(1_u64..7, 0..6),
        ) {
            let mut known = known;
            known.insert(1);
            let mut voters: BTreeSet<_> = voters.intersection(&known).copied().collect();
            voters.insert(1);
            let ids = |set: &BTreeSet<u64>| set.iter().copied().collect::<Vec<_>>();
            let mut inputs = case(&ids(&desired), &ids(&known), &ids(&voters), &[]);
            inputs.leaving = known.difference(&desired).copied().collect();
            for _ in 0..40 {
                let Some(step) = next_change(&inputs) else { break };
                match step {
                    MembershipChange::AddLearner(id, member) => {
                        inputs.members.insert(id, member);
                        inputs.matched.insert(id, inputs.last_log);
                    }
                    MembershipChange::Update(id, member) => { inputs.members.insert(id, member); }
                    MembershipChange::SetVoters(voters) => {
                        inputs.voters = voters;
                        if !inputs.voters.contains(&inputs.me) {
                            inputs.me = *inputs.voters.first().unwrap();
                        }
                    }
                    MembershipChange::Remove(id) => {
                        proptest::prop_assert!(!inputs.voters.contains(&id), "a voter was removed");
                        inputs.members.remove(&id);
                        inputs.matched.remove(&id);
                    }
                }
            }
            proptest::prop_assert_eq!(next_change(&inputs), None);
            proptest::prop_assert_eq!(inputs.voters.len(), round_down_to_odd(desired.len()));
            proptest::prop_assert!(inputs.voters.is_subset(&desired));
            proptest::prop_assert_eq!(
                inputs.members.keys().copied().collect::<BTreeSet<_>>(),
                desired
            );
        }
    }
}
