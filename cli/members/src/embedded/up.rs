//! `lote up`: one coordinator and some workers in this process, over real sockets. Without
//! `--allow-join` all are on loopback.

mod embedded_worker_shares;

use self::embedded_worker_shares::{SharedMachine, WorkerTemplate};
use crate::embedded::allow_join;
use crate::embedded::allow_join::JoinEndpoints;
use crate::embedded::locked_data_dir::LockedDataDir;
use crate::embedded::remembered_options::RememberedOptions;
use crate::embedded::up_process::UpProcess;
use crate::embedded::up_settings::{UpArguments, UpSettings};
use crate::embedded::write_env_file::write_when_ready;
use crate::embedded::{detach, https};
use crate::membership::discovery_switch;
use crate::remote;
use anyhow::{Context, ensure};
use lote_client::identity::env_file::ClientEndpoints;
use lote_client::identity::private_file::write_private;
use lote_client::local_cluster::data_dir;
use lote_client::local_cluster::data_dir::{CA_FILE, DEFAULT_DATA_DIR, EmbeddedAccount};
use lote_client::local_cluster::personal_queue;
use lote_client::local_cluster::personal_queue::PersonalQueue;
use lote_coordinator::membership::join::{PublicEndpoints, base_url};
use lote_coordinator::service::{Coordinator, CoordinatorConfig};
use lote_core::state::AdmissionRequest;
use lote_shared::network::PeerIdentity;
use lote_terminal::{Output, note, outln};
use lote_types::model::MemberRole;
use lote_worker::Worker;
use lote_worker::users::TaskUsers;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

/// Timeout for stopping the cluster. A slower stop counts as a failure.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// How much of that time commands that have succeeded get to store their results.
const UPLOAD_TIME: Duration = Duration::from_secs(30);
/// How long to wait for the workers to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Poll interval while waiting for the workers to connect.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub fn main(arguments: UpArguments) -> anyhow::Result<ExitCode> {
    if !arguments.command.is_empty() {
        return crate::embedded::up_with_command::main(arguments);
    }

    let is_in_background = arguments.background;
    if arguments.detach && !is_in_background {
        return detach::main(&arguments);
    }

    let typed_options = RememberedOptions::typed(&arguments);
    let settings = if is_in_background {
        detach::enter_background(arguments)?
    } else {
        arguments.resolve()?
    };
    detach::check_second_cluster(&settings)?;
    if settings.join.is_some() && personal_queue::exports_all(&settings.data_dir)? {
        personal_queue::warn_about_exported_variables("--allow-join", "the machines that join");
    }

    crate::block_on(async move {
        let mut cluster = EmbeddedCluster::start(&settings).await?;
        // Listen for signals before announcing the start, because a script may send a signal at
        // once.
        let mut signals = crate::servers::stop_signals::StopSignals::listen()?;
        // Outlive a closed terminal. The signal is caught and not ignored, because child processes
        // would inherit that.
        let _hangups = signal(SignalKind::hangup())?;
        if let Err(error) = UpProcess::record(&cluster.folder) {
            note!("warning: `lote down` will not be able to find this cluster: {error:#}");
        }
        if let Err(error) = RememberedOptions::update(&cluster.folder, typed_options, &settings) {
            note!(
                "warning: the queue is running, but its options could not be saved for its next \
                 start: {error:#}"
            );
        }
        if let Err(error) = personal_queue::record_machine(cluster.folder.path()) {
            note!(
                "warning: the queue is running, but could not record which machine it runs on: \
                 {error:#}"
            );
        }

        // Announce the cluster even if its workers cannot connect, because the operator needs
        // `lote.env` to find the cause.
        let _ = tokio::time::timeout(CONNECT_TIMEOUT, cluster.wait_for_workers()).await;
        cluster.announce().await?;
        remote::resume_all(cluster.folder.path());

        let allows_join = settings.join.is_some();
        if let Some(warning) =
            cluster.coordinator.engine().read(|state| allow_join::warning(state, allows_join))
        {
            note!("{warning}");
        }

        if is_in_background {
            outln!("ready");
        } else {
            cluster.print_banner(allows_join).await;
            lote_client::local_cluster::hidden_queue::point_out();
        }

        let failure = loop {
            let current_key = cluster.account.key_bytes()?;
            let key = tokio::select! {
                _ = signals.next() => break None,
                reason = cluster.stopped() => {
                    break Some(anyhow::anyhow!("the coordinator stopped unexpectedly: {reason}"));
                }
                key = cluster.coordinator.other_key(&cluster.account.name, &current_key) => key,
            };

            cluster.account.set_key(&key);
            cluster.folder.save_account(&cluster.account)?;
            cluster.announce().await?;
        };

        outln!("stopping ...");
        if let Err(error) = cluster.stop().await {
            return Err(failure.unwrap_or(error));
        }
        outln!("stopped");
        failure.map_or(Ok(ExitCode::SUCCESS), Err)
    })?
}

/// A running embedded cluster.
pub struct EmbeddedCluster {
    pub folder: LockedDataDir,
    pub account: EmbeddedAccount,
    pub batch_endpoint: String,
    /// The Blob endpoint, including the account's name.
    pub blob_endpoint: String,
    /// The CA certificate of the endpoints; `None` for plain HTTP.
    ca_file: Option<PathBuf>,
    /// The fingerprint of the cluster's certificate authority.
    authority: Option<[u8; 32]>,
    pub env: BTreeMap<String, String>,
    /// The copy of `lote.env` that `--ready-file` asks for.
    ready_file: Option<PathBuf>,
    coordinator: Coordinator,
    workers: Vec<Worker>,
    grace: Duration,
}

impl EmbeddedCluster {
    /// Starts the cluster. Clients cannot find it until [`EmbeddedCluster::announce`].
    pub async fn start(settings: &UpSettings) -> anyhow::Result<EmbeddedCluster> {
        let folder = LockedDataDir::open(&settings.data_dir)?;
        folder.remove_env()?;
        remove_ready_file(settings.ready_file.as_deref())?;
        let account = folder.account()?;
        check_not_a_member(&folder)?;

        // Delete half-unpacked packages first: they may have filled the disk, and the coordinator
        // cannot start on a full disk.
        lote_worker::node::free_disk_space::clear_unfinished(folder.path());

        let machine = SharedMachine::detect(settings, &folder)?;
        let workers = embedded_worker_shares::prepare(settings, &folder)?;
        let task_users = embedded_worker_shares::choose_task_users(settings, &folder)?;
        settings.tasks.account_groups.check(task_users).map_err(anyhow::Error::msg)?;
        ensure!(
            settings.tasks_per_gpu == 1 || task_users == TaskUsers::Worker,
            "--tasks-per-gpu needs --task-users worker, because tasks on the same GPU can disturb \
             each other"
        );

        let front = prepare_public_endpoints(settings, &folder, &account).await?;
        let ca_file = settings.tls.then(|| folder.path().join(CA_FILE));
        let authority = front.fingerprint();
        let join_endpoints = match &settings.join {
            Some(join) => Some(JoinEndpoints::prepare(&folder, settings, join)?),
            None => None,
        };
        let p2p_bind = match &join_endpoints {
            Some(join_endpoints) => join_endpoints.p2p_bind,
            None => loopback(settings.p2p_port),
        };
        let discover = settings
            .join
            .as_ref()
            .is_some_and(|join| discovery_switch::for_coordinator(&folder, join.discovery));

        let config = CoordinatorConfig {
            data_dir: folder.path().join("coordinator"),
            account_name: account.name.clone(),
            account_key: account.key_bytes()?,
            batch_bind: loopback(settings.batch_port),
            blob_bind: loopback(settings.blob_port),
            p2p_bind,
            discover,
            admit: workers.iter().map(|worker| worker.admission.clone()).collect(),
            front,
            joinable: join_endpoints.as_ref().map(|join_endpoints| join_endpoints.joinable.clone()),
            joined: None,
            is_personal_queue: personal_queue::is_personal(folder.path()),
            lease_ms: settings.lease_ms,
            storage: settings.storage,
            faults: Default::default(),
        };
        let coordinator = Coordinator::start_with_console(lote_console::routes, config).await?;

        let mut cluster = EmbeddedCluster {
            batch_endpoint: base_url(None, settings.tls, coordinator.batch_address()),
            blob_endpoint: blob_endpoint(settings, &account.name, coordinator.blob_address()),
            ca_file,
            authority,
            env: BTreeMap::new(),
            ready_file: settings.ready_file.clone(),
            coordinator,
            workers: Vec::new(),
            grace: Duration::from_millis(settings.tasks.grace_ms),
            folder,
            account,
        };

        let host = join_endpoints.map(|join_endpoints| join_endpoints.host);
        let template = WorkerTemplate { settings, machine, task_users, p2p_bind, host };
        for worker in workers {
            let config = template.config_for(worker, &cluster)?;
            cluster.workers.push(Worker::start(config).await?);
        }

        if settings.join.is_some() && rustix::process::geteuid().is_root() {
            for worker in &cluster.workers {
                allow_join::stop_vouching_for_root(worker.peer())?;
            }
            note!("{}", allow_join::root_notice(task_users));
        }
        Ok(cluster)
    }

    /// Waits until the coordinator has a session with each worker, so that a script's first request
    /// finds them.
    async fn wait_for_workers(&self) {
        for worker in &self.workers {
            while !self.coordinator.has_session(worker.peer()).await {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Publishes the cluster's endpoints and key for clients.
    pub async fn announce(&mut self) -> anyhow::Result<()> {
        let endpoints = ClientEndpoints {
            batch: self.batch_endpoint.clone(),
            blob: self.blob_endpoint.clone(),
            ca_file: self.ca_file.clone(),
            authority: self.authority,
            others: Vec::new(),
        };
        self.env = write_when_ready(&self.folder, &self.account, &endpoints, true).await?;
        if let Some(path) = &self.ready_file {
            let path = std::path::absolute(path)
                .with_context(|| format!("--ready-file {}", path.display()))?;
            write_private(&path, &std::fs::read(self.folder.env_path())?)?;
        }
        Ok(())
    }

    async fn print_banner(&self, allows_join: bool) {
        let quoted = |path: &Path| shell_words::quote(&path.display().to_string()).into_owned();
        let default_dir = std::env::var_os("LOTE_DATA_DIR")
            .map_or_else(|| DEFAULT_DATA_DIR.into(), PathBuf::from);
        let option = if default_dir
            .canonicalize()
            .is_ok_and(|default_dir| default_dir == self.folder.path())
        {
            String::new()
        } else {
            format!(" --data-dir {}", quoted(self.folder.path()))
        };

        outln!("lote is up. Run a command with:  lote run{option} -- hostname");
        outln!("  batch     {}", self.batch_endpoint);
        outln!("  blob      {}", self.blob_endpoint);
        outln!("  account   {}", self.account.name);
        outln!("  console   {}", self.console_hint().await);
        outln!("  settings  {}", self.folder.env_path().display());
        outln!("Point a client at it with:  set -a; . {}; set +a", quoted(&self.folder.env_path()));

        if allows_join {
            allow_join::print_invitation(&self.env).await;
        }
        outln!("Stop it with Ctrl-C.");
    }

    /// Tells the user how to open the console. Redirected output gets no sign-in link, because
    /// others may read logs.
    async fn console_hint(&self) -> String {
        if Output::Stdout.is_terminal()
            && let Some(path) = self.coordinator.console_link(&self.account.name).await
        {
            let link = format!("{}{path}", self.batch_endpoint);
            return format!(
                "{link}  (works once, within ten minutes; `lote console` prints a new link)"
            );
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
        let removal = self.folder.remove_env().and(remove_ready_file(self.ready_file.as_deref()));
        let stop = async {
            let stop =
                |worker: Worker| worker.shutdown(self.grace, tokio::time::sleep(UPLOAD_TIME));
            let workers = self.workers.into_iter().map(stop);
            futures::future::join_all(workers).await;
            self.coordinator.shutdown().await;
        };

        tokio::time::timeout(STOP_TIMEOUT, stop).await.with_context(|| {
            format!("the cluster did not stop within {} s", STOP_TIMEOUT.as_secs())
        })?;
        removal
    }
}

/// Fails if the folder belongs to a cluster that `lote coordinator` runs.
fn check_not_a_member(folder: &LockedDataDir) -> anyhow::Result<()> {
    ensure!(
        !data_dir::is_member(folder.path()),
        "{0} belongs to a cluster made by `lote init`; start it with `lote coordinator \
         --data-dir {0}`",
        folder.path().display()
    );
    Ok(())
}

/// Decides how clients reach the cluster: checks the names under `--domain`, and prepares the
/// certificate.
async fn prepare_public_endpoints(
    settings: &UpSettings,
    folder: &LockedDataDir,
    account: &EmbeddedAccount,
) -> anyhow::Result<PublicEndpoints> {
    let domain = settings.domain.as_deref().unwrap_or(https::DOMAIN);
    if settings.domain.is_some() {
        for kind in ["blob", "batch"] {
            check_resolves_to_loopback(&format!("{}.{kind}.{domain}", account.name)).await?;
        }
    }

    let https = https::for_loopback(folder, domain, &settings.web.certificate_names)?;
    if settings.tls {
        write_private(&folder.path().join(CA_FILE), https.authority.as_bytes())?;
    }

    Ok(PublicEndpoints {
        https: Some(https),
        requires_https: settings.tls,
        domain: Some(domain.to_owned()),
        names: settings.web.certificate_names.clone(),
        origins: settings.web.origins.clone(),
    })
}

fn loopback(port: u16) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, port))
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
async fn check_resolves_to_loopback(name: &str) -> anyhow::Result<()> {
    let addresses = tokio::net::lookup_host((name, 0)).await.into_iter().flatten();
    let addresses: Vec<IpAddr> = addresses.map(|address| address.ip()).collect();
    let remote = addresses.iter().find(|address| !address.is_loopback());
    let problem = match remote {
        Some(address) => format!("is {address}"),
        None => "has no address".to_owned(),
    };

    ensure!(
        !addresses.is_empty() && remote.is_none(),
        "--domain: {name} {problem}, but it must resolve to this machine; for example, add the \
         line `127.0.0.1 {name}` to /etc/hosts"
    );
    Ok(())
}

/// The folder of an embedded worker.
pub(crate) fn worker_data_dir(data_dir: &Path, number: u32) -> PathBuf {
    data_dir.join("workers").join(number.to_string())
}

pub(crate) fn worker_name(data_dir: &Path, number: u32) -> anyhow::Result<String> {
    Ok(PersonalQueue::read(data_dir)?
        .map_or_else(|| format!("worker-{number}"), |queue| queue.machine))
}

pub(crate) fn admission(name: String, identity: &PeerIdentity) -> AdmissionRequest {
    AdmissionRequest {
        peer: identity.peer().to_string(),
        role: MemberRole::Worker,
        name,
        addresses: Vec::new(),
        machine: lote_shared::machine_id::hash(),
        endpoints: None,
        replaces: None,
    }
}

/// Removes the ready file, whose presence means that the cluster answers.
fn remove_ready_file(file: Option<&Path>) -> anyhow::Result<()> {
    let Some(file) = file else { return Ok(()) };
    match std::fs::remove_file(file) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error)
            .with_context(|| format!("could not remove the --ready-file {}", file.display())),
        _ => Ok(()),
    }
}

/// The command that starts the keeper, which is this same binary.
pub fn keeper_command() -> anyhow::Result<Vec<OsString>> {
    let program = std::env::current_exe().context(
        "could not find the path of this program, which the worker needs to start its helper \
         processes",
    )?;
    Ok(vec![program.into(), "keeper".into()])
}
