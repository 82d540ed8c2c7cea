//! The cluster as an installation: its settings and version, the coordinators and workers that may
//! connect, the tokens and remotes through which they join, and its backups.

pub mod backups;
pub mod join_tokens;
pub mod lease;
pub mod remotes;
pub mod upgrade;

use self::backups::Backups;
use self::join_tokens::{JoinTokens, WorkerOwner};
use self::lease::LeaseSetting;
use self::remotes::RemoteRecord;
use self::upgrade::UpgradeState;
use super::hosts::Hosts;
use super::hosts::history::HostEvent;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster_version::ClusterVersion;
use crate::state::events::StateEvent;
use crate::state::persistence::digest_writer::DigestWriter;
use crate::state::persistence::keys;
use crate::state::persistence::keys::StoreTable;
use crate::state::persistence::stored_row::{LoadError, RowKind, StoredRow, SubTable};
use crate::state::records::{ClusterSettings, MemberRecord, TokenRecord, remember};
use crate::state::reply::{CommandOutcome, MembershipCode as Code, Refusal, RefusalCode, Reply};
use crate::state::stored_formats::since;
use lote_types::model::{MemberRole, RemoteName, Timestamp, TokenId};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, Default)]
pub struct Members {
    settings: Option<ClusterSettings>,
    upgrade: UpgradeState,
    /// The host lease that an operator has set; `None` while the cluster still uses its initial
    /// lease length.
    lease: Option<LeaseSetting>,
    backups: Backups,
    tokens: JoinTokens,
    remotes: BTreeMap<RemoteName, RemoteRecord>,

    /// Coordinators and workers by peer id.
    by_peer: BTreeMap<String, MemberRecord>,
    /// The most recently allocated number of a coordinator.
    last_number: u64,
    /// Leaving coordinators by peer id, with the time at which each began to leave. All of them are
    /// still members.
    leaving: BTreeMap<String, Timestamp>,
    /// The Raft voters as of the last entry. The replication layer stores them next to the rows.
    voters: Vec<BTreeSet<u64>>,
    former_blob_endpoints: Vec<String>,
    /// Peer ids of the workers that are trusted to assert a user's identity.
    trusted: BTreeSet<String>,
    owner_of_worker: BTreeMap<String, WorkerOwner>,
    remote_of_worker: BTreeMap<String, RemoteName>,
}

/// An entry of the trusted set that is no peer's id. Nothing reads it, but it is among the rows
/// that earlier logs produce.
const TRUST_CONFIGURED_SENTINEL: &str = "";

pub fn refuse(code: Code, detail: impl Into<String>) -> Refusal {
    Refusal::new(RefusalCode::Membership(code)).because(detail)
}

impl Members {
    pub fn settings(&self) -> Option<&ClusterSettings> {
        self.settings.as_ref()
    }

    pub fn get(&self, peer: &str) -> Option<&MemberRecord> {
        self.by_peer.get(peer)
    }

    pub fn values(&self) -> impl ExactSizeIterator<Item = &MemberRecord> + Clone {
        self.by_peer.values()
    }

    pub fn coordinators(&self) -> impl Iterator<Item = &MemberRecord> {
        self.values().filter(|member| member.role == MemberRole::Coordinator)
    }

    pub fn last_number(&self) -> u64 {
        self.last_number
    }

    pub fn is_leaving(&self, peer: &str) -> bool {
        self.leaving.contains_key(peer)
    }

    /// Raft's voters: two sets during a change of them, and none without Raft.
    pub fn voters(&self) -> &[BTreeSet<u64>] {
        &self.voters
    }

    #[cfg(test)]
    pub fn former_blob_endpoints(&self) -> &[String] {
        &self.former_blob_endpoints
    }

    pub fn is_trusted(&self, peer: &str) -> bool {
        self.trusted.contains(peer)
    }

    pub fn owner_of(&self, peer: &str) -> Option<&WorkerOwner> {
        self.owner_of_worker.get(peer)
    }

    pub fn has_owned_workers(&self) -> bool {
        !self.owner_of_worker.is_empty()
    }

    pub fn init_cluster(
        &mut self,
        context: &mut ApplyContext,
        settings: &ClusterSettings,
    ) -> Reply {
        match &self.settings {
            Some(current) if current.cluster_id == settings.cluster_id => Ok(CommandOutcome::Done),
            Some(current) => {
                let detail =
                    format!("this is cluster {}, not {}", current.cluster_id, settings.cluster_id);
                Err(refuse(Code::ClusterMismatch, detail))
            }
            None => {
                context.put(keys::settings(), settings);
                self.settings = Some(settings.clone());
                context.event(StateEvent::MembersChanged);
                Ok(CommandOutcome::Done)
            }
        }
    }

    /// Marks the numbers of coordinators up to `number` as taken.
    pub fn take_number(&mut self, context: &mut ApplyContext, number: u64) {
        if number > self.last_number {
            self.last_number = number;
            context.put(keys::last_member(), &number);
        }
    }

    /// Adds a member, or replaces its record.
    pub fn store(&mut self, context: &mut ApplyContext, record: MemberRecord) {
        if self.get(&record.peer) == Some(&record) {
            return;
        }

        context.put(keys::member(&record.peer), &record);
        if let Some(earlier) = self.by_peer.insert(record.peer.clone(), record) {
            self.remember_endpoint(context, &earlier);
        }
        context.event(StateEvent::MembersChanged);
    }

    /// Removes a member with all its facts, and returns the role that it had. Its host stays.
    pub fn remove(
        &mut self,
        context: &mut ApplyContext,
        peer: &str,
        hosts: &mut Hosts,
    ) -> Option<MemberRole> {
        let member = self.by_peer.remove(peer)?;
        self.remember_endpoint(context, &member);

        self.distrust(context, peer);
        if self.remote_of_worker.remove(peer).is_some() {
            context.delete(keys::remote_member(peer));
        }
        if self.owner_of_worker.remove(peer).is_some() {
            context.delete(keys::member_owner(peer));
        }
        if let Some(host) = hosts.key_of(peer) {
            hosts.record_event(context, host, HostEvent::Removed);
        }
        self.cancel_leave(context, peer);

        context.delete(keys::member(peer));
        context.event(StateEvent::MembersChanged);
        Some(member.role)
    }

    /// Remembers the endpoint in a member's earlier record, unless a coordinator still serves it.
    fn remember_endpoint(&mut self, context: &mut ApplyContext, earlier: &MemberRecord) {
        let Some(endpoints) = &earlier.endpoints else { return };
        let is_served = self
            .coordinators()
            .filter_map(|member| member.endpoints.as_ref())
            .any(|present| present.blob == endpoints.blob);

        let version = context.version;
        if (since::URL_HISTORY..ClusterVersion::V19).contains(&version) && !is_served {
            remember(&mut self.former_blob_endpoints, endpoints.blob.clone(), version);
            context.put(keys::former_blob_endpoints(), &self.former_blob_endpoints);
        }
    }

    pub fn begin_leave(&mut self, context: &mut ApplyContext, peer: &str) {
        if !self.is_leaving(peer) {
            let since = context.now;
            context.put(keys::leaving(peer), &since);
            self.leaving.insert(peer.to_owned(), since);
            context.event(StateEvent::MembersChanged);
        }
    }

    pub fn cancel_leave(&mut self, context: &mut ApplyContext, peer: &str) {
        if self.leaving.remove(peer).is_some() {
            context.delete(keys::leaving(peer));
        }
    }

    pub fn set_voters(&mut self, voters: Vec<BTreeSet<u64>>) {
        self.voters = voters;
    }

    pub fn set_trust(
        &mut self,
        context: &mut ApplyContext,
        peer: &str,
        is_trusted: bool,
        hosts: &mut Hosts,
    ) {
        if self.trusted.insert(TRUST_CONFIGURED_SENTINEL.to_owned()) {
            context.put(keys::trusted(TRUST_CONFIGURED_SENTINEL), &true);
        }

        if self.is_trusted(peer) != is_trusted
            && let Some(host) = hosts.key_of(peer)
        {
            hosts.record_event(context, host, HostEvent::Trusted(is_trusted));
        }

        if !is_trusted {
            self.distrust(context, peer);
        } else if self.trusted.insert(peer.to_owned()) {
            context.put(keys::trusted(peer), &true);
        }
    }

    fn distrust(&mut self, context: &mut ApplyContext, peer: &str) {
        if self.trusted.remove(peer) {
            context.delete(keys::trusted(peer));
        }
    }

    /// Gives a new member the owner that its token names, if any.
    pub fn inherit_owner(&mut self, context: &mut ApplyContext, peer: &str, token: TokenId) {
        if let Some(owner) = self.token_owner(token).cloned() {
            context.put(keys::member_owner(peer), &(peer, &owner));
            self.owner_of_worker.insert(peer.to_owned(), owner);
        }
    }

    pub fn load_row(&mut self, row: &StoredRow) -> Result<(), LoadError> {
        match row.kind {
            RowKind::Table(table) => self.load_table_row(table, row),
            RowKind::SubTable(table) => self.load_sub_table_row(table, row),
        }
    }

    fn load_table_row(&mut self, table: StoreTable, row: &StoredRow) -> Result<(), LoadError> {
        match table {
            StoreTable::Lease => self.lease = Some(row.decode()?),
            StoreTable::LastBackup => self.backups.last = Some(row.decode()?),
            StoreTable::BackupSchedules => self.backups.schedules = row.decode()?,
            StoreTable::FormerBlobEndpoints => self.former_blob_endpoints = row.decode()?,
            StoreTable::Remote => {
                let name = row.name()?.parse::<RemoteName>().map_err(|error| row.error(error))?;
                self.remotes.insert(name, row.decode()?);
            }
            StoreTable::RemoteMember => {
                self.remote_of_worker.insert(row.name()?.to_owned(), row.decode()?);
            }
            _ => return Err(row.unknown_kind()),
        }
        Ok(())
    }

    fn load_sub_table_row(&mut self, table: SubTable, row: &StoredRow) -> Result<(), LoadError> {
        match table {
            SubTable::Settings => self.settings = Some(row.decode()?),
            SubTable::Version => self.upgrade.row = Some(row.decode()?),
            SubTable::UpgradeHold => self.upgrade.held_since = Some(row.decode()?),
            SubTable::Rehearsal => self.upgrade.rehearsed = Some(row.decode()?),

            SubTable::Member => {
                let member: MemberRecord = row.decode()?;
                self.by_peer.insert(member.peer.clone(), member);
            }
            SubTable::LastMember => self.last_number = row.decode()?,
            SubTable::Leaving => _ = self.leaving.insert(row.name()?.to_owned(), row.decode()?),
            SubTable::Trusted => _ = self.trusted.insert(row.name()?.to_owned()),
            SubTable::MemberOwner => {
                let (peer, owner) = row.decode()?;
                self.owner_of_worker.insert(peer, owner);
            }

            SubTable::JoinToken => {
                let token: TokenRecord = row.decode()?;
                self.tokens.by_id.insert(token.id, token);
            }
            SubTable::TrustToken => _ = self.tokens.granting_trust.insert(row.decode()?),
            SubTable::TokenOwner => {
                let (token, owner) = row.decode()?;
                self.tokens.owners.insert(token, owner);
            }
            _ => return Err(row.unknown_kind()),
        }
        Ok(())
    }

    pub fn add_to_digest(&self, digest: &mut DigestWriter) {
        let Members {
            settings,
            upgrade,
            lease,
            backups,
            tokens,
            remotes,
            by_peer,
            last_number,
            leaving,
            former_blob_endpoints,
            trusted,
            owner_of_worker,
            remote_of_worker,
            // These have no row, so they differ after a load.
            voters: _,
        } = self;

        digest.add((settings, upgrade, lease, backups, tokens, remotes, former_blob_endpoints));
        digest.add((by_peer, last_number, leaving, trusted, owner_of_worker, remote_of_worker));
    }
}
