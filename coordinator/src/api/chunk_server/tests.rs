//! Tests client and server over an in-memory pipe.

use super::*;
use crate::api::blob::tests::rig::{KEY, Rig};
use crate::auth::blob::sas::{ContainerSas, sign_container};
use lote_core::state::blobs::BlobAction;
use lote_shared::chunks::fetch::DataClient;
use lote_shared::chunks::fetch::commit::{Upload, UploadContent};
use lote_shared::chunks::store::DiskReservation;
use lote_shared::chunks::{CHUNK, ChunkLayout, ChunkStore, FileWriter, read};
use lote_shared::network::Protocol;
use lote_shared::protocol_io::data::{self, BlobHeaders, BlobTarget, Commit, CommitTarget};
use lote_types::model::Timestamp;
use std::sync::Arc;
use tokio::io::{AsyncWriteExt, DuplexStream};

fn bytes(length: usize, seed: u8) -> Vec<u8> {
    let mut out = vec![0; length];
    blake3::Hasher::new_keyed(&[seed; 32]).finalize_xof().fill(&mut out);
    out
}

pub(crate) fn url(rig: &Rig, path: &str, permissions: &str) -> String {
    let expiry = Timestamp(rig.now().0 + 60_000);
    let sas = ContainerSas {
        account: "acct",
        key: KEY,
        container: "cont",
        permissions,
        expiry,
        protocol: Some("https"),
    };
    format!("http://127.0.0.1:11001/acct/{path}?{}", sign_container(&sas))
}

pub(crate) fn blob_at(url: String) -> CommitTarget {
    CommitTarget::Blob(Box::new(BlobTarget { url, ..BlobTarget::default() }))
}

fn limits() -> Arc<StreamLimits> {
    Arc::new(StreamLimits::of(Protocol::Commit))
}

pub(crate) fn connect(rig: &Rig) -> DataClient<DuplexStream> {
    DataClient::new(open_stream(rig, StreamPeer::default(), &limits()))
}

fn open_stream(rig: &Rig, caller: StreamPeer, limits: &Arc<StreamLimits>) -> DuplexStream {
    let (near, mut far) = tokio::io::duplex(256 * 1024);
    let api = rig.api.clone();
    let limits = Arc::clone(limits);
    tokio::spawn(async move { serve_stream(&mut far, &api, caller, &limits).await });
    near
}

fn cache() -> (tempfile::TempDir, ChunkStore) {
    let folder = tempfile::tempdir().unwrap();
    let store = ChunkStore::open(folder.path()).unwrap();
    (folder, store)
}

#[actix_rt::test]
async fn what_was_put_over_http_is_fetched_chunk_by_chunk() {
    let rig = Rig::new();
    rig.create("cont").await;
    for size in [0, 1, CHUNK, CHUNK + 1, 9 * CHUNK + 7] {
        let data = bytes(size, 1);
        rig.put("/acct/cont/dir/in%20put", &[], &data).await;
        let (_folder, store) = cache();
        let mut client = connect(&rig);
        let blob = client.resolve(&url(&rig, "cont/dir%2Fin%20put", "r")).await.unwrap();
        assert_eq!(blob.manifest.length, size as u64);
        client.fetch(&store, &blob.manifest).await.unwrap();
        assert!(read::read_all(&store, &blob.manifest, u64::MAX).unwrap() == data, "size {size}");
        // All chunks are local, so the client sends no request and succeeds although the peer is
        // gone.
        let mut gone = DataClient::new(tokio::io::duplex(10).0);
        gone.fetch(&store, &blob.manifest).await.unwrap();
    }
}

#[actix_rt::test]
async fn content_goes_up_without_what_is_there_and_is_committed() {
    let rig = Rig::new();
    rig.create("cont").await;
    let shared = bytes(5 * CHUNK, 2);
    rig.put("/acct/cont/first", &[], &shared).await;
    for data in [Vec::new(), bytes(10, 3), shared.clone(), bytes(3 * CHUNK + 5, 4)] {
        let (_folder, store) = cache();
        let (manifest, ()) = FileWriter::new(&store, ()).copy_from(data.as_slice()).unwrap();
        let mut client = connect(&rig);
        client.give(&store, &manifest).await.unwrap();
        let headers =
            BlobHeaders { content_type: Some("text/plain".into()), ..BlobHeaders::default() };
        let target = BlobTarget {
            url: url(&rig, "cont/out", "w"),
            headers,
            metadata: vec![("k".into(), "v".into())],
            ..BlobTarget::default()
        };
        client
            .commit(UploadContent::Sent(manifest), CommitTarget::Blob(target.into()))
            .await
            .unwrap();
        let get = rig.get("/acct/cont/out").await;
        assert!(get.body == data);
        assert_eq!((get.header("content-type"), get.header("x-ms-meta-k")), ("text/plain", "v"));
    }
}

#[actix_rt::test]
async fn credentials_are_checked_as_over_http() {
    let rig = Rig::new();
    rig.create("cont").await;
    rig.put("/acct/cont/b", &[], b"data").await;
    let mut client = connect(&rig);
    let denied = |result: Result<ResolvedBlob, fetch::Error>| {
        matches!(result, Err(fetch::Error::Refused(Error::Denied(_))))
    };
    assert!(denied(client.resolve(&url(&rig, "cont/b", "l")).await));
    assert!(denied(client.resolve("http://127.0.0.1/acct/cont/b").await));
    assert!(denied(client.resolve(&url(&rig, "other/b", "r")).await));
    let missing = client.resolve(&url(&rig, "cont/none", "r")).await;
    assert!(matches!(missing, Err(fetch::Error::Refused(Error::BlobNotFound))));
    let container = client.resolve(&url(&rig, "cont", "r")).await;
    assert!(matches!(container, Err(fetch::Error::Refused(Error::Invalid(_)))));
    assert!(matches!(client.resolve("nonsense").await, Err(fetch::Error::Refused(Error::NotOurs))));
    // The permission `c` allows only new blobs.
    let empty = Manifest::empty();
    let mut commit = async |name: &str, letters: &str| {
        let target = url(&rig, name, letters);
        client.commit(UploadContent::Sent(empty), blob_at(target)).await
    };
    assert!(commit("cont/new", "c").await.is_ok());
    assert!(matches!(commit("cont/new", "c").await, Err(fetch::Error::Refused(Error::Denied(_)))));
    assert!(matches!(commit("cont/new", "r").await, Err(fetch::Error::Refused(Error::Denied(_)))));
    rig.put("/acct/cont/d/1", &[], b"1").await;
    let (page, next) = client.list(&url(&rig, "cont", "l"), "", "", 2).await.unwrap();
    let names: Vec<_> = page.iter().map(|(name, _)| name.as_str()).collect();
    assert_eq!((names, next.as_deref()), (vec!["b", "d/1"], Some("new")));
    let (page, next) = client.list(&url(&rig, "cont", "l"), "d/", "", 2).await.unwrap();
    assert_eq!((page.len(), next), (1, None));
    rig.advance_ms(61_000);
    let late = url(&rig, "cont/b", "r");
    rig.advance_ms(61_000);
    assert!(denied(client.resolve(&late).await));
}

#[actix_rt::test]
async fn a_manifest_that_is_not_true_is_refused() {
    let rig = Rig::new();
    rig.create("cont").await;
    let (_folder, store) = cache();
    let data = bytes(3 * CHUNK, 5);
    let (good, ()) = FileWriter::new(&store, ()).copy_from(data.as_slice()).unwrap();
    let (other, ()) =
        FileWriter::new(&store, ()).copy_from(bytes(3 * CHUNK, 6).as_slice()).unwrap();
    let mut client = connect(&rig);
    let target = url(&rig, "cont/out", "w");
    let nothing_there = client.commit(UploadContent::Sent(good), blob_at(target.clone())).await;
    assert!(matches!(nothing_there, Err(fetch::Error::Refused(Error::Missing(_)))));
    client.give(&store, &good).await.unwrap();
    for bad in [
        Manifest { root: other.root, ..good },
        Manifest { length: good.length - 1, ..good },
        Manifest { tree: ChunkLayout::Chunk, ..good },
        Manifest { tree: ChunkLayout::Composed { depth: 1 }, ..good },
        Manifest { length: 1 << 60, ..good },
    ] {
        let refused = client.commit(UploadContent::Sent(bad), blob_at(target.clone())).await;
        let refused = match refused {
            Err(fetch::Error::Refused(error)) => error,
            other => panic!("{bad:?}: {other:?}"),
        };
        assert!(matches!(refused, Error::Invalid(_) | Error::Missing(_)), "{bad:?}: {refused}");
    }
    let metadata = vec![("a-b".to_owned(), String::new())];
    let invalid = BlobTarget { url: target.clone(), metadata, ..BlobTarget::default() };
    let refused =
        client.commit(UploadContent::Sent(good), CommitTarget::Blob(invalid.into())).await;
    assert!(matches!(refused, Err(fetch::Error::Refused(Error::Invalid(_)))));
    assert!(client.commit(UploadContent::Sent(good), blob_at(target.clone())).await.is_ok());
    assert!(rig.get("/acct/cont/out").await.body == data);
}

#[actix_rt::test]
async fn an_attached_file_must_be_what_its_commit_says() {
    let rig = Rig::new();
    rig.create("cont").await;
    let own = UploadContent::of_bytes(b"small".to_vec()).manifest();
    let shorter = Manifest { length: 4, ..own };
    let huge = Manifest { length: 1 << 60, ..own };

    for content in [shorter, huge, own] {
        let target = blob_at(url(&rig, "cont/out", "w"));
        let request = DataRequest::Commit(vec![Commit { content, is_attached: true, target }]);
        let (mut near, mut far) = tokio::io::duplex(1 << 20);
        data::send(&mut near, &request).await.unwrap();
        near.write_all(b"small").await.unwrap();
        near.shutdown().await.unwrap();

        let served = serve_stream(&mut far, &rig.api, StreamPeer::default(), &limits()).await;
        assert_eq!(served.is_ok(), content == own, "{content:?}");
        assert_eq!(rig.get("/acct/cont/out").await.status == 200, content == own);
    }
}

#[actix_rt::test]
async fn a_small_file_does_not_wait_behind_large_ones() {
    let rig = Rig::new();
    rig.create("cont").await;
    let limits = limits();
    limits.long_transfers.forget_permits(usize::MAX);

    let mut client = DataClient::new(open_stream(&rig, StreamPeer::default(), &limits));
    let target = blob_at(url(&rig, "cont/out", "w"));
    client.commit(UploadContent::of_bytes(vec![1]), target).await.unwrap();
    assert_eq!(rig.get("/acct/cont/out").await.body, vec![1]);
}

#[actix_rt::test]
async fn wrong_bytes_are_never_kept() {
    let rig = Rig::new();
    let (_folder, store) = cache();
    let (manifest, ()) =
        FileWriter::new(&store, ()).copy_from(bytes(200_000, 7).as_slice()).unwrap();
    let (mut good, seal) = store.read(manifest.root).unwrap();
    good[150_000] ^= 1;
    // The server refuses a wrong chunk from a client.
    let (mut near, mut far) = tokio::io::duplex(1 << 20);
    let trailer = seal.encode();
    let put =
        DataRequest::Put { id: manifest.root, length: good.len() as u32, trailer: trailer.clone() };
    data::send(&mut near, &put).await.unwrap();
    near.write_all(&good).await.unwrap();
    let ended = serve_stream(&mut far, &rig.api, StreamPeer::default(), &limits()).await;
    assert!(matches!(ended, Err(fetch::Error::WrongChunk { .. })));
    assert!(!rig.api.storage.chunks.contains(manifest.root));
    // The client refuses a wrong chunk from a server.
    let (near, mut far) = tokio::io::duplex(1 << 20);
    tokio::spawn(async move {
        data::receive::<DataRequest>(&mut far).await.unwrap();
        let response = DataResponse::Chunk { length: good.len() as u32, trailer };
        data::send(&mut far, &response).await.unwrap();
        far.write_all(&good).await.unwrap();
    });
    let (_folder, other) = cache();
    let fetched = DataClient::new(near).fetch(&other, &manifest).await;
    assert!(matches!(fetched, Err(fetch::Error::WrongChunk { .. })));
    assert!(!other.contains(manifest.root));
}

#[actix_rt::test]
async fn nonsense_on_the_wire_ends_the_conversation() {
    let rig = Rig::new();
    for garbage in [b"\xFF\xFF\xFF\xFF".as_slice(), b"\0\0\0\x04\x09\x09\x09\x09", b"\0\0\x10\0abc"]
    {
        let (mut near, mut far) = tokio::io::duplex(1 << 20);
        near.write_all(garbage).await.unwrap();
        near.shutdown().await.unwrap();
        assert!(serve_stream(&mut far, &rig.api, StreamPeer::default(), &limits()).await.is_err());
    }
    let (mut near, mut far) = tokio::io::duplex(1 << 20);
    near.write_all(&[0; 4]).await.unwrap();
    assert!(serve_stream(&mut far, &rig.api, StreamPeer::default(), &limits()).await.is_ok());
}

#[actix_rt::test]
async fn the_sweeper_removes_what_was_detached() {
    let rig = Rig::new();
    rig.create("cont").await;
    for n in 0..5 {
        rig.put(&format!("/acct/cont/{n}"), &[], b"x").await;
    }
    rig.send("DELETE", "/acct/cont?restype=container", &[], b"").await;
    assert_eq!(rig.api.storage.backend.read(|blobs| blobs.to_sweep(rig.now()).len()), Some(1));
    crate::chunks::sweeper::run_round(&rig.api.storage, || false).await;
    assert_eq!(rig.api.storage.backend.read(|blobs| blobs.to_sweep(rig.now()).len()), Some(1));
    crate::chunks::sweeper::run_round(&rig.api.storage, || true).await;
    assert_eq!(rig.api.storage.backend.read(|blobs| blobs.to_sweep(rig.now()).len()), Some(0));
    let mut left = 0;
    rig.api.storage.backend.read(|blobs| blobs.for_each_manifest(|_| left += 1));
    assert_eq!(left, 0);
}

#[actix_rt::test]
async fn a_worker_has_nothing_kept_without_a_signature() {
    let rig = Rig::new();
    let mut client = connect(&rig);
    let kept = client.keep().await;
    let copied = client.commit(UploadContent::of_bytes(vec![1]), CommitTarget::Copy).await;

    for refused in [kept, copied] {
        assert!(matches!(refused, Err(fetch::Error::Refused(Error::Denied(_)))), "{refused:?}");
    }
}

#[actix_rt::test]
async fn a_small_file_comes_with_its_manifest_unless_the_caller_knows_it() {
    let rig = Rig::new();
    rig.create("cont").await;
    let mut client = connect(&rig);
    let source = url(&rig, "cont/in", "r");

    let mut known = None;
    for (length, is_sent) in [(0, false), (1, true), (1, false), (65_536, true), (65_537, false)] {
        let content = bytes(length, 8);
        rig.put("/acct/cont/in", &[], &content).await;

        let blob = client.read(&source, known).await.unwrap();
        assert_eq!(blob.manifest.length, length as u64);
        assert!(blob.bytes == is_sent.then_some(content), "{length} bytes");
        known = Some(blob.manifest.root);
    }

    let denied = client.read(&url(&rig, "cont/in", "w"), known).await;
    assert!(matches!(denied, Err(fetch::Error::Refused(Error::Denied(_)))));
}

#[actix_rt::test]
async fn a_thousand_idle_streams_hold_no_permit_and_no_chunks() {
    let rig = Rig::new();
    rig.create("cont").await;
    let limits = limits();
    let free_turns =
        || limits.long_transfers.available_permits() + limits.short_transfers.available_permits();
    let all_turns = free_turns();
    let blob = url(&rig, "cont/file", "rw");

    let mut idle = Vec::new();
    for host in 0..1_000 {
        let mut client = DataClient::new(open_stream(&rig, StreamPeer::default(), &limits));
        if host % 100 == 0 {
            let content = UploadContent::of_bytes(b"file".to_vec());
            client.commit(content, blob_at(blob.clone())).await.unwrap();
        } else {
            assert_eq!(client.read(&blob, None).await.unwrap().bytes.unwrap(), b"file");
        }
        idle.push(client);

        assert_eq!(free_turns(), all_turns);
        assert_eq!(rig.api.storage.chunks.oldest_hold(), None);
    }

    // An upload holds both until its commit.
    let (_folder, store) = cache();
    let (manifest, ()) = FileWriter::new(&store, ()).copy_from(&b"other"[..]).unwrap();
    idle[0].give(&store, &manifest).await.unwrap();
    assert_eq!(free_turns(), all_turns - 1);
    assert!(rig.api.storage.chunks.oldest_hold().is_some());
}

#[actix_rt::test]
async fn only_a_read_that_came_with_a_listing_shares_its_wait_for_the_log() {
    let rig = Rig::new();
    rig.create("cont").await;
    rig.put("/acct/cont/in", &[], b"input").await;
    let container = url(&rig, "cont", "rl");
    let blob = url(&rig, "cont/in", "rl");
    let mut client = connect(&rig);

    // Each wait applies one of these actions.
    let create = |n| BlobAction::ContainerCreate { name: format!("new{n}"), metadata: Vec::new() };
    rig.local.behind.lock().extend((0..10).map(create));
    let waits = || 10 - rig.local.behind.lock().len();

    let both = client.list_and_read(&container, "in", &blob, None).await.unwrap();
    assert_eq!(both.blobs.len(), 1);
    assert_eq!(both.read.unwrap().bytes.unwrap(), b"input");
    assert_eq!(waits(), 1);

    client.list(&container, "in", "", 1).await.unwrap();
    client.read(&blob, None).await.unwrap();
    assert_eq!(waits(), 3);
}

#[actix_rt::test]
async fn a_batch_of_reads_waits_once_for_the_log_and_each_read_has_its_own_answer() {
    let rig = Rig::new();
    rig.create("cont").await;
    for name in ["a", "b"] {
        rig.put(&format!("/acct/cont/{name}"), &[], name.as_bytes()).await;
    }
    let mut client = connect(&rig);
    let create = |n| BlobAction::ContainerCreate { name: format!("new{n}"), metadata: Vec::new() };
    rig.local.behind.lock().extend((0..10).map(create));

    let read = |name: &str, rights| SmallRead {
        url: url(&rig, &format!("cont/{name}"), rights),
        known: None,
    };
    let reads = vec![read("a", "r"), read("b", "w"), read("missing", "r"), read("b", "r")];
    let blobs = client.read_batch(reads).await.unwrap();

    let bytes = Vec::from_iter(blobs.into_iter().map(|blob| blob.map(|blob| blob.bytes.unwrap())));
    assert!(
        matches!(&bytes[..], [Ok(a), Err(Error::Denied(_)), Err(Error::BlobNotFound), Ok(b)] if a == b"a" && b == b"b"),
        "{bytes:?}"
    );
    assert_eq!(rig.local.behind.lock().len(), 9);
}

#[actix_rt::test]
async fn a_refused_upload_does_not_affect_the_others_of_its_batch() {
    let rig = Rig::new();
    rig.create("cont").await;

    let contents = [bytes(20_000, 1), Vec::new(), bytes(5, 2), bytes(20_000, 1), bytes(65_536, 3)];
    let upload = |(number, bytes): (usize, &Vec<u8>)| Upload {
        content: UploadContent::of_bytes(bytes.clone()),
        target: blob_at(url(&rig, &format!("cont/{number}"), if number == 2 { "r" } else { "w" })),
    };
    let uploads = contents.iter().enumerate().map(upload).collect();
    let committed = connect(&rig).commit_batch(uploads).await.unwrap();

    assert!(matches!(committed[2], Err(Error::Denied(_))), "{committed:?}");
    for number in [0, 1, 3, 4] {
        assert!(committed[number].is_ok(), "{committed:?}");
        assert!(rig.get(&format!("/acct/cont/{number}")).await.body == contents[number]);
    }
}

#[derive(Debug)]
struct FullDisk;

impl DiskReservation for FullDisk {
    fn ask(&self, _: u64) -> Result<(), chunks::Error> {
        Err(chunks::Error::Full("the disk is full".to_owned()))
    }
}

#[actix_rt::test]
async fn a_full_disk_is_the_error_of_a_small_file_and_of_its_second_copy() {
    let mut rig = Rig::new();
    rig.create("cont").await;
    rig.api.storage.chunks =
        rig.api.storage.chunks.clone().with_disk_reservation(Arc::new(FullDisk));

    let target = url(&rig, "cont/out", "w");
    let upload = connect(&rig).commit(UploadContent::of_bytes(vec![1]), blob_at(target)).await;
    assert!(matches!(upload, Err(fetch::Error::Refused(Error::Busy(_)))), "{upload:?}");
    assert_eq!(rig.get("/acct/cont/out").await.status, 404);

    // A coordinator gets its answer even while workers have all permits.
    let coordinator = StreamPeer { is_coordinator: true, ..StreamPeer::default() };
    let limits = limits();
    limits.short_transfers.forget_permits(usize::MAX);
    let mut client = DataClient::new(open_stream(&rig, coordinator, &limits));
    let copy = client.commit(UploadContent::of_bytes(vec![2]), CommitTarget::Copy).await;
    assert!(matches!(copy, Err(fetch::Error::Refused(Error::Busy(_)))), "{copy:?}");
}

#[actix_rt::test]
async fn a_blob_counts_as_stored_only_with_the_same_content_and_all_its_chunks() {
    let rig = Rig::new();
    rig.create("cont").await;
    let mut client = connect(&rig);
    let mut contents = Vec::new();
    for seed in [1, 2] {
        rig.put("/acct/cont/a%20b", &[], &bytes(CHUNK, seed)).await;
        contents.push(client.resolve(&url(&rig, "cont/a%20b", "r")).await.unwrap().manifest);
    }

    let mut ask = async |name: &str, manifest| {
        let url = format!("http://127.0.0.1:11001/acct/cont/{name}");
        match client.send_acknowledged(&DataRequest::IsStored { url, manifest }).await {
            Ok(()) => Ok(()),
            Err(fetch::Error::Refused(refusal)) => Err(refusal),
            Err(other) => panic!("{other}"),
        }
    };
    assert_eq!(ask("a%20b", contents[1]).await, Ok(()));
    assert_eq!(ask("a%20b", contents[0]).await, Err(Error::BlobNotFound));
    assert_eq!(ask("other", contents[1]).await, Err(Error::BlobNotFound));

    std::fs::remove_file(rig.api.storage.chunks.path(contents[1].root)).unwrap();
    assert!(matches!(ask("a%20b", contents[1]).await, Err(Error::Busy(_))));
}
