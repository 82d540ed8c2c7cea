//! Three coordinators' stores over the real network.

use super::*;
use crate::api::blob::tests::rig::Rig;
use crate::api::chunk_server::tests::{blob_at, connect, url};
use crate::api::chunk_server::{StreamLimits, StreamPeer, serve_stream};
use lote_shared::chunks::{CHUNK, read};
use lote_shared::network::{NetworkConfig, PeerIdentity, PeerRole};

/// The parts of a coordinator that handle content: its API, store and network.
struct TestCoordinator {
    rig: Rig,
    network: Network,
}

fn bytes(length: usize, seed: u8) -> Vec<u8> {
    let mut out = vec![0; length];
    blake3::Hasher::new_keyed(&[seed; 32]).finalize_xof().fill(&mut out);
    out
}

/// Starts `count` coordinators that serve chunks to each other.
async fn places(count: usize) -> Vec<TestCoordinator> {
    let mut networks = Vec::new();
    for _ in 0..count {
        let listen = vec!["/ip4/127.0.0.1/tcp/0".parse().unwrap()];
        networks.push(
            Network::start(NetworkConfig::new(PeerIdentity::ephemeral(), listen)).await.unwrap(),
        );
    }
    let peers: Vec<PeerId> = networks.iter().map(Network::peer).collect();
    let mut places = Vec::new();
    for network in &networks {
        let own = network.peer();
        let others: Vec<PeerId> = peers.iter().copied().filter(|peer| *peer != own).collect();
        network.set_allowed(others.iter().map(|peer| (*peer, PeerRole::Coordinator)).collect());
        for other in networks.iter().filter(|other| other.peer() != own) {
            other
                .addresses()
                .into_iter()
                .for_each(|address| network.add_address(other.peer(), address));
        }
        let mut rig = Rig::new();
        let replicas = ReplicaClient::new(network.clone(), Arc::new(move || others.clone().into()));
        rig.api.storage = rig.api.storage.with_replicas(replicas);
        for protocol in [Protocol::Commit, Protocol::ReusableData] {
            let mut incoming = network.accept(protocol).unwrap();
            let api = rig.api.clone();
            tokio::spawn(async move {
                while let Some((_, mut stream)) = incoming.next().await {
                    let api = api.clone();
                    tokio::spawn(async move {
                        let caller = StreamPeer { is_coordinator: true, ..StreamPeer::default() };
                        let limits = StreamLimits::of(protocol);
                        if serve_stream(&mut stream, &api, caller, &limits).await.is_ok() {
                            stream.close().await;
                        }
                    });
                }
            });
        }
        places.push(TestCoordinator { rig, network: network.clone() });
    }
    places
}

impl TestCoordinator {
    /// Counts the chunks in this store.
    fn count(&self) -> usize {
        let mut count = 0;
        self.rig.api.storage.chunks.for_each(|_, _| count += 1).unwrap();
        count
    }

    async fn put(&self, content: &[u8]) -> u16 {
        let headers = [("x-ms-blob-type", "BlockBlob")];
        self.rig.send("PUT", "/acct/cont/b", &headers, content).await.status
    }

    fn manifest(&self) -> Manifest {
        let read = |blobs: &lote_core::state::blobs::BlobCatalog| {
            blobs.blob(lote_types::model::AccountId(1), "cont", "b").unwrap().content
        };
        self.rig.api.storage.backend.read(read).unwrap()
    }

    async fn read(&self, manifest: Manifest) -> Result<Vec<u8>, lote_shared::chunks::Error> {
        let store = self.rig.api.storage.chunks.clone();
        tokio::task::spawn_blocking(move || read::read_all(&store, &manifest, u64::MAX))
            .await
            .unwrap()
    }
}

#[actix_rt::test]
async fn what_is_acknowledged_lies_on_two_and_is_read_anywhere() {
    let places = places(3).await;
    places[0].rig.create("cont").await;
    for (seed, size) in [(1, 0), (2, 1), (3, CHUNK + 1), (4, 9 * CHUNK + 7)] {
        let content = bytes(size, seed);
        assert_eq!(places[0].put(&content).await, 201);
        let manifest = places[0].manifest();
        let mut ids = Vec::new();
        read::references(&places[0].rig.api.storage.chunks.local(), &manifest, &mut |id| {
            ids.push(id)
        })
        .unwrap();
        for place in &places {
            for id in &ids {
                let holders =
                    places.iter().filter(|place| place.rig.api.storage.chunks.contains(*id));
                assert_eq!(holders.count(), 2, "of {size} bytes");
            }
            assert!(place.read(manifest).await.unwrap() == content, "{size} bytes");
        }

        let is_everywhere =
            |id| places.iter().all(|place| place.rig.api.storage.chunks.contains(id));
        assert!(!ids.into_iter().any(is_everywhere), "reads keep nothing");
    }
}

#[actix_rt::test]
async fn a_damaged_chunk_is_replaced_by_the_other_copy() {
    let places = places(2).await;
    places[0].rig.create("cont").await;
    let content = bytes(3 * CHUNK, 5);
    assert_eq!(places[0].put(&content).await, 201);
    let manifest = places[0].manifest();
    let mut ids = Vec::new();
    read::references(&places[0].rig.api.storage.chunks, &manifest, &mut |id| ids.push(id)).unwrap();
    for id in ids {
        let path = places[0].rig.api.storage.chunks.path(id);
        let mut file = std::fs::read(&path).unwrap();
        file[0] ^= 1;
        std::fs::write(&path, file).unwrap();
    }
    assert!(places[0].read(manifest).await.unwrap() == content);
    // Reading a chunk that no coordinator has fails instead of waiting.
    let nowhere = Manifest {
        root: ChunkId([9; 32]),
        length: 7,
        tree: lote_shared::chunks::ChunkLayout::Chunk,
    };
    assert!(places[0].read(nowhere).await.is_err());
}

#[actix_rt::test]
async fn without_a_second_coordinator_the_write_is_refused() {
    let places = places(2).await;
    places[0].rig.create("cont").await;
    places[1].network.shutdown().await;
    assert_eq!(places[0].put(b"content").await, 503);
    let account = lote_types::model::AccountId(1);
    let known =
        places[0].rig.api.storage.backend.read(|blobs| blobs.blob(account, "cont", "b").is_ok());
    assert_eq!(known, Some(false), "nothing is half done");
    // An empty blob needs no second copy.
    assert_eq!(places[0].put(b"").await, 201);
}

#[actix_rt::test]
async fn a_batch_of_results_is_acknowledged_only_with_its_second_copies() {
    let places = places(2).await;
    let rig = &places[0].rig;
    rig.create("cont").await;
    let upload = |seed: u8| Upload {
        content: UploadContent::of_bytes(bytes(20_000, seed)),
        target: blob_at(url(rig, &format!("cont/{seed}"), "w")),
    };

    let outcomes = connect(rig).commit_batch(vec![upload(1), upload(2)]).await.unwrap();
    assert_eq!(outcomes, [Ok(()), Ok(())]);
    assert_eq!([places[0].count(), places[1].count()], [2, 2]);

    places[1].network.shutdown().await;
    let outcomes = connect(rig).commit_batch(vec![upload(3)]).await.unwrap();
    assert!(matches!(outcomes[..], [Err(data::Error::Busy(_))]), "{outcomes:?}");
    assert_eq!(rig.get("/acct/cont/3").await.status, 404);
}

#[actix_rt::test]
async fn of_three_one_may_be_down() {
    let places = places(3).await;
    places[0].rig.create("cont").await;
    places[1].network.shutdown().await;
    let content = bytes(2 * CHUNK + 3, 6);
    assert_eq!(places[0].put(&content).await, 201);
    assert!(places[2].count() >= 4, "three chunks and their list");
}

#[actix_rt::test]
async fn who_was_given_a_copy_may_be_replaced_before_the_record_is_there() {
    let mut places = places(3).await;
    places[0].rig.create("cont").await;
    let peers: Vec<PeerId> = places.iter().map(|place| place.network.peer()).collect();
    // The second coordinator keeps chunks until the blob is committed; then the third replaces it.
    let backend = Arc::clone(&places[0].rig.api.storage.backend);
    let others = Arc::new(move || {
        let is_there =
            backend.read(|blobs| blobs.blob(lote_types::model::AccountId(1), "cont", "b").is_ok());
        vec![peers[if is_there == Some(true) { 2 } else { 1 }]].into()
    });
    let replicas = ReplicaClient::new(places[0].network.clone(), others);
    let rig = &mut places[0].rig;
    rig.api.storage = rig.api.storage.clone().with_replicas(replicas);
    assert_eq!(places[0].put(&bytes(2 * CHUNK, 7)).await, 201);
    assert_eq!([places[1].count(), places[2].count()], [3, 3], "two chunks and their list");
}
