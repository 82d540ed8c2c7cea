//! Forms the demo's cluster with the commands that an operator would use: `lote init`,
//! `lote coordinator` and `lote worker`.

use super::processes::{DemoMember, MemberProcesses};
use crate::embedded::allow_join::{create_token, worker_token_request};
use anyhow::{Context, ensure};
use lote_api::cluster::members::JoinTokenRequest;
use lote_api::cluster::status::ClusterStatus;
use lote_api::routes;
use lote_client::Client;
use lote_client::identity::env_file::ENV_FILE;
use lote_types::model::MemberRole;
use lote_worker::transfer::swarm::{DOWNLOAD_LOG_TARGET, DownloadedBytes};
use serde::Deserialize;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;
use tokio::net::TcpSocket;

pub const COORDINATORS: usize = 3;
pub const WORKERS: usize = 3;
pub const CORES_PER_WORKER: u32 = 2;

const ANY_PORT: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A running cluster, and a client that knows all of its coordinators.
pub struct DemoCluster<'a> {
    pub client: Client,
    processes: &'a mut MemberProcesses,
}

/// A line of a worker's JSON log that reports a finished download.
#[derive(Deserialize)]
struct DownloadEvent {
    fields: DownloadedBytes,
}

impl<'a> DemoCluster<'a> {
    /// Starts all members, and waits until the cluster can survive the loss of its leader.
    pub async fn start(processes: &'a mut MemberProcesses) -> anyhow::Result<DemoCluster<'a>> {
        let founder = DemoMember { role: MemberRole::Coordinator, number: 1 };
        let init =
            processes.command("init", founder)?.output().context("could not start `lote init`")?;
        ensure!(init.status.success(), "{}", String::from_utf8_lossy(&init.stderr).trim());
        let mut reserved_ports = vec![start_coordinator(processes, founder, None)?];
        let client = connect(processes, founder, 0).await?;

        let token = join_token(&client, MemberRole::Coordinator, COORDINATORS - 1).await?;
        for member in members(MemberRole::Coordinator, COORDINATORS).skip(1) {
            reserved_ports.push(start_coordinator(processes, member, Some(&token))?);
        }
        let client = connect(processes, founder, COORDINATORS - 1).await?;

        let token = join_token(&client, MemberRole::Worker, WORKERS).await?;
        for member in members(MemberRole::Worker, WORKERS) {
            start_worker(processes, member, &token)?;
        }

        let mut cluster = DemoCluster { client, processes };
        while !is_complete(&cluster.status().await?) {
            cluster.pause().await?;
        }
        Ok(cluster)
    }

    /// Waits before the next poll. Fails if a member has crashed, because then no poll may succeed.
    pub async fn pause(&mut self) -> anyhow::Result<()> {
        pause(self.processes).await
    }

    async fn status(&self) -> anyhow::Result<ClusterStatus> {
        self.client.ask_patiently(routes::STATUS).await
    }

    /// Waits until a running coordinator leads, and returns its name.
    pub async fn leader(&mut self) -> anyhow::Result<String> {
        loop {
            let status = self.status().await?;
            let leader =
                status.leadership.leader.as_ref().and_then(|leader| {
                    status.members.iter().find(|member| member.peer == leader.peer)
                });
            if let Some(leader) = leader.filter(|leader| self.processes.has(&leader.name)) {
                return Ok(leader.name.clone());
            }
            self.pause().await?;
        }
    }

    /// Kills the leader, and returns its name.
    pub async fn kill_leader(&mut self) -> anyhow::Result<String> {
        let leader = self.leader().await?;
        self.processes.kill(&leader)?;
        Ok(leader)
    }

    /// Adds up the downloads that the workers have logged.
    pub fn downloaded_bytes(&self) -> anyhow::Result<DownloadedBytes> {
        let mut total = DownloadedBytes::default();
        for worker in members(MemberRole::Worker, WORKERS) {
            let log = self.processes.read_log(worker)?;
            for DownloadEvent { fields } in log.lines().flat_map(serde_json::from_str) {
                total.from_workers += fields.from_workers;
                total.from_coordinator += fields.from_coordinator;
            }
        }
        Ok(total)
    }
}

fn members(role: MemberRole, count: usize) -> impl Iterator<Item = DemoMember> {
    (1..=count).map(move |number| DemoMember { role, number })
}

async fn pause(processes: &mut MemberProcesses) -> anyhow::Result<()> {
    tokio::time::sleep(POLL_INTERVAL).await;
    processes.check_running()
}

/// Starts a coordinator, and returns the socket that reserves its port until it listens there.
fn start_coordinator(
    processes: &mut MemberProcesses,
    member: DemoMember,
    token: Option<&str>,
) -> anyhow::Result<TcpSocket> {
    // A joining coordinator announces its port before it listens, so the port is chosen here. While
    // this socket is bound, the kernel gives the port only to a program that asks for its number.
    let reservation = TcpSocket::new_v4()?;
    reservation.set_reuseaddr(true)?;
    reservation.bind(ANY_PORT).context("could not find a free port on 127.0.0.1")?;

    let mut command = processes.command("coordinator", member)?;
    command.args(["--p2p-bind", &reservation.local_addr()?.to_string()]);
    for option in ["--batch-bind", "--blob-bind", "--join-bind"] {
        command.args([option, &ANY_PORT.to_string()]);
    }
    command.envs(token.map(|token| ("LOTE_JOIN", token)));
    processes.start(member, &mut command)?;
    Ok(reservation)
}

fn start_worker(
    processes: &mut MemberProcesses,
    member: DemoMember,
    token: &str,
) -> anyhow::Result<()> {
    let mut command = processes.command("worker", member)?;
    command.args(["--p2p-bind", &ANY_PORT.to_string(), "--advertise", "127.0.0.1"]);
    command.args(["--cores", &CORES_PER_WORKER.to_string(), "--gpus", "0"]);
    // The folder is private and the tasks are our own, so they need no separate users.
    command.args(["--task-users", "worker"]);
    command.args(["--log-json", "--log", &format!("warn,{DOWNLOAD_LOG_TARGET}=debug")]);
    processes.start(member, command.env("LOTE_JOIN", token))
}

/// Waits until the founder's `lote.env` lists this many other coordinators, and returns its client.
async fn connect(
    processes: &mut MemberProcesses,
    founder: DemoMember,
    other_coordinators: usize,
) -> anyhow::Result<Client> {
    let env_file = processes.data_dir(founder).join(ENV_FILE);
    loop {
        if env_file.exists() {
            let client = Client::from_env_file(&env_file)?;
            if client.others().len() == other_coordinators {
                return Ok(client);
            }
        }
        pause(processes).await?;
    }
}

async fn join_token(client: &Client, role: MemberRole, uses: usize) -> anyhow::Result<String> {
    let request =
        JoinTokenRequest { role, uses: uses.try_into()?, ..worker_token_request("lote demo") };
    create_token(client, &request).await
}

/// Whether all coordinators vote, and all workers have a session with the leader.
fn is_complete(status: &ClusterStatus) -> bool {
    let voters = status.coordinators().filter(|(_, coordinator)| coordinator.voter).count();
    let workers = status.hosts.iter().filter(|host| host.session.is_some()).count();
    voters == COORDINATORS && workers == WORKERS
}
