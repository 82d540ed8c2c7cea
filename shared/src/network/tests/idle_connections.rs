//! Clients that open connections and then send nothing.

use super::*;

#[test]
fn neighbours_count_as_one() {
    let of = |text: &str| address_group(text.parse().unwrap()).to_string();
    assert_eq!(of("10.1.2.3"), "10.1.2.3");
    assert_eq!(of("::ffff:10.1.2.3"), "10.1.2.3");
    assert_eq!(of("2001:db8:1:2:3:4:5:6"), "2001:db8:1:2::");
    assert_eq!(of("2001:db8:1:3::1"), "2001:db8:1:3::");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_connections_of_one_address_keep_no_one_else_out() {
    let mut short = config();
    short.handshakes_max = 8;
    // Make the timeout outlast the member's retries, so that no silent handshake times out first.
    short.connect_timeout = 4 * PATIENCE;
    let coordinator = Network::start(short).await.unwrap();
    let worker = start().await;
    introduce(&[(&coordinator, PeerRole::Coordinator), (&worker, PeerRole::Worker)]);
    echo(&coordinator, Protocol::Session);

    let address = lost_peers::socket(&coordinator.addresses()[0]).into();
    let mut crowd = Vec::new();
    for _ in 0..64 {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.2:0".parse().unwrap()).unwrap();
        crowd.push(within("connect", socket.connect(address)).await.unwrap());
    }
    echo_once(&worker, coordinator.peer(), Protocol::Session).await.unwrap();
}
