//! Connects the machines in pairs, at their announced addresses and at ports that steps use.
//!
//! Each task listens, answers that it is ready, and connects to the others after [`START_SIGNAL`].
//! So a refused connection never means that the other task is late. A task listens until its job is
//! deleted.

use super::{answer, run_tool};
use anyhow::Context;
use futures::future::join_all;
use lote_steps::hosts::ports;
use serde::{Deserialize, Serialize};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};

pub const START_SIGNAL: u8 = SignalKind::user_defined1().as_raw_value() as u8;
/// Long enough for TCP to repeat a lost packet twice.
const CONNECT_WITHIN: Duration = Duration::from_secs(4);

#[derive(Debug, Serialize, Deserialize)]
pub struct AddressFacts {
    /// The addresses to which the machine resolves its own name.
    pub of_own_name: Result<Vec<IpAddr>, String>,
    /// The range of ports for steps, as text.
    pub ports: String,
    pub free_port: Result<u16, String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Meeting {
    pub own: Endpoint,
    pub all: Vec<Endpoint>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Endpoint {
    pub address: String,
    pub port: u16,
    /// Random text that the listener sends, because an address may lead to another machine.
    pub greeting: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Connection {
    Works,
    /// The address does not lead to the machine.
    WrongAddress(String),
    /// The address may be right, and a firewall in the way.
    Blocked(String),
}

pub async fn addresses() -> AddressFacts {
    AddressFacts {
        of_own_name: resolve_own_name().await.map_err(|error| format!("{error:#}")),
        // A range that cannot be read also fails the search for a port.
        ports: ports::range().unwrap_or_default().to_string(),
        free_port: free_port().map_err(|error| format!("{error:#}")),
    }
}

/// Searches from a random port, because steps and MPI take the ports at the ends of the range
/// first.
fn free_port() -> anyhow::Result<u16> {
    let range = ports::range()?;
    let first = rand::random_range(range.unreserved());
    let mut candidates =
        range.unreserved().skip_while(|port| *port < first).chain(range.unreserved());
    candidates
        .find(|port| std::net::TcpListener::bind((Ipv4Addr::UNSPECIFIED, *port)).is_ok())
        .with_context(|| format!("a task can listen at no port of {range}"))
}

async fn resolve_own_name() -> anyhow::Result<Vec<IpAddr>> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname")?;
    let found = run_tool("getent", &["ahosts", name.trim()]).await?;
    let lines = String::from_utf8_lossy(&found.stdout);
    Ok(lines.lines().filter_map(|line| line.split([' ', '%']).next()?.parse().ok()).collect())
}

/// Answers twice: whether the task listens, and then with a [`Connection`] for each endpoint.
pub async fn meet(Meeting { own, all }: Meeting) -> anyhow::Result<()> {
    let mut start = signal(SignalKind::from_raw(START_SIGNAL.into()))?;
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, own.port)).await;
    answer(&listener.as_ref().map(drop).map_err(|error| format!("port {}: {error}", own.port)))?;
    let Ok(listener) = listener else { return Ok(()) };
    let greeter = tokio::spawn(greet(listener, own.greeting));

    start.recv().await;
    answer(&join_all(all.iter().map(connect)).await)?;
    Ok(greeter.await??)
}

async fn greet(listener: TcpListener, greeting: String) -> io::Result<()> {
    loop {
        let (mut stream, _) = listener.accept().await?;
        // The other side reports a greeting that does not arrive.
        let _ = stream.write_all(greeting.as_bytes()).await;
    }
}

async fn connect(to: &Endpoint) -> Connection {
    let listen = async {
        let mut addresses = tokio::net::lookup_host((to.address.as_str(), to.port)).await?;
        let address =
            addresses.find(SocketAddr::is_ipv4).ok_or(io::ErrorKind::NetworkUnreachable)?;
        let mut stream = TcpStream::connect(address).await?;
        let mut heard = vec![0; to.greeting.len()];
        stream.read_exact(&mut heard).await?;
        io::Result::Ok(heard)
    };

    match tokio::time::timeout(CONNECT_WITHIN, listen).await {
        Ok(Ok(heard)) if heard == to.greeting.as_bytes() => Connection::Works,
        Ok(Ok(_)) => Connection::WrongAddress("another machine answers".to_owned()),
        Ok(Err(error)) if error.kind() == io::ErrorKind::NetworkUnreachable => {
            Connection::WrongAddress(error.kind().to_string())
        }
        // The resolver's errors have no number.
        Ok(Err(error)) if error.raw_os_error().is_none() => {
            Connection::WrongAddress(error.to_string())
        }
        Ok(Err(error)) => Connection::Blocked(error.to_string()),
        Err(_) => Connection::Blocked(format!("no answer in {} s", CONNECT_WITHIN.as_secs())),
    }
}
