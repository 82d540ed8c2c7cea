//! Resolves the target of a request or URL, and the rights of its credentials. Used for requests,
//! for the sources of copies, and for URLs from cluster members.

use super::{BlobApi, Head, people};
use crate::auth::blob::{self as auth, Access, Denied, Level};
use crate::data::address::{self, Address, Hints};
use crate::data::backend::AccountAccess;
use crate::engine::Unavailable;
use lote_core::state::access::Rights;
use lote_core::state::audit::Agent;
use lote_types::model::Owner;

/// The account and the resource in it that a request addresses.
pub struct Named {
    pub account: AccountAccess,
    pub container: Option<String>,
    pub blob: Option<String>,
    pub access: Result<Access, Denied>,
    /// The number of the caller's access token; 0 without a token.
    pub token: u64,
    /// The caller's identity in the audit log.
    pub agent: Agent,
    pub person: Option<Owner>,
}

/// Why a target could not be resolved.
#[derive(Debug, thiserror::Error)]
pub enum Unnamed {
    #[error("the path is not UTF-8")]
    NotText,
    #[error("there is no account `{0}`")]
    NoAccount(String),
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

impl Named {
    pub async fn of(head: Head<'_>, api: &BlobApi) -> Result<Named, Unnamed> {
        let now = (api.storage.clock)();
        let check =
            || auth::bearer(head.headers).map(|token| api.storage.backend.bearer(token, now));
        let mut by_token = check();
        // Catch up with the leader before rejecting a token: a lagging coordinator may not know it
        // yet.
        if matches!(by_token, Some(None)) {
            api.storage.backend.linearize().await?;
            by_token = check();
        }
        let bearer = by_token.as_ref().and_then(Option::as_ref);

        let claimed = bearer
            .map(|bearer| bearer.name.as_str())
            .or_else(|| auth::claimed_account(head.headers));
        let hints = Hints { host: head.host, claimed, default: &api.default_account };
        let is_account = |name: &str| api.storage.backend.account(name).is_some();
        let Address { account, container, blob } =
            address::locate(head.path, hints, is_account).map_err(|_| Unnamed::NotText)?;
        let unknown = || Unnamed::NoAccount(account.chars().take(64).collect());
        let keys = api.storage.backend.account(&account).ok_or_else(unknown)?;

        let credentials = auth::Request {
            method: head.method,
            path: head.path,
            query: head.query,
            headers: head.headers,
            account: &account,
            container: container.as_deref(),
            blob: blob.as_deref(),
            secure: head.secure,
            peer: head.peer,
        };

        let is_over = || {
            Denied::Failed(
                "the token behind the user delegation key has ended or was revoked".into(),
            )
        };
        let delegate = auth::delegate(&credentials).transpose().and_then(|number| match number {
            Some(number)
                if api.storage.backend.access(keys.id, number, now) != Some(Rights::All) =>
            {
                Err(is_over())
            }
            _ => Ok(()),
        });

        let person = bearer
            .filter(|bearer| bearer.account == keys.id)
            .and_then(|bearer| Some((bearer.person.as_ref()?, bearer.rights.user()?.id)));
        let access = match delegate.and_then(|()| auth::named_policy(&credentials, &keys.keys)) {
            Err(denied) => Err(denied),
            Ok(_) if let Some(person) = person => {
                people::access(api, keys.id, container.as_deref(), person).await?
            }
            Ok(_) if by_token.is_some() => auth::of_bearer(bearer, keys.id, container.as_deref()),
            Ok(name) => {
                let policy = api.policy(keys.id, container.as_deref(), name).await?;
                auth::authorise(&credentials, &keys.keys, policy.as_ref(), now)
            }
        };

        let token = bearer.map_or(0, |bearer| bearer.number);
        let agent = bearer.map_or(Agent::Key, |bearer| bearer.agent.clone());
        Ok(Named {
            account: keys,
            container,
            blob,
            access,
            token,
            agent,
            person: bearer.and_then(|bearer| bearer.person.clone()),
        })
    }

    pub fn level(&self) -> Level {
        match (&self.container, &self.blob) {
            (None, _) => Level::Service,
            (_, None) => Level::Container,
            _ => Level::Blob,
        }
    }
}
