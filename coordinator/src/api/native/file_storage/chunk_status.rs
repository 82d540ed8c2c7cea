//! `/lote/storage` reports the state of the chunks on all coordinators. `/lote/storage/verify` and
//! `/repair` start a check or a repair of the chunks on every coordinator, and `/copies` sets how
//! many coordinators store the account's content. Signed like a Batch request.

use crate::api::batch::{self, BatchCaller, RouteAccess};
use crate::api::error::Error;
use crate::api::native::cluster::admin_error::AdminError;
use crate::api::native::cluster::health::copy_evidence;
use crate::api::native::cluster::members::AdminContext;
use crate::api::native::{CustomAnswer, TableRoutes};
use crate::chunks::capacity::StorageCapacity;
use crate::chunks::census::{Doubt, judge};
use crate::chunks::copies_status::CopiesStatus;
use crate::chunks::maintenance::{ChunkMaintenance, rpc};
use crate::chunks::peer_coordinators::PeerCoordinatorsFn;
use crate::engine::Engine;
use crate::membership::version_upgrade::VersionTracker;
use actix_web::http::StatusCode;
use actix_web::web;
use futures::future::join_all;
use lote_api::file_storage::storage::{
    ChunkStoreStatus, CoordinatorStorage, MaintenancePass, SetCopiesRequest, StorageStatus,
};
use lote_api::routes;
use lote_core::state::Action;
use lote_core::state::blobs::{BlobAction, BlobCatalog};
use lote_shared::network::{Network, PeerId};
use lote_types::model::{AccountId, Timestamp};
use lote_types::protocol::storage::{
    CoordinatorStorageStatus, MaintenanceKind, ScanProgress, StorageRequest, StorageResponse,
    StorageSpace,
};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// Timeout for a coordinator's answer. A slower coordinator is shown as not answering.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for a coordinator's space. `lote status` waits for it.
const SPACE_TIMEOUT: Duration = Duration::from_secs(1);

/// Gives the handlers access to the stores of all coordinators.
#[derive(Clone)]
pub struct CoordinatorStores {
    pub engine: Engine,
    pub network: Network,
    pub others: PeerCoordinatorsFn,
    pub upkeep: ChunkMaintenance,
    pub versions: VersionTracker,
    pub known: CopiesStatus,
}

impl std::fmt::Debug for CoordinatorStores {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CoordinatorStores").finish_non_exhaustive()
    }
}

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig, stores: CoordinatorStores) {
    config
        .app_data(web::Data::new(stores))
        .serve(routes::STORAGE_STATUS, RouteAccess::Operator, status)
        .serve(routes::VERIFY_STORAGE, RouteAccess::Operator, verify)
        .serve(routes::REPAIR_STORAGE, RouteAccess::Operator, repair)
        .serve(routes::FREE_STORAGE, RouteAccess::Operator, free)
        .serve(routes::SET_COPIES, RouteAccess::KeyHolders, set_copies);
}

/// Sets how many coordinators store the content of the caller's account.
async fn set_copies(
    BatchCaller { account, .. }: BatchCaller,
    stores: web::Data<CoordinatorStores>,
    admin: web::Data<AdminContext>,
    batch::SignedJson(request): batch::SignedJson<SetCopiesRequest>,
) -> Result<Value, AdminError> {
    let copies = request.copies;
    let action = Action::Blob(Box::new(BlobAction::Copies { copies }));
    admin.engine.propose(account, action).await??;

    // Repair now, so that under-replicated content does not wait for the next scheduled repair.
    start_on_all_coordinators(&stores, MaintenanceKind::Repair).await;
    Ok(json!({ "copies": copies }))
}

async fn status(
    BatchCaller { account, .. }: BatchCaller,
    stores: web::Data<CoordinatorStores>,
) -> Result<StorageStatus, Error> {
    Ok(storage_status(&stores, account).await)
}

async fn verify(
    BatchCaller { account, .. }: BatchCaller,
    stores: web::Data<CoordinatorStores>,
) -> Result<CustomAnswer<StorageStatus>, Error> {
    start_maintenance(account, &stores, MaintenanceKind::Verify).await
}

async fn repair(
    BatchCaller { account, .. }: BatchCaller,
    stores: web::Data<CoordinatorStores>,
) -> Result<CustomAnswer<StorageStatus>, Error> {
    start_maintenance(account, &stores, MaintenanceKind::Repair).await
}

async fn free(
    BatchCaller { account, .. }: BatchCaller,
    stores: web::Data<CoordinatorStores>,
) -> Result<CustomAnswer<StorageStatus>, Error> {
    start_maintenance(account, &stores, MaintenanceKind::Free).await
}

/// Starts the maintenance. Responds with the status from before the start, and with the
/// coordinators that started it.
async fn start_maintenance(
    account: AccountId,
    stores: &CoordinatorStores,
    kind: MaintenanceKind,
) -> Result<CustomAnswer<StorageStatus>, Error> {
    let mut before = storage_status(stores, account).await;
    let started = start_on_all_coordinators(stores, kind).await;
    for coordinator in &mut before.coordinators {
        coordinator.begun = Some(started.iter().any(|peer| coordinator.peer == peer.to_string()));
    }

    Ok(CustomAnswer::with_status(StatusCode::ACCEPTED, before))
}

/// Starts the maintenance on all coordinators, and returns the ones that started.
pub async fn start_on_all_coordinators(
    stores: &CoordinatorStores,
    kind: MaintenanceKind,
) -> Vec<PeerId> {
    stores.upkeep.begin(kind);

    let peers = (stores.others)().all();
    let responses = join_all(
        peers.iter().map(|peer| send_request(&stores.network, *peer, StorageRequest::Begin(kind))),
    )
    .await;
    let started = peers.into_iter().zip(responses).filter(|(_, response)| response.is_some());
    std::iter::once(stores.network.peer()).chain(started.map(|(peer, _)| peer)).collect()
}

async fn send_request(
    network: &Network,
    peer: PeerId,
    request: StorageRequest,
) -> Option<StorageResponse> {
    let result =
        tokio::time::timeout(RESPONSE_TIMEOUT, rpc::request_once(network, peer, &request)).await;
    result
        .ok()?
        .inspect_err(
            |error| tracing::debug!(%peer, %error, "a storage request to a coordinator failed"),
        )
        .ok()
}

/// The space of each coordinator that tells it. Asks only those that have just reported their
/// health.
async fn spaces(stores: &CoordinatorStores) -> BTreeMap<PeerId, StorageSpace> {
    let answering = stores.versions.builds();
    let mut peers = (stores.others)().all();
    peers.retain(|peer| answering.contains_key(&peer.to_string()));

    let ask = |peer| async move {
        let asking = tokio::time::timeout(SPACE_TIMEOUT, rpc::request_space(&stores.network, peer));
        Some((peer, asking.await.ok()??))
    };
    let answers = join_all(peers.into_iter().map(ask)).await;
    let own = stores.upkeep.space().map(|space| (stores.network.peer(), space));
    answers.into_iter().flatten().chain(own).collect()
}

/// `None` unless the space of every coordinator that stays is known.
fn capacity(
    stores: &CoordinatorStores,
    spaces: &BTreeMap<PeerId, StorageSpace>,
    account: AccountId,
) -> Option<StorageCapacity> {
    let mut coordinators = (stores.others)();
    if !coordinators.own_leaves {
        coordinators.staying.push(stores.network.peer());
    }

    let disks = coordinators.staying.iter().map(|peer| spaces.get(peer).copied());
    let copies = stores.engine.read(|cluster| cluster.copies(account));
    Some(StorageCapacity::new(disks.collect::<Option<_>>()?, copies))
}

/// The notes for `lote status` about storage that will soon be full.
pub(in crate::api::native) async fn warnings(
    stores: &CoordinatorStores,
    account: AccountId,
) -> Vec<String> {
    let capacity = capacity(stores, &spaces(stores).await, account);
    capacity.iter().flat_map(StorageCapacity::warnings).collect()
}

pub async fn storage_status(stores: &CoordinatorStores, account: AccountId) -> StorageStatus {
    let own_peer = stores.network.peer();
    let known = (stores.others)();
    let staying = known.staying_count();
    let peers = known.all();

    let responses = join_all(
        peers.iter().map(|peer| send_request(&stores.network, *peer, StorageRequest::Status)),
    )
    .await;
    let has_count_failed = stores.upkeep.has_count_failed();
    let mut statuses = vec![(own_peer, Some(stores.upkeep.status()))];
    statuses.extend(peers.iter().zip(responses).map(|(peer, response)| match response {
        Some(StorageResponse::Status(status)) => (*peer, Some(*status)),
        _ => (*peer, None),
    }));

    // Refresh first: findings from before a change of coordinators are stale.
    stores.versions.refresh().await;
    let evidence = copy_evidence::gather(&stores.engine, &stores.versions, &stores.known);
    let verdict = judge(&evidence, &[], None);
    let (files, bytes, copies) = stores.engine.read(|cluster| {
        let (files, bytes) = count_files(cluster.blobs());
        (files, bytes, cluster.copies(account))
    });

    let name = |peer: &PeerId| {
        let peer = peer.to_string();
        stores.engine.read(|cluster| cluster.member(&peer).map(|member| member.name.clone()))
    };

    let known: Vec<&CoordinatorStorageStatus> =
        statuses.iter().filter_map(|(_, status)| status.as_ref()).collect();
    // Every coordinator counts all references, so use the most recent count.
    let newest = known.iter().max_by_key(|status| status.repair.finished_ms);
    let ratio = newest.filter(|status| status.sampled_distinct > 0).map(|status| {
        // Keep two decimal places.
        (status.sampled * 100 / status.sampled_distinct) as f64 / 100.0
    });
    let sum = |field: fn(&CoordinatorStorageStatus) -> u64| {
        known.iter().map(|status| field(status)).sum::<u64>()
    };

    let spaces = spaces(stores).await;
    let capacity = capacity(stores, &spaces, account);
    let capacity_warnings = capacity.iter().flat_map(StorageCapacity::warnings);
    let warnings = capacity_warnings.chain(verdict.room_warning()).collect();
    let losses = stores.upkeep.losses();
    StorageStatus {
        files: files as u64,
        file_bytes: bytes,
        copies: verdict.copies_without_room.unwrap_or(staying).min(usize::from(copies)),
        copies_wanted: Some(copies),
        chunks: sum(|status| status.chunks),
        bytes: sum(|status| status.bytes),
        unreferenced_chunks: sum(|status| status.unreferenced),
        unreferenced_bytes: sum(|status| status.unreferenced_bytes),
        are_whole: Some(verdict.are_whole()),
        under_replicated: verdict.short,
        lost: verdict.lost,
        unreachable: verdict.unreachable,
        has_count_failed: has_count_failed || verdict.doubt == Some(Doubt::Incomplete),
        silent_coordinators: verdict.silent_holders,
        lost_files: losses.files.clone(),
        lost_file_count: losses.file_count,
        room_bytes: capacity.as_ref().map(StorageCapacity::room_bytes),
        warnings,
        damaged: sum(|status| status.damaged),
        deduplication_ratio: ratio,
        coordinators: statuses
            .iter()
            .map(|(peer, status)| CoordinatorStorage {
                name: name(peer),
                peer: peer.to_string(),
                storage: status.as_ref().map(|status| chunk_store_status(status, spaces.get(peer))),
                begun: None,
            })
            .collect(),
    }
}

/// Counts the blobs and their bytes, before deduplication.
fn count_files(blobs: &BlobCatalog) -> (usize, u64) {
    (blobs.counts().1, blobs.bytes())
}

fn chunk_store_status(
    status: &CoordinatorStorageStatus,
    space: Option<&StorageSpace>,
) -> ChunkStoreStatus {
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
        spare_bytes: space.map(|space| space.spare_bytes),
        last_refusal: time(space.and_then(|space| space.refused_ms)),
    }
}

fn time(ms: Option<u64>) -> Option<String> {
    ms.map(|ms| Timestamp(ms.min(Timestamp::MAX.0)).to_string())
}

fn pass(scan_progress: &ScanProgress) -> MaintenancePass {
    MaintenancePass {
        running: scan_progress.running,
        started: time(scan_progress.started_ms),
        finished: time(scan_progress.finished_ms),
        done: scan_progress.done,
        total: scan_progress.total,
        trouble: scan_progress.trouble.clone(),
    }
}
