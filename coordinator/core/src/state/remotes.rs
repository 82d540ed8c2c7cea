//! Remotes: ssh hosts and Slurm clusters whose workers run only the jobs that name them.
//!
//! Each remote has one join token, which lasts as long as the remote. A worker that joins with it
//! belongs to the remote for as long as it is a member, whatever it reports about itself. All such
//! workers are [temporary](super::members::temporary_hosts).
//!
//! `placement` decides which tasks may run on which workers, `demand` finds the tasks for which a
//! remote should request workers, `obstacles` explains why a remote cannot run a task, and
//! `visibility` hides other jobs from a remote's workers.

mod demand;
mod obstacles;
mod placement;
#[cfg(test)]
mod tests;
mod visibility;

pub use self::demand::DemandGroup;
pub use self::obstacles::RemoteObstacle;
pub use self::placement::WorkerEnd;

use super::applying::apply_context::ApplyContext;
use super::cluster::Cluster;
use super::records::{HostRecord, HostState, TokenRecord};
use super::reply::{CommandOutcome, MembershipCode, Refusal, RefusalCode, Reply};
pub use super::subjects::hosts::temporary::TemporaryHost;
use super::subjects::members::refuse;
use super::subjects::members::remotes::RemoteRecord;
use lote_types::model::{
    AllocationId, HostKey, MemberRole, REMOTES_MAX, RemoteName, Resources, Timestamp, TokenId,
};
use serde::{Deserialize, Serialize};

/// How long a remote's new member may take to connect before it can be dropped.
const FIRST_CONNECTION_MS: u64 = 3_600_000;

/// A change of one remote. Add new variants only at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RemoteChange {
    /// Creates the remote with this join token. An existing remote keeps its workers, and the token
    /// replaces its earlier one.
    Add { token: TokenId, secret_hash: [u8; 32] },
    /// Deletes the remote with its token, and forgets its workers.
    Remove,
    /// Records the time limit of the remote's allocations, in milliseconds.
    SetTimeLimit(Option<u64>),
    /// The remote's next workers may have another size, because its options have changed.
    ForgetSize,
    /// The allocation has certainly ended, so the tasks of its worker may run elsewhere.
    AllocationEnded(AllocationId),
}

/// A worker of a remote, with its load.
#[derive(Debug, Clone, Copy)]
pub struct RemoteWorker<'a> {
    pub host: &'a HostRecord,
    pub allocation: Option<&'a AllocationId>,
    pub is_connected: bool,
    pub has: Resources,
    pub free: Resources,
    /// The number of assigned and running tasks.
    pub tasks: u32,
    pub stops_at: Option<Timestamp>,
    pub ends_at: Option<Timestamp>,
}

/// Queries about remotes and their workers.
impl Cluster {
    pub fn remotes(&self) -> impl Iterator<Item = (&RemoteName, &RemoteRecord)> {
        self.members.remotes()
    }

    pub fn remote(&self, name: &RemoteName) -> Option<&RemoteRecord> {
        self.members.remote(name)
    }

    /// The remote to which a member belongs.
    pub fn remote_of_peer(&self, peer: &str) -> Option<&RemoteName> {
        self.members.remote_of(peer)
    }

    /// The remote to which a host belongs, even if the host is no longer a member.
    pub fn remote_of_host(&self, host: HostKey) -> Option<&RemoteName> {
        self.temporary_host(host)?.remote.as_ref()
    }

    /// The remote whose workers join with this token.
    pub fn remote_of_token(&self, token: TokenId) -> Option<&RemoteName> {
        self.remotes().find(|(_, remote)| remote.token == token).map(|(name, _)| name)
    }

    /// The remote's workers, including those that cannot be reached.
    pub fn remote_workers(&self, name: &RemoteName) -> impl Iterator<Item = RemoteWorker<'_>> {
        self.hosts.values().filter_map(move |host| {
            let temporary = host.temporary.as_ref()?;
            if temporary.remote.as_ref() != Some(name) {
                return None;
            }

            let (has, free) = self.machine_of(host.record.key).unwrap_or_default();
            Some(RemoteWorker {
                host: &host.record,
                allocation: temporary.allocation.as_ref(),
                is_connected: host.record.state == HostState::Joined,
                has,
                free,
                tasks: host.nodes.iter().map(|node| self.node_load(*node).tasks()).sum(),
                stops_at: temporary.stops_at,
                ends_at: temporary.ends_at,
            })
        })
    }
}

impl Cluster {
    pub(super) fn change_remote(
        &mut self,
        context: &mut ApplyContext,
        name: &RemoteName,
        change: &RemoteChange,
    ) -> Reply {
        if self.remote(name).is_none() && !matches!(change, RemoteChange::Add { .. }) {
            let detail = format!("there is no remote `{name}`; `lote remote list` shows them");
            return Err(refuse(MembershipCode::MemberNotFound, detail));
        }

        match change {
            RemoteChange::Add { token, secret_hash } => {
                self.add_remote(context, name, *token, *secret_hash)?;
            }
            RemoteChange::Remove => self.remove_remote(context, name),
            RemoteChange::SetTimeLimit(limit_ms) => {
                self.members.set_remote_time_limit(context, name, *limit_ms);
            }
            RemoteChange::ForgetSize => self.members.forget_worker_size(context, name),
            RemoteChange::AllocationEnded(allocation) => {
                let ended: Vec<HostKey> = self
                    .remote_workers(name)
                    .filter(|worker| worker.allocation == Some(allocation))
                    .map(|worker| worker.host.key)
                    .collect();
                for host in ended {
                    self.drop_vanished_host(context, host);
                }
            }
        }

        Ok(CommandOutcome::Done)
    }

    fn add_remote(
        &mut self,
        context: &mut ApplyContext,
        name: &RemoteName,
        token: TokenId,
        secret_hash: [u8; 32],
    ) -> Result<(), Refusal> {
        let earlier_token = self.remote(name).map(|remote| remote.token);
        if earlier_token == Some(token) {
            return Ok(());
        }
        if earlier_token.is_none() && self.members.remotes().len() >= REMOTES_MAX {
            let detail = format!(
                "the cluster already has the maximum of {REMOTES_MAX} remotes; remove one first"
            );
            return Err(Refusal::new(RefusalCode::InvalidPropertyValue).because(detail));
        }

        let record = TokenRecord {
            id: token,
            secret_hash,
            role: MemberRole::Worker,
            made: context.now,
            expires: Timestamp::MAX,
            uses_left: u32::MAX,
            revoked: false,
            note: format!("remote {name}"),
        };
        self.add_token(context, record)?;
        self.members.store_remote(context, name, token);
        Ok(())
    }

    fn remove_remote(&mut self, context: &mut ApplyContext, name: &RemoteName) {
        self.members.remove_remote(context, name);

        let peers: Vec<String> = self.members.peers_of_remote(name).cloned().collect();
        for peer in peers {
            self.drop_member(context, &peer);
        }
    }

    /// Refuses a token that would move an existing member into a remote, or out of it.
    pub(super) fn check_same_remote(&self, peer: &str, token: TokenId) -> Result<(), Refusal> {
        if self.member(peer).is_none() || self.remote_of_peer(peer) == self.remote_of_token(token) {
            return Ok(());
        }

        let detail = format!(
            "{peer} is already a member, and cannot join or leave a remote; start the worker with \
             a new data folder"
        );
        Err(refuse(MembershipCode::MemberRoleMismatch, detail))
    }

    /// Assigns a new member to the remote of its token, if that is a remote's token.
    pub(super) fn record_remote_member(
        &mut self,
        context: &mut ApplyContext,
        peer: &str,
        token: TokenId,
    ) {
        let Some(name) = self.remote_of_token(token).cloned() else { return };

        // A worker that ended between its admission and its first connection has no host, and so
        // no deadline at which it is forgotten.
        let has_never_connected = |peer: &&String| {
            let is_old = |admitted| context.now.since_ms(admitted) >= FIRST_CONNECTION_MS;
            self.host_by_peer(peer).is_none()
                && self.member(peer).is_some_and(|member| is_old(member.admitted))
        };
        let abandoned: Vec<String> =
            self.members.peers_of_remote(&name).filter(has_never_connected).cloned().collect();
        for other in abandoned {
            self.drop_member(context, &other);
        }

        self.members.assign_to_remote(context, peer, name);
    }

    /// Records that the host's allocation, if it has one, has started a task.
    pub(super) fn record_allocation_use(&mut self, context: &mut ApplyContext, host: HostKey) {
        let Some(TemporaryHost { remote: Some(name), allocation: Some(allocation), .. }) =
            self.temporary_host(host).cloned()
        else {
            return;
        };

        self.members.record_allocation_use(context, &name, allocation);
    }
}
