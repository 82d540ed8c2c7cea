//! `lote worker`: one host of a cluster.
//!
//! The first start needs a join token; the worker then saves its identity and its cluster in the
//! data folder. SIGTERM ends this process and leaves the tasks to the keeper (their supervisor
//! process), so that the next worker process adopts them, as in an upgrade. Ctrl-C also ends the
//! tasks, and so does SIGTERM while systemd shuts the machine down.

use crate::cluster::{self, SavedWorker};
use crate::discover;
use crate::folder::Folder;
use crate::member_settings::{WorkerArguments, WorkerSettings};
use crate::stop::{Signals, Stop};
use anyhow::{Context, anyhow, bail, ensure};
use lote_client::secret_arguments;

use lote_coordinator::join::client::Newcomer;
use lote_coordinator::join::message::{Member, check_name};
use lote_coordinator::join::token::Token;
use lote_keeper::scope::is_machine_stopping;
use lote_shared::network::{Identity, Multiaddr, PeerId, multiaddr};
use lote_types::model::{HostCapacity, MemberRole};
use lote_worker::machine::address::AnnouncedAddress;
use lote_worker::machine::{Machine, memory_mib};
use lote_worker::transfer::swarm::Rates;
use lote_worker::users::TaskUsers;
use lote_worker::{Worker, WorkerConfig};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

/// How long a worker may take to stop, beyond its tasks' grace period.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// The network gets one thread for this many cores.
const CORES_PER_THREAD: usize = 8;

pub fn main(mut arguments: WorkerArguments) -> anyhow::Result<ExitCode> {
    arguments.join = secret_arguments::take_token(arguments.join)?;
    let settings = arguments.resolve()?;

    // Leave the cores to the tasks. One thread handles several Gbit/s, and extra threads mostly
    // wake each other.
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    crate::block_on_threads(cores.div_ceil(CORES_PER_THREAD), run(settings, None))?
}

/// Runs the worker until a signal stops it. `signals` is the process's existing listener, if any.
pub(super) async fn run(
    settings: WorkerSettings,
    signals: Option<Signals>,
) -> anyhow::Result<ExitCode> {
    let token = settings.join.as_deref().map(Token::parse).transpose()?;
    let folder = Folder::open(&settings.data_dir)?;

    // Check before joining, because a worker that fails afterwards would remain a member.
    let task_users = TaskUsers::choose(settings.task_users, folder.path());
    let task_users = task_users.map_err(|why| match settings.task_users {
        None => anyhow!(
            "tasks would run as root, since {why}; if they may be root, add --task-users worker"
        ),
        Some(_) => anyhow!(why),
    })?;

    let machine = Machine::with_gpus(settings.gpus).map_err(anyhow::Error::msg)?;
    let identity = Identity::load_or_create(&folder.path().join("identity"))?;

    let known = cluster::facts::<SavedWorker>(folder.path())?;
    let facts = match (known, token) {
        (Some(facts), None) => facts,
        (Some(facts), Some(token)) if facts.tokens().contains(&token.id.to_string()) => facts,
        (known, Some(token)) => join(&settings, &folder, &identity, &token, known.as_ref()).await?,
        (None, None) => bail!(
            "{} belongs to no cluster; join one with --join TOKEN (`lote token create` on a \
             coordinator)",
            folder.path().display()
        ),
    };

    let coordinators =
        facts.coordinators.iter().map(coordinator).collect::<anyhow::Result<Vec<_>>>()?;
    let capacity = capacity(&settings, folder.path())?;
    let machine = machine.offering(capacity.cores, capacity.memory_mib);

    let mut config = WorkerConfig::new(
        folder.path().to_owned(),
        settings.name.clone().unwrap_or_else(|| facts.name.clone()),
        coordinators,
        capacity,
        crate::up::keeper_command()?,
    );
    config.address = crate::worker_address::find(&settings, &config.coordinators).await;
    config.step_ports = settings.step_ports;
    let bind = settings.p2p_bind.unwrap_or_else(|| any_port(&config.address));
    config.listen = vec![multiaddr(&bind.ip().to_string(), bind.port())];
    config.slurm_grace_ms = settings.slurm_grace_ms;
    config.grace = Duration::from_millis(settings.grace_ms);
    config.identity = Some(identity);
    config.discover = settings.discover;
    config.task_users = Some(task_users);
    config.login_port = settings.node_users;
    config.hooks = settings.hooks.clone();
    config.shares = machine;
    config.cache_bytes = settings.cache_mib.map(|mib| mib.saturating_mul(1 << 20));
    config.rates = Rates::of_mbit(settings.upload_mbit, settings.download_mbit);

    let grace = config.grace;
    let stop_within = config.longest_grace() + STOP_TIMEOUT;
    // Listen for signals first, or an early one would leave the worker's sockets and keeper behind.
    let mut signals = signals.map_or_else(Signals::listen, Ok)?;
    let worker = Worker::start(config).await?;
    println!("worker {} ({}) of cluster {} is up", facts.name, worker.peer(), facts.cluster_id);

    let how = signals.next().await;
    let stopped = async {
        match how {
            Stop::Interrupt => {
                println!("ending tasks ...");
                worker.shutdown(grace).await;
            }
            Stop::Terminate if is_machine_stopping() => {
                println!("the machine shuts down; ending tasks ...");
                worker.stop_with_machine().await;
            }
            Stop::Terminate => {
                println!("leaving tasks to the keeper ...");
                worker.detach().await;
            }
        }
    };

    tokio::time::timeout(stop_within, stopped)
        .await
        .with_context(|| format!("the worker did not stop within {} s", stop_within.as_secs()))?;
    println!("stopped");
    Ok(ExitCode::SUCCESS)
}

/// Joins the cluster, and saves the cluster's id and coordinators.
pub(crate) async fn join(
    settings: &WorkerSettings,
    folder: &Folder,
    identity: &Identity,
    token: &Token,
    known: Option<&SavedWorker>,
) -> anyhow::Result<SavedWorker> {
    ensure!(
        token.role == MemberRole::Worker,
        "the token is for a {}; make one with `lote token create --role worker`",
        token.role
    );
    if let Some(SavedWorker { cluster_id, authority: Some(authority), .. }) = known {
        cluster::check_token(folder.path(), cluster_id, authority, token)?;
    }

    let name = settings.name.clone().unwrap_or_else(cluster::machine_name);
    check_name(&name).map_err(anyhow::Error::msg)?;
    let newcomer = Newcomer {
        name: name.clone(),
        machine: lote_shared::machine::hash(),
        ..Newcomer::default()
    };
    let answer = discover::join(token, identity, &newcomer, settings.discover).await?;

    if let Some(known) = known.filter(|known| known.cluster_id != answer.cluster_id) {
        bail!(
            "{} belongs to cluster {}, the token to {}; choose another --data-dir",
            folder.path().display(),
            known.cluster_id,
            answer.cluster_id
        );
    }

    let facts = SavedWorker {
        name,
        cluster_id: answer.cluster_id,
        coordinators: answer.members,
        token: token.id.to_string(),
        earlier_tokens: known.map(SavedWorker::tokens).unwrap_or_default(),
        authority: Some(token.authority),
    };
    facts.write(folder)?;
    Ok(facts)
}

fn coordinator(member: &Member) -> anyhow::Result<(PeerId, Vec<Multiaddr>)> {
    let peer = member.peer.parse().with_context(|| format!("`{}` is no peer id", member.peer))?;
    Ok((peer, member.addresses.iter().filter_map(|address| address.parse().ok()).collect()))
}

/// The address at which peers fetch content. A host with a loopback address listens only on
/// loopback.
fn any_port(address: &AnnouncedAddress) -> SocketAddr {
    let is_near = address.fault().is_none()
        && address.get().parse().is_ok_and(|address: IpAddr| address.is_loopback());
    let ip = if is_near { Ipv4Addr::LOCALHOST } else { Ipv4Addr::UNSPECIFIED };
    SocketAddr::from((ip, 0))
}

/// The machine's whole capacity, unless the settings name other amounts.
fn capacity(settings: &WorkerSettings, folder: &Path) -> anyhow::Result<HostCapacity> {
    let cores = std::thread::available_parallelism()
        .map_or(1, |cores| u32::try_from(cores.get()).unwrap_or(1));
    let disk =
        rustix::fs::statvfs(folder).with_context(|| format!("looking at {}", folder.display()))?;

    let mut capacity = HostCapacity {
        cores: settings.cores.unwrap_or(cores),
        memory_mib: settings.memory_mib.unwrap_or_else(memory_mib),
        disk_mib: disk.f_bavail.saturating_mul(disk.f_frsize) / (1024 * 1024),
        labels: Vec::new(),
    };

    for label in &settings.labels {
        capacity.say(label).map_err(|why| anyhow!("--label {why}"))?;
    }
    Ok(capacity)
}
