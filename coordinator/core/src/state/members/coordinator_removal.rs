//! Removes a coordinator in two steps, so that it is not disconnected while its vote counts
//! (`docs/development/decisions/0005-a-cluster-of-coordinators.md`, 2).
//!
//! First the coordinator is *leaving*: it is still a connected member, and the leader removes it
//! from Raft. Then the leader proposes [`Action::CoordinatorLeft`], which deletes the record, and
//! all members refuse its connections. Both steps are checked on apply, against Raft's voters as of
//! that entry. So two concurrent removals through different coordinators cannot both pass, and if
//! the leader dies between the steps, the next leader continues from the stored row.
//!
//! [`Action::CoordinatorLeft`]: crate::state::command::Action::CoordinatorLeft

use crate::state::applying::apply_context::ApplyContext;
use crate::state::applying::stored_message::StoredMessage;
use crate::state::cluster::Cluster;
use crate::state::records::MemberRecord;
use crate::state::reply::{CommandOutcome, MembershipCode as Code, Refusal, Reply};
use crate::state::subjects::members::refuse;
use lote_types::model::MemberRole;
use std::collections::BTreeSet;

/// Read-only queries about leaving coordinators.
impl Cluster {
    /// Whether this coordinator is being removed from the cluster.
    pub fn is_leaving(&self, peer: &str) -> bool {
        self.members.is_leaving(peer)
    }

    /// The coordinators that are being removed from the cluster.
    pub fn leaving(&self) -> impl Iterator<Item = &MemberRecord> {
        self.coordinators().filter(|member| self.is_leaving(&member.peer))
    }

    /// The coordinators that are not being removed.
    pub fn staying(&self) -> impl Iterator<Item = &MemberRecord> {
        self.coordinators().filter(|member| !self.is_leaving(&member.peer))
    }

    /// Sets Raft's voters from this entry on; there are two sets during a membership change. The
    /// state has no row for them, because the replication layer stores them next to the rows, as of
    /// the same entry.
    pub fn set_voters(&mut self, voters: Vec<BTreeSet<u64>>) {
        self.members.set_voters(voters);
    }

    fn is_voter(&self, member: &MemberRecord) -> bool {
        // Without Raft there is no voter list, so every coordinator counts as a voter.
        self.members.voters().is_empty()
            || self
                .members
                .voters()
                .iter()
                .any(|set| member.member.is_some_and(|id| set.contains(&id)))
    }
}

impl Cluster {
    /// Begins the removal of a coordinator. Idempotent.
    pub(in crate::state) fn leave_coordinator(
        &mut self,
        context: &mut ApplyContext,
        peer: &str,
    ) -> Reply {
        let coordinator =
            self.members.get(peer).filter(|member| member.role == MemberRole::Coordinator);
        if coordinator.is_none() {
            return Err(refuse(
                Code::MemberNotFound,
                format!("no coordinator has the peer id `{peer}`"),
            ));
        }

        self.check_leave(peer, false)?;
        self.members.begin_leave(context, peer);
        Ok(CommandOutcome::Done)
    }

    /// Checks that this coordinator may begin to leave. Voters leave one at a time, and the
    /// remaining voters must be a majority, so that they hold all committed entries without the
    /// leaver. `is_replaced`: a new coordinator takes its place.
    pub(in crate::state) fn check_leave(
        &self,
        peer: &str,
        is_replaced: bool,
    ) -> Result<(), Refusal> {
        if self.is_leaving(peer) {
            return Ok(());
        }

        let Some(member) = self.member(peer) else { return Ok(()) };
        let staying: Vec<&MemberRecord> =
            self.staying().filter(|member| member.peer != peer).collect();
        if staying.is_empty() && !is_replaced {
            let detail = StoredMessage::LastCoordinator { name: &member.name }.text(self.version());
            return Err(refuse(Code::LastCoordinator, detail));
        }

        if self.is_voter(member)
            && let Some(other) = self.leaving().find(|other| self.is_voter(other))
        {
            let detail = StoredMessage::AnotherCoordinatorLeaves {
                leaving: &other.name,
                name: &member.name,
            }
            .text(self.version());
            return Err(refuse(Code::CoordinatorLeaving, detail));
        }

        let stays = |id: &&u64| staying.iter().any(|member| member.member == Some(**id));
        if !self.members.voters().iter().all(|set| 2 * set.iter().filter(stays).count() > set.len())
        {
            let detail = StoredMessage::NoMajority { name: &member.name }.text(self.version());
            return Err(refuse(Code::NoMajority, detail));
        }

        Ok(())
    }

    /// Completes the removal, after the leader has taken the coordinator out of Raft.
    pub(in crate::state) fn coordinator_left(
        &mut self,
        context: &mut ApplyContext,
        peer: &str,
    ) -> Reply {
        let leaving = self.leaving().find(|member| member.peer == peer);
        let Some(member) = leaving else {
            return Err(refuse(
                Code::MemberNotFound,
                StoredMessage::CoordinatorNotLeaving { peer }.text(context.version),
            ));
        };

        if !self.members.voters().is_empty() && self.is_voter(member) {
            return Err(refuse(
                Code::CoordinatorVotes,
                StoredMessage::CoordinatorStillVotes { name: &member.name }.text(context.version),
            ));
        }

        self.drop_member(context, peer);
        Ok(CommandOutcome::Done)
    }
}
