//! An account's access tokens, and the operating-system users whom it admits.

use super::Accounts;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::applying::stored_message::StoredMessage;
use crate::state::persistence::keys;
use crate::state::reply::{CommandOutcome, Refusal, RefusalCode, Reply};
use lote_types::model::{JobKey, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Maximum number of unexpired tokens per account.
pub const TOKENS_MAX: usize = 1_000;

const TOKEN_NAME_MAX: usize = 64;

/// Maximum number of operating-system users that an account may allow.
const USERS_MAX: usize = 1_000;

const USER_NAME_MAX: usize = 256;

/// The permissions of an authenticated caller.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rights {
    /// Everything that the account's key allows, except changing keys and tokens.
    All,
    Read,
    /// Access to this job, its tasks and their files.
    Job(JobKey),
    /// The permissions of this operating-system user.
    Person(Box<OsUser>),
}

impl Rights {
    /// Returns the name of the user who has these rights; `None` if the rights are not tied to a
    /// user.
    pub fn person(&self) -> Option<&str> {
        self.user().map(|user| user.name.as_str())
    }

    /// Like [`Rights::person`], but returns the whole [`OsUser`], which includes the user id.
    pub fn user(&self) -> Option<&OsUser> {
        match self {
            Rights::Person(user) => Some(user),
            Rights::All | Rights::Read | Rights::Job(_) => None,
        }
    }
}

/// An operating-system user on the cluster's machines.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OsUser {
    pub name: String,
    pub id: u32,
    /// Peer id of the worker that confirmed the user's identity; `None` if an operator did.
    pub by: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessToken {
    /// The token's number. It is drawn at random before the command is proposed, so that a revoked
    /// token's number is never reused.
    pub number: u64,
    /// A name for display.
    pub name: String,
    pub rights: Rights,
    pub expires: Timestamp,
}

/// A change to an account's access tokens or users. Add new variants only at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessChange {
    Issue(AccessToken),
    /// Revokes the token with this name.
    Revoke(String),
    /// Allows the operating-system user with this name to use the account.
    Allow(String),
    Disallow(String),
    /// Suspends all tokens, because the cluster was restored from a backup. The time is that of the
    /// wall clock, by which users' passes are dated.
    SuspendAll {
        restored: Timestamp,
    },
    /// Ends the suspension of the token with this name.
    Enable(String),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CredentialHistory {
    /// When a key was last added. Tasks that were launched earlier have the older key's signatures.
    pub key_added: Option<Timestamp>,
    /// When the cluster was last restored from a backup.
    pub restored: Option<Timestamp>,
    /// The numbers of the tokens from that backup that are still suspended. They may have been
    /// revoked after the backup was made.
    pub suspended_tokens: BTreeSet<u64>,
}

pub fn check_user_name(name: &str) -> Result<(), Refusal> {
    if name.is_empty() || name.len() > USER_NAME_MAX || name.contains(char::is_control) {
        let reason = format!("`{name}` cannot be the name of a user.");
        return Err(Refusal::new(RefusalCode::InvalidPropertyValue).because(reason));
    }
    Ok(())
}

impl Accounts {
    /// `age_clock` is the time by which expired tokens are dropped.
    pub fn change_access(
        &mut self,
        context: &mut ApplyContext,
        change: &AccessChange,
        age_clock: Timestamp,
    ) -> Reply {
        let refuse =
            |reason: String| Err(Refusal::new(RefusalCode::InvalidPropertyValue).because(reason));

        let account = context.account;
        let now = context.now;

        let account_state = self.account_mut(account)?;
        let tokens = &mut account_state.tokens;

        match change {
            AccessChange::Issue(token) => {
                let is_name_byte =
                    |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
                if token.name.is_empty()
                    || token.name.len() > TOKEN_NAME_MAX
                    || !token.name.bytes().all(is_name_byte)
                {
                    return refuse(
                        StoredMessage::InvalidTokenName { name: &token.name, max: TOKEN_NAME_MAX }
                            .text(context.version),
                    );
                }

                // A token that only a jump of the clock has expired stays, unless it is in the way.
                let is_full = tokens.len() >= TOKENS_MAX;
                let expired: Vec<u64> = tokens
                    .values()
                    .filter(|old| old.expires <= now)
                    .filter(|old| old.expires <= age_clock || is_full || old.name == token.name)
                    .map(|token| token.number)
                    .collect();
                for number in expired {
                    tokens.remove(&number);
                    context.delete(keys::access_token(account, number));
                }

                if tokens.values().any(|other| other.name == token.name)
                    || tokens.contains_key(&token.number)
                {
                    return refuse(
                        StoredMessage::TokenNameTaken { name: &token.name }.text(context.version),
                    );
                }
                if tokens.len() >= TOKENS_MAX {
                    return refuse(format!(
                        "The account has {TOKENS_MAX} tokens; revoke some first."
                    ));
                }

                context.put(keys::access_token(account, token.number), token);
                tokens.insert(token.number, token.clone());
            }
            AccessChange::Revoke(name) => {
                let number =
                    tokens.values().find(|token| token.name == *name).map(|token| token.number);
                let Some(number) = number else {
                    return refuse(format!("There is no token `{name}`."));
                };

                tokens.remove(&number);
                context.delete(keys::access_token(account, number));
            }
            AccessChange::Allow(name) => {
                check_user_name(name)?;
                if account_state.users.len() >= USERS_MAX && !account_state.users.contains(name) {
                    return refuse(
                        StoredMessage::TooManyAllowedUsers { max: USERS_MAX }.text(context.version),
                    );
                }

                if account_state.users.insert(name.clone()) {
                    context.put(keys::account_user(account, name), &true);
                }
            }
            AccessChange::Disallow(name) if account_state.users.remove(name) => {
                context.delete(keys::account_user(account, name));
            }
            AccessChange::Disallow(name) => {
                return refuse(StoredMessage::UserNotAllowed { name }.text(context.version));
            }
            AccessChange::SuspendAll { restored } => {
                let numbers = tokens.keys().copied().collect();
                self.change_credential_history(context, |history| {
                    history.restored = Some(*restored);
                    history.suspended_tokens = numbers;
                });
            }
            AccessChange::Enable(name) => {
                let Some(token) = tokens.values().find(|token| token.name == *name) else {
                    return refuse(format!("There is no token `{name}`."));
                };

                let number = token.number;
                self.change_credential_history(context, |history| {
                    history.suspended_tokens.remove(&number);
                });
            }
        }

        Ok(CommandOutcome::Done)
    }
}
