//! A coordinator that is no longer at its recorded address. These tests use only loopback.

use super::*;

fn port_of(network: &Network) -> u16 {
    host_and_port(&network.addresses()[0]).unwrap().1
}

/// A worker and a coordinator that admit each other. The worker knows no address.
async fn pair_without_addresses() -> (Network, Network) {
    let worker = start().await;
    let coordinator = start().await;
    worker.set_allowed([(coordinator.peer(), PeerRole::Coordinator)].into());
    coordinator.set_allowed([(worker.peer(), PeerRole::Worker)].into());
    echo(&coordinator, Protocol::Session);
    (worker, coordinator)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_coordinator_on_this_machine_is_found_after_a_failed_dial() {
    let (worker, coordinator) = pair_without_addresses().await;
    worker.add_address(coordinator.peer(), multiaddr("127.0.0.2", port_of(&coordinator)));

    let first = within("a failure", worker.open(coordinator.peer(), Protocol::Session)).await;
    assert!(matches!(first, Err(OpenError::Unreachable { .. })));
    within("echo", echo_once(&worker, coordinator.peer(), Protocol::Session)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_is_tried_after_an_address_with_another_peer() {
    for _ in 0..10 {
        let (worker, coordinator) = pair_without_addresses().await;
        let other = start().await;
        worker.add_address(coordinator.peer(), multiaddr("localhost", port_of(&coordinator)));
        worker.add_address(coordinator.peer(), other.addresses()[0].clone());

        within("echo", echo_once(&worker, coordinator.peer(), Protocol::Session)).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_does_not_dial_its_own_address() {
    let (worker, coordinator) = pair_without_addresses().await;
    worker.add_address(coordinator.peer(), worker.addresses()[0].clone());

    let result = within("a failure", worker.open(coordinator.peer(), Protocol::Session)).await;
    assert_eq!(result.map(drop), Err(OpenError::NoAddress(coordinator.peer())));
}
