//! `/lote/backup/…`: serves `lote backup` the data of a running coordinator. Signed like a Batch
//! request.
//!
//! The client fetches the snapshot first, then the chunks named in its manifests. All those chunks
//! exist: a chunk is on disk before its manifest is proposed, and no coordinator collects garbage
//! while a backup is fetching. The client can verify all data: the snapshot ends with a hash, and a
//! chunk's name is derived from its content.

use super::members::{Admin, change};
use super::status::StatusSources;
use crate::api::batch::{For, Pages, SignedJson};
use crate::data::upkeep::Upkeep;
use crate::replication::recover::newest_snapshot;
use actix_web::http::Method;
use actix_web::{HttpResponse, web};
use bytes::Bytes;
use lote_api::status::BACKUP_TAKEN_PATH;
use lote_core::state::{Action, ClusterVersion};
use lote_shared::chunks::{ChunkId, ChunkStore};
use std::io::Read;
use std::path::PathBuf;
use std::time::Duration;

/// Number of polls after which the snapshot is requested again, in case Raft was busy with another
/// snapshot.
const ASK_AGAIN_AFTER: u32 = 50;
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// Number of polls after which the wait for a snapshot times out.
const LOOKS_MAX: u32 = 30_000;
const PIECE: usize = 256 * 1024;

/// The sources of a backup's data.
#[derive(Debug, Clone)]
pub struct Sources {
    /// The coordinator's data folder.
    pub folder: PathBuf,
    /// The chunk store. Reads fall back to other coordinators, because each coordinator stores only
    /// some chunks.
    pub chunks: ChunkStore,
    /// Used to defer the removal of chunks during a backup.
    pub upkeep: Upkeep,
}

/// Registers the routes. They also need the app data that [`super::status::service`] registers.
pub fn service(config: &mut web::ServiceConfig, sources: Sources) {
    config
        .app_data(web::Data::new(sources))
        .page(For::Operator, Method::GET, "/lote/backup/snapshot", snapshot)
        .page(For::Operator, Method::POST, BACKUP_TAKEN_PATH, taken)
        .page(For::Operator, Method::GET, "/lote/backup/chunks/{id}", chunk);
}

fn failed(why: impl std::fmt::Display) -> HttpResponse {
    let body =
        serde_json::json!({ "code": "BackupFailed", "message": { "value": why.to_string() } });
    HttpResponse::ServiceUnavailable().json(body)
}

/// Records a complete backup, and answers whether the cluster's version can do so.
async fn taken(_: SignedJson<serde_json::Value>, admin: web::Data<Admin>) -> HttpResponse {
    if admin.engine.version() < ClusterVersion::V12 {
        return HttpResponse::Ok().json(false);
    }

    change(&admin, Action::BackupTaken, || true).await
}

/// Streams a snapshot that contains every write acknowledged before the call.
async fn snapshot(watch: web::Data<StatusSources>, sources: web::Data<Sources>) -> HttpResponse {
    sources.upkeep.defer().await;
    if let Err(error) = watch.engine.linearize().await {
        return failed(error);
    }

    let wanted = watch.replica.status().applied;
    for look in 0..LOOKS_MAX {
        let status = watch.replica.status();
        if let Some(why) = status.stopped {
            return failed(why);
        }

        if status.snapshot >= wanted {
            let Some(path) = newest_snapshot(&sources.folder) else { continue };
            // A newer snapshot may have just replaced this file; the next iteration finds it.
            let Ok(file) = std::fs::File::open(&path) else { continue };
            return HttpResponse::Ok()
                .content_type("application/octet-stream")
                .streaming(pieces(file));
        }

        if let Some(why) = status.snapshot_trouble {
            return failed(why);
        }

        if look % ASK_AGAIN_AFTER == 0
            && let Err(error) = watch.replica.snapshot().await
        {
            return failed(error);
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }

    failed("no snapshot was made in time")
}

/// Streams a file, reading it on the blocking pool. The open file stays readable even if it is
/// deleted during the transfer.
fn pieces(file: std::fs::File) -> impl futures::Stream<Item = Result<Bytes, std::io::Error>> {
    futures::stream::try_unfold(file, |mut file| async move {
        let read = move || {
            let mut piece = vec![0; PIECE];
            let length = file.read(&mut piece)?;
            piece.truncate(length);
            Ok::<_, std::io::Error>((piece, file))
        };
        let (piece, file) =
            tokio::task::spawn_blocking(read).await.map_err(std::io::Error::other)??;
        Ok((!piece.is_empty()).then(|| (Bytes::from(piece), file)))
    })
}

/// Returns a chunk in its on-disk format, trailer included.
async fn chunk(path: web::Path<String>, sources: web::Data<Sources>) -> HttpResponse {
    let Ok(id) = path.parse::<ChunkId>() else {
        return HttpResponse::BadRequest()
            .content_type("text/plain")
            .body("not the name of a chunk\n");
    };

    sources.upkeep.defer().await;
    // The store fetches the chunk from another coordinator if the local copy is missing or damaged.
    let store = sources.chunks.clone();
    match tokio::task::spawn_blocking(move || store.read(id)).await {
        Ok(Ok((mut bytes, seal))) => {
            bytes.extend_from_slice(&seal.encode());
            HttpResponse::Ok().content_type("application/octet-stream").body(bytes)
        }
        Ok(Err(error)) => failed(format!("chunk {id}: {error}")),
        Err(error) => failed(error),
    }
}
