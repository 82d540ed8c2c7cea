//! Access tokens: credentials that programs use instead of the account's key, for fewer rights or a
//! limited time.
//!
//! The cluster state records a token's number, name, rights and expiry. The holder's token text
//! contains the number and is signed with a key of the account, so these records contain no secret.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::applying::stored_message::StoredMessage;
use crate::state::cluster::Cluster;
use crate::state::persistence::keys;
use crate::state::reply::{CommandOutcome, Refusal, RefusalCode, Reply};
use lote_types::model::{AccountId, JobKey, MetadataItem, PoolKey, Timestamp};
use serde::{Deserialize, Serialize};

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

/// An operating-system user on the cluster's machines.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OsUser {
    pub name: String,
    pub id: u32,
    /// Peer id of the worker that confirmed the user's identity; `None` if an operator did.
    pub by: Option<String>,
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

pub(in crate::state) fn check_user_name(name: &str) -> Result<(), Refusal> {
    if name.is_empty() || name.len() > USER_NAME_MAX || name.contains(char::is_control) {
        let reason = format!("`{name}` cannot be the name of a user.");
        return Err(Refusal::new(RefusalCode::InvalidPropertyValue).because(reason));
    }
    Ok(())
}

impl Cluster {
    pub(in crate::state) fn change_access(
        &mut self,
        context: &mut ApplyContext,
        change: &AccessChange,
    ) -> Reply {
        let refuse =
            |reason: String| Err(Refusal::new(RefusalCode::InvalidPropertyValue).because(reason));

        let account = context.account;
        let now = context.now;
        let age_clock = self.age_clock_since_v14();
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

                if tokens.values().any(|account_state| account_state.name == token.name)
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

    /// Returns the names of the operating-system users that the account allows.
    pub fn account_users(&self, account: AccountId) -> impl Iterator<Item = &str> {
        let users = self.accounts.get(&account).map(|account| &account.users);
        users.into_iter().flatten().map(String::as_str)
    }

    /// Whether `user` may use the account. The user's identity must still be trusted
    /// (`is_vouched`), and the user must not have been removed and must be on the account's allow
    /// list. The first (operator's) account needs no allow list.
    pub fn admits_user(&self, account: AccountId, user: &OsUser) -> bool {
        let is_listed = || {
            self.accounts.get(&account).is_some_and(|account| account.users.contains(&user.name))
        };
        self.is_vouched(user)
            && !self.is_removed(&user.name)
            && (self.operator() == Some(account) || is_listed())
    }

    /// Returns an account's tokens. Expired tokens are included until the next token is issued.
    pub fn access_tokens(&self, account: AccountId) -> impl Iterator<Item = &AccessToken> {
        self.accounts.get(&account).into_iter().flat_map(|account| account.tokens.values())
    }

    /// The pool on which a job runs.
    pub fn pool_of(&self, job: JobKey) -> Option<PoolKey> {
        let job = self.job(job)?;
        self.accounts.get(&job.account)?.pools.get(&job.spec.pool).copied()
    }

    pub fn pool_metadata(&self, pool: PoolKey) -> &[MetadataItem] {
        self.pool(pool).map_or(&[], |pool| &pool.spec.metadata)
    }

    /// Returns the token with this number; `None` if it has expired, was revoked or is suspended.
    pub fn access_token(
        &self,
        account: AccountId,
        number: u64,
        now: Timestamp,
    ) -> Option<&AccessToken> {
        let token = self.accounts.get(&account)?.tokens.get(&number)?;
        (now < token.expires && !self.is_token_suspended(account, number)).then_some(token)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::testing::{ACCOUNT, World};
    use crate::state::{Action, Command, IdempotencyKey};

    #[test]
    fn a_token_is_good_until_it_ends_or_is_revoked() {
        let mut w = World::new();
        let (account, _) =
            w.cluster.account_by_name("lote").map(|(id, record)| (id, record.clone())).unwrap();
        let issue = |number, name: &str, expires| {
            let name = name.to_owned();
            let token =
                AccessToken { number, name, rights: Rights::Read, expires: Timestamp(expires) };
            Action::AccessChange { change: AccessChange::Issue(token) }
        };
        let revoke =
            |name: &str| Action::AccessChange { change: AccessChange::Revoke(name.to_owned()) };
        let far = u64::MAX;
        let rights = |w: &World, number| {
            w.cluster.access_token(account, number, Timestamp(1)).map(|token| token.rights.clone())
        };
        w.ok(issue(7, "ci", far));
        assert_eq!((rights(&w, 7), rights(&w, 8)), (Some(Rights::Read), None));
        for refused in
            [issue(8, "ci", far), issue(7, "other", far), issue(9, "a b", far), revoke("other")]
        {
            assert_eq!(w.act(refused).unwrap_err().code, RefusalCode::InvalidPropertyValue);
        }
        w.ok(revoke("ci"));
        assert_eq!(rights(&w, 7), None);
        w.ok(issue(8, "short", 1));
        assert_eq!(rights(&w, 8), None);
        // The name of an expired token can be used again.
        w.ok(issue(9, "short", far));
        assert_eq!(
            w.cluster.access_tokens(account).map(|token| token.number).collect::<Vec<_>>(),
            [9]
        );
    }

    #[test]
    fn a_restore_suspends_each_token_until_it_is_enabled() {
        let mut w = World::new();
        let change = |change| Action::AccessChange { change };
        let issue = |number: u64| {
            let name = format!("t{number}");
            let expires = Timestamp(u64::MAX);
            change(AccessChange::Issue(AccessToken { number, name, rights: Rights::All, expires }))
        };
        let valid = |w: &World| {
            let cluster = w.reload();
            assert_eq!(cluster.digest(), w.cluster.digest());
            [1, 2, 3].map(|number| cluster.access_token(ACCOUNT, number, Timestamp(1)).is_some())
        };

        w.ok(issue(1));
        w.ok(issue(2));
        w.ok(change(AccessChange::SuspendAll { restored: Timestamp(1) }));
        w.ok(issue(3));
        assert_eq!(valid(&w), [false, false, true]);

        w.ok(change(AccessChange::Enable("t2".to_owned())));
        assert_eq!(valid(&w), [false, true, true]);
        assert!(w.act(change(AccessChange::Enable("t4".to_owned()))).is_err());
    }

    #[test]
    fn an_account_lists_its_users_and_the_first_is_for_all() {
        let mut w = World::new();
        w.ok(Action::AccountAdd { name: "team".to_owned(), keys: vec![b"k".to_vec()] });
        let [first, team] = ["lote", "team"].map(|name| w.cluster.account_by_name(name).unwrap().0);
        let ann = OsUser { name: "ann".to_owned(), id: 1_001, by: None };
        let mut key = 1_000;
        let mut change = |w: &mut World, change| {
            key += 1;
            let action = Action::AccessChange { change };
            w.apply(Command { account: team, key: IdempotencyKey(key), action })
        };
        assert!(w.cluster.admits_user(first, &ann) && !w.cluster.admits_user(team, &ann));
        change(&mut w, AccessChange::Allow("ann".to_owned())).unwrap();
        assert!(w.cluster.admits_user(team, &ann) && w.reload().admits_user(team, &ann));
        assert_eq!(w.reload().digest(), w.cluster.digest());
        let unknown = OsUser { by: Some("nobody".to_owned()), ..ann.clone() };
        assert!(!w.cluster.admits_user(team, &unknown));
        change(&mut w, AccessChange::Disallow("ann".to_owned())).unwrap();
        assert!(change(&mut w, AccessChange::Disallow("ann".to_owned())).is_err());
        assert!(!w.cluster.admits_user(team, &ann) && !w.reload().admits_user(team, &ann));
        change(&mut w, AccessChange::Allow("ann".to_owned())).unwrap();
        w.ok(Action::AccountRemove { name: "team".to_owned() });
        assert_eq!(w.reload().digest(), w.cluster.digest());
    }
}
