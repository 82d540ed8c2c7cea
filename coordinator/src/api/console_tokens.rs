//! The access tokens in the console's sign-in links and cookies. The console's pages are the crate
//! `lote-console`.

use super::batch::BatchApi;
use super::error::{Code, Error};
use crate::auth::bearer::{TokenAudience, signed_token};
use lote_core::state::Action;
use lote_core::state::accounts::access_tokens::{AccessChange, AccessToken, Rights, TOKENS_MAX};
use lote_types::model::{AccountId, Timestamp};
use rand::RngCore;

/// Path prefix of the console's pages.
pub const ROOT: &str = "/lote/ui";

/// Issues an access token, which `lote account token` can list and revoke.
pub async fn issue(
    api: &BatchApi,
    account: AccountId,
    audience: TokenAudience,
    rights: Rights,
    lifetime_ms: u64,
) -> Result<String, Error> {
    let now = (api.clock)();
    if let Some(name) =
        api.engine.read(|cluster| token_to_evict(cluster.access_tokens(account), now))
    {
        revoke(api, account, name).await?;
    }

    let number = rand::rng().next_u64().max(1);
    let expires = Timestamp(now.plus_ms(lifetime_ms).0 / 1000 * 1000);
    let token = AccessToken { number, name: audience.name(number), rights, expires };
    api.engine
        .propose(account, Action::AccessChange { change: AccessChange::Issue(token) })
        .await??;

    let signed = api.engine.read(|cluster| signed_token(cluster, account, number, expires));
    Ok(signed.ok_or(Code::InternalError)?)
}

/// If the account has reached its token limit, returns the name of the token to revoke for a new
/// sign-in: the console session or link that expires first. Read-only tokens are never chosen.
fn token_to_evict<'a>(
    tokens: impl Iterator<Item = &'a AccessToken>,
    now: Timestamp,
) -> Option<String> {
    let tokens: Vec<&AccessToken> = tokens.filter(|token| now < token.expires).collect();
    if tokens.len() < TOKENS_MAX {
        return None;
    }

    let console_tokens = tokens.iter().filter(|token| {
        token.rights != Rights::Read
            && TokenAudience::from_token(token) != TokenAudience::Interfaces
    });
    let first_to_expire = console_tokens.min_by_key(|token| token.expires);
    first_to_expire.map(|token| token.name.clone())
}

/// Revokes a token. Returns whether the token existed and was revoked.
pub async fn revoke(api: &BatchApi, account: AccountId, name: String) -> Result<bool, Error> {
    let change = AccessChange::Revoke(name);
    Ok(api.engine.propose(account, Action::AccessChange { change }).await?.is_ok())
}

/// Creates a sign-in link and returns its path.
pub async fn link(
    api: &BatchApi,
    account: AccountId,
    rights: Rights,
    lifetime_ms: u64,
) -> Result<String, Error> {
    Ok(format!(
        "{ROOT}/in?code={}",
        issue(api, account, TokenAudience::Link, rights, lifetime_ms).await?
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_too_many_views_the_oldest_ends() {
        let of = |number: u64, door: TokenAudience, rights| {
            let name = if door == TokenAudience::Interfaces {
                format!("ci-{number}")
            } else {
                door.name(number)
            };
            AccessToken { number, name, rights, expires: Timestamp(1_000 + number) }
        };
        let mut tokens = vec![
            of(1, TokenAudience::Interfaces, Rights::All),
            of(2, TokenAudience::Console, Rights::Read),
            of(3, TokenAudience::Console, Rights::All),
        ];
        tokens.extend(
            (4..TOKENS_MAX as u64).map(|number| of(number, TokenAudience::Console, Rights::All)),
        );
        assert_eq!(token_to_evict(tokens.iter(), Timestamp(0)), None);
        tokens.push(of(5_000, TokenAudience::Interfaces, Rights::Read));
        assert_eq!(
            token_to_evict(tokens.iter(), Timestamp(0)),
            Some(TokenAudience::Console.name(3))
        );
        assert_eq!(token_to_evict(tokens.iter(), Timestamp(1_001)), None, "one has ended");
    }
}
