//! Operators' actions on the cluster: members, join tokens, upgrades and storage. Each action
//! exists as a command, too (`lote host`, `token`, `upgrade`, `storage`).

use super::PageRequest;
use super::actions::{Form, Said};
use actix_web::HttpResponse;
use actix_web::body::to_bytes;
use lote_api::members::{MadeToken, NewToken};
use lote_coordinator::api::batch::errors::{Code, Error};
use lote_coordinator::api::native::members::{self, Admin};
use lote_coordinator::api::native::storage::{Stores, begin_everywhere};
use lote_core::state::blobs::BlobAction;
use lote_core::state::{Action, keys};
use lote_types::model::{AccountId, MemberRole, TokenId};
use lote_types::protocol::storage::Work;
use serde_json::Value;

const HOUR_S: u64 = 60 * 60;

/// Returns the JSON of an API response, or a readable error if the request was refused.
async fn heard(answer: HttpResponse) -> Result<Value, Error> {
    let is_good = answer.status().is_success();
    let body = to_bytes(answer.into_body()).await.unwrap_or_default();
    let body: Value = serde_json::from_slice(&body).unwrap_or_default();
    let why = body["message"]["value"].as_str().unwrap_or_default().to_owned();
    if is_good {
        Ok(body)
    } else {
        Err(Error::new(Code::OperationInvalidForCurrentState).because(why))
    }
}

pub async fn carry_out(ask: &PageRequest, form: &Form) -> Result<Said, Error> {
    let what = form.get("what");
    // Setting the number of copies affects only the caller's account, so that action needs no
    // operator rights.
    ask.needs_key()?;
    if !ask.is_operator() && what != "storage-copies" {
        return Err(Code::InsufficientAccountPermissions.into());
    }

    let stores = ask.part::<Stores>().ok_or(Code::InternalError)?;
    let admin = ask.part::<Admin>().ok_or(Code::InternalError)?;
    let peer = || form.get("peer").to_owned();

    match what {
        "host-drain" => {
            propose(ask, keys::CLUSTER, Action::HostMaintain { peer: peer(), begins: true })
                .await?;
            Said::here("Draining: no more tasks will start here, and running ones will finish.")
        }
        "host-resume" => {
            propose(ask, keys::CLUSTER, Action::HostMaintain { peer: peer(), begins: false })
                .await?;
            Said::here("New tasks can start here again.")
        }
        "member-remove" => {
            heard(members::remove(&admin, peer(), false).await).await?;
            Said::here("The machine is removed as soon as the others can do without it.")
        }
        "token-make" => {
            let role = form.get("role");
            let wanted = NewToken {
                role: role
                    .parse()
                    .map_err(|_| Error::property("role", role, "worker or coordinator"))?,
                uses: u32::try_from(form.number("uses")?).unwrap_or(0),
                expires_seconds: u64::try_from(form.number("hours")?)
                    .unwrap_or(0)
                    .saturating_mul(HOUR_S),
                note: form.get("note").to_owned(),
                grants_trust: false,
            };
            let command = if wanted.role == MemberRole::Worker { "worker" } else { "coordinator" };

            let made = heard(members::make_token(&admin, wanted).await).await?;
            let MadeToken { token, .. } = serde_json::from_value(made)
                .map_err(|error| Error::new(Code::InternalError).because(error.to_string()))?;
            Said::once(format!(
                "On each new machine:\nlote {command} --data-dir FOLDER --join {token}"
            ))
        }
        "token-revoke" => {
            let token = form.get("token");
            let token: TokenId =
                token.parse().map_err(|_| Error::property("token", token, "no such token"))?;
            propose(ask, keys::CLUSTER, Action::TokenRevoke { token }).await?;
            Said::here("The token is revoked.")
        }
        "upgrade-hold" => {
            propose(ask, keys::CLUSTER, Action::VersionHold).await?;
            Said::here(
                "The version is held: you can switch to the new build and back until you release \
                 it.",
            )
        }
        "upgrade-release" => {
            propose(ask, keys::CLUSTER, Action::VersionRelease).await?;
            Said::here("The version rises once all coordinators support the next one.")
        }
        "storage-verify" => {
            begin_everywhere(&stores, Work::Verify).await;
            Said::here("All stored content is being verified.")
        }
        "storage-repair" => {
            begin_everywhere(&stores, Work::Repair).await;
            Said::here("Missing copies are being made.")
        }
        "storage-free" => {
            begin_everywhere(&stores, Work::Free).await;
            Said::here("The space of deleted files is free in about half a minute.")
        }
        "storage-copies" => {
            let copies = u8::try_from(form.number("copies")?).unwrap_or(0);
            let action = Action::Blob(Box::new(BlobAction::Copies { copies }));
            propose(ask, ask.visitor.caller.account, action).await?;
            begin_everywhere(&stores, Work::Repair).await;
            Said::here("Missing copies are being made.")
        }
        other => Err(Error::property("what", other, "there is nothing of this name to do")),
    }
}

async fn propose(ask: &PageRequest, account: AccountId, action: Action) -> Result<(), Error> {
    ask.console.api.engine.propose(account, action).await??;
    Ok(())
}
