//! Issues sign-in tokens (passes) to users whom the worker on their machine has authenticated
//! (`protocol::local_sign_in`). Any coordinator can issue such a token, and all coordinators accept
//! it.

use crate::auth::bearer::signed_token;
use crate::auth::person_token::{PASS_LIFETIME_MS, PersonToken};
use crate::engine::{Engine, Unavailable};
use crate::{audit, clock};
use lote_api::access::people::EndedLogins;
use lote_core::state::accounts::access_tokens::{AccessChange, AccessToken, OsUser, Rights};
use lote_core::state::accounts::audit::AuditActor;
use lote_core::state::people::known_people::{PersonChange, removed_user_message};
use lote_core::state::persistence::keys;
use lote_core::state::{Action, Cluster};
use lote_shared::network::{IncomingStreams, PeerStreamError};
use lote_shared::sign_in::{CoordinatorUrls, Pass, PassRequest, REQUEST_BYTES_MAX};
use lote_types::model::{AccountId, Person, Timestamp};
use lote_types::protocol::local_sign_in::{LocalSignInRequest, LocalSignInResponse};
use rand::RngCore;
use serde_json::json;
use std::time::Duration;
use tokio::time::timeout;

/// The maximum lifetime of a login token, which a user copies to other machines.
const LOGIN_SECONDS_MAX: u64 = 366 * 24 * 60 * 60;
/// Maximum number of login tokens per person.
const LOGINS_MAX: usize = 20;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a user gets no token.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The same request would be refused again. The text is a message for the user.
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

/// Issues sign-in tokens to users; clone freely.
#[derive(Debug, Clone)]
pub struct PassIssuer {
    pub engine: Engine,
    /// The addresses of this coordinator's HTTP APIs.
    pub interfaces: CoordinatorUrls,
    /// The fingerprint of the authority that signed the interfaces' certificate.
    pub authority: Option<String>,
    /// This coordinator's peer id, which names a cluster that has no id of its own.
    pub peer: String,
}

/// Answers workers' requests until the network ends. The network layer limits the number of
/// streams.
pub async fn serve(mut incoming: IncomingStreams, issuer: PassIssuer) {
    while let Some((peer, mut stream)) = incoming.next().await {
        let issuer = issuer.clone();
        tokio::spawn(async move {
            let result: Result<(), PeerStreamError> = async {
                let received =
                    timeout(REQUEST_TIMEOUT, stream.receive::<LocalSignInRequest>()).await;
                let Ok(Some(request)) = received.unwrap_or(Ok(None)) else { return Ok(()) };
                let agent = AuditActor::Person(request.name.clone());
                let answer =
                    audit::on_behalf_of(agent, issuer.handle_request(&peer.to_string(), request))
                        .await;
                // The released protocol has one answer for both kinds of error.
                let refuse = |error: Error| LocalSignInResponse::Refused(error.to_string());
                stream.send(&answer.map_or_else(refuse, LocalSignInResponse::Granted)).await?;
                stream.close().await;
                Ok(())
            }
            .await;

            if let Err(error) = result {
                tracing::debug!(
                    %peer,
                    %error,
                    "could not answer a worker that asked for a user's sign-in pass"
                );
            }
        });
    }
}

impl PassIssuer {
    /// Returns the answer for a worker's user as JSON.
    async fn handle_request(
        &self,
        worker: &str,
        request: LocalSignInRequest,
    ) -> Result<String, Error> {
        let LocalSignInRequest { user, name, wish: pass_request } = request;
        let pass_request: PassRequest = match pass_request.len() {
            0..=REQUEST_BYTES_MAX => serde_json::from_str(&pass_request).map_err(|_| {
                let reason = "the coordinator is older than the `lote` on this machine; upgrade \
                              the coordinator";
                Error::Refused(reason.to_owned())
            })?,
            _ => return Err(Error::Refused("the request is too long".to_owned())),
        };

        if !self.engine.read(|cluster| cluster.is_trusted(worker)) {
            // Catch up with the log before the check: an operator may have just trusted the worker
            // through another coordinator.
            self.engine.linearize().await?;
            self.engine.read(|cluster| check_trusted(cluster, worker)).map_err(Error::Refused)?;
        }

        let user = OsUser { name, id: user, by: Some(worker.to_owned()) };
        match pass_request {
            PassRequest::Pass { account } => {
                let account =
                    self.resolve_account(&user, account.as_deref()).map_err(Error::Refused)?;
                record_if_new(&self.engine, &user).await?;
                let expires = whole_seconds(clock::wall().plus_ms(PASS_LIFETIME_MS));
                self.issue_pass(account, user, expires, |cluster, user| {
                    let record = cluster.account(account)?;
                    let expires = expires.0 / 1_000;
                    Some(
                        PersonToken { account: record.name.clone(), user, expires }
                            .sign(record.keys.first()?),
                    )
                })
            }
            PassRequest::Login { account, seconds } => {
                self.issue_login(user, account.as_deref(), seconds).await
            }
            PassRequest::Logout => self.logout(&user).await,
        }
    }

    /// Returns the account that the user asks for, or an error if the user may not use it.
    fn resolve_account(&self, user: &OsUser, account: Option<&str>) -> Result<AccountId, String> {
        let OsUser { name, id, .. } = user;
        Person::check(*id, name)?;

        self.engine.read(|cluster| {
            if cluster.is_removed(name) {
                return Err(removed_user_message(name));
            }

            let Some(requested) = account else {
                return cluster
                    .operator()
                    .ok_or_else(|| "the cluster has no account yet".to_owned());
            };
            let account_id = cluster.account_by_name(requested).map(|(id, _)| id);
            account_id.filter(|id| cluster.admits_user(*id, user)).ok_or_else(|| {
                format!(
                    "{name} is not allowed to use the account `{requested}`; an operator can add \
                     the user with `lote account allow {requested} {name}`"
                )
            })
        })
    }

    fn issue_pass(
        &self,
        account: AccountId,
        user: OsUser,
        expires: Timestamp,
        sign: impl FnOnce(&Cluster, OsUser) -> Option<String>,
    ) -> Result<String, Error> {
        let person = user.name.clone();
        let pass = self.engine.read(|cluster| {
            let peers = cluster.coordinators().filter_map(|member| member.endpoints.as_ref());
            let peers = peers.map(|endpoints| CoordinatorUrls {
                batch: endpoints.batch.clone(),
                blob: endpoints.blob.clone(),
            });
            let peers = peers.filter(|endpoints| *endpoints != self.interfaces);
            Some(Pass {
                person,
                account: cluster.account(account)?.name.clone(),
                cluster: cluster
                    .settings()
                    .map_or_else(|| self.peer.clone(), |settings| settings.cluster_id.clone()),
                token: sign(cluster, user)?,
                expires,
                coordinators: std::iter::once(self.interfaces.clone()).chain(peers).collect(),
                authority: self.authority.clone(),
            })
        });

        let no_key = || Error::Refused("the cluster's first account has no key".to_owned());
        Ok(json!(pass.ok_or_else(no_key)?).to_string())
    }

    /// Issues a login token, which is listed with the account's access tokens and can be revoked.
    pub async fn login(
        &self,
        user: OsUser,
        account: Option<&str>,
        seconds: u64,
    ) -> Result<String, String> {
        self.issue_login(user, account, seconds).await.map_err(|error| error.to_string())
    }

    pub(crate) async fn issue_login(
        &self,
        user: OsUser,
        account: Option<&str>,
        seconds: u64,
    ) -> Result<String, Error> {
        let account = self.resolve_account(&user, account).map_err(Error::Refused)?;
        if !(1..=LOGIN_SECONDS_MAX).contains(&seconds) {
            return Err(Error::Refused(format!(
                "the token's lifetime must be 1 to {LOGIN_SECONDS_MAX} seconds, not {seconds}"
            )));
        }

        let now = clock::wall();
        if self.login_names(account, &user.name, now).len() >= LOGINS_MAX {
            return Err(Error::Refused(format!(
                "{} already has the maximum of {LOGINS_MAX} tokens for other machines; `lote \
                 logout --everywhere` revokes them",
                user.name
            )));
        }

        record_if_new(&self.engine, &user).await?;
        let expires = whole_seconds(now.plus_ms(seconds * 1_000));
        let number = rand::rng().next_u64().max(1);
        let rights = Rights::Person(Box::new(user.clone()));
        let token = AccessToken { number, name: login_name(number), rights, expires };
        self.change(account, AccessChange::Issue(token)).await?;

        self.issue_pass(account, user, expires, |cluster, _| {
            signed_token(cluster, account, number, expires)
        })
    }

    async fn logout(&self, user: &OsUser) -> Result<String, Error> {
        let mut ended = 0;
        let accounts: Vec<AccountId> =
            self.engine.read(|cluster| cluster.accounts().map(|(id, _)| id).collect());
        for account in accounts {
            for name in self.login_names(account, &user.name, clock::wall()) {
                self.change(account, AccessChange::Revoke(name)).await?;
                ended += 1;
            }
        }

        Ok(json!(EndedLogins { ended }).to_string())
    }

    /// Returns the names of a person's login tokens.
    fn login_names(&self, account: AccountId, person: &str, now: Timestamp) -> Vec<String> {
        self.engine.read(|cluster| {
            let is_theirs =
                |token: &&AccessToken| now < token.expires && token.rights.person() == Some(person);
            cluster
                .access_tokens(account)
                .filter(is_theirs)
                .map(|token| token.name.clone())
                .collect()
        })
    }

    async fn change(&self, account: AccountId, change: AccessChange) -> Result<(), Error> {
        let reply = self.engine.propose(account, Action::AccessChange { change }).await?;
        reply.map(drop).map_err(|refusal| Error::Refused(refusal.to_string()))
    }
}

/// Records the id of a user whose name is new to the cluster.
pub(crate) async fn record_new_user(engine: &Engine, user: &OsUser) -> Result<(), String> {
    record_if_new(engine, user).await.map_err(|error| error.to_string())
}

async fn record_if_new(engine: &Engine, user: &OsUser) -> Result<(), Error> {
    if !engine.read(|cluster| cluster.is_newcomer(user)) {
        return Ok(());
    }

    let action = Action::PersonChange {
        name: user.name.clone(),
        change: PersonChange::SignIn { id: user.id },
    };
    let reply = engine.propose(keys::CLUSTER, action).await?;
    reply.map(drop).map_err(|refusal| Error::Refused(refusal.to_string()))
}

fn login_name(number: u64) -> String {
    format!("login-{number:016x}")
}

/// Rounds a time down to whole seconds, the precision of tokens.
fn whole_seconds(time: Timestamp) -> Timestamp {
    Timestamp(time.0 / 1_000 * 1_000)
}

fn check_trusted(cluster: &Cluster, worker: &str) -> Result<(), String> {
    if cluster.is_trusted(worker) {
        return Ok(());
    }
    let name = cluster.member(worker).map_or(worker, |member| member.name.as_str());
    Err(format!(
        "the cluster does not let users of this machine sign in without a key yet; an operator can \
         allow it with `lote host trust {name}`"
    ))
}
