//! Tests of removing coordinators, with the real state machine over libp2p. Members stop talking to
//! a removed coordinator.

use super::members::{Node, leader, same_state, until, voters, voting};
use crate::membership::members::{CoordinatorRoster, propose_removal};
use crate::replication::MemberId;
use lote_core::state::persistence::keys;
use lote_core::state::{
    Action, AdmissionRequest, CommandOutcome, MembershipCode, RefusalCode, ReplacementMode,
};
use lote_shared::network::{PeerId, PeerRole};
use lote_types::model::MemberRole;
use std::collections::{BTreeMap, BTreeSet};

/// Starts `count` members, all voters and all recorded in the cluster state. From then on, the
/// allowed peers follow the state.
async fn cluster(count: u64) -> Vec<Node> {
    let (nodes, desired) = voting(count).await;
    for node in &nodes {
        let admission = AdmissionRequest {
            peer: node.network.peer().to_string(),
            role: MemberRole::Coordinator,
            name: format!("c{}", node.id),
            addresses: node.member().addresses,
            endpoints: None,
            machine: String::new(),
            replaces: None,
        };
        let admit = Action::MemberAdmit {
            token: None,
            admission: Box::new(admission),
            replacing: ReplacementMode::AtOnce,
        };
        let admitted = nodes[0].engine.propose(keys::CLUSTER, admit).await.unwrap().unwrap();
        assert_eq!(admitted, CommandOutcome::MemberAdmitted { member: Some(node.id) });
    }
    // Clear the test's list of desired members, which disables the membership tasks that followed
    // it.
    desired.lock().clear();
    // A member that lags would block the coordinators that it does not know yet, and forget their
    // addresses.
    same_state(&nodes.iter().collect::<Vec<_>>()).await;
    for node in &nodes {
        let engine = node.engine.clone();
        let network = node.network.clone();
        tokio::spawn(async move {
            let mut known = BTreeMap::new();
            loop {
                let allowed: BTreeMap<PeerId, PeerRole> = engine.read(|cluster| {
                    let peers = cluster.coordinators().map(|member| member.peer.parse().unwrap());
                    peers.map(|peer| (peer, PeerRole::Coordinator)).collect()
                });
                if allowed != known {
                    network.set_allowed(allowed.clone());
                    known = allowed;
                }
                tokio::time::sleep(std::time::Duration::from_millis(10)).await;
            }
        });
    }
    nodes
}

/// Makes Raft's membership follow the state while this member leads.
fn keep_membership(node: &Node) {
    let engine = node.engine.clone();
    let leadership = node.replica.leadership();
    node.replica.keep_membership(CoordinatorRoster { engine, leadership, farewells: None });
}

fn leave(node: &Node) -> Action {
    Action::CoordinatorLeave { peer: node.network.peer().to_string() }
}

fn known(node: &Node) -> BTreeSet<MemberId> {
    node.engine.read(|cluster| cluster.coordinators().filter_map(|member| member.member).collect())
}

/// Removes two coordinators concurrently, with requests to two different coordinators. They must
/// leave one after the other, and the cluster must keep working.
async fn two_are_taken_out_at_once(count: u64, voters_left: usize) {
    let nodes = cluster(count).await;
    nodes.iter().for_each(keep_membership);
    let first = leader(nodes.iter()).await;
    let place = nodes.iter().position(|node| node.id == first).unwrap();
    let others: Vec<&Node> = nodes.iter().filter(|node| node.id != first).collect();
    let leads = &nodes[place];
    let one = others[0];
    let two = others[1];
    let watching = async {
        loop {
            let leaving: BTreeSet<MemberId> = leads
                .engine
                .read(|cluster| cluster.leaving().filter_map(|member| member.member).collect());
            // Read the voters second. In this test members only lose votes, so a voter now was also
            // a voter at the first read.
            let leaving: Vec<MemberId> = leaving.intersection(&voters(leads)).copied().collect();
            assert!(leaving.len() <= 1, "{leaving:?} vote and are leaving at once");
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    };
    // Do not ask a coordinator to remove itself, because it gets no more entries once removed.
    // `one` may be removed before `two`.
    let asking = async {
        tokio::join!(
            propose_removal(&leads.engine, leave(one)),
            propose_removal(&one.engine, leave(two))
        )
    };
    let (first_said, second_said) = tokio::select! {
        said = asking => said,
        () = watching => unreachable!("it watches for ever"),
    };
    first_said.unwrap().unwrap();
    // `one` may have been removed before it got the answer; then ask again through a coordinator
    // that stays.
    if !matches!(second_said, Ok(Ok(_)))
        && let Err(refusal) = propose_removal(&leads.engine, leave(two)).await.unwrap()
    {
        // `two` was removed anyway; only the answer to `one` was lost.
        let out_already = RefusalCode::Membership(MembershipCode::MemberNotFound);
        assert_eq!(refusal.code, out_already, "{refusal:?}");
    }
    let gone = BTreeSet::from([one.id, two.id]);
    let expected: BTreeSet<MemberId> =
        nodes.iter().map(|node| node.id).filter(|id| !gone.contains(id)).collect();
    until("both are out", || (known(leads) == expected).then_some(())).await;
    until("Raft follows", || {
        let raft: BTreeSet<MemberId> = leads.replica.members().into_keys().collect();
        (raft == expected && voters(leads).len() == voters_left).then_some(())
    })
    .await;
    leads.add("after").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_of_three_are_taken_out_at_once() {
    two_are_taken_out_at_once(3, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_of_five_are_taken_out_at_once() {
    two_are_taken_out_at_once(5, 3).await;
}

/// The next leader completes a removal that the dead leader began.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_dies_leaves_a_removal_that_goes_on() {
    let mut nodes = cluster(3).await;
    let first = leader(nodes.iter()).await;
    let place = nodes.iter().position(|node| node.id == first).unwrap();
    let mut leads = nodes.remove(place);
    // The first leader must not carry out the removal. If it did so before it dies, it would be the
    // only voter, and there could be no next leader.
    nodes.iter().for_each(keep_membership);
    let leaving = nodes.pop().unwrap();
    let stays = nodes.pop().unwrap();
    propose_removal(&stays.engine, leave(&leaving)).await.unwrap().unwrap();
    leads.kill();
    let expected = BTreeSet::from([leads.id, stays.id]);
    until("it is out", || (known(&stays) == expected).then_some(())).await;
    until("one votes", || (voters(&stays) == BTreeSet::from([stays.id])).then_some(())).await;
    stays.add("after").await.unwrap();
}
