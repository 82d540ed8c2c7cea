//! How the first host of a job learns the agents of the others: each of them connects to it.
//!
//! The rendezvous runs in the background, so the coordination command returns at once. Until all
//! those commands have returned, a silent host may still be downloading files. Afterwards it is
//! unreachable, so the job's own command waits only briefly, and names the connection in the job's
//! output.

use super::ports::{self, CONNECT_TIMEOUT};
use super::{JobHost, handshake, local_host_name};
use crate::inherited_environment::own_resources;
use crate::placement::JobNode;
use anyhow::{Context, bail, ensure};
use lote_types::parse::hostlist::sort_key;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::Instant;

/// The hosts that have come so far, on the first host.
const HOSTS_FILE: &str = "slurm-hosts.json";
const ADDRESS_VARIABLE: &str = "AZ_BATCH_MASTER_NODE";
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);
const CONNECT_TRY_TIMEOUT: Duration = Duration::from_secs(5);

fn required_variable(name: &str) -> anyhow::Result<String> {
    std::env::var(name).with_context(|| format!("{name} is not set"))
}

/// The announced addresses of the job's hosts, starting with the first host.
fn addresses() -> anyhow::Result<Vec<String>> {
    Ok(required_variable("AZ_BATCH_NODE_LIST")?.split(';').map(str::to_owned).collect())
}

fn hosts_path() -> anyhow::Result<PathBuf> {
    Ok(PathBuf::from(required_variable("AZ_BATCH_TASK_SHARED_DIR")?).join(HOSTS_FILE))
}

fn own_node() -> JobNode {
    let (cores, gpus) = own_resources();
    JobNode { host: local_host_name(), cores, gpus }
}

pub fn is_first_host() -> anyhow::Result<bool> {
    Ok(required_variable("AZ_BATCH_IS_CURRENT_NODE_MASTER")? == "true")
}

fn save(hosts: &[JobHost]) -> anyhow::Result<()> {
    let path = hosts_path()?;
    let temporary = path.with_extension("new");
    std::fs::write(&temporary, serde_json::to_vec(hosts)?)
        .and_then(|()| std::fs::rename(&temporary, &path))
        .with_context(|| format!("could not write {}", path.display()))
}

/// The hosts that have registered; empty if no rendezvous was opened here.
fn load() -> anyhow::Result<Vec<JobHost>> {
    let Ok(path) = hosts_path() else { return Ok(Vec::new()) };
    match std::fs::read(&path).and_then(|text| Ok(serde_json::from_slice(&text)?)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        hosts => hosts.with_context(|| format!("could not read {}", path.display())),
    }
}

/// All hosts of this job, starting with the one that runs the script; empty for a single-host job.
pub fn members() -> anyhow::Result<Vec<JobHost>> {
    let started = Instant::now();
    loop {
        let hosts = load()?;
        if hosts.is_empty() || hosts.len() >= addresses()?.len() {
            return Ok(hosts);
        }

        if started.elapsed() > CONNECT_TIMEOUT {
            let mut missing = addresses()?.split_off(1);
            missing.retain(|address| {
                hosts[1..].iter().all(|host| host.agent.ip().to_string() != *address)
            });
            bail!(
                "{} cannot reach {} at {}, the address through which this job's machines connect \
                 to each other; {}",
                missing.join(", "),
                local_host_name(),
                required_variable(ADDRESS_VARIABLE)?,
                ports::connection_hint()?
            );
        }

        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Opens the rendezvous on the first host, whose agent listens at `agent_port`.
pub fn open(agent_port: u16) -> anyhow::Result<TcpListener> {
    save(&[JobHost { node: own_node(), agent: (Ipv4Addr::LOCALHOST, agent_port).into() }])?;

    let port: u16 = required_variable(ADDRESS_VARIABLE)?
        .rsplit_once(':')
        .context("the address of the job's first host has no port")?
        .1
        .parse()?;
    let started = Instant::now();
    loop {
        match TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)) {
            // Another job may be meeting at the same port.
            Err(error)
                if error.kind() == io::ErrorKind::AddrInUse
                    && started.elapsed() < CONNECT_TIMEOUT =>
            {
                std::thread::sleep(POLL_INTERVAL)
            }
            bound => {
                return bound.with_context(|| {
                    format!("could not listen on port {port} for the other hosts of this job")
                });
            }
        }
    }
}

/// Receives the other hosts until all have come.
pub fn accept_hosts(listener: &TcpListener) -> anyhow::Result<()> {
    let key = handshake::job_key()?;
    let mut hosts = load()?;
    while hosts.len() < addresses()?.len() {
        accept_host(listener, &key, &mut hosts)?;
        save(&hosts)?;
    }
    Ok(())
}

/// Adds the next caller to the hosts if it belongs to the job. Only a refusal is answered, because
/// earlier releases accept in silence.
fn accept_host(listener: &TcpListener, key: &[u8; 32], hosts: &mut Vec<JobHost>) -> io::Result<()> {
    let (mut stream, peer) = listener.accept()?;
    match handshake::receive_request::<(JobNode, u16)>(&stream, key) {
        Ok((node, port)) => {
            hosts.push(JobHost { node, agent: SocketAddr::new(peer.ip(), port) });
            hosts[1..].sort_by(|left, right| {
                (sort_key(&left.node.host), left.agent)
                    .cmp(&(sort_key(&right.node.host), right.agent))
            });
            // A host calls again if its connection broke.
            hosts.dedup();
        }
        Err(error) => {
            eprintln!(
                "lote: rejected a connection from {peer}, which is not a host of this job: \
                 {error:#}"
            );
            // The caller may be gone.
            let _ = stream.write_all(b"refused\n");
        }
    }
    Ok(())
}

/// Tells the first host where this host's agent listens. Tries until that succeeds or the job ends.
pub fn register(agent_port: u16) -> anyhow::Result<()> {
    let key = handshake::job_key()?;
    let address = required_variable(ADDRESS_VARIABLE)?;
    let registration = (own_node(), agent_port);
    let try_register =
        || send_registration(&ports::connect(&address, CONNECT_TRY_TIMEOUT)?, &key, &registration);

    let started = Instant::now();
    let mut has_warned = false;
    while let Err(error) = try_register() {
        if started.elapsed() > CONNECT_TRY_TIMEOUT && !has_warned {
            eprintln!(
                "lote: still trying to reach the first host of this job at {address}: {error:#}"
            );
            has_warned = true;
        }
        std::thread::sleep((started.elapsed() / 10).clamp(POLL_INTERVAL, RETRY_PAUSE_MAX));
    }
    Ok(())
}

fn send_registration(
    mut stream: &TcpStream,
    key: &[u8; 32],
    registration: &(JobNode, u16),
) -> anyhow::Result<()> {
    handshake::send_request(stream, key, registration)?;
    ensure!(stream.read(&mut [0])? == 0, "another job is using that port");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_host_learns_where_the_others_are() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let node = |host: &str| JobNode { host: host.to_owned(), ..JobNode::default() };
        let calls = [(1, "n3", 3), (2, "stranger", 9), (1, "n1", 1), (1, "n3", 3)];
        let others = std::thread::spawn(move || {
            calls.map(|(key, host, port)| {
                send_registration(
                    &TcpStream::connect(address).unwrap(),
                    &[key; 32],
                    &(node(host), port),
                )
                .is_ok()
            })
        });

        let mut hosts = vec![JobHost { node: node("n2"), agent: (Ipv4Addr::LOCALHOST, 2).into() }];
        for _ in calls {
            accept_host(&listener, &[1; 32], &mut hosts).unwrap();
        }
        assert_eq!(others.join().unwrap(), [true, false, true, true]);
        let told: Vec<_> =
            hosts.iter().map(|host| (host.node.host.as_str(), host.agent.port())).collect();
        assert_eq!(told, [("n2", 2), ("n1", 1), ("n3", 3)]);
    }
}
