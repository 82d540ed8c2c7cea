//! `/lote/storage` reports the state of the chunks on all coordinators. `/lote/storage/verify` and
//! `/repair` start a check or a repair of the chunks on every coordinator, and `/copies` sets how
//! many coordinators store the account's content. Signed like a Batch request.

use super::members::{Admin, change_of};
use crate::api::batch::{self, Caller, For, Pages};
use crate::data::copies::{self, CopiesStatus};
use crate::data::others::{Roll, keepers};
use crate::data::upkeep::{Upkeep, asking};
use crate::engine::Engine;
use crate::versions::Versions;
use actix_web::http::Method;
use actix_web::{HttpResponse, web};
use futures::future::join_all;
use lote_api::storage::{ChunkStoreStatus, CoordinatorStorage, MaintenancePass, StorageStatus};
use lote_core::state::Action;
use lote_core::state::blobs::{BlobAction, Blobs};
use lote_shared::network::{Network, PeerId};
use lote_types::model::{AccountId, Timestamp};
use lote_types::protocol::storage::{Pass, Request, Response, Status, Work};
use serde_json::json;
use std::time::Duration;

/// Timeout for a coordinator's answer. A slower coordinator is shown as not answering.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

/// Gives the handlers access to the stores of all coordinators.
#[derive(Clone)]
pub struct Stores {
    pub engine: Engine,
    pub network: Network,
    pub others: Roll,
    pub upkeep: Upkeep,
    pub versions: Versions,
    pub known: CopiesStatus,
}

impl std::fmt::Debug for Stores {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Stores").finish_non_exhaustive()
    }
}

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig, stores: Stores) {
    config
        .app_data(web::Data::new(stores))
        .page(For::Operator, Method::GET, "/lote/storage", status)
        .page(For::Operator, Method::POST, "/lote/storage/verify", verify)
        .page(For::Operator, Method::POST, "/lote/storage/repair", repair)
        .page(For::Operator, Method::POST, "/lote/storage/free", free)
        .page(For::KeyHolders, Method::POST, "/lote/storage/copies", copies);
}

#[derive(Debug, serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct Copies {
    copies: u8,
}

/// Sets how many coordinators store the content of the caller's account.
async fn copies(
    Caller { account, .. }: Caller,
    stores: web::Data<Stores>,
    admin: web::Data<Admin>,
    batch::SignedJson(wanted): batch::SignedJson<Copies>,
) -> HttpResponse {
    let copies = wanted.copies;
    let action = Action::Blob(Box::new(BlobAction::Copies { copies }));
    let answer = change_of(&admin, account, action, || json!({ "copies": copies })).await;

    if answer.status().is_success() {
        // Repair now, so that under-replicated content does not wait for the next scheduled repair.
        begin_everywhere(&stores, Work::Repair).await;
    }
    answer
}

async fn status(Caller { account, .. }: Caller, stores: web::Data<Stores>) -> HttpResponse {
    HttpResponse::Ok().json(shown(&stores, account).await)
}

async fn verify(Caller { account, .. }: Caller, stores: web::Data<Stores>) -> HttpResponse {
    begin(account, &stores, Work::Verify).await
}

async fn repair(Caller { account, .. }: Caller, stores: web::Data<Stores>) -> HttpResponse {
    begin(account, &stores, Work::Repair).await
}

async fn free(Caller { account, .. }: Caller, stores: web::Data<Stores>) -> HttpResponse {
    begin(account, &stores, Work::Free).await
}

/// Starts `work`. Responds with the status from before the start, and with the coordinators that
/// started it.
async fn begin(account: AccountId, stores: &Stores, work: Work) -> HttpResponse {
    let mut before = shown(stores, account).await;
    let begun = begin_everywhere(stores, work).await;
    for coordinator in &mut before.coordinators {
        coordinator.begun = Some(begun.iter().any(|peer| coordinator.peer == peer.to_string()));
    }

    HttpResponse::Accepted().json(before)
}

/// Starts `work` on all coordinators, and returns the ones that started. An older build may not
/// support the work.
pub async fn begin_everywhere(stores: &Stores, work: Work) -> Vec<PeerId> {
    stores.upkeep.begin(work);

    let others = (stores.others)().all();
    let answers =
        join_all(others.iter().map(|peer| ask(&stores.network, *peer, Request::Begin(work)))).await;
    let begun = others.into_iter().zip(answers).filter(|(_, answer)| answer.is_some());
    std::iter::once(stores.network.peer()).chain(begun.map(|(peer, _)| peer)).collect()
}

async fn ask(network: &Network, peer: PeerId, request: Request) -> Option<Response> {
    let asked = tokio::time::timeout(ANSWER_WITHIN, asking::ask(network, peer, &request)).await;
    asked
        .ok()?
        .inspect_err(
            |error| tracing::debug!(%peer, %error, "a storage request to a coordinator failed"),
        )
        .ok()
}

pub async fn shown(stores: &Stores, account: AccountId) -> StorageStatus {
    let own = stores.network.peer();
    let known = (stores.others)();
    let staying = known.staying.len() + usize::from(!known.own_leaves);
    let others = known.all();

    let answers =
        join_all(others.iter().map(|peer| ask(&stores.network, *peer, Request::Status))).await;
    let mut all = vec![(own, Some(stores.upkeep.status()))];
    all.extend(others.iter().zip(answers).map(|(peer, answer)| match answer {
        Some(Response::Status(status)) => (*peer, Some(*status)),
        _ => (*peer, None),
    }));

    // Refresh first: findings from before a change of coordinators are stale.
    stores.versions.refresh().await;
    let told = stores.versions.told().into_values().map(|told| told.condition.copies);
    let (files, bytes, copies, found) = stores.engine.read(|cluster| {
        let (files, bytes) = files(cluster.blobs());
        let found = copies::together(told.chain([stores.known.get()]), keepers(cluster));
        (files, bytes, cluster.blobs().copies(account), found)
    });

    let name = |peer: &PeerId| {
        let peer = peer.to_string();
        stores.engine.read(|cluster| cluster.member(&peer).map(|member| member.name.clone()))
    };

    let known: Vec<&Status> = all.iter().filter_map(|(_, status)| status.as_ref()).collect();
    // Every coordinator counts all references, so use the most recent count.
    let newest = known.iter().max_by_key(|status| status.repair.finished_ms);
    let ratio = newest.filter(|status| status.sampled_distinct > 0).map(|status| {
        // Keep two decimal places.
        (status.sampled * 100 / status.sampled_distinct) as f64 / 100.0
    });
    let sum = |of: fn(&Status) -> u64| known.iter().map(|status| of(status)).sum::<u64>();

    StorageStatus {
        files: files as u64,
        file_bytes: bytes,
        copies: staying.min(usize::from(copies)),
        copies_wanted: Some(copies),
        chunks: sum(|status| status.chunks),
        bytes: sum(|status| status.bytes),
        unreferenced_chunks: sum(|status| status.unreferenced),
        unreferenced_bytes: sum(|status| status.unreferenced_bytes),
        // Whether all copies exist, as far as is known now; true only if all chunks were checked.
        are_whole: Some(found.are_whole),
        under_replicated: found.missing,
        lost: found.lost,
        damaged: sum(|status| status.damaged),
        deduplication_ratio: ratio,
        coordinators: all
            .iter()
            .map(|(peer, status)| CoordinatorStorage {
                name: name(peer),
                peer: peer.to_string(),
                storage: status.as_ref().map(one),
                begun: None,
            })
            .collect(),
    }
}

/// Counts the blobs and their bytes, before deduplication.
fn files(blobs: &Blobs) -> (usize, u64) {
    (blobs.counts().1, blobs.bytes())
}

fn one(status: &Status) -> ChunkStoreStatus {
    ChunkStoreStatus {
        chunks: status.chunks,
        bytes: status.bytes,
        unreferenced_chunks: status.unreferenced,
        unreferenced_bytes: status.unreferenced_bytes,
        collected_chunks: status.collected,
        collected_bytes: status.collected_bytes,
        references: status.references,
        under_replicated: status.under_replicated,
        lost: status.lost,
        repaired: status.repaired,
        damaged: status.damaged,
        collection: pass(&status.collection),
        repair: pass(&status.repair),
        verification: pass(&status.verification),
    }
}

fn pass(pass: &Pass) -> MaintenancePass {
    let time = |ms: Option<u64>| ms.map(|ms| Timestamp(ms.min(Timestamp::MAX.0)).to_string());
    MaintenancePass {
        running: pass.running,
        started: time(pass.started_ms),
        finished: time(pass.finished_ms),
        done: pass.done,
        total: pass.total,
        trouble: pass.trouble.clone(),
    }
}
