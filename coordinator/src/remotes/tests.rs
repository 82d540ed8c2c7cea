//! Tests the rules that keep a remote apart from the rest of its cluster.

use super::*;
use crate::engine::Engine;
use crate::membership::join::server::is_token_of_remote;
use crate::sled_store::{MemoryStore, RowStore, RowWrite};
use lote_core::state::people::known_people::PersonChange;
use lote_core::state::remotes::RemoteChange;
use lote_core::state::testing::{World, admit_worker, worker};
use lote_core::state::{Action, ReplacementMode, TokenClaim};
use lote_types::model::{MemberRole, Timestamp, TokenId};
use std::sync::Arc;

/// Adds a remote, and returns the claim with which its workers join.
pub(crate) fn add_remote(world: &mut World, name: &str) -> TokenClaim {
    let token = TokenId(world.log.len() as u64);
    let secret_hash = *blake3::hash(name.as_bytes()).as_bytes();

    let change = RemoteChange::Add { token, secret_hash };
    world.ok(Action::RemoteChange { remote: name.parse().unwrap(), change });
    TokenClaim { token, secret_hash }
}

pub(crate) fn join_remote(world: &mut World, claim: TokenClaim, peer: &str) {
    world.ok(Action::MemberAdmit {
        token: Some(claim),
        admission: Box::new(worker(peer)),
        replacing: ReplacementMode::AtOnce,
    });
}

/// An engine that reads the world's state.
pub(crate) fn engine_of(world: &World) -> Engine {
    let store = MemoryStore::new();
    let rows: Vec<RowWrite> =
        world.rows.iter().map(|(key, row)| (key.clone(), Some(row.clone()))).collect();
    store.write(&rows).unwrap();
    Engine::new(world.reload(), Arc::new(store)).0
}

#[test]
fn another_person_or_account_makes_a_cluster_shared() {
    const OWN_ID: u32 = 1_001;
    let person = |name: &str, change| Action::PersonChange { name: name.to_owned(), change };
    let mut world = World::new();

    world.ok(person("ann", PersonChange::SignIn { id: OWN_ID }));
    assert_eq!(sign_of_other_users(&world.cluster, OWN_ID), None);

    world.ok(person("bob", PersonChange::SignIn { id: 1_002 }));
    assert_eq!(sign_of_other_users(&world.cluster, OWN_ID), Some("users have signed in"));

    world.ok(person("bob", PersonChange::Remove));
    assert_eq!(sign_of_other_users(&world.cluster, OWN_ID), None);

    world.ok(Action::AccountAdd { name: "other".to_owned(), keys: vec![b"key2".to_vec()] });
    assert_eq!(sign_of_other_users(&world.cluster, OWN_ID), Some("it has several accounts"));
}

#[test]
fn the_port_for_remotes_accepts_no_other_token() {
    let mut world = World::new();
    let of_remote = add_remote(&mut world, "uni");
    let ordinary = TokenClaim { token: TokenId(999), secret_hash: [1; 32] };
    world.ok(Action::TokenAdd {
        token: ordinary.token,
        secret_hash: ordinary.secret_hash,
        role: MemberRole::Worker,
        expires: Timestamp::MAX,
        uses: 1,
        note: String::new(),
    });
    let wrong_secret = TokenClaim { secret_hash: [2; 32], ..of_remote };

    let accepted =
        [of_remote, ordinary, wrong_secret].map(|claim| is_token_of_remote(&world.cluster, &claim));
    assert_eq!(accepted, [true, false, false]);
}

#[test]
fn a_worker_is_told_only_of_coordinators_and_its_own_remote() {
    let mut world = World::new();
    let uni = add_remote(&mut world, "uni");
    let gpu = add_remote(&mut world, "gpu1");
    world.ok(admit_worker("local"));
    for (claim, peer) in [(uni, "uni-1"), (uni, "uni-2"), (gpu, "gpu-1")] {
        join_remote(&mut world, claim, peer);
    }

    let members = ["coordinator", "local", "uni-1", "uni-2", "gpu-1"].map(|peer| Member {
        peer: peer.to_owned(),
        role: if peer == "coordinator" { PeerRole::Coordinator } else { PeerRole::Worker },
        addresses: Vec::new(),
        storage: None,
    });
    let visible_to = |peer: &str| -> Vec<String> {
        let visible = visible_members(&world.cluster, world.cluster.remote_of_peer(peer), &members);
        visible.into_iter().map(|member| member.peer).collect()
    };

    assert_eq!(visible_to("local"), ["coordinator", "local"]);
    assert_eq!(visible_to("uni-1"), ["coordinator", "uni-1", "uni-2"]);
    assert_eq!(visible_to("gpu-1"), ["coordinator", "gpu-1"]);
}

#[test]
fn a_remotes_worker_vouches_for_no_user() {
    let mut world = World::new();
    let claim = add_remote(&mut world, "uni");
    join_remote(&mut world, claim, "uni-1");

    assert!(!world.cluster.is_trusted("uni-1"));
    assert!(!world.cluster.is_trusted("uni-1"));
}
