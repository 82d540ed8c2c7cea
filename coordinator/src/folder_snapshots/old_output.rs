//! Deletes old output that nodes have stored, while that helps the leader's disk.
//! [`OutputBudget`] decides.

use crate::engine::Engine;
use crate::replication::UploadSpaceCheck;
use lote_core::state::Precondition;
use lote_core::state::blobs::BlobAction;
use lote_core::state::jobs::results::CONTAINER_PREFIX;
use lote_shared::chunks::ChunkStore;
use lote_shared::disk_monitor::{MeasuredSpace, OutputBudget, Share};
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

/// The output that nodes have stored.
#[derive(Default)]
struct StoredOutput {
    old_blobs: Vec<OldBlob>,
    /// The size of all of it, whatever its age.
    bytes: u64,
    files: u64,
}

pub async fn run(engine: &Engine, chunks: Option<&ChunkStore>) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;

        let Some(folder) = chunks.map(|chunks| chunks.root().to_owned()) else { continue };
        let measuring =
            tokio::task::spawn_blocking(move || MeasuredSpace::measure_blocking(&folder));
        let Ok(Ok(space)) = measuring.await else { continue };

        let chosen = choose(find_output(engine).await, space);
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

/// The blobs whose deletion helps.
fn choose(output: StoredOutput, space: MeasuredSpace) -> Vec<OldBlob> {
    let reserve = UploadSpaceCheck::reserve_bytes(space.total_bytes);
    let mut budget = OutputBudget {
        space,
        bytes: Share { output: output.bytes, reserve },
        files: Share { output: output.files, reserve: 0 },
    };

    let mut blobs = output.old_blobs;
    blobs.sort_by_key(|blob| blob.rank);

    let mut chosen = Vec::new();
    for blob in blobs {
        if !budget.should_delete(blob.rank) {
            break;
        }
        budget.on_deleted(MeasuredSpace {
            free_bytes: budget.space.free_bytes.saturating_add(blob.bytes),
            free_files: budget.space.free_files.saturating_add(1),
            ..space
        });
        chosen.push(blob);
    }
    chosen
}

async fn find_output(engine: &Engine) -> StoredOutput {
    let mut containers = Vec::new();
    engine.read(|cluster| {
        for (account, _) in cluster.accounts() {
            let hidden = cluster.blobs().containers_with(account, CONTAINER_PREFIX);
            containers.extend(hidden.map(|container| (account, container.name.to_string())));
        }
    });

    let mut found = StoredOutput::default();
    for (account, container) in containers {
        let mut next = Some(String::new());
        while let Some(from) = next {
            next = engine.read(|cluster| {
                let blobs = cluster.blobs().container(account, &container).ok()?;
                let mut blobs = blobs.blobs_from(String::new(), &from);
                for (name, blob) in blobs.by_ref().take(BATCH_SIZE) {
                    let bytes = blob.content.length;
                    found.bytes += bytes;
                    found.files += 1;
                    found.old_blobs.extend(cluster.old_output(name, blob).map(|rank| OldBlob {
                        rank,
                        account,
                        container: container.clone(),
                        name: name.to_owned(),
                        bytes,
                    }));
                }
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

    const GIB: u64 = 1 << 30;

    #[test]
    fn the_oldest_output_goes_first_and_only_while_that_helps() {
        let chosen = |free_gib: u64, blob_gib: u64| {
            let blobs = [("kept", true, 1), ("newer", false, 3), ("older", false, 2)];
            let blobs = blobs.map(|(name, is_kept, ended)| OldBlob {
                rank: OldOutput::if_old(is_kept, Timestamp(ended), Timestamp::MAX).unwrap(),
                account: AccountId(1),
                container: String::new(),
                name: name.to_owned(),
                bytes: blob_gib * GIB,
            });
            let output =
                StoredOutput { old_blobs: blobs.into(), bytes: 3 * blob_gib * GIB, files: 3 };
            let space = MeasuredSpace {
                free_bytes: free_gib * GIB,
                total_bytes: 100 * GIB,
                ..MeasuredSpace::default()
            };
            Vec::from_iter(choose(output, space).into_iter().map(|blob| blob.name)).join(" ")
        };

        let by_free_space = [25, 15, 14, 0].map(|free_gib| chosen(free_gib, 10));
        assert_eq!(by_free_space, ["", "older", "older newer", "older newer"]);
        assert_eq!([1, 2].map(|blob_gib| chosen(10, blob_gib)), ["", "older"]);
    }
}
