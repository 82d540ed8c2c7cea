//! Workers that serve a single owner. Since cluster version 19.
//!
//! A worker that runs all tasks as one Unix user cannot keep them from each other's files, or from
//! that user's keys. So it serves the operator alone, unless its join token names another owner. A
//! token's owner binds every kind of worker, because a worker reports its task users itself.
//!
//! The rule covers everything with which an owner can act on a machine: tasks, the start tasks of
//! pools, and the results that a worker writes into folders.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::cluster_version::ClusterVersion;
use crate::state::events::StateEvent;
use crate::state::records::{JobRecord, PoolRecord, TokenRecord};
use crate::state::reply::{CommandOutcome, MembershipCode, Refusal, RefusalCode, Reply};
use crate::state::subjects::accounts::access::check_user_name;
pub use crate::state::subjects::members::join_tokens::WorkerOwner;
use crate::state::subjects::members::refuse;
use lote_types::model::{AccountId, HostKey, MemberRole, Owner, Timestamp, TokenId};
use serde::{Deserialize, Serialize};
use std::fmt;

/// A join token whose workers serve one owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnedToken {
    pub id: TokenId,
    pub secret_hash: [u8; 32],
    pub expires: Timestamp,
    pub uses: u32,
    pub note: String,
    pub owner: WorkerOwner,
}

/// How an owner whom no suitable worker serves can get one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OwnerRemedy {
    Operator,
    Account(String),
    User(String),
}

impl fmt::Display for OwnerRemedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            OwnerRemedy::Operator => f.write_str("add a worker with a token that names no owner"),
            OwnerRemedy::Account(name) => write!(
                f,
                "an operator can add a worker that runs as root or, if the account is their own, \
                 run `lote account set {name} --own true`"
            ),
            OwnerRemedy::User(name) => write!(
                f,
                "an operator can add a worker that runs as root, or one that joins with `lote \
                 token create --owner {name}`"
            ),
        }
    }
}

impl Cluster {
    /// Returns `None` if the worker serves everybody.
    pub fn worker_owner(&self, host: HostKey) -> Option<&WorkerOwner> {
        if self.version() < ClusterVersion::V19 {
            return None;
        }

        let peer = &self.host(host)?.peer;
        let has_single_user =
            self.hosts.with_single_user().contains(&host) || self.remote_of_peer(peer).is_some();
        let named = self.members.owner_of(peer);
        named.or(has_single_user.then_some(&WorkerOwner::Operator))
    }

    pub fn token_owner(&self, token: TokenId) -> Option<&WorkerOwner> {
        self.members.token_owner(token)
    }

    /// Whether this is the first account, or one that the operator has declared their own.
    pub fn is_own_account(&self, account: AccountId) -> bool {
        self.operator() == Some(account) || self.accounts.is_declared_own(account)
    }

    /// Whether there are workers, and none of them could serve a new account.
    pub fn has_only_owned_workers(&self) -> bool {
        let mut hosts = self.present_hosts().peekable();
        hosts.peek().is_some() && hosts.all(|host| self.worker_owner(host.key).is_some())
    }

    pub(crate) fn remedy_for_account(&self, account: AccountId) -> OwnerRemedy {
        match self.account(account) {
            Some(record) if !self.is_own_account(account) => {
                OwnerRemedy::Account(record.name.clone())
            }
            _ => OwnerRemedy::Operator,
        }
    }

    /// Whether the worker may run the start tasks of the account's pools. A user's worker trusts
    /// only the operator with that.
    pub fn serves_account(&self, host: HostKey, account: AccountId) -> bool {
        match self.worker_owner(host) {
            None => true,
            Some(WorkerOwner::Account(owner)) => *owner == account,
            Some(WorkerOwner::Operator | WorkerOwner::User(_)) => self.is_own_account(account),
        }
    }

    /// Whether the worker may get a node of the pool. On a user's worker, a node of a pool of fixed
    /// size would be lost to everybody else.
    pub(crate) fn serves_pool(&self, host: HostKey, pool: &PoolRecord) -> bool {
        let is_of_user = matches!(self.worker_owner(host), Some(WorkerOwner::User(_)));
        self.serves_account(host, pool.account) && (pool.spec.follows_machines || !is_of_user)
    }

    /// Whether the worker may act for this user of the account, or for its key holders if `user` is
    /// `None`.
    pub fn serves(&self, host: HostKey, account: AccountId, user: Option<&Owner>) -> bool {
        let is_owner = match (self.worker_owner(host), user) {
            (None, _) => true,
            (Some(WorkerOwner::User(name)), user) => {
                user.is_some_and(|user| user.name == *name && user.later_id.is_none())
            }
            (Some(_), None) => true,
            // Only a cluster with a single user accepts jobs for a remote, and that user may have
            // signed in.
            (Some(_), Some(_)) => self.remote_of_host(host).is_some(),
        };
        is_owner && self.serves_account(host, account)
    }

    pub(in crate::state) fn serves_job(&self, host: HostKey, job: &JobRecord) -> bool {
        self.is_served_everywhere(job)
            || self.serves(host, job.account, self.exact_owner(job.key).as_ref())
    }

    /// A quick check that holds for most jobs. Remotes do not count, because they run only the jobs
    /// that name them.
    pub(in crate::state) fn is_served_everywhere(&self, job: &JobRecord) -> bool {
        let is_of_operator = || self.is_own_account(job.account) && self.owner(job.key).is_none();
        !self.members.has_owned_workers()
            && (self.hosts.with_single_user().is_empty() || is_of_operator())
    }

    pub(in crate::state) fn add_owned_token(
        &mut self,
        context: &mut ApplyContext,
        token: &OwnedToken,
    ) -> Reply {
        if let WorkerOwner::User(name) = &token.owner {
            check_user_name(name)?;
        }

        let record = TokenRecord {
            id: token.id,
            secret_hash: token.secret_hash,
            role: MemberRole::Worker,
            made: context.now,
            expires: token.expires,
            uses_left: token.uses,
            revoked: false,
            note: token.note.clone(),
        };
        self.add_token(context, record)?;

        self.members.set_token_owner(context, token.id, token.owner.clone());
        Ok(CommandOutcome::Done)
    }

    /// Refuses a token that would give a member another owner, who would find the files of the
    /// first.
    pub(super) fn check_same_owner(&self, peer: &str, token: TokenId) -> Result<(), Refusal> {
        let owner = self.members.owner_of(peer);
        if self.member(peer).is_none() || owner == self.token_owner(token) {
            return Ok(());
        }

        let detail = format!(
            "{peer} is already a member, and cannot change its owner; start the worker with a new \
             data folder"
        );
        Err(refuse(MembershipCode::MemberRoleMismatch, detail))
    }

    /// Declares the command's account to be the operator's own, or withdraws that.
    pub(in crate::state) fn set_own_account(
        &mut self,
        context: &mut ApplyContext,
        is_own: bool,
    ) -> Reply {
        let account = context.account;
        self.account(account).ok_or(RefusalCode::AccountNotFound)?;

        self.accounts.declare_own(context, account, is_own);

        context.dispatch.extend(self.pools(account, None).map(|pool| pool.key));
        context.event(StateEvent::HostsChanged);
        Ok(CommandOutcome::Done)
    }
}

#[cfg(test)]
mod tests;
