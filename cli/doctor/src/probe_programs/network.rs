//! Connects the machines in pairs, at their announced addresses and at ports that steps use, and
//! connects each machine to the coordinator.
//!
//! Each task listens, answers that it is ready, and connects to the others after [`START_SIGNAL`].
//! So a refused connection never means that the other task is late. A task listens until its job is
//! deleted.

use super::{print_answer, run_tool};
use anyhow::Context;
use futures::future::join_all;
use lote_client::identity::sign_in::accepts_connections;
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
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// Several packets of the largest size that a network card sends.
const PAYLOAD_BYTES: usize = 64 * 1_024;

#[derive(Debug, Serialize, Deserialize)]
pub struct AddressProbeResult {
    /// The addresses to which the machine resolves its own name.
    pub of_own_name: Result<Vec<IpAddr>, String>,
    /// The range of ports for steps, as text.
    pub ports: String,
    pub free_port: Result<u16, String>,
    /// Whether the worker's build sends a payload after its greeting.
    #[serde(default)]
    pub sends_payload: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct CoordinatorProbeResult {
    /// The URL that the cluster gives to this machine's tasks and users.
    pub url: String,
    pub is_reachable: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct ConnectionTest {
    pub own: Endpoint,
    pub all: Vec<Endpoint>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Endpoint {
    pub address: String,
    pub port: u16,
    /// Random text that the listener sends, because an address may lead to another machine.
    pub greeting: String,
    /// Whether to wait for the payload that follows the greeting.
    #[serde(default)]
    pub has_payload: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConnectionResult {
    Works,
    /// The address does not lead to the machine.
    WrongAddress(String),
    /// The address may be right, and a firewall in the way.
    Blocked(String),
    /// The greeting arrived, but the payload did not.
    Stalled,
}

pub async fn probe_addresses() -> AddressProbeResult {
    AddressProbeResult {
        of_own_name: resolve_own_name().await.map_err(|error| format!("{error:#}")),
        // A range that cannot be read also fails the search for a port.
        ports: ports::range().unwrap_or_default().to_string(),
        free_port: free_port().map_err(|error| format!("{error:#}")),
        sends_payload: true,
    }
}

/// Connects to the coordinator as a user's command does.
pub fn probe_coordinator() -> anyhow::Result<CoordinatorProbeResult> {
    let url =
        std::env::var("AZ_BATCH_ACCOUNT_URL").context("could not read AZ_BATCH_ACCOUNT_URL")?;
    Ok(CoordinatorProbeResult { is_reachable: accepts_connections(&url), url })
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
        .with_context(|| format!("a task cannot listen on any port in the range {range}"))
}

async fn resolve_own_name() -> anyhow::Result<Vec<IpAddr>> {
    let name = lote_shared::machine_id::host_name();
    let output = run_tool("getent", &["ahosts", &name]).await?;
    let lines = String::from_utf8_lossy(&output.stdout);
    Ok(lines.lines().filter_map(|line| line.split([' ', '%']).next()?.parse().ok()).collect())
}

/// Answers twice: whether the task listens, and then with a [`ConnectionResult`] for each endpoint.
pub async fn run_connection_test(
    ConnectionTest { own, all }: ConnectionTest,
) -> anyhow::Result<()> {
    let mut start = signal(SignalKind::from_raw(START_SIGNAL.into()))?;
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, own.port)).await;
    print_answer(
        &listener.as_ref().map(drop).map_err(|error| format!("port {}: {error}", own.port)),
    )?;
    let Ok(listener) = listener else { return Ok(()) };
    let greeter = tokio::spawn(greet(listener, own.greeting));

    start.recv().await;
    print_answer(&join_all(all.iter().map(connect)).await)?;
    Ok(greeter.await??)
}

async fn greet(listener: TcpListener, greeting: String) -> io::Result<()> {
    loop {
        let (mut stream, _) = listener.accept().await?;
        let greeting = greeting.clone();

        // The other side reports data that does not arrive.
        tokio::spawn(async move {
            stream.write_all(greeting.as_bytes()).await?;
            stream.write_all(&vec![0; PAYLOAD_BYTES]).await
        });
    }
}

async fn connect(endpoint: &Endpoint) -> ConnectionResult {
    let read_greeting = async {
        let mut addresses =
            tokio::net::lookup_host((endpoint.address.as_str(), endpoint.port)).await?;
        let address =
            addresses.find(SocketAddr::is_ipv4).ok_or(io::ErrorKind::NetworkUnreachable)?;
        let mut stream = TcpStream::connect(address).await?;
        let mut received = vec![0; endpoint.greeting.len()];
        stream.read_exact(&mut received).await?;
        io::Result::Ok((stream, received))
    };

    match tokio::time::timeout(CONNECT_TIMEOUT, read_greeting).await {
        Ok(Ok((stream, received))) if received == endpoint.greeting.as_bytes() => {
            if endpoint.has_payload { read_payload(stream).await } else { ConnectionResult::Works }
        }
        Ok(Ok(_)) => ConnectionResult::WrongAddress("a different machine answered".to_owned()),
        Ok(Err(error)) if error.kind() == io::ErrorKind::NetworkUnreachable => {
            ConnectionResult::WrongAddress(error.kind().to_string())
        }
        // The resolver's errors have no number.
        Ok(Err(error)) if error.raw_os_error().is_none() => {
            ConnectionResult::WrongAddress(error.to_string())
        }
        Ok(Err(error)) => ConnectionResult::Blocked(error.to_string()),
        Err(_) => {
            ConnectionResult::Blocked(format!("no answer in {} s", CONNECT_TIMEOUT.as_secs()))
        }
    }
}

async fn read_payload(mut stream: TcpStream) -> ConnectionResult {
    let mut payload = vec![0; PAYLOAD_BYTES];
    match tokio::time::timeout(CONNECT_TIMEOUT, stream.read_exact(&mut payload)).await {
        Ok(Ok(_)) => ConnectionResult::Works,
        Ok(Err(error)) => ConnectionResult::Blocked(error.to_string()),
        Err(_) => ConnectionResult::Stalled,
    }
}
