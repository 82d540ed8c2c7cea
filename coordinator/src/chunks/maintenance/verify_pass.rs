//! One pass of verification: every chunk on this disk is read.

use super::ChunkMaintenance;
use crate::clock;
use lote_shared::chunks::{ChunkId, ChunkStore, Error};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::task::spawn_blocking;

/// A background pass pauses this long after each chunk, so it reads at most 10 MiB/s.
const PAUSE: Duration = Duration::from_millis(100);
/// A pass that is overdue leaves a starting coordinator alone for this long.
const STARTUP_PAUSE: Duration = Duration::from_secs(3_600);
/// Retries end after this many failures, because each may take a failing disk seconds.
const FAILED_RETRIES_MAX: usize = 16;
/// Holds the wall-clock time at which the last complete pass ended, in ms.
const FINISHED_FILE: &str = "verified";
const FINISHED_FILE_BYTES_MAX: u64 = 32;

/// When the last complete pass ended, even before a restart.
pub(super) fn read_finished_ms(store: &ChunkStore) -> Option<u64> {
    let file = File::open(store.root().join(FINISHED_FILE)).ok()?;
    io::read_to_string(file.take(FINISHED_FILE_BYTES_MAX)).ok()?.trim().parse().ok()
}

/// The time from the coordinator's start to its first pass.
pub(super) fn first_pause(every: Duration, finished_ms: Option<u64>, now_ms: u64) -> Duration {
    let age = finished_ms.map_or(every, |ms| Duration::from_millis(now_ms.saturating_sub(ms)));
    every.saturating_sub(age).max(STARTUP_PAUSE).min(every)
}

/// Runs one pass. `is_requested` means that an operator waits for the result.
pub(super) async fn pass(maintenance: &ChunkMaintenance, is_requested: bool) -> Result<(), String> {
    maintenance.inner.is_verify_awaited.store(is_requested, Ordering::Relaxed);
    let maintenance = maintenance.clone();
    spawn_blocking(move || verify(&maintenance)).await.map_err(|error| error.to_string())?
}

/// Verifies the unreadable chunks again, so that a passing error needs no operator.
pub(super) async fn retry_unreadable(maintenance: &ChunkMaintenance) -> Result<(), String> {
    let maintenance = maintenance.clone();
    let retry = move || {
        let store = &maintenance.inner.storage.chunks;
        let mut failures = 0;
        for id in store.unreadable_chunks() {
            failures += usize::from(verify_chunk(store, id).is_err());
            if failures == FAILED_RETRIES_MAX || maintenance.is_stopping() {
                break;
            }
        }
    };
    spawn_blocking(retry).await.map_err(|error| error.to_string())
}

/// Continues after an error, and returns the last one.
fn verify(maintenance: &ChunkMaintenance) -> Result<(), String> {
    let store = &maintenance.inner.storage.chunks;
    let total = {
        let mut status = maintenance.inner.status.lock();
        status.verification.total = status.chunks;
        status.chunks
    };

    let mut done = 0;
    let mut result = store.restore_intact_chunks().map_err(|error| error.to_string());
    for byte in 0..=255_u8 {
        let mut ids = BTreeSet::new();
        if let Err(error) = store.list(byte, |chunk| _ = ids.insert(chunk.id)) {
            result = Err(error.to_string());
        }
        // The listing omits a chunk whose inode cannot be read.
        ids.extend(store.unreadable_chunks().into_iter().filter(|id| id.0[0] == byte));

        for id in ids {
            if maintenance.is_stopping() {
                return Err("the coordinator is stopping".to_owned());
            }
            if let Err(error) = verify_chunk(store, id) {
                result = Err(format!("chunk {id} cannot be read: {error}"));
            }

            done += 1;
            let mut status = maintenance.inner.status.lock();
            (status.verification.done, status.verification.total) = (done, total.max(done));
            drop(status);
            if !maintenance.inner.is_verify_awaited.load(Ordering::Relaxed) {
                std::thread::sleep(PAUSE);
            }
        }
    }

    let damaged = store.damaged_count();
    maintenance.inner.status.lock().damaged = damaged;
    result.inspect(|()| save_finished_time(store))
}

/// Fails if the chunk stays in place, unusable, because no other copy could replace it.
fn verify_chunk(store: &ChunkStore, id: ChunkId) -> Result<(), Error> {
    match store.local().read(id) {
        Err(error) if store.is_unreadable(id) => store.fetch_missing(id).map_err(|_| error),
        // Garbage collection may have removed a missing chunk, and repair replaces a damaged one.
        Ok(_) | Err(Error::Missing(_) | Error::Damaged { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

fn save_finished_time(store: &ChunkStore) {
    if let Err(error) = fs::write(store.root().join(FINISHED_FILE), clock::wall().0.to_string()) {
        tracing::info!(
            %error,
            "could not record that the stored files were verified; they will be verified again \
             after the next start"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::super::MaintenanceSettings;
    use super::*;
    use crate::api::blob::tests::rig::Rig;
    use crate::chunks::copies_status::CopiesStatus;
    use crate::chunks::peer_coordinators::{LeavingCoordinators, PeerCoordinators};
    use lote_shared::network::{Network, NetworkConfig, PeerIdentity};
    use std::sync::Arc;

    #[actix_rt::test]
    async fn one_chunk_that_cannot_be_read_does_not_end_the_pass() {
        let rig = Rig::new();
        rig.create("cont").await;
        for content in [b"1", b"2"] {
            assert_eq!(rig.put("/acct/cont/b", &[], content).await.status, 201);
        }
        let store = &rig.api.storage.chunks;
        let mut ids = Vec::new();
        store.for_each(|id, _| ids.push(id)).unwrap();
        ids.sort_unstable();
        let [unreadable, damaged] = ids[..] else { panic!("{ids:?}") };
        // Replace the chunk with a folder, to get a read error.
        fs::remove_file(store.path(unreadable)).unwrap();
        fs::create_dir(store.path(unreadable)).unwrap();
        fs::write(store.path(unreadable).join("file"), "").unwrap();
        fs::write(store.path(damaged), "something else").unwrap();
        let listen = vec!["/ip4/127.0.0.1/tcp/0".parse().unwrap()];
        let network =
            Network::start(NetworkConfig::new(PeerIdentity::ephemeral(), listen)).await.unwrap();
        let others = Arc::new(PeerCoordinators::default);
        let farewells = LeavingCoordinators::default();
        let storage = rig.api.storage.clone();
        let known = CopiesStatus::open(rig.folder.path());
        let maintenance = ChunkMaintenance::new(
            storage,
            network,
            others,
            farewells,
            known,
            MaintenanceSettings::default(),
        );
        maintenance.start();
        let trouble = pass(&maintenance, true).await.unwrap_err();
        assert!(trouble.contains(&unreadable.to_string()), "{trouble}");
        assert_eq!((maintenance.status().damaged, maintenance.status().verification.done), (1, 2));
        assert_eq!(read_finished_ms(store), None);

        fs::remove_dir_all(store.path(unreadable)).unwrap();
        pass(&maintenance, true).await.unwrap();
        assert!(read_finished_ms(store).is_some());
        maintenance.stop();
    }

    #[test]
    fn a_restart_does_not_put_off_the_next_pass() {
        const HOUR_MS: u64 = 3_600_000;
        let week = Duration::from_millis(168 * HOUR_MS);
        for (finished, hours) in [(Some(900), 68), (Some(0), 1), (None, 1), (Some(5_000), 168)] {
            let pause = first_pause(week, finished.map(|hour| hour * HOUR_MS), 1_000 * HOUR_MS);
            assert_eq!(pause, Duration::from_millis(hours * HOUR_MS), "{finished:?}");
        }
    }
}
