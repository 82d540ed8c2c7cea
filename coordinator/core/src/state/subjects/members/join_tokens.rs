//! The tokens with which coordinators and workers join, and what they give to a new member.

use super::{Members, refuse};
use crate::state::applying::apply_context::ApplyContext;
use crate::state::applying::stored_message::StoredMessage;
use crate::state::persistence::keys;
use crate::state::records::TokenRecord;
use crate::state::reply::{CommandOutcome, MembershipCode as Code, Reply};
use lote_types::model::{AccountId, Timestamp, TokenId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of stored tokens, valid or not.
pub const TOKENS_MAX: usize = 1_000;

/// How long an expired token is kept and still reported as expired, in milliseconds.
pub(crate) const TOKEN_RETENTION_MS: u64 = 24 * 60 * 60 * 1000;

/// Maximum number of expired tokens dropped when one token is added.
const TOKENS_DROPPED_MAX: usize = 16;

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

#[derive(Debug, Clone, Default)]
pub(super) struct JoinTokens {
    pub by_id: BTreeMap<TokenId, TokenRecord>,
    /// The tokens whose worker is trusted when it joins.
    pub granting_trust: BTreeSet<TokenId>,
    /// The owner that each token gives its workers.
    pub owners: BTreeMap<TokenId, WorkerOwner>,
}

impl Members {
    pub fn token(&self, id: TokenId) -> Option<&TokenRecord> {
        self.tokens.by_id.get(&id)
    }

    pub fn tokens(&self) -> impl Iterator<Item = &TokenRecord> {
        self.tokens.by_id.values()
    }

    pub fn grants_trust(&self, id: TokenId) -> bool {
        self.tokens.granting_trust.contains(&id)
    }

    pub fn token_owner(&self, id: TokenId) -> Option<&WorkerOwner> {
        self.tokens.owners.get(&id)
    }

    /// Adds a token, and drops some of those that expired long before the time `age_clock`.
    pub fn add_token(
        &mut self,
        context: &mut ApplyContext,
        token: TokenRecord,
        age_clock: Timestamp,
    ) -> Reply {
        let tokens = &self.tokens.by_id;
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
            self.delete_token(context, expired);
        }

        context.put(keys::token(token.id), &token);
        self.tokens.by_id.insert(token.id, token);
        Ok(CommandOutcome::Done)
    }

    pub fn let_token_grant_trust(&mut self, context: &mut ApplyContext, id: TokenId) {
        self.tokens.granting_trust.insert(id);
        context.put(keys::trust_token(id), &id);
    }

    pub fn set_token_owner(&mut self, context: &mut ApplyContext, id: TokenId, owner: WorkerOwner) {
        context.put(keys::token_owner(id), &(id, &owner));
        self.tokens.owners.insert(id, owner);
    }

    /// Counts one use of a token.
    pub fn use_token(&mut self, context: &mut ApplyContext, id: TokenId) {
        if let Some(token) = self.tokens.by_id.get_mut(&id) {
            token.uses_left = token.uses_left.saturating_sub(1);
            context.put(keys::token(id), &*token);
        }
    }

    pub fn revoke_token(&mut self, context: &mut ApplyContext, id: TokenId) -> Reply {
        let unknown = || refuse(Code::TokenNotFound, format!("there is no token {id}"));
        let token = self.tokens.by_id.get_mut(&id).ok_or_else(unknown)?;

        token.revoked = true;
        context.put(keys::token(id), &*token);
        Ok(CommandOutcome::Done)
    }

    pub(super) fn delete_token(&mut self, context: &mut ApplyContext, id: TokenId) {
        if self.tokens.by_id.remove(&id).is_some() {
            context.delete(keys::token(id));
        }
        if self.tokens.granting_trust.remove(&id) {
            context.delete(keys::trust_token(id));
        }
        if self.tokens.owners.remove(&id).is_some() {
            context.delete(keys::token_owner(id));
        }
    }
}
