//! Authentication by bearer token. The caller is a task with a token for its job ([`JobToken`]), a
//! person whose machine has confirmed their identity ([`PersonToken`]), or a program with an access
//! token of the account ([`lote_core::state::accounts::access_tokens`]).
//!
//! Programs that use `DefaultAzureCredential` do not send their configured token with requests.
//! They exchange it for a token that is valid for up to a day ([`exchange`]), and send the new
//! token.
//!
//! Console sign-in links and session cookies also hold access tokens. These tokens are recognized
//! by their names ([`TokenAudience`]) and are valid only for the console.

use super::person_token::PersonToken;
use super::task_token::JobToken;
use super::{is_valid_signature, jwt, pool_identity};
use lote_core::state::Cluster;
use lote_core::state::accounts::access_tokens::{AccessToken, Rights};
use lote_core::state::accounts::audit::AuditActor;
use lote_types::model::{AccountId, JobKey, MetadataItem, Owner, Timestamp};

pub use lote_api::access::credentials::access_token::AccessTokenClaims;
pub use lote_types::model::pools::pool::CONTAINERS_METADATA;

/// Lifetime of a token returned by [`exchange`]: one day, as with an Azure managed identity.
const EXCHANGED_LIFETIME_S: u64 = 24 * 60 * 60;

/// Where an access token is accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenAudience {
    Interfaces,
    /// The console, for a browser that has signed in.
    Console,
    /// A single-use sign-in link to the console. Opening the link revokes its token.
    Link,
}

impl TokenAudience {
    pub(crate) fn from_token(token: &AccessToken) -> TokenAudience {
        // Recognize console tokens by name. The name contains a random number, so a user's token
        // cannot match by chance.
        let has_name = |audience: &TokenAudience| audience.name(token.number) == token.name;
        [TokenAudience::Console, TokenAudience::Link]
            .into_iter()
            .find(has_name)
            .unwrap_or(TokenAudience::Interfaces)
    }

    /// Returns whether `name` is the name of a console token (a session or a link).
    pub(crate) fn is_console_token(name: &str) -> bool {
        let number =
            name.rsplit('-').next().and_then(|number| u64::from_str_radix(number, 16).ok());
        number.is_some_and(|number| {
            [TokenAudience::Console, TokenAudience::Link]
                .iter()
                .any(|audience| audience.name(number) == name)
        })
    }

    /// Returns the name of the console token with this number.
    pub fn name(self, number: u64) -> String {
        let kind = if self == TokenAudience::Link { "console-link" } else { "console" };
        format!("{kind}-{number:016x}")
    }
}

/// Returns the text of the token with this number, signed with the account's newest key.
pub(crate) fn signed_token(
    cluster: &Cluster,
    account: AccountId,
    number: u64,
    expires: Timestamp,
) -> Option<String> {
    let record = cluster.account(account)?;
    let claim =
        AccessTokenClaims { account: record.name.clone(), number, expires: expires.0 / 1000 };
    Some(claim.sign(record.keys.first()?))
}

/// Returns the token's claims, account and rights if it is valid for `audience`, is signed with an
/// account key and has not expired.
fn check_claim(
    text: &str,
    cluster: &Cluster,
    now: Timestamp,
    audience: TokenAudience,
) -> Option<(AccessTokenClaims, AccountId, Rights)> {
    let (claim, mac) = AccessTokenClaims::parse(text)?;
    let (account, record) = cluster.account_by_name(&claim.account)?;

    let is_signed = record.keys.iter().any(|key| is_valid_signature(key, &claim.text(), &mac));
    let is_unexpired = claim.expires == 0 || now.0 / 1000 < claim.expires;
    let rights = match claim.number {
        0 => (audience == TokenAudience::Interfaces).then_some(Rights::All),
        number => {
            find_token(cluster, account, number, now, audience).map(|token| token.rights.clone())
        }
    }?;
    (is_signed && is_unexpired).then_some((claim, account, rights))
}

fn find_token(
    cluster: &Cluster,
    account: AccountId,
    number: u64,
    now: Timestamp,
    audience: TokenAudience,
) -> Option<&AccessToken> {
    let is_admitted = |token: &&AccessToken| match &token.rights {
        Rights::Person(user) => cluster.admits_user(account, user),
        Rights::All | Rights::Read | Rights::Job(_) => true,
    };
    cluster
        .access_token(account, number, now)
        .filter(|token| TokenAudience::from_token(token) == audience)
        .filter(is_admitted)
}

/// Returns the API rights ([`TokenAudience::Interfaces`]) of the token with this number. Does not
/// check any signature.
pub(crate) fn token_rights(
    cluster: &Cluster,
    account: AccountId,
    number: u64,
    now: Timestamp,
) -> Option<Rights> {
    match number {
        0 => Some(Rights::All),
        number => find_token(cluster, account, number, now, TokenAudience::Interfaces)
            .map(|token| token.rights.clone()),
    }
}

/// A container that tasks may use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AllowedContainer {
    pub name: String,
    pub read_only: bool,
}

/// A caller with a valid bearer token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bearer {
    pub account: AccountId,
    /// The account's name.
    pub name: String,
    /// The access token's number; 0 for key holders, job tokens and person tokens, which have no
    /// stored access token.
    pub number: u64,
    pub rights: Rights,
    /// The person whose token this is.
    pub person: Option<Owner>,
    /// The caller's identity in the audit log.
    pub agent: AuditActor,
    /// The containers that a task may use in addition to its job, as listed in its pool's metadata.
    pub containers: Vec<AllowedContainer>,
    /// Whether the caller is a task that acts as its pool's managed identity.
    pub has_pool_identity: bool,
}

impl Bearer {
    /// Returns the caller if `text` is an access token that is valid at `now` for `audience`.
    pub fn at(
        audience: TokenAudience,
        text: &str,
        cluster: &Cluster,
        now: Timestamp,
    ) -> Option<Bearer> {
        let (claim, account, rights) = check_claim(text, cluster, now, audience)?;
        let AccessTokenClaims { account: name, number, .. } = claim;

        let token = cluster
            .access_token(account, number, now)
            .filter(|_| audience == TokenAudience::Interfaces);
        let agent = match (rights.person(), token) {
            (Some(person), _) => AuditActor::Person(person.to_owned()),
            (None, Some(token)) => AuditActor::Token(token.name.clone()),
            (None, None) => AuditActor::Key,
        };
        let person = rights.user().map(|user| cluster.as_owner(&user.name, user.id));
        Some(Bearer {
            account,
            name,
            number,
            rights,
            agent,
            person,
            containers: Vec::new(),
            has_pool_identity: false,
        })
    }

    /// Returns the caller if `text` is valid for the APIs at `now`. Accepts access tokens, person
    /// tokens and job tokens.
    pub fn check(text: &str, cluster: &Cluster, now: Timestamp) -> Option<Bearer> {
        let text = &jwt::open(text, cluster, now)?;
        if let Some(bearer) = Bearer::at(TokenAudience::Interfaces, text, cluster, now) {
            return Some(bearer);
        }

        if let Some((token, account)) = PersonToken::check(text, cluster, now) {
            let person = Some(cluster.as_owner(&token.user.name, token.user.id));
            let rights = Rights::Person(Box::new(token.user));
            let agent = rights
                .person()
                .map_or(AuditActor::Key, |person| AuditActor::Person(person.to_owned()));
            return Some(Bearer {
                account,
                name: token.account,
                person,
                number: 0,
                rights,
                agent,
                containers: Vec::new(),
                has_pool_identity: false,
            });
        }

        let JobToken { account, job, .. } = JobToken::check(text, cluster)?;
        let name = cluster.account(account)?.name.clone();
        let containers = job_containers(cluster, job);
        let agent = AuditActor::Task(cluster.job(job)?.id.to_string());
        Some(Bearer {
            account,
            name,
            number: 0,
            rights: Rights::Job(job),
            person: None,
            agent,
            containers,
            has_pool_identity: pool_identity::applies_to_job(cluster, job),
        })
    }
}

/// The containers that the tasks of a job may use.
pub(crate) fn job_containers(cluster: &Cluster, job: JobKey) -> Vec<AllowedContainer> {
    cluster
        .pool_of(job)
        .map_or_else(Vec::new, |pool| containers_from_metadata(cluster.pool_metadata(pool)))
}

/// Returns the containers listed in a pool's metadata.
pub(crate) fn containers_from_metadata(metadata: &[MetadataItem]) -> Vec<AllowedContainer> {
    let listed = metadata
        .iter()
        .find(|item| item.name == CONTAINERS_METADATA)
        .map(|item| item.value.as_str());
    let entries =
        listed.unwrap_or_default().split(',').map(str::trim).filter(|entry| !entry.is_empty());
    let container = |entry: &str| match entry.strip_suffix(":read") {
        Some(name) => AllowedContainer { name: name.to_owned(), read_only: true },
        None => AllowedContainer { name: entry.to_owned(), read_only: false },
    };
    entries.map(container).collect()
}

/// Exchanges a valid token for the token that a program sends with its requests. Also returns the
/// new token's expiry in seconds since 1970: at most a day from now, except that a person token
/// keeps its own expiry.
pub fn exchange(text: &str, cluster: &Cluster, now: Timestamp) -> Option<(String, u64)> {
    let one_day_later = now.0 / 1000 + EXCHANGED_LIFETIME_S;
    let (account, token, subject, expires) =
        match check_claim(text, cluster, now, TokenAudience::Interfaces) {
            Some((claim, account, _)) => {
                let expires = if claim.expires == 0 {
                    one_day_later
                } else {
                    one_day_later.min(claim.expires)
                };
                let key = cluster.account(account)?.keys.first()?;
                (
                    account,
                    AccessTokenClaims { expires, ..claim }.sign(key),
                    claim.number.to_string(),
                    expires,
                )
            }
            None => match PersonToken::check(text, cluster, now) {
                Some((token, account)) => {
                    (account, text.to_owned(), token.user.name, token.expires)
                }
                None => {
                    let JobToken { account, job, .. } = JobToken::check(text, cluster)?;
                    // A job token expires when its attempt ends. That time is unknown, so report
                    // one day.
                    (account, text.to_owned(), format!("job {}", job.0), one_day_later)
                }
            },
        };

    Some((jwt::wrap(cluster, account, token, &subject, now, expires), expires))
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_core::state::Action;
    use lote_core::state::accounts::access_tokens::{AccessChange, AccessToken};
    use lote_core::state::testing::World;

    #[test]
    fn only_what_a_key_of_the_account_has_signed_is_good() {
        let w = World::new();
        let now = Timestamp(1_000_000);
        let check = |text: &str| Bearer::check(text, &w.cluster, now).map(|bearer| bearer.rights);
        let claim = AccessTokenClaims::for_key_holder("lote");
        let text = claim.sign(b"key");
        assert_eq!(check(&text), Some(Rights::All));
        let (said, mac) = text.rsplit_once('.').unwrap();
        for wrong in [
            claim.sign(b"other"),
            AccessTokenClaims::for_key_holder("nobody").sign(b"key"),
            AccessTokenClaims { expires: 1_000, ..claim.clone() }.sign(b"key"),
            AccessTokenClaims { number: 5, ..claim.clone() }.sign(b"key"),
            format!("{said}.1.{mac}"),
            said.to_owned(),
            String::new(),
            "lote2.".repeat(1_000),
        ] {
            assert_eq!(check(&wrong), None, "{wrong}");
        }
    }

    #[test]
    fn tokens_of_the_console_open_nothing_else() {
        let mut w = World::new();
        let now = Timestamp(5_000);
        let account = w.cluster.account_by_name("lote").unwrap().0;
        let doors = [TokenAudience::Interfaces, TokenAudience::Console, TokenAudience::Link];
        for (number, audience) in (1..).zip(doors) {
            let name = if audience == TokenAudience::Interfaces {
                "console-ci".to_owned()
            } else {
                audience.name(number)
            };
            let token =
                AccessToken { number, name, rights: Rights::All, expires: Timestamp(60_000) };
            w.ok(Action::AccessChange { change: AccessChange::Issue(token) });
            let text =
                AccessTokenClaims { account: "lote".into(), number, expires: 60 }.sign(b"key");
            let opens = [
                Bearer::check(&text, &w.cluster, now).is_some(),
                Bearer::at(TokenAudience::Console, &text, &w.cluster, now).is_some(),
                Bearer::at(TokenAudience::Link, &text, &w.cluster, now).is_some(),
            ];
            assert_eq!(opens, doors.map(|other| other == audience), "{audience:?}");
            assert_eq!(
                exchange(&text, &w.cluster, now).is_some(),
                audience == TokenAudience::Interfaces
            );
            assert_eq!(
                token_rights(&w.cluster, account, number, now).is_some(),
                audience == TokenAudience::Interfaces
            );
        }
        let of_key = AccessTokenClaims::for_key_holder("lote").sign(b"key");
        assert_eq!(Bearer::at(TokenAudience::Console, &of_key, &w.cluster, now), None);
    }

    #[test]
    fn what_is_exchanged_ends_within_a_day_and_with_what_it_was_made_from() {
        let mut w = World::new();
        let now = Timestamp(5_000);
        let token = AccessToken {
            number: 7,
            name: "ci".into(),
            rights: Rights::Read,
            expires: Timestamp(60 * 60 * 1_000),
        };
        w.ok(Action::AccessChange { change: AccessChange::Issue(token) });
        let given =
            AccessTokenClaims { account: "lote".into(), number: 7, expires: 60 * 60 }.sign(b"key");
        let (made, expires) = exchange(&given, &w.cluster, now).unwrap();
        assert_eq!(expires, 60 * 60);
        assert_eq!(Bearer::check(&made, &w.cluster, now).unwrap().rights, Rights::Read);
        let of_key = AccessTokenClaims::for_key_holder("lote").sign(b"key");
        let (_, expires) = exchange(&of_key, &w.cluster, now).unwrap();
        assert_eq!(expires, 5 + EXCHANGED_LIFETIME_S);
        w.ok(Action::AccessChange { change: AccessChange::Revoke("ci".into()) });
        assert_eq!(Bearer::check(&made, &w.cluster, now), None);
        assert_eq!(exchange(&given, &w.cluster, now), None);
    }
}
