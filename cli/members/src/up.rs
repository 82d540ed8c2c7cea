//! `lote up`: one coordinator and some workers in this process, over real sockets. Without
//! `--allow-join` all are on loopback.

use crate::allow_join::{self, Opening};
use crate::announce::announce;
use crate::folder::Folder;
use crate::settings::{UpArguments, UpSettings};
use crate::up_process::UpProcess;
use crate::{detach, https};
use anyhow::{Context, bail, ensure};
use lote_client::data_dir::{self, Account, CA_FILE, NEAREST};
use lote_client::env_file::Endpoints;
use lote_client::personal::{self, PersonalQueue};
use lote_client::private_file::write_private;
use lote_coordinator::join::{Front, base_url};
use lote_coordinator::service::{Coordinator, CoordinatorConfig};
use lote_core::state::Admission;
use lote_shared::network::{Identity, multiaddr};
use lote_types::model::{HostCapacity, MemberRole};
use lote_worker::machine::Machine;
use lote_worker::machine::address::AnnouncedAddress;
use lote_worker::users::TaskUsers;
use lote_worker::users::rights::let_through;
use lote_worker::{Worker, WorkerConfig};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{IsTerminal, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

/// Timeout for stopping the cluster. A slower stop counts as a failure.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for the workers to connect.
const CONNECT_WITHIN: Duration = Duration::from_secs(5);
/// Poll interval while waiting for the workers to connect.
const LOOK_EVERY: Duration = Duration::from_millis(5);

pub fn main(arguments: UpArguments) -> anyhow::Result<ExitCode> {
    if !arguments.command.is_empty() {
        return crate::fresh::main(arguments);
    }

    let is_in_background = arguments.background;
    if arguments.detach && !is_in_background {
        return detach::main(&arguments);
    }

    let settings = if is_in_background {
        detach::enter_background(arguments)?
    } else {
        arguments.resolve()?
    };
    detach::check_second_cluster(&settings)?;
    if settings.join.is_some() && personal::exports_all(&settings.data_dir)? {
        personal::warn_of_variables("--allow-join", "the machines that join");
    }

    crate::block_on(async move {
        let mut cluster = Cluster::start(&settings).await?;
        // Listen for signals before announcing the start, because a script may send a signal at
        // once.
        let mut signals = crate::stop::Signals::listen()?;
        // Outlive a closed terminal. The signal is caught and not ignored, because child processes
        // would inherit that.
        let _hangups = signal(SignalKind::hangup())?;
        if let Err(error) = UpProcess::record(&cluster.folder) {
            eprintln!("lote: warning: `lote down` will not find this cluster: {error:#}");
        }

        // Announce the cluster even if its workers cannot connect, because the operator needs
        // `lote.env` to find the cause.
        let _ = tokio::time::timeout(CONNECT_WITHIN, cluster.workers_connected()).await;
        cluster.announce().await?;

        let allows_join = settings.join.is_some();
        if let Some(warning) =
            cluster.coordinator.engine().read(|state| allow_join::warning(state, allows_join))
        {
            eprintln!("lote: {warning}");
        }

        if is_in_background {
            say("ready");
        } else {
            cluster.print_banner(allows_join).await;
        }

        let failure = loop {
            let known = cluster.account.key_bytes()?;
            let key = tokio::select! {
                _ = signals.next() => break None,
                reason = cluster.stopped() => break Some(anyhow::anyhow!("the coordinator stopped by itself: {reason}")),
                key = cluster.coordinator.other_key(&cluster.account.name, &known) => key,
            };

            cluster.account.set_key(&key);
            cluster.folder.keep_account(&cluster.account)?;
            cluster.announce().await?;
        };

        say("stopping ...");
        cluster.stop().await?;
        say("stopped");
        failure.map_or(Ok(ExitCode::SUCCESS), Err)
    })?
}

/// Prints a line that may have no reader any more, because the terminal is closed.
fn say(line: &str) {
    let _ = writeln!(std::io::stdout(), "{line}");
}

/// A running embedded cluster.
pub struct Cluster {
    pub folder: Folder,
    pub account: Account,
    pub batch_endpoint: String,
    /// The Blob endpoint, including the account's name.
    pub blob_endpoint: String,
    /// The CA certificate of the endpoints; `None` for plain HTTP.
    ca_file: Option<PathBuf>,
    pub env: BTreeMap<String, String>,
    /// The copy of `lote.env` that `--ready-file` asks for.
    ready_file: Option<PathBuf>,
    coordinator: Coordinator,
    workers: Vec<Worker>,
    grace: Duration,
}

impl Cluster {
    /// Starts the cluster. Clients cannot find it until [`Cluster::announce`].
    pub async fn start(settings: &UpSettings) -> anyhow::Result<Cluster> {
        let folder = Folder::open(&settings.data_dir)?;
        folder.remove_env()?;
        remove_ready(settings.ready_file.as_deref())?;
        let account = folder.account()?;
        ensure!(
            !data_dir::is_member(folder.path()),
            "{0} belongs to a cluster made by `lote init`; start it with `lote coordinator \
             --data-dir {0}`",
            folder.path().display()
        );

        // Delete half-unpacked packages first: they may have filled the disk, and the coordinator
        // cannot start on a full disk.
        lote_worker::node::reclaim::clear_unfinished(folder.path());

        // Tasks claim the machine's real cores, memory and GPUs, whatever capacity the workers
        // offer to pools.
        let mut machine = Machine::with_gpus(settings.gpus).map_err(anyhow::Error::msg)?;
        let is_personal = personal::is_personal(folder.path());
        if is_personal {
            ensure!(
                settings.workers == 1,
                "--workers: a personal queue has one worker; --cores sets its size"
            );
            machine = machine.offering(settings.cores, u64::MAX);
        }

        let mut admit = Vec::new();
        let mut homes = Vec::new();
        for number in 0..settings.workers {
            let home = worker_home(folder.path(), number);
            std::fs::create_dir_all(&home).with_context(|| format!("making {}", home.display()))?;
            let identity = Identity::load_or_create(&home.join("identity"))?;
            admit.push(admission(worker_name(folder.path(), number)?, &identity));
            homes.push((home, identity));
        }

        let task_users = whom(settings, &folder)?;
        let domain = settings.domain.as_deref().unwrap_or(https::DOMAIN);
        if settings.domain.is_some() {
            for kind in ["blob", "batch"] {
                leads_here(&format!("{}.{kind}.{domain}", account.name)).await?;
            }
        }

        let https = settings
            .tls
            .then(|| https::on_loopback(&folder, domain, &settings.certificate_names))
            .transpose()?;
        let ca_file = https.as_ref().map(|_| folder.path().join(CA_FILE));
        let front = Front {
            https,
            domain: Some(domain.to_owned()),
            names: settings.certificate_names.clone(),
            origins: settings.origins.clone(),
        };

        let loopback = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let opening = settings
            .join
            .as_ref()
            .map(|join| Opening::prepare(&folder, settings, join))
            .transpose()?;
        let p2p_bind =
            opening.as_ref().map_or(loopback(settings.p2p_port), |opening| opening.p2p_bind);

        let config = CoordinatorConfig {
            data_dir: folder.path().join("coordinator"),
            account_name: account.name.clone(),
            account_key: account.key_bytes()?,
            batch_bind: loopback(settings.batch_port),
            blob_bind: loopback(settings.blob_port),
            p2p_bind,
            discover: false,
            admit,
            front,
            joinable: opening.as_ref().map(|opening| opening.joinable.clone()),
            joined: None,
            lease_ms: settings.lease_ms,
            storage: settings.storage,
            faults: Default::default(),
        };
        let coordinator = Coordinator::start_with_console(lote_console::routes, config).await?;

        let mut cluster = Cluster {
            batch_endpoint: base_url(None, settings.tls, coordinator.batch_address()),
            blob_endpoint: blob_endpoint(settings, &account.name, coordinator.blob_address()),
            ca_file,
            env: BTreeMap::new(),
            ready_file: settings.ready_file.clone(),
            coordinator,
            workers: Vec::new(),
            grace: Duration::from_millis(settings.grace_ms),
            folder,
            account,
        };

        for (number, (home, identity)) in homes.into_iter().enumerate() {
            let share = |cores: u32| {
                cores / settings.workers + u32::from((number as u32) < cores % settings.workers)
            };
            let mut offered = capacity(share(settings.cores));
            if is_personal {
                offered.memory_mib = machine.has().memory_mib;
            }
            let real = share(machine.has().cores).clamp(1, offered.cores);

            let coordinator = (cluster.coordinator.peer(), cluster.coordinator.p2p_addresses());
            let mut config = WorkerConfig::new(
                home,
                worker_name(cluster.folder.path(), number as u32)?,
                vec![coordinator],
                offered.having(real),
                keeper_command()?,
            );

            config.identity = Some(identity);
            config.grace = cluster.grace;
            config.slurm_grace_ms = settings.slurm_grace_ms;
            config.shares = machine.clone();
            config.task_users = Some(task_users);
            config.serves_root = true;
            config.step_ports = settings.step_ports;
            config.login_port = settings.node_users;
            config.kept_logs = settings.kept_logs.clone();
            config.listen = vec![multiaddr(&p2p_bind.ip().to_string(), 0)];
            if let Some(opening) = &opening {
                config.address = AnnouncedAddress::fixed(opening.host.clone());
            }

            cluster.workers.push(Worker::start(config).await?);
        }

        if opening.is_some() && rustix::process::geteuid().is_root() {
            cluster
                .workers
                .iter()
                .map(Worker::peer)
                .try_for_each(allow_join::stop_vouching_for_root)?;
            eprintln!("lote: {}", allow_join::root_notice(task_users));
        }
        Ok(cluster)
    }

    /// Waits until the coordinator has a session with each worker, so that a script's first request
    /// finds them.
    async fn workers_connected(&self) {
        for worker in &self.workers {
            while !self.coordinator.has_session(worker.peer()).await {
                tokio::time::sleep(LOOK_EVERY).await;
            }
        }
    }

    /// Publishes the cluster's endpoints and key for clients.
    pub async fn announce(&mut self) -> anyhow::Result<()> {
        let endpoints = Endpoints {
            batch: self.batch_endpoint.clone(),
            blob: self.blob_endpoint.clone(),
            ca_file: self.ca_file.clone(),
            others: Vec::new(),
        };
        self.env = announce(&self.folder, &self.account, &endpoints, true).await?;
        if let Some(path) = &self.ready_file {
            let path = std::path::absolute(path)
                .with_context(|| format!("--ready-file {}", path.display()))?;
            write_private(&path, &std::fs::read(self.folder.env_path())?)?;
        }
        Ok(())
    }

    async fn print_banner(&self, allows_join: bool) {
        let quoted = |path: &Path| shell_words::quote(&path.display().to_string()).into_owned();
        let found = std::env::var_os("LOTE_DATA_DIR").map_or_else(|| NEAREST.into(), PathBuf::from);
        let option = if found.canonicalize().is_ok_and(|found| found == self.folder.path()) {
            String::new()
        } else {
            format!(" --data-dir {}", quoted(self.folder.path()))
        };

        println!("lote is up. Run a command with:  lote run{option} -- hostname");
        println!("  batch     {}", self.batch_endpoint);
        println!("  blob      {}", self.blob_endpoint);
        println!("  account   {}", self.account.name);
        println!("  console   {}", self.console().await);
        println!("  settings  {}", self.folder.env_path().display());
        println!(
            "Point a client at it with:  set -a; . {}; set +a",
            quoted(&self.folder.env_path())
        );

        if allows_join {
            allow_join::print_invitation(&self.env).await;
        }
        println!("Stop it with Ctrl-C.");
    }

    /// Tells the user how to open the console. Redirected output gets no sign-in link, because
    /// others may read logs.
    async fn console(&self) -> String {
        if std::io::stdout().is_terminal()
            && let Some(path) = self.coordinator.console_link(&self.account.name).await
        {
            let link = format!("{}{path}", self.batch_endpoint);
            return format!("{link}  (good once, for ten minutes; `lote console` makes another)");
        }

        let folder = self.folder.path().display().to_string();
        format!("lote console --data-dir {}", shell_words::quote(&folder))
    }

    /// Waits until the coordinator stops unexpectedly, and returns the reason.
    pub async fn stopped(&self) -> String {
        self.coordinator.stopped().await
    }

    /// Stops the tasks with a grace period, then the rest of the cluster.
    pub async fn stop(self) -> anyhow::Result<()> {
        let told = self.folder.remove_env().and(remove_ready(self.ready_file.as_deref()));
        let stop = async {
            let workers = self.workers.into_iter().map(|worker| worker.shutdown(self.grace));
            futures::future::join_all(workers).await;
            self.coordinator.shutdown().await;
        };

        tokio::time::timeout(STOP_TIMEOUT, stop).await.with_context(|| {
            format!("the cluster did not stop within {} s", STOP_TIMEOUT.as_secs())
        })?;
        told
    }
}

/// The Blob endpoint. With a domain, the account is part of the host name, as some clients require.
fn blob_endpoint(settings: &UpSettings, account: &str, bound: SocketAddr) -> String {
    match &settings.domain {
        Some(domain) => {
            let scheme = if settings.tls { "https" } else { "http" };
            format!("{scheme}://{account}.blob.{domain}:{}", bound.port())
        }
        None => format!("{}/{account}", base_url(None, settings.tls, bound)),
    }
}

/// Fails unless `name` resolves to this machine, because clients would not reach the cluster.
async fn leads_here(name: &str) -> anyhow::Result<()> {
    let found = tokio::net::lookup_host((name, 0)).await.into_iter().flatten();
    let found: Vec<IpAddr> = found.map(|address| address.ip()).collect();
    let elsewhere = found.iter().find(|address| !address.is_loopback());
    let is = match elsewhere {
        Some(address) => format!("is {address}"),
        None => "has no address".to_owned(),
    };

    ensure!(
        !found.is_empty() && elsewhere.is_none(),
        "--domain: {name} {is}; it has to be this machine, as by the line `127.0.0.1 {name}` in \
         /etc/hosts"
    );
    Ok(())
}

/// The folder of an embedded worker.
pub fn worker_home(data_dir: &Path, number: u32) -> PathBuf {
    data_dir.join("workers").join(number.to_string())
}

pub(super) fn worker_name(data_dir: &Path, number: u32) -> anyhow::Result<String> {
    Ok(PersonalQueue::read(data_dir)?
        .map_or_else(|| format!("worker-{number}"), |queue| queue.machine))
}

pub(super) fn admission(name: String, identity: &Identity) -> Admission {
    Admission {
        peer: identity.peer().to_string(),
        role: MemberRole::Worker,
        name,
        addresses: Vec::new(),
        machine: lote_shared::machine::hash(),
        endpoints: None,
        replaces: None,
    }
}

/// Chooses the users that tasks run as. A single-machine cluster must work in any folder, so this
/// function only warns if tasks must run as root.
fn whom(settings: &UpSettings, folder: &Folder) -> anyhow::Result<TaskUsers> {
    // Other users cannot enter the folder of a personal queue.
    if personal::is_personal(folder.path()) && settings.task_users.is_none() {
        ensure!(
            settings.join.is_none() || !rustix::process::geteuid().is_root(),
            "--allow-join: the tasks of root's personal queue run as root; if they may, add \
             --task-users worker"
        );
        return Ok(TaskUsers::Worker);
    }

    let workers = folder.path().join("workers");
    if rustix::process::geteuid().is_root() && settings.task_users != Some(TaskUsers::Worker) {
        // Separate task users must be able to enter their nodes' folders, whatever the umask was
        // when these folders were created.
        for made in [folder.path(), &workers] {
            let_through(made).with_context(|| format!("opening {}", made.display()))?;
        }
    }

    match TaskUsers::choose(settings.task_users, &workers) {
        Err(why) if settings.task_users.is_none() && settings.join.is_some() => bail!(
            "--allow-join: tasks would run as root, since {why}; if they may be root, add \
             --task-users worker"
        ),
        Err(why) if settings.task_users.is_none() => {
            eprintln!("lote: tasks run as root, since {why}");
            Ok(TaskUsers::Worker)
        }
        chosen => chosen.map_err(anyhow::Error::msg),
    }
}

/// Removes the ready file, whose presence means that the cluster answers.
fn remove_ready(file: Option<&Path>) -> anyhow::Result<()> {
    let Some(file) = file else { return Ok(()) };
    match std::fs::remove_file(file) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("removing the --ready-file {}", file.display()))
        }
        _ => Ok(()),
    }
}

/// The capacity that an embedded worker offers to pools. It may exceed the machine's real capacity,
/// because programs request cloud VM sizes.
fn capacity(cores: u32) -> HostCapacity {
    const MEMORY_MIB_PER_CORE: u64 = 4 * 1024;
    HostCapacity {
        cores,
        memory_mib: u64::from(cores) * MEMORY_MIB_PER_CORE,
        disk_mib: u64::from(cores) * 10 * 1024,
        labels: Vec::new(),
    }
}

/// The command that starts the keeper, which is this same binary.
pub fn keeper_command() -> anyhow::Result<Vec<OsString>> {
    let program = std::env::current_exe().context("finding this program to start keepers with")?;
    Ok(vec![program.into(), "keeper".into()])
}
