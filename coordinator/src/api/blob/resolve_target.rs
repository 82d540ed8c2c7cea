//! Resolves the target of a request or URL, and the rights of its credentials. Used for requests,
//! for the sources of copies, and for URLs from cluster members.

use super::{BlobApi, BlobRequestHead, owned_containers};
use crate::auth::blob::{self as auth, BlobAccess, Denied, Level};
use crate::chunks::blob_address::{self, AccountHints, BlobAddress};
use crate::chunks::state_backend::AccountAccess;
use crate::engine::Unavailable;
use lote_core::state::accounts::access_tokens::Rights;
use lote_core::state::accounts::audit::AuditActor;
use lote_types::model::Owner;

/// The account and the resource in it that a request addresses.
pub struct ResolvedTarget {
    pub account: AccountAccess,
    pub container: Option<String>,
    pub blob: Option<String>,
    pub access: Result<BlobAccess, Denied>,
    /// The number of the caller's access token; 0 without a token.
    pub token: u64,
    /// The caller's identity in the audit log.
    pub agent: AuditActor,
    pub person: Option<Owner>,
}

/// Why a target could not be resolved.
#[derive(Debug, thiserror::Error)]
pub enum TargetError {
    #[error("the path is not valid UTF-8")]
    NotText,
    #[error("there is no account `{0}`")]
    NoAccount(String),
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

impl ResolvedTarget {
    pub async fn resolve(
        head: BlobRequestHead<'_>,
        api: &BlobApi,
    ) -> Result<ResolvedTarget, TargetError> {
        let now = (api.storage.clock)();
        let check_token =
            || auth::bearer_token(head.headers).map(|token| api.storage.backend.bearer(token, now));
        let mut token_check = check_token();
        // Catch up with the leader before rejecting a token: a lagging coordinator may not know it
        // yet.
        if matches!(token_check, Some(None)) {
            api.storage.backend.linearize().await?;
            token_check = check_token();
        }
        let bearer = token_check.as_ref().and_then(Option::as_ref);

        let claimed = bearer
            .map(|bearer| bearer.name.as_str())
            .or_else(|| auth::claimed_account(head.headers));
        let hints = AccountHints { host: head.host, claimed, default: &api.default_account };
        let is_account = |name: &str| api.storage.backend.account(name).is_some();
        let BlobAddress { account, container, blob } =
            blob_address::locate(head.path, hints, is_account).map_err(|_| TargetError::NotText)?;
        let unknown = || TargetError::NoAccount(account.chars().take(64).collect());
        let account_access = api.storage.backend.account(&account).ok_or_else(unknown)?;

        let credentials = auth::BlobSignedRequest {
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

        let delegation_ended = || {
            Denied::Failed(
                "the token that was used to obtain the user delegation key has expired or was \
                 revoked"
                    .into(),
            )
        };
        let delegate =
            auth::delegating_token(&credentials).transpose().and_then(|number| match number {
                Some(number)
                    if api.storage.backend.access(account_access.id, number, now)
                        != Some(Rights::All) =>
                {
                    Err(delegation_ended())
                }
                _ => Ok(()),
            });

        let own_bearer = bearer.filter(|bearer| bearer.account == account_access.id);
        let has_pool_identity = own_bearer.is_some_and(|bearer| bearer.has_pool_identity);
        let person =
            own_bearer.and_then(|bearer| Some((bearer.person.as_ref()?, bearer.rights.user()?.id)));
        let access =
            match delegate.and_then(|()| auth::named_policy(&credentials, &account_access.keys)) {
                Err(denied) => Err(denied),
                Ok(_) if let Some((person, user)) = person => {
                    owned_containers::person_access(
                        api,
                        account_access.id,
                        container.as_deref(),
                        person,
                        user,
                    )
                    .await?
                }
                Ok(_) if has_pool_identity && let Some(name) = &container => {
                    owned_containers::pool_identity_access(api, account_access.id, name).await?
                }
                Ok(_) if token_check.is_some() => {
                    auth::bearer_access(bearer, account_access.id, container.as_deref())
                }
                Ok(name) => {
                    let policy = api.policy(account_access.id, container.as_deref(), name).await?;
                    auth::authorise(&credentials, &account_access.keys, policy.as_ref(), now)
                }
            };

        let token = bearer.map_or(0, |bearer| bearer.number);
        let agent = bearer.map_or(AuditActor::Key, |bearer| bearer.agent.clone());
        Ok(ResolvedTarget {
            account: account_access,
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
