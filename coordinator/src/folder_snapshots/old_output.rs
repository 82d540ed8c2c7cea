//! Deletes old output that nodes have stored, while the leader's disk is short of room.

use crate::engine::Engine;
use lote_core::state::Precondition;
use lote_core::state::blobs::BlobAction;
use lote_core::state::jobs::results::CONTAINER_PREFIX;
use lote_shared::chunks::ChunkStore;
use lote_shared::disk_monitor::MeasuredSpace;
use lote_types::model::{AccountId, OldOutput};
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_secs(10 * 60);
/// Deleted files free their space only after some hours. Until then, the disk's figures would cause
/// further deletions.
const PAUSE_AFTER_DELETING: Duration = Duration::from_secs(4 * 3_600);
/// The number of blobs examined each time the state's lock is taken.
const BATCH_SIZE: usize = 50;

struct OldBlob {
    rank: OldOutput,
    account: AccountId,
    container: String,
    name: String,
    bytes: u64,
}

pub async fn run(engine: &Engine, chunks: Option<&ChunkStore>) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;

        let Some(folder) = chunks.map(|chunks| chunks.root().to_owned()) else { continue };
        let measuring =
            tokio::task::spawn_blocking(move || MeasuredSpace::measure_blocking(&folder));
        let Ok(Ok(space)) = measuring.await else { continue };
        if !space.is_short_of_room() {
            continue;
        }

        let chosen = choose(find_old_blobs(engine).await, space);
        if chosen.is_empty() {
            continue;
        }

        tracing::info!(files = chosen.len(), "deleting old output of tasks to make room");
        for OldBlob { account, container, name, .. } in chosen {
            let condition = Precondition::default();
            let deletion = BlobAction::Delete { container, blob: name, condition };
            if super::propose(engine, account, vec![deletion]).await.is_err() {
                break;
            }
        }
        tokio::time::sleep(PAUSE_AFTER_DELETING).await;
    }
}

/// The blobs whose deletion makes enough room.
fn choose(mut blobs: Vec<OldBlob>, mut space: MeasuredSpace) -> Vec<OldBlob> {
    blobs.sort_by_key(|blob| blob.rank);
    blobs.retain(|blob| {
        let is_needed = space.is_short_of_room();
        space.free_bytes = space.free_bytes.saturating_add(blob.bytes);
        space.free_files = space.free_files.saturating_add(1);
        is_needed
    });
    blobs
}

async fn find_old_blobs(engine: &Engine) -> Vec<OldBlob> {
    let mut containers = Vec::new();
    engine.read(|cluster| {
        for (account, _) in cluster.accounts() {
            let hidden = cluster.blobs().containers_with(account, CONTAINER_PREFIX);
            containers.extend(hidden.map(|container| (account, container.name.to_string())));
        }
    });

    let mut found = Vec::new();
    for (account, container) in containers {
        let mut next = Some(String::new());
        while let Some(from) = next {
            next = engine.read(|cluster| {
                let blobs = cluster.blobs().container(account, &container).ok()?;
                let mut blobs = blobs.blobs_from(String::new(), &from);
                found.extend(blobs.by_ref().take(BATCH_SIZE).filter_map(|(name, blob)| {
                    Some(OldBlob {
                        rank: cluster.old_output(name, blob)?,
                        account,
                        container: container.clone(),
                        name: name.to_owned(),
                        bytes: blob.content.length,
                    })
                }));
                blobs.next().map(|(name, _)| name.to_owned())
            });
            tokio::task::yield_now().await;
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::model::Timestamp;

    #[test]
    fn only_enough_is_deleted_for_a_free_quarter() {
        let chosen = |free_bytes| {
            let blobs = [("kept", true, 1), ("newer", false, 3), ("older", false, 2)];
            let blobs = blobs.map(|(name, is_kept, ended)| OldBlob {
                rank: OldOutput::if_old(is_kept, Timestamp(ended), Timestamp::MAX).unwrap(),
                account: AccountId(1),
                container: String::new(),
                name: name.to_owned(),
                bytes: 10,
            });
            let space =
                MeasuredSpace { free_bytes, total_bytes: 100, free_files: 0, total_files: 0 };
            Vec::from_iter(choose(blobs.into(), space).into_iter().map(|blob| blob.name)).join(" ")
        };
        assert_eq!([25, 15, 14, 0].map(chosen), ["", "older", "older newer", "older newer kept"]);
    }
}
