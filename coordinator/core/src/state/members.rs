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

use self::worker_owners::WorkerOwners;
use self::worker_removal::Draining;
use super::applying::apply_context::{ApplyContext, ROW_VERSION};
use super::applying::long_operations::AttemptEndCause;
use super::applying::stored_message::StoredMessage;
use super::cluster::{Cluster, StateEvent};
use super::command::{AdmissionRequest, TokenClaim};
use super::persistence::keys;
use super::persistence::spec_rows::PoolRowChange;
use super::records::{ClusterSettings, HostState, MemberRecord, TokenRecord};
use super::reply::{CommandOutcome, MembershipCode as Code, Refusal, RefusalCode, Reply};
use crate::state::stored_formats::since;
use lote_types::model::{
    AllocationState, HostKey, MemberName, MemberRole, PoolState, Timestamp, TokenId,
};
use lote_types::protocol::codec;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of members, coordinators and workers together.
pub const MEMBERS_MAX: usize = 10_000;
/// After a restore or recovery, job numbers skip ahead by at least this amount, to a multiple of
/// it.
const JOB_NUMBER_SKIP: u32 = 100_000;
/// Job numbers never skip past this value, because they must stay below the numbers of array tasks.
const JOB_NUMBER_SKIP_LIMIT: u32 = 500_000_000;
/// Maximum number of voting coordinators. At the limit, a new coordinator can join only by
/// replacing another.
pub const COORDINATORS_MAX: usize = 5;
/// Maximum number of stored tokens, valid or not.
pub const TOKENS_MAX: usize = 1_000;
/// How long an expired token is kept and still reported as expired, in milliseconds.
pub(crate) const TOKEN_RETENTION_MS: u64 = 24 * 60 * 60 * 1000;
/// Maximum number of expired tokens dropped when one token is added.
const TOKENS_DROPPED_MAX: usize = 16;

/// How a replaced coordinator is removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum ReplacementMode {
    /// The replaced coordinator is removed immediately. Also the value for commands that replace no
    /// coordinator.
    AtOnce,
    /// The replaced coordinator leaves in two steps, as [`self::coordinator_removal`] describes.
    InTwoSteps,
}

/// The cluster's settings, members and join tokens.
#[derive(Debug, Clone, Default)]
pub(super) struct Membership {
    settings: Option<ClusterSettings>,
    /// Coordinators and workers by peer id.
    pub(super) members: BTreeMap<String, MemberRecord>,
    tokens: BTreeMap<TokenId, TokenRecord>,
    pub last_member: u64,
    /// Leaving coordinators by peer id, with the time at which each began to leave. All of them are
    /// still members.
    pub(super) leaving: BTreeMap<String, Timestamp>,
    /// Hosts that are being drained.
    pub(super) draining: BTreeMap<HostKey, Draining>,
    /// Peer ids of the member workers that are trusted to assert a user's identity (see `trust`).
    trusted: BTreeSet<String>,
    /// The tokens whose worker is trusted when it joins.
    trust_tokens: BTreeSet<TokenId>,
    owners: WorkerOwners,
}

impl Membership {
    /// Loads one row; `rest` is the part of its key after the table byte.
    pub fn load(&mut self, rest: &[u8], value: &[u8]) -> Result<(), String> {
        fn decode<T: serde::de::DeserializeOwned>(value: &[u8]) -> Result<T, String> {
            codec::decode(ROW_VERSION, value, codec::LIMIT_DEFAULT)
                .map_err(|error| error.to_string())
        }

        match rest.first() {
            Some(0) => self.settings = Some(decode(value)?),
            Some(1) => self.last_member = decode(value)?,
            Some(2) => {
                let member: MemberRecord = decode(value)?;
                self.members.insert(member.peer.clone(), member);
            }
            Some(3) => {
                let token: TokenRecord = decode(value)?;
                self.tokens.insert(token.id, token);
            }
            Some(6) => {
                let peer = std::str::from_utf8(&rest[1..]).map_err(|error| error.to_string())?;
                self.leaving.insert(peer.to_owned(), decode(value)?);
            }
            Some(7) => {
                let host: [u8; 4] = rest[1..]
                    .try_into()
                    .map_err(|_| "the key does not contain a valid host number".to_owned())?;
                self.draining.insert(HostKey(u32::from_be_bytes(host)), decode(value)?);
            }
            Some(8) => {
                let peer = std::str::from_utf8(&rest[1..]).map_err(|error| error.to_string())?;
                self.trusted.insert(peer.to_owned());
            }
            Some(9) => {
                self.trust_tokens.insert(decode(value)?);
            }
            Some(13) => {
                let (token, owner) = decode(value)?;
                self.owners.of_token.insert(token, owner);
            }
            Some(14) => {
                let (peer, owner) = decode(value)?;
                self.owners.of_member.insert(peer, owner);
            }
            Some(15) => {
                self.owners.own_accounts.insert(decode(value)?);
            }
            _ => return Err("the type of the record is unknown".to_owned()),
        }

        Ok(())
    }

    fn coordinators(&self) -> impl Iterator<Item = &MemberRecord> {
        self.members.values().filter(|member| member.role == MemberRole::Coordinator)
    }
}

pub(super) fn refuse(code: Code, detail: impl Into<String>) -> Refusal {
    Refusal::new(RefusalCode::Membership(code)).because(detail)
}

/// Read-only queries about members and join tokens.
impl Cluster {
    /// The cluster settings; `None` for an embedded cluster.
    pub fn settings(&self) -> Option<&ClusterSettings> {
        self.membership.settings.as_ref()
    }

    /// The allow-list: peer id and role of every peer that may connect to members.
    pub fn allowed(&self) -> impl Iterator<Item = (&str, MemberRole)> {
        self.membership.members.values().map(|member| (member.peer.as_str(), member.role))
    }

    pub fn members(&self) -> impl Iterator<Item = &MemberRecord> {
        self.membership.members.values()
    }

    pub fn member(&self, peer: &str) -> Option<&MemberRecord> {
        self.membership.members.get(peer)
    }

    /// The text that names this member, and no other, in `lote host` commands.
    pub fn unique_member_name(&self, peer: &str) -> String {
        let Some(member) = self.member(peer) else { return peer.to_owned() };
        let members = self.membership.members.values();
        let names = members.map(|other| (other.role, other.name.as_str()));
        MemberName::unique(member.role, &member.name, names)
            .map_or_else(|| peer.to_owned(), |name| name.to_string())
    }

    pub fn coordinators(&self) -> impl Iterator<Item = &MemberRecord> {
        self.membership.coordinators()
    }

    pub fn tokens(&self) -> impl Iterator<Item = &TokenRecord> {
        self.membership.tokens.values()
    }

    /// The most recently allocated coordinator number; 0 if there is none yet.
    pub fn last_member(&self) -> u64 {
        self.membership.last_member
    }
}

impl Cluster {
    pub(super) fn init_cluster(
        &mut self,
        context: &mut ApplyContext,
        settings: &ClusterSettings,
    ) -> Reply {
        match &self.membership.settings {
            Some(current) if current.cluster_id == settings.cluster_id => Ok(CommandOutcome::Done),
            Some(current) => {
                let detail =
                    format!("this is cluster {}, not {}", current.cluster_id, settings.cluster_id);
                Err(refuse(Code::ClusterMismatch, detail))
            }
            None => {
                context.put(keys::settings(), settings);
                self.membership.settings = Some(settings.clone());
                context.event(StateEvent::MembersChanged);
                Ok(CommandOutcome::Done)
            }
        }
    }

    pub(super) fn add_token(&mut self, context: &mut ApplyContext, token: TokenRecord) -> Reply {
        let age_clock = self.age_clock_since_v14();
        let tokens = &mut self.membership.tokens;
        if tokens.contains_key(&token.id) {
            return Err(refuse(
                Code::TokenExists,
                StoredMessage::JoinTokenExists { id: token.id }.text(context.version),
            ));
        }

        let is_past_retention =
            |token: &&TokenRecord| age_clock.since_ms(token.expires) > TOKEN_RETENTION_MS;
        let expired: Vec<TokenId> = tokens
            .values()
            .filter(is_past_retention)
            .take(TOKENS_DROPPED_MAX)
            .map(|expired| expired.id)
            .collect();
        if tokens.len() - expired.len() >= TOKENS_MAX {
            let detail = StoredMessage::TooManyJoinTokens { max: TOKENS_MAX }.text(context.version);
            return Err(refuse(Code::TokenQuotaReached, detail));
        }

        for expired in expired {
            tokens.remove(&expired);
            context.delete(keys::token(expired));
            if self.membership.trust_tokens.remove(&expired) {
                context.delete(keys::trust_token(expired));
            }
            if self.membership.owners.of_token.remove(&expired).is_some() {
                context.delete(keys::token_owner(expired));
            }
        }

        context.put(keys::token(token.id), &token);
        tokens.insert(token.id, token);
        Ok(CommandOutcome::Done)
    }

    pub(super) fn delete_token(&mut self, context: &mut ApplyContext, id: TokenId) {
        if self.membership.tokens.remove(&id).is_some() {
            context.delete(keys::token(id));
        }
    }

    pub(super) fn revoke_token(&mut self, context: &mut ApplyContext, id: TokenId) -> Reply {
        let unknown = || refuse(Code::TokenNotFound, format!("there is no token {id}"));
        let token = self.membership.tokens.get_mut(&id).ok_or_else(unknown)?;

        token.revoked = true;
        context.put(keys::token(id), &*token);
        Ok(CommandOutcome::Done)
    }

    /// Refuses unless the token admits this peer. Returns `true` if the admission consumes one use
    /// of the token.
    fn check_token(
        &self,
        context: &ApplyContext,
        claim: &TokenClaim,
        admission: &AdmissionRequest,
    ) -> Result<bool, Refusal> {
        let known = self.membership.tokens.get(&claim.token);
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

        let is_repeated = self.membership.members.get(&admission.peer).is_some_and(|member| {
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
        let others = || self.membership.coordinators().filter(|member| member.peer != except);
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

        let existing = self.membership.members.get(&admission.peer).cloned();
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
                self.membership.last_member += 1;
                context.put(keys::last_member(), &self.membership.last_member);
                (Some(self.membership.last_member), context.now)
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
        self.store_member(context, record);

        if consumes_token
            && let Some(token) =
                claim.and_then(|claim| self.membership.tokens.get_mut(&claim.token))
        {
            token.uses_left = token.uses_left.saturating_sub(1);
            context.put(keys::token(token.id), &*token);
        }

        if let (Some(claim), None) = (claim, &existing) {
            self.record_remote_member(context, &admission.peer, claim.token);
            self.record_member_owner(context, &admission.peer, claim.token);
        }

        // A repeated join uses no token, so it cannot undo `lote host distrust`.
        if consumes_token && claim.is_some_and(|claim| self.grants_trust(claim.token)) {
            self.set_trust(context, &admission.peer, true);
        }

        match (replaced, replacement_mode) {
            (Some(peer), ReplacementMode::AtOnce) => self.drop_member(context, &peer),
            (Some(peer), ReplacementMode::InTwoSteps) => self.begin_leave(context, &peer),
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

        let existing = self.membership.members.get(peer).cloned();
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
        let last_number = self.membership.last_member;
        if !keeps_number && number <= last_number {
            let detail = format!(
                "{peer} cannot get the member number {number}, because the numbers up to \
                 {last_number} are already taken"
            );
            return Err(refuse(Code::MemberNumberGiven, detail));
        }

        if existing.is_none() && self.membership.coordinators().next().is_none() {
            self.check_member_quota(MemberRole::Coordinator, None)?;
        }

        let others = self.membership.coordinators().filter(|member| member.peer != *peer);
        let others: Vec<String> = others.map(|member| member.peer.clone()).collect();
        for other in others {
            self.drop_member(context, &other);
        }
        if self.membership.leaving.remove(peer).is_some() {
            context.delete(keys::leaving(peer));
        }

        // Skip job numbers that the lost state may have used, so that new jobs do not overwrite
        // files such as `slurm-20.out`.
        if !keeps_number && self.meta.last_job.0 > 0 && self.version() >= since::SKIPPED_JOB_NUMBERS
        {
            let skipped = (self.meta.last_job.0 / JOB_NUMBER_SKIP)
                .saturating_add(2)
                .saturating_mul(JOB_NUMBER_SKIP);
            self.meta.last_job.0 = skipped.min(JOB_NUMBER_SKIP_LIMIT).max(self.meta.last_job.0);
        }

        if !keeps_number {
            self.cancel_reboots(context);
        }
        if number > last_number {
            self.membership.last_member = number;
            context.put(keys::last_member(), &number);
        }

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
        self.store_member(context, record);

        Ok(CommandOutcome::MemberAdmitted { member: Some(number) })
    }

    fn store_member(&mut self, context: &mut ApplyContext, record: MemberRecord) {
        if self.member(&record.peer) == Some(&record) {
            return;
        }

        context.put(keys::member(&record.peer), &record);
        if let Some(earlier) = self.membership.members.insert(record.peer.clone(), record) {
            self.remember_endpoint(context, &earlier);
        }
        context.event(StateEvent::MembersChanged);
    }

    /// Refuses if the member or coordinator limit is reached. Coordinators that are leaving or
    /// being replaced do not count as coordinators.
    fn check_member_quota(&self, role: MemberRole, replaces: Option<&str>) -> Result<(), Refusal> {
        if self.membership.members.len() >= MEMBERS_MAX && replaces.is_none() {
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
        let member = self.membership.members.get(peer).ok_or_else(unknown)?;
        if member.role == MemberRole::Coordinator && self.membership.coordinators().count() == 1 {
            let detail =
                StoredMessage::LastCoordinator { name: &member.name }.text(context.version);
            return Err(refuse(Code::LastCoordinator, detail));
        }

        self.drop_member(context, peer);
        Ok(CommandOutcome::Done)
    }

    pub(super) fn drop_member(&mut self, context: &mut ApplyContext, peer: &str) {
        if self.remove_from_allow_list(context, peer) == Some(MemberRole::Worker) {
            self.drop_host(context, peer);
        }
    }

    /// Removes a member from the allow-list, leaving its host and nodes untouched. Returns the role
    /// that it had.
    pub(super) fn remove_from_allow_list(
        &mut self,
        context: &mut ApplyContext,
        peer: &str,
    ) -> Option<MemberRole> {
        let member = self.membership.members.remove(peer)?;
        self.remember_endpoint(context, &member);
        self.distrust(context, peer);
        self.forget_remote_member(context, peer);
        self.forget_member_owner(context, peer);
        if let Some(host) = self.peers.get(peer).copied() {
            self.record_host_event(context, host, worker_history::HostEvent::Removed);
        }

        if self.membership.leaving.remove(peer).is_some() {
            context.delete(keys::leaving(peer));
        }
        context.delete(keys::member(peer));
        context.event(StateEvent::MembersChanged);
        Some(member.role)
    }

    /// Marks a removed worker's host as lost for good, so that its nodes are removed and their
    /// pools refill on other hosts.
    fn drop_host(&mut self, context: &mut ApplyContext, peer: &str) {
        let Some(key) = self.peers.get(peer).copied() else { return };
        self.clear_draining(context, key);
        self.clear_hook_faults(context, key);

        let Some(host) = self.hosts.get_mut(&key) else { return };
        if host.record.state != HostState::Lost {
            host.record.state = HostState::Lost;
            host.record.changed = context.now;
            context.put(keys::host(key), &host.record);
        }
        context.event(StateEvent::HostsChanged);

        let nodes: Vec<_> = host.nodes.iter().copied().collect();
        self.index_forget_deadline(key);
        for node in nodes {
            if let Some(node) = self.nodes.get(node) {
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
        let Some(pool) = self.pools.get_mut(&key) else { return };
        if pool.record.state != PoolState::Active
            || pool.record.allocation != AllocationState::Steady
        {
            return;
        }

        pool.record.allocation = AllocationState::Resizing;
        pool.record.allocation_changed = context.now;
        pool.store(context, PoolRowChange::Status);
        context.event(StateEvent::PoolChanged(key));
    }

    /// Checks that `peer` is a worker of this cluster and was admitted on `machine`.
    pub(super) fn check_host(&self, peer: &str, machine: &str) -> Result<(), Refusal> {
        let member = self.membership.members.get(peer);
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
