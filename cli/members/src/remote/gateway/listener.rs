//! The gateway's port for workers.
//!
//! Every user of a login node can connect to it. The coordinator authenticates the callers, and
//! drops those that fail. This module only limits how many connections they can hold until then.

use crate::membership::local_networks::local_addresses;
use crate::remote::folder::GatewayAddress;
use crate::remote::multiplexer::{RELAYS_MAX, StreamOpener, relay};
use crate::remote::protocol::{CoordinatorPort, FIRST_BYTE_TIMEOUT};
use anyhow::Context;
use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{Id, JoinSet};

/// The users of one machine, such as the login node, cannot use up the connections of the others.
const RELAYS_PER_MACHINE_MAX: usize = RELAYS_MAX / 4;
/// The pause after a failed `accept`, which usually means that no file descriptor is free.
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Starts to relay the connections to a new port, and returns its addresses.
pub async fn start(
    is_for_other_nodes: bool,
    streams: StreamOpener,
) -> io::Result<Vec<GatewayAddress>> {
    let interface = if is_for_other_nodes { Ipv4Addr::UNSPECIFIED } else { Ipv4Addr::LOCALHOST };
    let listener = TcpListener::bind((interface, 0)).await?;
    let port = listener.local_addr()?.port();
    tokio::spawn(accept_all(listener, streams));

    let hosts = if is_for_other_nodes { own_hosts() } else { vec![interface.to_string()] };
    Ok(hosts.into_iter().map(|host| GatewayAddress { host, port }).collect())
}

/// This machine's name, and its address in each network. Only the other nodes can find out which
/// of these they reach.
fn own_hosts() -> Vec<String> {
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let addresses = local_addresses().into_iter().map(|address| address.to_string());
    std::iter::once(name).chain(addresses).collect()
}

async fn accept_all(listener: TcpListener, streams: StreamOpener) {
    let mut relays = JoinSet::new();
    let mut callers: HashMap<Id, IpAddr> = HashMap::new();

    loop {
        let Ok((socket, caller)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY_INTERVAL).await;
            continue;
        };

        while let Some(ended) = relays.try_join_next_with_id() {
            callers.remove(&ended.map_or_else(|error| error.id(), |(id, _)| id));
        }

        let from_same_machine = callers.values().filter(|other| **other == caller.ip()).count();
        if callers.len() < RELAYS_MAX && from_same_machine < RELAYS_PER_MACHINE_MAX {
            let task = relays.spawn(relay_worker(socket, streams.clone()));
            callers.insert(task.id(), caller.ip());
        }
    }
}

/// A caller that sends nothing, or speaks another protocol, never reaches the ssh connection.
async fn relay_worker(socket: TcpStream, streams: StreamOpener) -> anyhow::Result<()> {
    let mut first_byte = [0];
    tokio::time::timeout(FIRST_BYTE_TIMEOUT, socket.peek(&mut first_byte)).await??;
    CoordinatorPort::from_first_byte(first_byte[0])
        .context("the incoming connection is not from a Lote worker")?;

    Ok(relay(socket, streams.open().await?).await?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remote::multiplexer::Multiplexer;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpSocket;

    async fn connect(from: [u8; 4], port: u16) -> TcpStream {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((from, 0).into()).unwrap();
        socket.connect((Ipv4Addr::LOCALHOST, port).into()).await.unwrap()
    }

    async fn is_closed(mut socket: TcpStream) -> bool {
        socket.read_u8().await.is_err()
    }

    #[tokio::test]
    async fn the_callers_of_one_machine_leave_room_for_the_workers_of_another() {
        let (near, far) = tokio::io::duplex(1024);
        let (near_reader, near_writer) = tokio::io::split(near);
        let (far_reader, far_writer) = tokio::io::split(far);
        let (gateway, streams) = Multiplexer::new(yamux::Mode::Server);
        let (connection, _) = Multiplexer::new(yamux::Mode::Client);
        tokio::spawn(gateway.run(far_reader, far_writer, drop));
        tokio::spawn(connection.run(near_reader, near_writer, |stream| {
            let (mut reader, mut writer) = tokio::io::split(stream);
            tokio::spawn(async move { tokio::io::copy(&mut reader, &mut writer).await });
        }));
        let port = start(false, streams).await.unwrap()[0].port;

        let mut held = Vec::new();
        for _ in 0..RELAYS_PER_MACHINE_MAX {
            let mut socket = connect([127, 0, 0, 1], port).await;
            socket.write_u8(0x16).await.unwrap();
            assert_eq!(socket.read_u8().await.unwrap(), 0x16);
            held.push(socket);
        }

        let mut surplus = connect([127, 0, 0, 1], port).await;
        let _ = surplus.write_u8(0x16).await;
        assert!(is_closed(surplus).await);

        let mut browser = connect([127, 0, 0, 2], port).await;
        browser.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
        assert!(is_closed(browser).await);

        let mut worker = connect([127, 0, 0, 2], port).await;
        worker.write_all(b"\x13/multistream/1.0.0\n").await.unwrap();
        assert_eq!(worker.read_u8().await.unwrap(), 0x13);
    }
}
