//! Copies the chunks of stored files into a backup, and out of it. A lost chunk is left out; the
//! caller then finds its files by looking at the copy.

use super::room::{BackupRoom, ensure_restore_fits};
use anyhow::{Context, anyhow, ensure};
use futures::{StreamExt, TryStreamExt, future};
use lote_api::cluster::backups::CHUNK_LOST_CODE;
use lote_api::routes;
use lote_client::{Client, error_code, is_transient};
use lote_shared::chunks::file_trailer::{self, Seal};
use lote_shared::chunks::read::{references, references_with_lengths};
use lote_shared::chunks::store::DiskReservation;
use lote_shared::chunks::{self, ChunkId, ChunkStore, Manifest};
use lote_shared::clock;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;
use std::time::Duration;

/// Maximum number of chunks that are fetched concurrently.
const CONCURRENT_FETCHES: usize = 8;
/// How long to retry a chunk that no coordinator sends, because a coordinator may have just died.
const FETCH_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause between two tries to fetch a chunk.
const FETCH_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Fetches every chunk that the manifests need, chunk lists first. Returns the number of chunks.
pub(super) async fn fetch_content(
    client: &Client,
    store: &ChunkStore,
    previous: Option<&ChunkStore>,
    room: Option<&BackupRoom>,
    manifests: &[Manifest],
) -> anyhow::Result<u64> {
    let mut needed = BTreeMap::new();
    for manifest in manifests {
        loop {
            match references_with_lengths(store, manifest, &mut |id, length| {
                needed.insert(id, length);
            }) {
                Ok(()) => break,
                // A chunk list is missing; its children are known only after it is fetched.
                Err(chunks::Error::Missing(id)) => {
                    previous.map_or(Ok(()), |previous| link_chunk(previous, store, id))?;
                    if !store.contains(id) && !fetch_chunk(client, store, id).await? {
                        break;
                    }
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    if let Some(previous) = previous {
        needed.keys().try_for_each(|id| link_chunk(previous, store, *id))?;
    }

    let missing: Vec<_> = needed.iter().filter(|(id, _)| !store.contains(**id)).collect();
    if let Some(room) = room {
        room.ask(missing.iter().map(|(_, length)| **length).sum())?;
    }

    let lost = futures::stream::iter(missing)
        .map(|(id, _)| fetch_chunk(client, store, *id))
        .buffer_unordered(CONCURRENT_FETCHES)
        .try_fold(0_u64, |lost, is_fetched: bool| future::ok(lost + u64::from(!is_fetched)))
        .await?;
    Ok(needed.len() as u64 - lost)
}

/// Hard-links an intact chunk. A chunk that cannot be linked stays missing, and is fetched.
fn link_chunk(from: &ChunkStore, to: &ChunkStore, id: ChunkId) -> anyhow::Result<()> {
    if fs::hard_link(from.path(id), to.path(id)).is_ok() && to.read(id).is_err() {
        crate::embedded::locked_data_dir::remove_if_exists(&to.path(id))?;
    }
    Ok(())
}

/// Returns false if the cluster reports the chunk as lost, or as unreachable for a long time.
async fn fetch_chunk(client: &Client, store: &ChunkStore, id: ChunkId) -> anyhow::Result<bool> {
    let deadline = clock::monotonic() + FETCH_TIMEOUT;
    let chunk = routes::BACKUP_CHUNK.at([&id.to_string()]);
    let bytes = loop {
        match client.get_bytes(&chunk).await {
            Err(error) if error_code(&error) == CHUNK_LOST_CODE => return Ok(false),
            Err(error) if is_transient(&error) && clock::monotonic() < deadline => {
                tokio::time::sleep(FETCH_RETRY_DELAY).await;
            }
            response => {
                break response.map_err(|error| {
                    anyhow!(
                        "the backup is not finished: {error:#}; run the same command again to \
                         continue the backup"
                    )
                })?;
            }
        }
    };

    let tail = &bytes[bytes.len().saturating_sub(file_trailer::MAX)..];
    let damaged =
        |reason: &str| anyhow::anyhow!("the downloaded data chunk {id} is corrupt: {reason}");
    let seal = Seal::decode(id, tail, bytes.len() as u64).map_err(damaged)?;
    let is_intact = |index: usize| {
        bytes.get(seal.unit_range(index)).is_some_and(|unit| seal.check_unit(index, unit))
    };
    ensure!((0..seal.units.len()).all(is_intact), damaged("checksum mismatch"));

    let data = bytes.get(..seal.length).ok_or_else(|| damaged("the data is truncated"))?;
    let mut group = store.group();
    group.add_sealed(id, &seal, data)?;
    group.commit()?;
    Ok(true)
}

/// Copies and verifies the chunks that the manifests refer to, except missing and damaged ones.
pub(super) fn copy_content(
    from: &ChunkStore,
    to: &ChunkStore,
    manifests: &[Manifest],
) -> anyhow::Result<()> {
    let mut needed = BTreeSet::new();
    for manifest in manifests {
        unless_lost(references(from, manifest, &mut |id| _ = needed.insert(id)))?;
    }

    ensure_restore_fits(from, to, &needed)?;

    let mut group = to.group();
    for id in needed {
        if let Some((bytes, seal)) = unless_lost(from.read(id))? {
            group.add_sealed(id, &seal, &bytes)?;
        }
    }
    Ok(group.commit()?)
}

fn unless_lost<T>(read: Result<T, chunks::Error>) -> anyhow::Result<Option<T>> {
    match read {
        // A file that another user could restore is not lost.
        Err(error) if error.lacking_chunk().is_some() && !is_denied(&error) => Ok(None),
        read => read.map(Some).context("could not read the stored files in the backup"),
    }
}

fn is_denied(error: &chunks::Error) -> bool {
    let chunks::Error::Io { source, .. } = error else { return false };
    source.kind() == ErrorKind::PermissionDenied
}
