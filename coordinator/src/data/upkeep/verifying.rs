//! One pass of verification: every chunk on this disk is read.

use super::Upkeep;
use lote_shared::chunks::{ChunkId, Error};
use std::time::Duration;

/// A background pass pauses this long after each chunk, so it reads at most 10 MiB/s.
const PAUSE: Duration = Duration::from_millis(100);

/// Runs one pass. `asked` means that an operator waits for the result.
pub(super) async fn pass(upkeep: &Upkeep, asked: bool) -> Result<(), String> {
    let upkeep = upkeep.clone();
    let work = move || verify(&upkeep, if asked { Duration::ZERO } else { PAUSE });
    tokio::task::spawn_blocking(work).await.unwrap_or_else(|error| Err(error.to_string()))
}

fn verify(upkeep: &Upkeep, pause: Duration) -> Result<(), String> {
    let store = upkeep.inner.storage.chunks.local();
    let total = {
        let mut status = upkeep.inner.status.lock();
        status.verification.total = status.chunks;
        status.chunks
    };

    let mut done = 0;
    let mut trouble = Ok(());
    for byte in 0..=255_u8 {
        let mut ids: Vec<ChunkId> = Vec::new();
        store.list(byte, |chunk| ids.push(chunk.id)).map_err(|error| error.to_string())?;
        for id in ids {
            if upkeep.is_stopping() {
                return Err("the coordinator stops".to_owned());
            }

            match store.read(id) {
                // Ignore a missing chunk: garbage collection may have removed it during the pass.
                Ok(_) | Err(Error::Missing(_)) => {}
                Err(Error::Damaged { .. }) => {
                    upkeep.inner.status.lock().damaged = store.damaged_count()
                }
                // Continue with the remaining chunks.
                Err(error) => trouble = Err(format!("chunk {id} cannot be read: {error}")),
            }

            done += 1;
            let mut status = upkeep.inner.status.lock();
            (status.verification.done, status.verification.total) = (done, total.max(done));
            drop(status);
            std::thread::sleep(pause);
        }
    }

    trouble
}

#[cfg(test)]
mod tests {
    use super::super::Settings;
    use super::*;
    use crate::api::blob::test_rig::Rig;
    use crate::data::copies::CopiesStatus;
    use crate::data::others::{Farewells, Others};
    use lote_shared::network::{Config, Identity, Network};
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
        let network = Network::start(Config::new(Identity::ephemeral(), listen)).await.unwrap();
        let others = Arc::new(Others::default);
        let farewells = Farewells::default();
        let storage = rig.api.storage.clone();
        let known = CopiesStatus::open(rig.folder.path());
        let upkeep = Upkeep::new(storage, network, others, farewells, known, Settings::default());
        upkeep.start();
        let trouble = pass(&upkeep, true).await.unwrap_err();
        assert!(trouble.contains(&unreadable.to_string()), "{trouble}");
        assert_eq!((upkeep.status().damaged, upkeep.status().verification.done), (1, 2));
        upkeep.stop();
    }
}
