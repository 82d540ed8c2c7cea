//! Tests a member, on a real folder, with a cluster version that its build does not support. Also
//! tests the engine's version check.

use crate::engine::{Engine, Unavailable};
use crate::replication::data_dir::record_version;
use crate::replication::{Error, Replica, ReplicationConfig, open};
use crate::sled_store::{RowStore, SledStore};
use lote_core::state::cluster_version::{NEWEST, OLDEST_SERVED, Unsupported};
use lote_core::state::persistence::keys;
use lote_core::state::{Action, ClusterVersion, CommandOutcome};
use lote_types::model::Timestamp;
use lote_types::protocol::codec;
use std::path::Path;
use std::time::Duration;

const BEYOND: ClusterVersion = ClusterVersion(NEWEST.0 + 1);

fn raise(to: ClusterVersion) -> Action {
    Action::VersionRaise { to, witnesses: Vec::new() }
}

async fn account(engine: &Engine, name: &str) {
    let add = Action::AccountAdd { name: name.to_owned(), keys: Vec::new() };
    engine.propose(keys::CLUSTER, add).await.unwrap().unwrap();
}

async fn start(folder: &Path) -> Result<(Engine, Replica), Error> {
    open(ReplicationConfig::new(folder)).await
}

#[tokio::test]
async fn what_the_version_does_not_allow_is_not_proposed() {
    let folder = tempfile::tempdir().unwrap();
    let (engine, replica) = start(folder.path()).await.unwrap();
    let not_yet = Unavailable::NotYet { needs: OLDEST_SERVED, has: ClusterVersion::V8 };
    let limit = || Action::LimitSet { name: "x".to_owned(), most: Some(1) };
    let applied = replica.status().applied;
    assert_eq!(engine.propose(keys::CLUSTER, limit()).await, Err(not_yet.clone()));
    assert_eq!(engine.submit_action(keys::CLUSTER, limit()).err(), Some(not_yet));
    assert_eq!(replica.status().applied, applied, "an older build would have stopped at it");
    assert_eq!(
        engine.propose(keys::CLUSTER, raise(OLDEST_SERVED)).await,
        Ok(Ok(CommandOutcome::Done))
    );
    assert_eq!(engine.propose(keys::CLUSTER, limit()).await, Ok(Ok(CommandOutcome::Done)));
    replica.shutdown().await;
}

#[tokio::test]
async fn a_member_stops_at_a_raise_that_its_build_does_not_support_and_stores_nothing_of_it() {
    let folder = tempfile::tempdir().unwrap();
    let (engine, replica) = start(folder.path()).await.unwrap();
    account(&engine, "a").await;
    let before = replica.status();
    let raised = engine.propose(keys::CLUSTER, raise(BEYOND)).await;
    assert_eq!(raised, Err(Unavailable::NoQuorum));
    let why = replica.stopped().await;
    assert!(
        why.contains(&format!("version {BEYOND}")) && why.contains("start a newer build"),
        "{why}"
    );
    let after = replica.status();
    assert_eq!((after.applied, after.state_hash), (before.applied, before.state_hash));
    replica.shutdown().await;
    // A restart fails too, because the entry stays in the log until a newer build applies it.
    let again = start(folder.path()).await.map(|_| ()).unwrap_err().to_string();
    assert!(
        again.contains(&format!("version {BEYOND}")) && again.contains("start a newer build"),
        "{again}"
    );
    // Recovery with this build must fail too, because it would lose the entries after the version
    // upgrade.
    let error = loop {
        match crate::replication::data_dir::recover::force_single(folder.path()) {
            // Retry: the member that failed to start has not unlocked its folder yet.
            Err(Error::Locked { .. }) => tokio::time::sleep(Duration::from_millis(20)).await,
            recovered => break recovered.unwrap_err(),
        }
    };
    assert!(error.unsupported().is_some(), "{error}");
}

/// An older build must not touch a state that a newer build has upgraded.
#[tokio::test]
async fn a_state_of_a_newer_version_is_refused_and_not_moved_aside() {
    let folder = tempfile::tempdir().unwrap();
    let (engine, replica) = start(folder.path()).await.unwrap();
    account(&engine, "a").await;
    replica.shutdown().await;
    drop(engine);
    let states = folder.path().join("state");
    let current = std::fs::read_to_string(states.join("current")).unwrap();
    let store = SledStore::open(&states.join(current.trim()), 1 << 20).unwrap();
    let row = codec::encode(1, &(BEYOND, Timestamp(7))).unwrap();
    store
        .write(&[(
            keys::key(keys::CLUSTER, keys::StoreTable::Membership, &[4]).into_vec(),
            Some(row),
        )])
        .unwrap();
    store.flush().unwrap();
    drop(store);
    for _ in 0..2 {
        let error = start(folder.path()).await.map(|_| ()).unwrap_err();
        let is_too_old = |why: &Unsupported| matches!(why, Unsupported::TooOld { .. });
        assert!(matches!(&error, Error::NewerFormat { why, .. } if is_too_old(why)), "{error}");
        assert!(!states.join("damaged").exists());
        assert_eq!(std::fs::read_to_string(states.join("current")).unwrap(), current);
    }
}

#[tokio::test]
async fn the_noted_version_is_refused_before_anything_is_read_and_only_grows() {
    let folder = tempfile::tempdir().unwrap();
    let (engine, replica) = start(folder.path()).await.unwrap();
    replica.shutdown().await;
    drop(engine);
    let noted = || std::fs::read_to_string(folder.path().join("format-version")).unwrap();
    assert_eq!(noted(), "8\n");
    for (version, expected) in
        [(ClusterVersion::V8, 8), (NEWEST, NEWEST.0), (ClusterVersion::V8, NEWEST.0)]
    {
        record_version(folder.path(), version).unwrap();
        assert_eq!(noted(), format!("{expected}\n"));
        let (_, replica) = start(folder.path()).await.unwrap();
        replica.shutdown().await;
    }
    record_version(folder.path(), BEYOND).unwrap();
    std::fs::remove_dir_all(folder.path().join("state")).unwrap();
    let error = start(folder.path()).await.map(|_| ()).unwrap_err();
    assert!(matches!(error, Error::NewerFormat { .. }), "{error}");
    assert!(!folder.path().join("state").exists(), "something was made again");
}
