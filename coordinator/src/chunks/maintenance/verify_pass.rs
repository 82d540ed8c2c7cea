//! One pass of verification: every chunk on this disk is read.

use super::ChunkMaintenance;
use lote_shared::chunks::{ChunkId, Error};
use std::time::Duration;

/// A background pass pauses this long after each chunk, so it reads at most 10 MiB/s.
const PAUSE: Duration = Duration::from_millis(100);

/// Runs one pass. `is_requested` means that an operator waits for the result.
pub(super) async fn pass(maintenance: &ChunkMaintenance, is_requested: bool) -> Result<(), String> {
    let maintenance = maintenance.clone();
    let work = move || verify(&maintenance, if is_requested { Duration::ZERO } else { PAUSE });
    tokio::task::spawn_blocking(work).await.unwrap_or_else(|error| Err(error.to_string()))
}

fn verify(maintenance: &ChunkMaintenance, pause: Duration) -> Result<(), String> {
    let store = maintenance.inner.storage.chunks.local();
    let total = {
        let mut status = maintenance.inner.status.lock();
        status.verification.total = status.chunks;
        status.chunks
    };

    let mut done = 0;
    let mut result = Ok(());
    for byte in 0..=255_u8 {
        let mut ids: Vec<ChunkId> = Vec::new();
        store.list(byte, |chunk| ids.push(chunk.id)).map_err(|error| error.to_string())?;
        for id in ids {
            if maintenance.is_stopping() {
                return Err("the coordinator is stopping".to_owned());
            }

            match store.read(id) {
                // Ignore a missing chunk: garbage collection may have removed it during the pass.
                Ok(_) | Err(Error::Missing(_)) => {}
                Err(Error::Damaged { .. }) => {
                    maintenance.inner.status.lock().damaged = store.damaged_count()
                }
                // Continue with the remaining chunks.
                Err(error) => result = Err(format!("chunk {id} cannot be read: {error}")),
            }

            done += 1;
            let mut status = maintenance.inner.status.lock();
            (status.verification.done, status.verification.total) = (done, total.max(done));
            drop(status);
            std::thread::sleep(pause);
        }
    }

    result
}

#[cfg(test)]
mod tests {
    use super::super::MaintenanceSettings;
    use super::*;
    use crate::api::blob::test_rig::Rig;
    use crate::chunks::copies_status::CopiesStatus;
    use crate::chunks::peer_coordinators::{LeavingCoordinators, PeerCoordinators};
    use lote_shared::network::{Network, NetworkConfig, PeerIdentity};
    use std::fs;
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
        // Replace the chunk with a folder, to get a read error that does not count as disk damage.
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
        maintenance.stop();
    }
}
