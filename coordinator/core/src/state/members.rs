//! Cluster members and join tokens (`docs/development/decisions/0005-a-cluster-of-coordinators.md`,
//! 1 and 3).
//!
//! Every network's allow-list is built from this state, and replication follows the coordinators
//! listed here. A single command checks the token against cluster time, admits the member and
//! counts the use. So two callers never share a token's last use, and a caller that retries after a
//! lost reply does not use the token twice.

pub(super) mod admission;
pub(super) mod coordinator_removal;
pub(super) mod hook_faults;
pub(super) mod lease_length;
pub(super) mod planned_drain;
pub mod reboots;
pub(super) mod temporary_hosts;
mod trusted_workers;
pub mod worker_history;
pub mod worker_owners;
pub(super) mod worker_removal;

use super::applying::apply_context::ApplyContext;
use super::applying::stored_message::StoredMessage;
use super::cluster::Cluster;
use super::command::{AdmissionRequest, TokenClaim};
use super::persistence::spec_rows::PoolRowChange;
use super::records::{ClusterSettings, HostState, MemberRecord, TokenRecord};
use super::reply::{CommandOutcome, MembershipCode as Code, Refusal, Reply};
pub use super::subjects::members::join_tokens::TOKENS_MAX;
use super::subjects::members::refuse;
use super::subjects::operations::cursors::AttemptEndCause;
use crate::state::stored_formats::since;
use lote_types::model::{AllocationState, MemberName, MemberRole, PoolState};

/// Maximum number of members, coordinators and workers together.
pub const MEMBERS_MAX: usize = 10_000;
/// Maximum number of voting coordinators. At the limit, a new coordinator can join only by
/// replacing another.
pub const COORDINATORS_MAX: usize = 5;

/// How a replaced coordinator is removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum ReplacementMode {
    /// The replaced coordinator is removed immediately. Also the value for commands that replace no
    /// coordinator.
    AtOnce,
    /// The replaced coordinator leaves in two steps, as [`self::coordinator_removal`] describes.
    InTwoSteps,
}

/// Read-only queries about members and join tokens.
impl Cluster {
    /// The cluster settings; `None` for an embedded cluster.
    pub fn settings(&self) -> Option<&ClusterSettings> {
        self.members.settings()
    }

    /// The allow-list: peer id and role of every peer that may connect to members.
    pub fn allowed(&self) -> impl Iterator<Item = (&str, MemberRole)> {
        self.members.values().map(|member| (member.peer.as_str(), member.role))
    }

    pub fn members(&self) -> impl Iterator<Item = &MemberRecord> {
        self.members.values()
    }

    pub fn member(&self, peer: &str) -> Option<&MemberRecord> {
        self.members.get(peer)
    }

    /// The text that names this member, and no other, in `lote host` commands.
    pub fn unique_member_name(&self, peer: &str) -> String {
        let Some(member) = self.member(peer) else { return peer.to_owned() };
        let members = self.members.values();
        let names = members.map(|other| (other.role, other.name.as_str()));
        MemberName::unique(member.role, &member.name, names)
            .map_or_else(|| peer.to_owned(), |name| name.to_string())
    }

    pub fn coordinators(&self) -> impl Iterator<Item = &MemberRecord> {
        self.members.coordinators()
    }

    pub fn tokens(&self) -> impl Iterator<Item = &TokenRecord> {
        self.members.tokens()
    }

    /// The most recently allocated coordinator number; 0 if there is none yet.
    pub fn last_member(&self) -> u64 {
        self.members.last_number()
    }
}

impl Cluster {
    /// Refuses unless the token admits this peer. Returns `true` if the admission consumes one use
    /// of the token.
    fn check_token(
        &self,
        context: &ApplyContext,
        claim: &TokenClaim,
        admission: &AdmissionRequest,
    ) -> Result<bool, Refusal> {
        let known = self.members.token(claim.token);
        let token = known.filter(|token| token.secret_hash == claim.secret_hash);
        let id = claim.token;
        let Some(token) = token else {
            let detail = StoredMessage::UnknownJoinToken { id }.text(context.version);
            return Err(refuse(Code::TokenNotFound, detail));
        };

        if token.revoked {
            return Err(refuse(Code::TokenRevoked, format!("token {id} was revoked")));
        }
        if context.now >= token.expires {
            let detail =
                StoredMessage::JoinTokenExpired { id, expires: token.expires, now: context.now }
                    .text(context.version);
            return Err(refuse(Code::TokenExpired, detail));
        }
        if token.role != admission.role {
            let detail =
                format!("token {id} is for a {}, not for a {}", token.role, admission.role);
            return Err(refuse(Code::TokenRoleMismatch, detail));
        }

        self.check_same_remote(&admission.peer, id)?;
        self.check_same_owner(&admission.peer, id)?;

        let is_repeated = self.members.get(&admission.peer).is_some_and(|member| {
            member.token == Some(id)
                && member.role == admission.role
                && member.machine == admission.machine
        });
        if !is_repeated && token.uses_left == 0 {
            let detail = StoredMessage::JoinTokenUsedUp { id }.text(context.version);
            return Err(refuse(Code::TokenUsedUp, detail));
        }

        Ok(!is_repeated)
    }

    /// Finds a coordinator by peer id, number or name (`query`) and returns its peer id. Skips the
    /// peer `except`.
    pub fn find_coordinator(&self, query: &str, except: &str) -> Result<String, Refusal> {
        let others = || self.members.coordinators().filter(|member| member.peer != except);
        let number = query.parse::<u64>().ok();
        let exact = others()
            .find(|member| member.peer == query || (number.is_some() && member.member == number));
        if let Some(member) = exact {
            return Ok(member.peer.clone());
        }

        let named: Vec<&MemberRecord> = others().filter(|member| member.name == query).collect();
        match named.as_slice() {
            [only] => Ok(only.peer.clone()),
            [] => Err(refuse(
                Code::MemberNotFound,
                format!("no other coordinator is called `{query}`"),
            )),
            several => {
                let detail =
                    StoredMessage::AmbiguousCoordinator { count: several.len(), name: query }
                        .text(self.version());
                Err(refuse(Code::MemberNotFound, detail))
            }
        }
    }

    pub(super) fn add_token(&mut self, context: &mut ApplyContext, token: TokenRecord) -> Reply {
        self.members.add_token(context, token, self.age_clock_since_v14())
    }

    pub(super) fn admit_member(
        &mut self,
        context: &mut ApplyContext,
        claim: Option<&TokenClaim>,
        admission: &AdmissionRequest,
        replacement_mode: ReplacementMode,
    ) -> Reply {
        let consumes_token = match claim {
            Some(claim) => self.check_token(context, claim, admission)?,
            None => false,
        };

        let existing = self.members.get(&admission.peer).cloned();
        if let Some(existing) = &existing
            && existing.role != admission.role
        {
            let detail =
                StoredMessage::MemberHasOtherRole { peer: &admission.peer, role: existing.role }
                    .text(context.version);
            return Err(refuse(Code::MemberRoleMismatch, detail));
        }

        let replaced = match &admission.replaces {
            Some(_) if admission.role != MemberRole::Coordinator => {
                return Err(refuse(
                    Code::MemberRoleMismatch,
                    "only a coordinator can replace another",
                ));
            }
            Some(query) => match self.find_coordinator(query, &admission.peer) {
                Ok(peer) => Some(peer),
                // A retry after a lost reply: the replaced coordinator is already gone.
                Err(_) if existing.is_some() => None,
                Err(refusal) => return Err(refusal),
            },
            None => None,
        };

        if existing.is_none() {
            self.check_member_quota(admission.role, replaced.as_deref())?;
        }
        if let (Some(replaced), ReplacementMode::InTwoSteps) = (&replaced, replacement_mode) {
            self.check_leave(replaced, true)?;
        }

        let (number, admitted) = match &existing {
            Some(existing) => (existing.member, existing.admitted),
            None if admission.role == MemberRole::Coordinator => {
                let number = self.members.last_number() + 1;
                self.members.take_number(context, number);
                (Some(number), context.now)
            }
            None => (None, context.now),
        };

        let record = MemberRecord {
            peer: admission.peer.clone(),
            role: admission.role,
            name: admission.name.clone(),
            addresses: admission.addresses.clone(),
            endpoints: admission
                .endpoints
                .clone()
                .or(existing.as_ref().and_then(|existing| existing.endpoints.clone())),
            member: number,
            machine: admission.machine.clone(),
            admitted,
            token: claim
                .map(|claim| claim.token)
                .or(existing.as_ref().and_then(|existing| existing.token)),
        };
        self.members.store(context, record);

        if consumes_token && let Some(claim) = claim {
            self.members.use_token(context, claim.token);
        }

        if let (Some(claim), None) = (claim, &existing) {
            self.record_remote_member(context, &admission.peer, claim.token);
            self.members.inherit_owner(context, &admission.peer, claim.token);
        }

        // A repeated join uses no token, so it cannot undo `lote host distrust`.
        if consumes_token && claim.is_some_and(|claim| self.grants_trust(claim.token)) {
            self.members.set_trust(context, &admission.peer, true, &mut self.hosts);
        }

        match (replaced, replacement_mode) {
            (Some(peer), ReplacementMode::AtOnce) => self.drop_member(context, &peer),
            (Some(peer), ReplacementMode::InTwoSteps) => self.members.begin_leave(context, &peer),
            (None, _) => {}
        }

        Ok(CommandOutcome::MemberAdmitted { member: number })
    }

    /// Makes this coordinator the only one and gives it member number `number`. Used after a
    /// recovery or restore: Raft treats the data folder as a new member, and the old coordinators
    /// must never rejoin. Idempotent.
    pub(super) fn become_sole_coordinator(
        &mut self,
        context: &mut ApplyContext,
        admission: &AdmissionRequest,
        number: u64,
    ) -> Reply {
        let peer = &admission.peer;
        if admission.role != MemberRole::Coordinator || admission.replaces.is_some() {
            return Err(refuse(
                Code::MemberRoleMismatch,
                "only a coordinator can create a cluster, and it cannot replace another one while \
                 doing so",
            ));
        }

        let existing = self.members.get(peer).cloned();
        if let Some(existing) =
            existing.as_ref().filter(|existing| existing.role != MemberRole::Coordinator)
        {
            let detail = format!(
                "{peer} is already a {} of this cluster; remove it from the cluster first",
                existing.role
            );
            return Err(refuse(Code::MemberRoleMismatch, detail));
        }

        let keeps_number =
            existing.as_ref().is_some_and(|existing| existing.member == Some(number));
        let last_number = self.members.last_number();
        if !keeps_number && number <= last_number {
            let detail = format!(
                "{peer} cannot get the member number {number}, because the numbers up to \
                 {last_number} are already taken"
            );
            return Err(refuse(Code::MemberNumberGiven, detail));
        }

        if existing.is_none() && self.members.coordinators().next().is_none() {
            self.check_member_quota(MemberRole::Coordinator, None)?;
        }

        let others = self.members.coordinators().filter(|member| member.peer != *peer);
        let others: Vec<String> = others.map(|member| member.peer.clone()).collect();
        for other in others {
            self.drop_member(context, &other);
        }
        self.members.cancel_leave(context, peer);

        if !keeps_number && self.version() >= since::SKIPPED_JOB_NUMBERS {
            self.counters.skip_job_numbers();
        }

        if !keeps_number {
            self.cancel_reboots(context);
        }
        self.members.take_number(context, number);

        let record = MemberRecord {
            peer: peer.clone(),
            role: MemberRole::Coordinator,
            name: admission.name.clone(),
            addresses: admission.addresses.clone(),
            endpoints: admission
                .endpoints
                .clone()
                .or(existing.as_ref().and_then(|existing| existing.endpoints.clone())),
            member: Some(number),
            machine: admission.machine.clone(),
            admitted: existing.as_ref().map_or(context.now, |existing| existing.admitted),
            token: existing.as_ref().and_then(|existing| existing.token),
        };
        self.members.store(context, record);

        Ok(CommandOutcome::MemberAdmitted { member: Some(number) })
    }

    /// Refuses if the member or coordinator limit is reached. Coordinators that are leaving or
    /// being replaced do not count as coordinators.
    fn check_member_quota(&self, role: MemberRole, replaces: Option<&str>) -> Result<(), Refusal> {
        if self.members.values().len() >= MEMBERS_MAX && replaces.is_none() {
            return Err(refuse(
                Code::MemberQuotaReached,
                StoredMessage::TooManyMembers { max: MEMBERS_MAX }.text(self.version()),
            ));
        }

        let coordinators =
            self.staying().filter(|member| Some(member.peer.as_str()) != replaces).count();
        if role == MemberRole::Coordinator && coordinators >= COORDINATORS_MAX {
            let detail =
                StoredMessage::TooManyCoordinators { max: COORDINATORS_MAX }.text(self.version());
            return Err(refuse(Code::MemberQuotaReached, detail));
        }

        Ok(())
    }

    pub(super) fn remove_member(&mut self, context: &mut ApplyContext, peer: &str) -> Reply {
        let unknown =
            || refuse(Code::MemberNotFound, format!("no member has the peer id `{peer}`"));
        let member = self.members.get(peer).ok_or_else(unknown)?;
        if member.role == MemberRole::Coordinator && self.members.coordinators().count() == 1 {
            let detail =
                StoredMessage::LastCoordinator { name: &member.name }.text(context.version);
            return Err(refuse(Code::LastCoordinator, detail));
        }

        self.drop_member(context, peer);
        Ok(CommandOutcome::Done)
    }

    pub(super) fn drop_member(&mut self, context: &mut ApplyContext, peer: &str) {
        if self.members.remove(context, peer, &mut self.hosts) == Some(MemberRole::Worker) {
            self.drop_host(context, peer);
        }
    }

    /// Marks a removed worker's host as lost for good, so that its nodes are removed and their
    /// pools refill on other hosts.
    fn drop_host(&mut self, context: &mut ApplyContext, peer: &str) {
        let Some(key) = self.hosts.key_of(peer) else { return };
        self.hosts.clear_draining(context, key);
        self.clear_hook_faults(context, key);

        self.hosts.set_state(context, key, HostState::Lost);

        let nodes: Vec<_> = self.nodes_on_host(key).map(|node| node.key).collect();
        for node in nodes {
            if let Some(node) = self.pools.node(node) {
                self.refill_pool(context, node.record.pool);
            }
            self.end_node_attempts(context, node, AttemptEndCause::Gone);
        }

        self.forget_host_if_gone(context, key);
    }

    /// Sets a steady pool to resizing, so that it replaces a node that it lost unexpectedly.
    pub(super) fn refill_pool(
        &mut self,
        context: &mut ApplyContext,
        key: lote_types::model::PoolKey,
    ) {
        let is_steady = self.pool(key).is_some_and(|pool| {
            pool.state == PoolState::Active && pool.allocation == AllocationState::Steady
        });
        if is_steady {
            let now = context.now;
            self.pools.change(context, key, PoolRowChange::Status, |pool| {
                pool.allocation = AllocationState::Resizing;
                pool.allocation_changed = now;
            });
        }
    }

    /// Checks that `peer` is a worker of this cluster and was admitted on `machine`.
    pub(super) fn check_host(&self, peer: &str, machine: &str) -> Result<(), Refusal> {
        let member = self.members.get(peer);
        let worker = member.filter(|member| member.role == MemberRole::Worker);
        let Some(worker) = worker else {
            let detail = StoredMessage::NotAWorker { peer }.text(self.version());
            return Err(refuse(Code::HostNotAdmitted, detail));
        };

        if !worker.machine.is_empty() && worker.machine != machine {
            let detail =
                StoredMessage::IdentityCopied { name: &worker.name, peer }.text(self.version());
            return Err(refuse(Code::HostIdentityCopied, detail));
        }

        Ok(())
    }
}
