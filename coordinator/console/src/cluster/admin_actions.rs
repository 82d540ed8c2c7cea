//! Operators' actions on the cluster: members, join tokens, upgrades and storage. Each action
//! exists as a command, too (`lote host`, `token`, `upgrade`, `storage`).

use crate::PageRequest;
use crate::button_actions::{ActionOutcome, SubmittedForm, with_notes};
use actix_web::web;
use lote_api::actions::{self, outcomes};
use lote_api::cluster::members::{JoinTokenRequest, MaintenanceRequest};
use lote_api::file_storage::storage_room::excess_bytes_without;
use lote_coordinator::api::batch::SignedJson;
use lote_coordinator::api::error::{Code, Error};
use lote_coordinator::api::native::cluster::members::AdminContext;
use lote_coordinator::api::native::cluster::{members, upgrade};
use lote_coordinator::api::native::file_storage::chunk_status::{
    CoordinatorStores, start_on_all_coordinators, storage_status,
};
use lote_core::state::Action;
use lote_core::state::blobs::BlobAction;
use lote_types::model::MemberRole;
use lote_types::protocol::storage::MaintenanceKind;

const HOUR_S: u64 = 60 * 60;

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
    let peer = form.get("peer");

    match action_name {
        "host-drain" => set_maintenance(request, admin, peer, true).await,
        "host-resume" => set_maintenance(request, admin, peer, false).await,
        "member-remove" => remove_member(request, &admin, &stores, peer).await,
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
                owner: None,
            };
            let command =
                if new_token.role == MemberRole::Worker { "worker" } else { "coordinator" };

            let token = members::add_token(&admin, new_token).await?.token;
            ActionOutcome::shown_once(format!(
                "On each new machine:\nlote {command} --data-dir FOLDER --join {token}"
            ))
        }
        "token-revoke" => {
            members::revoke_token(form.get("token").to_owned().into(), admin).await?;
            ActionOutcome::message("The token has been revoked.")
        }
        "upgrade-hold" => {
            upgrade::hold(admin).await?;
            ActionOutcome::message(
                "The cluster version is now held. Until you release the hold, you can upgrade to a \
                 new build and still roll back.",
            )
        }
        "upgrade-release" => {
            upgrade::release(admin).await?;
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
            admin.engine.propose(request.visitor.caller.account, action).await??;
            start_on_all_coordinators(&stores, MaintenanceKind::Repair).await;
            ActionOutcome::message("Missing copies of stored files are being created.")
        }
        other => Err(Error::property("what", other, "there is no such action")),
    }
}

fn member_name(request: &PageRequest, peer: &str) -> String {
    let engine = &request.console.api.engine;
    let name = engine.read(|cluster| cluster.member(peer).map(|member| member.name.clone()));
    name.unwrap_or_else(|| peer.to_owned())
}

async fn set_maintenance(
    request: &PageRequest,
    admin: web::Data<AdminContext>,
    peer: &str,
    begins: bool,
) -> Result<ActionOutcome, Error> {
    let body = SignedJson(MaintenanceRequest { begins, ..MaintenanceRequest::default() });
    let response = members::set_maintenance(peer.to_owned().into(), admin, body).await?;

    let host = member_name(request, peer);
    let outcome = if begins {
        outcomes::host_drained(&host, response.busy_nodes, &format!("lote host resume {host}"))
    } else {
        outcomes::host_resumed(&host)
    };
    ActionOutcome::message(&format!("{outcome}."))
}

async fn remove_member(
    request: &PageRequest,
    admin: &AdminContext,
    stores: &web::Data<CoordinatorStores>,
    peer: &str,
) -> Result<ActionOutcome, Error> {
    let host = member_name(request, peer);
    let mut notes = Vec::from_iter(warning_about_room(request, stores, peer).await);

    actions::store_host_output(request, peer).await?;
    let removal = members::remove(admin, peer.to_owned(), false).await?;
    notes.extend(removal.revoked_token.as_deref().map(outcomes::join_token_revoked));
    let outcome = if removal.draining.is_some() {
        outcomes::host_giving_up_nodes(&host, removal.nodes.unwrap_or(0))
    } else {
        outcomes::host_removed(&host, peer, &removal)
    };
    ActionOutcome::message(&with_notes(request, format!("{outcome}."), &notes))
}

/// Warns if `peer` is a coordinator whose files will not fit on those that stay.
async fn warning_about_room(
    request: &PageRequest,
    stores: &web::Data<CoordinatorStores>,
    peer: &str,
) -> Option<String> {
    let leaving: Vec<String> = request.console.api.engine.read(|cluster| {
        let peers = cluster.coordinators().map(|member| member.peer.clone());
        peers.filter(|other| other == peer || cluster.is_leaving(other)).collect()
    });
    let leaving: Vec<&str> = leaving.iter().map(String::as_str).collect();
    if !leaving.contains(&peer) {
        return None;
    }

    let status = storage_status(stores, request.visitor.caller.account).await;
    let excess_bytes = excess_bytes_without(&status, &leaving)?;
    (excess_bytes > 0).then(|| outcomes::files_will_not_fit(excess_bytes))
}
