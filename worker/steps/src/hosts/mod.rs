//! Multi-host jobs: each host runs an agent that starts the tasks of steps there, and the first host knows the agents' addresses.
//!
//! `lote slurm gather` is the coordination command of such a job's task (`docs/development/decisions/0016`). Its background processes live
//! until the task ends.

mod agent;
mod handshake;

pub use agent::connect;

use crate::environment::own_resources;
use crate::layout::JobNode;
use anyhow::{Context, bail};
use lote_shared::typed::hostlist::sort_key;
use serde::{Deserialize, Serialize};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, ToSocketAddrs};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;
use tokio::time::Instant;

const GATHER: &str = "gather";
pub const AGENT: &str = "agent";
const FILE: &str = "slurm-hosts.json";
/// How long to wait for all hosts. It is long, because hosts may still be downloading the task's files.
const GATHERED_WITHIN: Duration = Duration::from_secs(600);
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// A host of the job, and where its agent listens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobHost {
    pub node: JobNode,
    pub agent: SocketAddr,
}

/// The name by which the cluster knows this machine.
pub fn own_name() -> String {
    let own = || std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned();
    std::env::var("LOTE_HOST").unwrap_or_else(|_| own())
}

fn file() -> Option<PathBuf> {
    Some(PathBuf::from(std::env::var_os("AZ_BATCH_TASK_SHARED_DIR")?).join(FILE))
}

/// All hosts of this job, starting with the one that runs the script; empty for a single-host job.
pub fn members() -> Vec<JobHost> {
    let text = file().and_then(|path| std::fs::read(path).ok());
    text.and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default()
}

/// Runs the subcommand `name`; `None` if this module has no such command.
pub fn main(name: &str, words: &[String]) -> Option<ExitCode> {
    let done = match name {
        GATHER => gather(),
        AGENT => agent::serve(),
        "part" => crate::part::main(words.first().map(String::as_str)),
        _ => return None,
    };
    Some(match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("lote: {error:#}");
            ExitCode::FAILURE
        }
    })
}

fn gather() -> anyhow::Result<()> {
    let key = handshake::key()?;
    let set = |name: &str| std::env::var(name).with_context(|| format!("{name} is not set"));
    let count = set("AZ_BATCH_NODE_LIST")?.split(';').count();
    let meeting = set("AZ_BATCH_MASTER_NODE")?;

    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    let port = listener.local_addr()?.port();
    let mut agent = Command::new(std::env::current_exe()?);
    agent.args(["slurm", AGENT]).stdin(OwnedFd::from(listener)).stdout(Stdio::null());
    agent.spawn().context("starting the agent of this host")?;

    let (cores, gpus) = own_resources();
    let own = (JobNode { host: own_name(), cores, gpus }, port);
    if set("AZ_BATCH_IS_CURRENT_NODE_MASTER")? == "true" {
        let (_, port) = meeting.rsplit_once(':').context("AZ_BATCH_MASTER_NODE has no port")?;
        let port: u16 = port.parse()?;
        let meeting = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port))
            .with_context(|| format!("port {port}, where the hosts of this job meet"))?;
        let members = meet(&meeting, &key, own, count)?;
        let file = file().context("AZ_BATCH_TASK_SHARED_DIR is not set")?;
        return std::fs::write(&file, serde_json::to_vec(&members)?)
            .with_context(|| format!("writing {}", file.display()));
    }

    let begin = Instant::now();
    loop {
        let address = meeting.to_socket_addrs()?.next().context("AZ_BATCH_MASTER_NODE has no address")?;
        match TcpStream::connect_timeout(&address, Duration::from_secs(5)) {
            Ok(stream) => return handshake::ask(&stream, &key, &own),
            Err(error) if begin.elapsed() > GATHERED_WITHIN => {
                return Err(error)
                    .with_context(|| format!("meeting the first host of this job at {meeting}"));
            }
            Err(_) => std::thread::sleep(LOOK_EVERY),
        }
    }
}

/// Waits until all other hosts of the job have connected, and returns the list of hosts.
fn meet(
    listener: &TcpListener,
    key: &[u8; 32],
    (node, port): (JobNode, u16),
    count: usize,
) -> anyhow::Result<Vec<JobHost>> {
    let mut others: Vec<JobHost> = Vec::new();
    listener.set_nonblocking(true)?;
    let begin = Instant::now();
    while others.len() + 1 < count {
        let (stream, from) = match listener.accept() {
            Ok(accepted) => accepted,
            Err(_) if begin.elapsed() < GATHERED_WITHIN => {
                std::thread::sleep(LOOK_EVERY);
                continue;
            }
            Err(_) => bail!("{} of the {count} hosts of this job have not come", count - 1 - others.len()),
        };
        stream.set_nonblocking(false)?;
        match handshake::hear::<(JobNode, u16)>(&stream, key) {
            Ok((node, port)) => others.push(JobHost { node, agent: SocketAddr::new(from.ip(), port) }),
            Err(error) => eprintln!("lote: {from} is no host of this job: {error:#}"),
        }
    }

    others.sort_by(|one, other| {
        (sort_key(&one.node.host), one.agent).cmp(&(sort_key(&other.node.host), other.agent))
    });
    let own = JobHost { node, agent: SocketAddr::new(Ipv4Addr::LOCALHOST.into(), port) };
    Ok([vec![own], others].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_host_learns_where_the_others_are() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let node = |host: &str| JobNode { host: host.to_owned(), ..JobNode::default() };
        // The listener stops once all hosts have connected, so the host with the wrong key connects before the last host.
        let others = std::thread::spawn(move || {
            for (key, host, port) in [(1, "n3", 3_u16), (2, "stranger", 9), (1, "n1", 1)] {
                handshake::ask(&TcpStream::connect(address).unwrap(), &[key; 32], &(node(host), port))
                    .unwrap();
            }
        });
        let members = meet(&listener, &[1; 32], (node("n2"), 2), 3).unwrap();
        others.join().unwrap();
        let told: Vec<_> =
            members.iter().map(|member| (member.node.host.as_str(), member.agent.port())).collect();
        assert_eq!(told, [("n2", 2), ("n1", 1), ("n3", 3)]);
    }
}
