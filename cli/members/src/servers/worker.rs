//! `lote worker`: one host of a cluster.
//!
//! The first start needs a join token; the worker then saves its identity and its cluster in the
//! data folder. SIGTERM ends this process and leaves the tasks to the keeper, so that the next
//! worker process adopts them, as in an upgrade. Ctrl-C also ends the tasks, and so does SIGTERM
//! while systemd shuts the machine down. A worker with `--temporary` lives differently; see
//! [`crate::servers::temporary_worker`].

use crate::embedded::locked_data_dir::LockedDataDir;
use crate::membership::discover;
use crate::membership::leave_cluster;
use crate::membership::saved_membership;
use crate::membership::saved_membership::SavedWorker;
use crate::servers::member_settings::{WorkerArguments, WorkerSettings};
use crate::servers::stop_signals::{StopSignal, StopSignals};
use crate::servers::temporary_worker;
use anyhow::{Context, anyhow, bail, ensure};
use lote_client::identity::secret_arguments;
use lote_terminal::{note, outln};

use lote_api::access::credentials::join_token::JoinToken;
use lote_coordinator::membership::join::client::JoiningMember;
use lote_coordinator::membership::join::message::{ListedMember, check_name};
use lote_keeper::isolation::systemd_scope::is_machine_stopping;
use lote_shared::network::{PeerId, PeerIdentity, multiaddr};
use lote_types::model::{HostCapacity, MemberRole};
use lote_worker::attempt::container::ReservedPorts;
use lote_worker::machine::address::AnnouncedAddress;
use lote_worker::machine::{MachineResources, VisibleGpuLists, memory_mib};
use lote_worker::session::coordinators;
use lote_worker::transfer::swarm::Rates;
use lote_worker::users::TaskUsers;
use lote_worker::{Coordinator, Worker, WorkerConfig};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

/// How long commands that have succeeded get to store their results after Ctrl-C.
const UPLOAD_TIME: Duration = Duration::from_secs(600);
/// How long a stop takes, beyond the tasks' grace period, before the worker explains that.
const SILENT_TIME: Duration = Duration::from_secs(5);
/// How long a worker may take to stop, beyond its tasks' grace period and their uploads.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// The network gets one thread for this many cores.
const CORES_PER_THREAD: usize = 8;

pub fn main(mut arguments: WorkerArguments) -> anyhow::Result<ExitCode> {
    arguments.join = secret_arguments::take_token(arguments.join)?;
    crate::servers::misspelt_settings::warn();

    // Leave the cores to the tasks. One thread handles several Gbit/s, and extra threads mostly
    // wake each other.
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = cores.div_ceil(CORES_PER_THREAD);

    let temporary = std::mem::take(&mut arguments.temporary);
    if temporary.temporary.is_some() {
        return crate::block_on_threads(threads, temporary_worker::run(arguments, temporary))?;
    }
    crate::block_on_threads(threads, run(arguments, None))?
}

/// What a worker needs of its machine. It is prepared before the join, because a worker that fails
/// afterwards would remain a member.
pub(crate) struct MachineSetup {
    task_users: TaskUsers,
    resources: MachineResources,
    capacity: HostCapacity,
    pub identity: PeerIdentity,
}

impl MachineSetup {
    pub fn prepare(
        settings: &WorkerSettings,
        folder: &LockedDataDir,
    ) -> anyhow::Result<MachineSetup> {
        let task_users =
            TaskUsers::choose(settings.tasks.users, folder.path()).map_err(anyhow::Error::msg)?;
        settings.tasks.account_groups.check(task_users).map_err(anyhow::Error::msg)?;
        if let Some(warning) =
            ReservedPorts::denied_if(settings.no_reserved_ports).warning(task_users)
        {
            note!("warning: {warning}");
        }

        let gpu_lists = VisibleGpuLists::from_environment();
        let resources = MachineResources::with_listed_gpus(settings.gpus, gpu_lists)
            .map_err(anyhow::Error::msg)?;
        let capacity = host_capacity(settings, folder.path())?;
        let resources = resources.offering(capacity.cores, capacity.memory_mib);

        let identity = PeerIdentity::load_or_create(&folder.path().join("identity"))?;
        Ok(MachineSetup { task_users, resources, capacity, identity })
    }
}

/// Runs the worker until a signal stops it. `signals` is the process's existing listener, if any.
pub(crate) async fn run(
    arguments: WorkerArguments,
    signals: Option<StopSignals>,
) -> anyhow::Result<ExitCode> {
    let settings = arguments.resolve()?;
    let token = settings.join.as_deref().map(JoinToken::parse).transpose()?;
    let folder = LockedDataDir::open(&settings.data_dir)?;
    let machine = MachineSetup::prepare(&settings, &folder)?;

    let previous = saved_membership::read_membership::<SavedWorker>(folder.path())?;
    let saved = match (previous, token) {
        (Some(saved), None) => saved,
        (Some(saved), Some(token)) if saved.tokens().contains(&token.id.to_string()) => saved,
        (previous, Some(token)) => {
            let previous = previous.as_ref();
            let joined =
                request_join(&settings, &folder, &machine.identity, &token, previous).await?;
            save_join(&settings, &folder, &joined, previous).await?;
            joined
        }
        (None, None) => bail!(
            "{} does not belong to a cluster; join one with --join TOKEN (run `lote token create` \
             on a coordinator to get a token)",
            folder.path().display()
        ),
    };

    let config = worker_config(&settings, &folder, &saved, machine).await?;
    let grace = config.grace;
    let stop_timeout = config.longest_grace() + UPLOAD_TIME + STOP_TIMEOUT;
    // Listen for signals first, or an early one would leave the worker's sockets and keeper behind.
    let mut signals = signals.map_or_else(StopSignals::listen, Ok)?;
    let worker = Worker::start(config).await?;
    outln!("{}", started_line(&saved, &worker));

    let signal = signals.next().await;
    let stop = async {
        match signal {
            StopSignal::Interrupt => {
                outln!("stopping tasks ...");
                worker.shutdown(grace, wait_for_uploads(grace, &mut signals)).await;
            }
            StopSignal::Terminate if is_machine_stopping() => {
                outln!("the machine is shutting down; stopping tasks ...");
                worker.stop_with_machine().await;
            }
            StopSignal::Terminate => {
                outln!("stopping the worker; its tasks keep running ...");
                worker.detach().await;
            }
        }
    };

    tokio::time::timeout(stop_timeout, stop)
        .await
        .with_context(|| format!("the worker did not stop within {} s", stop_timeout.as_secs()))?;
    outln!("stopped");
    Ok(ExitCode::SUCCESS)
}

/// Returns when a stopping worker has to give up its uploads.
async fn wait_for_uploads(grace: Duration, signals: &mut StopSignals) {
    let waiting = async {
        tokio::time::sleep(grace + SILENT_TIME).await;
        outln!("waiting for finished tasks to store their results; Ctrl-C ends the wait");
        tokio::time::sleep(UPLOAD_TIME - SILENT_TIME).await;
    };
    tokio::select! {
        () = waiting => {}
        _ = signals.next() => {}
    }
}

/// The configuration of a worker that has joined.
pub(crate) async fn worker_config(
    settings: &WorkerSettings,
    folder: &LockedDataDir,
    saved: &SavedWorker,
    machine: MachineSetup,
) -> anyhow::Result<WorkerConfig> {
    let coordinators = coordinators::to_serve(folder.path(), parse_coordinators(saved)?);
    let mut config = WorkerConfig::new(
        folder.path().to_owned(),
        settings.name.clone().unwrap_or_else(|| saved.name.clone()),
        coordinators,
        machine.capacity,
        crate::embedded::up::keeper_command()?,
    );
    config.address = crate::membership::worker_address::find(settings, &config.coordinators).await;
    let bind = settings.p2p_bind.unwrap_or_else(|| default_p2p_bind(&config.address));
    config.listen = vec![multiaddr(&bind.ip().to_string(), bind.port())];
    config.identity = Some(machine.identity);
    config.machine = machine_id(settings);
    config.discover = settings.discovery.is_on();
    config.coordinator_names = saved.coordinators.iter().filter_map(peer_and_name).collect();
    config.external_faults = crate::servers::service::settings_watch::start(folder.path());
    settings.tasks.configure(&mut config, machine.task_users);
    config.no_reserved_ports = settings.no_reserved_ports;
    config.node_images = settings.node_images.clone();
    config.hooks = settings.hooks.clone();
    config.shares = machine.resources;
    config.cache_bytes = settings.cache_mib.map(|mib| mib.saturating_mul(1 << 20));
    config.rates = Rates::of_mbit(settings.upload_mbit, settings.download_mbit);
    Ok(config)
}

/// The line by which a worker says that it has started.
pub(crate) fn started_line(saved: &SavedWorker, worker: &Worker) -> String {
    format!("worker {} ({}) of cluster {} is up", saved.name, worker.peer(), saved.cluster_id)
}

fn machine_id(settings: &WorkerSettings) -> String {
    settings.machine_id.clone().unwrap_or_else(lote_shared::machine_id::hash)
}

/// Asks the cluster to admit this worker. Changes nothing in the data folder.
pub(crate) async fn request_join(
    settings: &WorkerSettings,
    folder: &LockedDataDir,
    identity: &PeerIdentity,
    token: &JoinToken,
    previous: Option<&SavedWorker>,
) -> anyhow::Result<SavedWorker> {
    ensure!(
        token.role == MemberRole::Worker,
        "the token is for a {}; create a worker's token with `lote token create --role worker`",
        token.role
    );
    if let Some(SavedWorker { cluster_id, authority: Some(authority), .. }) = previous {
        saved_membership::check_token(folder.path(), cluster_id, authority, token)?;
    }

    let name = settings.name.clone().unwrap_or_else(saved_membership::machine_name);
    check_name(&name).map_err(anyhow::Error::msg)?;
    let joining_member = JoiningMember {
        name: name.clone(),
        machine: machine_id(settings),
        ..JoiningMember::default()
    };
    let response =
        discover::join(token, identity, &joining_member, settings.discovery.is_requested()).await?;

    if let Some(previous) = previous.filter(|previous| previous.cluster_id != response.cluster_id) {
        bail!(
            "{} belongs to cluster {}, but the token is for cluster {}; choose another --data-dir",
            folder.path().display(),
            previous.cluster_id,
            response.cluster_id
        );
    }

    Ok(SavedWorker {
        name,
        cluster_id: response.cluster_id,
        coordinators: response.members,
        token: token.id.to_string(),
        earlier_tokens: previous.map(SavedWorker::tokens).unwrap_or_default(),
        authority: Some(token.authority),
    })
}

/// Makes the data folder serve the cluster that has admitted it, and no other.
pub(crate) async fn save_join(
    settings: &WorkerSettings,
    folder: &LockedDataDir,
    joined: &SavedWorker,
    previous: Option<&SavedWorker>,
) -> anyhow::Result<()> {
    let coordinators = parse_coordinators(joined)?;
    let previously_joined = previous.map(parse_coordinators).transpose()?.unwrap_or_default();
    let grace = Duration::from_millis(settings.tasks.grace_ms);

    leave_cluster::leave_for(&coordinators, folder.path(), previously_joined, grace).await?;
    joined.write(folder)
}

fn parse_coordinators(saved: &SavedWorker) -> anyhow::Result<Vec<Coordinator>> {
    saved.coordinators.iter().map(parse_coordinator).collect()
}

fn parse_coordinator(member: &ListedMember) -> anyhow::Result<Coordinator> {
    let peer =
        member.peer.parse().with_context(|| format!("`{}` is not a valid peer id", member.peer))?;
    Ok((peer, member.addresses.iter().filter_map(|address| address.parse().ok()).collect()))
}

fn peer_and_name(member: &ListedMember) -> Option<(PeerId, String)> {
    Some((member.peer.parse().ok()?, member.name.clone()))
}

/// The address at which peers fetch content. A host with a loopback address listens only on
/// loopback.
fn default_p2p_bind(address: &AnnouncedAddress) -> SocketAddr {
    let is_loopback = address.fault().is_none()
        && address.get().parse().is_ok_and(|address: IpAddr| address.is_loopback());
    let ip = if is_loopback { Ipv4Addr::LOCALHOST } else { Ipv4Addr::UNSPECIFIED };
    SocketAddr::from((ip, 0))
}

/// The machine's whole capacity, unless the settings name other amounts.
fn host_capacity(settings: &WorkerSettings, data_dir: &Path) -> anyhow::Result<HostCapacity> {
    let cores = std::thread::available_parallelism()
        .map_or(1, |cores| u32::try_from(cores.get()).unwrap_or(1));
    #[expect(clippy::disallowed_methods, reason = "no actor has started yet")]
    let disk = rustix::fs::statvfs(data_dir).with_context(|| {
        format!("could not determine the free disk space in {}", data_dir.display())
    })?;

    let mut capacity = HostCapacity {
        cores: settings.cores.unwrap_or(cores),
        memory_mib: settings.memory_mib.unwrap_or_else(memory_mib),
        disk_mib: disk.f_bavail.saturating_mul(disk.f_frsize) / (1024 * 1024),
        labels: Vec::new(),
    };

    for label in &settings.labels {
        capacity.add_operator_label(label).map_err(|reason| anyhow!("--label {reason}"))?;
    }
    Ok(capacity)
}
