//! Workers that serve a single owner. Since cluster version 19.
//!
//! A worker that runs all tasks as one Unix user cannot keep them from each other's files, or from
//! that user's keys. So it serves the operator alone, unless its join token names another owner. A
//! token's owner binds every kind of worker, because a worker reports its task users itself.
//!
//! The rule covers everything with which an owner can act on a machine: tasks, the start tasks of
//! pools, and the results that a worker writes into folders.

use super::refuse;
use crate::state::accounts::access_tokens::check_user_name;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::{Cluster, StateEvent};
use crate::state::cluster_version::ClusterVersion;
use crate::state::persistence::keys;
use crate::state::records::{JobRecord, PoolRecord, TokenRecord};
use crate::state::reply::{CommandOutcome, MembershipCode, Refusal, RefusalCode, Reply};
use lote_types::model::{AccountId, HostKey, MemberRole, Owner, Timestamp, TokenId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The only owner whose jobs a worker runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkerOwner {
    /// The key holders of the first account, and of the accounts that the operator has declared
    /// their own.
    Operator,
    /// The key holders of this account.
    Account(AccountId),
    /// The first user who signs in under this name.
    User(String),
}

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

#[derive(Debug, Clone, Default)]
pub(super) struct WorkerOwners {
    pub of_token: BTreeMap<TokenId, WorkerOwner>,
    /// By peer id. A worker keeps its owner after its token is gone.
    pub of_member: BTreeMap<String, WorkerOwner>,
    /// The further accounts that belong to [`WorkerOwner::Operator`].
    pub own_accounts: BTreeSet<AccountId>,
}

impl Cluster {
    /// Returns `None` if the worker serves everybody.
    pub fn worker_owner(&self, host: HostKey) -> Option<&WorkerOwner> {
        if self.version() < ClusterVersion::V19 {
            return None;
        }

        let peer = &self.host(host)?.peer;
        let has_single_user = self.resource_accounting.single_user_hosts.contains(&host)
            || self.remote_of_peer(peer).is_some();
        let named = self.membership.owners.of_member.get(peer);
        named.or(has_single_user.then_some(&WorkerOwner::Operator))
    }

    pub fn token_owner(&self, token: TokenId) -> Option<&WorkerOwner> {
        self.membership.owners.of_token.get(&token)
    }

    /// Whether this is the first account, or one that the operator has declared their own.
    pub fn is_own_account(&self, account: AccountId) -> bool {
        self.operator() == Some(account) || self.membership.owners.own_accounts.contains(&account)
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
        self.membership.owners.of_member.is_empty()
            && (self.resource_accounting.single_user_hosts.is_empty() || is_of_operator())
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

        context.put(keys::token_owner(token.id), &(token.id, &token.owner));
        self.membership.owners.of_token.insert(token.id, token.owner.clone());
        Ok(CommandOutcome::Done)
    }

    /// Refuses a token that would give a member another owner, who would find the files of the
    /// first.
    pub(super) fn check_same_owner(&self, peer: &str, token: TokenId) -> Result<(), Refusal> {
        let owner = self.membership.owners.of_member.get(peer);
        if self.member(peer).is_none() || owner == self.token_owner(token) {
            return Ok(());
        }

        let detail = format!(
            "{peer} is already a member, and cannot change its owner; start the worker with a new \
             data folder"
        );
        Err(refuse(MembershipCode::MemberRoleMismatch, detail))
    }

    /// Gives a new member the owner that its token names, if any.
    pub(super) fn record_member_owner(
        &mut self,
        context: &mut ApplyContext,
        peer: &str,
        token: TokenId,
    ) {
        if let Some(owner) = self.token_owner(token).cloned() {
            context.put(keys::member_owner(peer), &(peer, &owner));
            self.membership.owners.of_member.insert(peer.to_owned(), owner);
        }
    }

    pub(super) fn forget_member_owner(&mut self, context: &mut ApplyContext, peer: &str) {
        if self.membership.owners.of_member.remove(peer).is_some() {
            context.delete(keys::member_owner(peer));
        }
    }

    /// Declares the command's account to be the operator's own, or withdraws that.
    pub(in crate::state) fn set_own_account(
        &mut self,
        context: &mut ApplyContext,
        is_own: bool,
    ) -> Reply {
        let account = context.account;
        self.account(account).ok_or(RefusalCode::AccountNotFound)?;

        if is_own {
            self.membership.owners.own_accounts.insert(account);
            context.put(keys::own_account(account), &account);
        } else {
            self.forget_own_account(context, account);
        }

        context.dispatch.extend(self.pools(account, None).map(|pool| pool.key));
        context.event(StateEvent::HostsChanged);
        Ok(CommandOutcome::Done)
    }

    pub(in crate::state) fn forget_own_account(
        &mut self,
        context: &mut ApplyContext,
        account: AccountId,
    ) {
        if self.membership.owners.own_accounts.remove(&account) {
            context.delete(keys::own_account(account));
        }
    }
}

#[cfg(test)]
mod tests;
