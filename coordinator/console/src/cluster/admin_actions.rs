//! Operators' actions on the cluster: members, join tokens, upgrades and storage. Each action
//! exists as a command, too (`lote host`, `token`, `upgrade`, `storage`).

use crate::PageRequest;
use crate::button_actions::{ActionOutcome, SubmittedForm};
use actix_web::HttpResponse;
use actix_web::body::to_bytes;
use lote_api::cluster::members::{CreatedJoinToken, JoinTokenRequest};
use lote_coordinator::api::error::{Code, Error};
use lote_coordinator::api::native::cluster::members;
use lote_coordinator::api::native::cluster::members::AdminContext;
use lote_coordinator::api::native::file_storage::chunk_status::{
    CoordinatorStores, start_on_all_coordinators,
};
use lote_core::state::Action;
use lote_core::state::blobs::BlobAction;
use lote_core::state::persistence::keys;
use lote_types::model::{AccountId, MemberRole, TokenId};
use lote_types::protocol::storage::MaintenanceKind;
use serde_json::Value;

const HOUR_S: u64 = 60 * 60;

/// Returns the JSON of an API response, or a readable error if the request was refused.
async fn parse_response(response: HttpResponse) -> Result<Value, Error> {
    let is_success = response.status().is_success();
    let body = to_bytes(response.into_body()).await.unwrap_or_default();
    let body: Value = serde_json::from_slice(&body).unwrap_or_default();
    let message = body["message"]["value"].as_str().unwrap_or_default().to_owned();
    if is_success {
        Ok(body)
    } else {
        Err(Error::new(Code::OperationInvalidForCurrentState).because(message))
    }
}

pub async fn perform(request: &PageRequest, form: &SubmittedForm) -> Result<ActionOutcome, Error> {
    let action_name = form.get("what");
    // Setting the number of copies affects only the caller's account, so that action needs no
    // operator rights.
    request.require_key()?;
    if !request.is_operator() && action_name != "storage-copies" {
        return Err(Code::InsufficientAccountPermissions.into());
    }

    let stores = request.app_data::<CoordinatorStores>().ok_or(Code::InternalError)?;
    let admin = request.app_data::<AdminContext>().ok_or(Code::InternalError)?;
    let peer = || form.get("peer").to_owned();

    match action_name {
        "host-drain" => {
            propose(request, keys::CLUSTER, Action::HostMaintain { peer: peer(), begins: true })
                .await?;
            ActionOutcome::message(
                "Draining: no more tasks will start here, and running ones will finish.",
            )
        }
        "host-resume" => {
            propose(request, keys::CLUSTER, Action::HostMaintain { peer: peer(), begins: false })
                .await?;
            ActionOutcome::message("New tasks can start here again.")
        }
        "member-remove" => {
            parse_response(members::remove(&admin, peer(), false).await).await?;
            ActionOutcome::message(
                "The machine will be removed as soon as the cluster can run without it.",
            )
        }
        "token-make" => {
            let role = form.get("role");
            let new_token = JoinTokenRequest {
                role: role.parse().map_err(|_| {
                    Error::property("role", role, "it must be worker or coordinator")
                })?,
                uses: u32::try_from(form.number("uses")?).unwrap_or(0),
                expires_seconds: u64::try_from(form.number("hours")?)
                    .unwrap_or(0)
                    .saturating_mul(HOUR_S),
                note: form.get("note").to_owned(),
                grants_trust: false,
            };
            let command =
                if new_token.role == MemberRole::Worker { "worker" } else { "coordinator" };

            let response = parse_response(members::issue_token(&admin, new_token).await).await?;
            let CreatedJoinToken { token, .. } = serde_json::from_value(response)
                .map_err(|error| Error::new(Code::InternalError).because(error.to_string()))?;
            ActionOutcome::shown_once(format!(
                "On each new machine:\nlote {command} --data-dir FOLDER --join {token}"
            ))
        }
        "token-revoke" => {
            let token = form.get("token");
            let token: TokenId =
                token.parse().map_err(|_| Error::property("token", token, "no such token"))?;
            propose(request, keys::CLUSTER, Action::TokenRevoke { token }).await?;
            ActionOutcome::message("The token has been revoked.")
        }
        "upgrade-hold" => {
            propose(request, keys::CLUSTER, Action::VersionHold).await?;
            ActionOutcome::message(
                "The cluster version is now held. Until you release the hold, you can upgrade to a \
                 new build and still roll back.",
            )
        }
        "upgrade-release" => {
            propose(request, keys::CLUSTER, Action::VersionRelease).await?;
            ActionOutcome::message(
                "The cluster version will be raised once all coordinators support the next one.",
            )
        }
        "storage-verify" => {
            start_on_all_coordinators(&stores, MaintenanceKind::Verify).await;
            ActionOutcome::message("All stored content is being verified.")
        }
        "storage-repair" => {
            start_on_all_coordinators(&stores, MaintenanceKind::Repair).await;
            ActionOutcome::message("Missing copies of stored files are being created.")
        }
        "storage-free" => {
            start_on_all_coordinators(&stores, MaintenanceKind::Free).await;
            ActionOutcome::message(
                "The space used by deleted files will be freed in about half a minute.",
            )
        }
        "storage-copies" => {
            let copies = u8::try_from(form.number("copies")?).unwrap_or(0);
            let action = Action::Blob(Box::new(BlobAction::Copies { copies }));
            propose(request, request.visitor.caller.account, action).await?;
            start_on_all_coordinators(&stores, MaintenanceKind::Repair).await;
            ActionOutcome::message("Missing copies of stored files are being created.")
        }
        other => Err(Error::property("what", other, "there is no such action")),
    }
}

async fn propose(request: &PageRequest, account: AccountId, action: Action) -> Result<(), Error> {
    request.console.api.engine.propose(account, action).await??;
    Ok(())
}
