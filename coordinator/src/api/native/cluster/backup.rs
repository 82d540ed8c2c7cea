//! `/lote/backup/…`: serves `lote backup` the data of a running coordinator. Signed like a Batch
//! request.
//!
//! The client fetches the snapshot first, then the chunks named in its manifests. All those chunks
//! exist: a chunk is on disk before its manifest is proposed, and no coordinator collects garbage
//! while a backup is fetching. The client can verify all data: the snapshot ends with a hash, and a
//! chunk's name is derived from its content.

use super::members::AdminContext;
use super::status::StatusSources;
use crate::api::batch::{RouteAccess, SignedJson};
use crate::api::native::TableRoutes;
use crate::api::native::cluster::admin_error::AdminError;
use crate::chunks::maintenance::ChunkMaintenance;
use crate::replication::data_dir::recover::newest_snapshot;
use actix_web::{HttpResponse, web};
use bytes::Bytes;
use lote_api::cluster::backups::{BackupEvent, BackupScheduleReport, CHUNK_LOST_CODE};
use lote_api::routes;
use lote_core::state::persistence::keys;
use lote_core::state::{Action, BackupScheduleChange};
use lote_shared::chunks::{self, ChunkId, ChunkStore};
use lote_types::format::printable;
use lote_types::protocol::storage::MaintenanceKind;
use std::io::Read;
use std::path::PathBuf;
use std::time::Duration;

/// Number of polls after which the snapshot is requested again, in case Raft was busy with another
/// snapshot.
const POLLS_PER_REQUEST: u32 = 50;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Number of polls after which the wait for a snapshot times out.
const POLLS_MAX: u32 = 30_000;
const READ_BUFFER_BYTES: usize = 256 * 1024;
/// How much of the reason for a failed backup is stored, in characters.
const REASON_MAX: usize = 600;

/// The sources of a backup's data.
#[derive(Debug, Clone)]
pub struct BackupSources {
    /// The coordinator's data folder.
    pub folder: PathBuf,
    /// The chunk store. Reads fall back to other coordinators, because each coordinator stores only
    /// some chunks.
    pub chunks: ChunkStore,
    /// Used to defer the removal of chunks during a backup.
    pub upkeep: ChunkMaintenance,
}

/// Registers the routes. They also need the app data that [`super::status::service`] registers.
pub fn service(config: &mut web::ServiceConfig, sources: BackupSources) {
    config
        .app_data(web::Data::new(sources))
        .serve(routes::BACKUP_SNAPSHOT, RouteAccess::Operator, get_snapshot)
        .serve(routes::RECORD_BACKUP, RouteAccess::Operator, record_backup)
        .serve(routes::RECORD_BACKUP_SCHEDULE, RouteAccess::Operator, record_schedule)
        .serve(routes::BACKUP_CHUNK, RouteAccess::Operator, get_chunk);
}

fn failure_response(reason: impl std::fmt::Display) -> HttpResponse {
    HttpResponse::ServiceUnavailable().json(error_body("BackupFailed", reason))
}

fn error_body(code: &str, reason: impl std::fmt::Display) -> serde_json::Value {
    serde_json::json!({ "code": code, "message": { "value": reason.to_string() } })
}

/// Records a complete backup.
async fn record_backup(
    _: SignedJson<serde_json::Value>,
    admin: web::Data<AdminContext>,
) -> Result<bool, AdminError> {
    admin.engine.propose(keys::CLUSTER, Action::BackupTaken).await??;
    Ok(true)
}

/// Records an event of a scheduled backup.
async fn record_schedule(
    admin: web::Data<AdminContext>,
    SignedJson(report): SignedJson<BackupScheduleReport>,
) -> Result<bool, AdminError> {
    let change = match report.event {
        BackupEvent::Started { period_seconds } => {
            BackupScheduleChange::Started { period_ms: period_seconds.saturating_mul(1_000) }
        }
        BackupEvent::Succeeded => BackupScheduleChange::Succeeded,
        BackupEvent::Failed { reason } => {
            BackupScheduleChange::Failed { reason: printable(&reason, REASON_MAX) }
        }
        BackupEvent::Forget => BackupScheduleChange::Forget,
    };

    let action = Action::BackupSchedule { peer: report.coordinator, change };
    admin.engine.propose(keys::CLUSTER, action).await??;
    Ok(true)
}

/// Streams a snapshot that contains every write acknowledged before the call.
async fn get_snapshot(
    status_sources: web::Data<StatusSources>,
    sources: web::Data<BackupSources>,
) -> Result<HttpResponse, HttpResponse> {
    sources.upkeep.defer().await;
    if let Err(error) = status_sources.engine.linearize().await {
        return Err(failure_response(error));
    }

    let required_index = status_sources.replica.status().applied;
    for poll in 0..POLLS_MAX {
        let status = status_sources.replica.status();
        if let Some(reason) = status.stopped {
            return Err(failure_response(reason));
        }

        if status.snapshot >= required_index {
            let Some(path) = newest_snapshot(&sources.folder) else { continue };
            // A newer snapshot may have just replaced this file; the next iteration finds it.
            let Ok(file) = std::fs::File::open(&path) else { continue };
            return Ok(HttpResponse::Ok()
                .content_type("application/octet-stream")
                .streaming(stream_file(file)));
        }

        if let Some(reason) = status.snapshot_trouble {
            return Err(failure_response(reason));
        }

        if poll % POLLS_PER_REQUEST == 0
            && let Err(error) = status_sources.replica.snapshot().await
        {
            return Err(failure_response(error));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    Err(failure_response("timed out while waiting for a snapshot of the cluster's state"))
}

/// Streams a file, reading it on the blocking pool. The open file stays readable even if it is
/// deleted during the transfer.
fn stream_file(file: std::fs::File) -> impl futures::Stream<Item = Result<Bytes, std::io::Error>> {
    futures::stream::try_unfold(file, |mut file| async move {
        let read = move || {
            let mut buffer = vec![0; READ_BUFFER_BYTES];
            let length = file.read(&mut buffer)?;
            buffer.truncate(length);
            Ok::<_, std::io::Error>((buffer, file))
        };
        let (buffer, file) =
            tokio::task::spawn_blocking(read).await.map_err(std::io::Error::other)??;
        Ok((!buffer.is_empty()).then(|| (Bytes::from(buffer), file)))
    })
}

/// Returns a chunk in its on-disk format, trailer included.
async fn get_chunk(
    path: web::Path<String>,
    sources: web::Data<BackupSources>,
) -> Result<HttpResponse, HttpResponse> {
    let Ok(id) = path.parse::<ChunkId>() else {
        return Err(HttpResponse::BadRequest()
            .content_type("text/plain")
            .body("the path does not contain a valid chunk id\n"));
    };

    sources.upkeep.defer().await;
    // The store fetches the chunk from another coordinator if the local copy is missing or damaged.
    let store = sources.chunks.clone();
    match tokio::task::spawn_blocking(move || store.read(id)).await {
        Ok(Ok((mut bytes, seal))) => {
            bytes.extend_from_slice(&seal.encode());
            Ok(HttpResponse::Ok().content_type("application/octet-stream").body(bytes))
        }
        Ok(Err(error)) => Err(unreadable_chunk_response(&sources.upkeep, id, &error)),
        Err(error) => Err(failure_response(error)),
    }
}

/// Only repair may call a chunk lost, because a read also fails while the chunk's holder is away.
fn unreadable_chunk_response(
    upkeep: &ChunkMaintenance,
    id: ChunkId,
    error: &chunks::Error,
) -> HttpResponse {
    if error.lacking_chunk().is_some() {
        if upkeep.losses().chunks.contains(&id) {
            let reason = format!("the file chunk {id} is lost; see `lote storage status`");
            return HttpResponse::Gone().json(error_body(CHUNK_LOST_CODE, reason));
        }
        if upkeep.is_long_unreachable(id) {
            // Only this code lets a backup continue, and a backup of the other files is needed most
            // while coordinators are down.
            let reason = format!("the file chunk {id} is unreachable; see `lote storage status`");
            return HttpResponse::Gone().json(error_body(CHUNK_LOST_CODE, reason));
        }
        upkeep.begin(MaintenanceKind::Repair);
    }
    failure_response(format!("could not read the file chunk {id}: {error}"))
}
