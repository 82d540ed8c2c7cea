//! Settings of `lote coordinator` and `lote worker`. Flags override the environment, which
//! overrides the file.

use crate::embedded::locked_data_dir;
use crate::membership::discovery_switch::{Discovery, DiscoveryArguments};
use crate::servers::shared_options::{
    NODE_IMAGE_VARIABLE, StorageArguments, TaskArguments, TaskSettings, WebArguments, WebSettings,
    given_or, is_host, read_settings_file, resolve_node_images,
};
use crate::servers::temporary_worker::TemporaryArguments;
use anyhow::{Context, anyhow, bail, ensure};
use lote_client::local_cluster::data_dir;
use lote_coordinator::chunks::maintenance;
use lote_shared::network::{Multiaddr, multiaddr};
use lote_types::model::PortRange;
use lote_types::model::pools::node_system::NodeImage;
use lote_worker::hooks::Hooks;
use lote_worker::users::TaskUsers;
use serde::Deserialize;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::Duration;

const BATCH_BIND: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 11_000);
const BLOB_BIND: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 11_001);
pub(crate) const P2P_BIND: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 11_010);
pub(crate) const JOIN_PORT: u16 = 11_012;

#[derive(Debug, Clone, Default, clap::Args)]
pub struct CoordinatorArguments {
    /// Settings file (TOML). Its keys are the names of the long options, with `_` instead of `-`.
    #[arg(long, env = "LOTE_CONFIG")]
    pub config: Option<PathBuf>,
    /// Data folder, created by `lote init` or `--join` [default: .lote]
    #[arg(long, env = "LOTE_DATA_DIR")]
    pub data_dir: Option<PathBuf>,
    /// Join a cluster with this join token, from `lote token create --role coordinator`.
    #[arg(long, env = "LOTE_JOIN")]
    pub join: Option<String>,
    /// Replace an existing coordinator, given by its name, number or peer id.
    #[arg(long, requires = "join")]
    pub replace: Option<String>,
    /// Name under which this coordinator joins the cluster [default: the host name]
    #[arg(long, env = "LOTE_NAME")]
    pub name: Option<String>,
    /// Address of the Azure Batch API [default: 127.0.0.1:11000]
    #[arg(long, env = "LOTE_BATCH_BIND")]
    pub batch_bind: Option<SocketAddr>,
    /// Address of the Azure Blob Storage API [default: 127.0.0.1:11001]
    #[arg(long, env = "LOTE_BLOB_BIND")]
    pub blob_bind: Option<SocketAddr>,
    /// Address to listen on for other coordinators and workers [default: 0.0.0.0:11010]
    #[arg(long, env = "LOTE_P2P_BIND")]
    pub p2p_bind: Option<SocketAddr>,
    /// Address to listen on for machines that are joining the cluster [default: the IP address of
    /// --p2p-bind, port 11012]
    #[arg(long, env = "LOTE_JOIN_BIND")]
    pub join_bind: Option<SocketAddr>,
    /// Name or address by which other machines reach this one [default: the address that the
    /// coordinator listens on, or else this machine's address on the network that had the default
    /// route when Lote first started]
    #[arg(long, env = "LOTE_ADVERTISE")]
    pub advertise: Option<String>,
    /// Domain for Azure-style host names: ACCOUNT.blob.DOMAIN and ACCOUNT.batch.DOMAIN. Some
    /// clients recognise the account name only if the domain begins with `core.`, as in
    /// core.lote.example
    #[arg(long, env = "LOTE_DOMAIN")]
    pub domain: Option<String>,
    #[command(flatten)]
    pub web: WebArguments,
    /// Current address of another coordinator, e.g. 10.0.0.7 or b.example:11010. Use this if the
    /// addresses of all coordinators have changed; may be repeated
    #[arg(long, env = "LOTE_PEER", value_delimiter = ',')]
    pub peer: Vec<String>,
    #[command(flatten)]
    pub discovery: DiscoveryArguments,
    /// Serve the Batch and Blob APIs to other machines over plain HTTP.
    #[arg(
        long,
        env = "LOTE_INSECURE_HTTP",
        value_parser = clap::builder::BoolishValueParser::new()
    )]
    pub insecure_http: bool,
    #[command(flatten)]
    pub storage: StorageArguments,
    /// Shell command to run whenever the first line of `lote status` changes. The command receives
    /// the new line in LOTE_STATUS. LOTE_STATUS_KINDS lists the kinds of problem. The command runs
    /// once a status has lasted for 5 to 10 seconds, but not if only a number changes. If it fails
    /// or takes over a minute, it is tried again
    #[arg(long, env = "LOTE_STATUS_COMMAND", value_name = "COMMAND")]
    pub status_command: Option<String>,
}

#[derive(Debug, Clone, Default, clap::Args)]
pub struct WorkerArguments {
    /// Settings file (TOML). Its keys are the names of the long options, with `_` instead of `-`.
    #[arg(long, env = "LOTE_CONFIG")]
    pub config: Option<PathBuf>,
    /// Data folder: identity, nodes, files of tasks [default: ~/.local/state/lote/worker-HOSTNAME;
    /// for root /var/lib/lote-worker]
    #[arg(long, env = "LOTE_DATA_DIR")]
    pub data_dir: Option<PathBuf>,
    /// Join a cluster with this join token, from `lote up --allow-join` or `lote token create`. The
    /// token is needed only the first time that the worker starts.
    #[arg(long, env = "LOTE_JOIN")]
    pub join: Option<String>,
    /// Name of this worker [default: the host name]
    #[arg(long, env = "LOTE_NAME")]
    pub name: Option<String>,
    /// Number of cores that tasks may use [default: all]
    #[arg(long, env = lote_worker::machine::unless_in_task("LOTE_CORES"))]
    pub cores: Option<u32>,
    /// Memory that tasks may use, in MiB [default: all]
    #[arg(long, env = "LOTE_MEMORY")]
    pub memory: Option<u64>,
    /// Number of GPUs that tasks may use [default: all GPUs found]
    #[arg(long, env = lote_worker::machine::unless_in_task("LOTE_GPUS"))]
    pub gpus: Option<u32>,
    /// Label that jobs can use to select this host, e.g. fast or gpu=a100; may be repeated
    #[arg(long, env = "LOTE_LABEL", value_delimiter = ',')]
    pub label: Vec<String>,
    /// Address at which other workers fetch large files from this one [default: a free port, on all
    /// interfaces]
    #[arg(long, env = "LOTE_P2P_BIND")]
    pub p2p_bind: Option<SocketAddr>,
    /// IP address at which the other machines of a job reach this one [default: the address that
    /// this machine uses to reach the coordinators]
    #[arg(long, env = "LOTE_ADVERTISE")]
    pub advertise: Option<String>,
    #[command(flatten)]
    pub discovery: DiscoveryArguments,
    /// Size of the cache of downloaded files, in MiB [default: a tenth of the disk, but at least
    /// 1024 and at most 20480]
    #[arg(long, env = "LOTE_CACHE_SIZE")]
    pub cache_size: Option<u64>,
    /// Limit for uploads of large files to other workers, in Mbit/s [default: no limit]
    #[arg(long, env = "LOTE_UPLOAD_MBIT", value_parser = clap::value_parser!(u64).range(1..))]
    pub upload_mbit: Option<u64>,
    /// Limit for downloads of large files, in Mbit/s [default: no limit]
    #[arg(long, env = "LOTE_DOWNLOAD_MBIT", value_parser = clap::value_parser!(u64).range(1..))]
    pub download_mbit: Option<u64>,
    #[command(flatten)]
    pub tasks: TaskArguments,
    /// Give the nodes of pools that ask for this operating system a podman container of this image,
    /// e.g. 'ubuntu 22.04=lote-ubuntu'; may be repeated. `auto` builds images of Ubuntu and Debian,
    /// and an image without a system serves all other systems (see `lote docs node-systems`)
    #[arg(long, env = NODE_IMAGE_VARIABLE)]
    #[arg(value_name = "[SYSTEM=]IMAGE", value_delimiter = ',')]
    pub node_image: Vec<String>,
    /// Shell command that checks this machine's health. If it fails, the machine is drained until
    /// the check passes three times in a row. The check also runs when the worker starts, and may
    /// take up to a minute
    #[arg(long, env = "LOTE_HEALTH_CHECK", value_name = "COMMAND")]
    pub health_check: Option<String>,
    /// Seconds between health checks [default: 60]
    #[arg(long, env = "LOTE_HEALTH_CHECK_SECONDS", value_name = "SECONDS")]
    pub health_check_seconds: Option<NonZeroU32>,
    /// Shell command to run before each task, with LOTE_JOB_NUMBER and LOTE_JOB_OWNER set. If it
    /// fails, the machine is drained and the task starts elsewhere. If the same user's prolog fails
    /// on a second machine, the job is held instead. The command runs as the worker's user, for at
    /// most five minutes
    #[arg(long, env = "LOTE_PROLOG", value_name = "COMMAND")]
    pub prolog: Option<String>,
    /// Shell command to run after each task, with the same variables as --prolog. If it fails, the
    /// machine is drained. The command may take up to five minutes, and follows every prolog, even
    /// after a reboot
    #[arg(long, env = "LOTE_EPILOG", value_name = "COMMAND")]
    pub epilog: Option<String>,
    /// Shell command that `lote host reboot` runs to reboot this machine, such as
    /// `systemctl reboot` [default: none, so reboots are refused]
    #[arg(long, env = "LOTE_REBOOT_COMMAND", value_name = "COMMAND")]
    pub reboot_command: Option<String>,
    #[command(flatten)]
    pub temporary: TemporaryArguments,
    /// Keep containers from using ports below 1024, with which they could claim any user's id at an
    /// NFS server. Enforced only with `--task-users own` or `people`
    #[arg(long, env = "LOTE_NO_RESERVED_PORTS")]
    #[arg(value_parser = clap::builder::BoolishValueParser::new())]
    pub no_reserved_ports: bool,
}

/// The settings file, which a coordinator and a worker may share.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct MemberSettingsFile {
    data_dir: Option<PathBuf>,
    join: Option<String>,
    name: Option<String>,
    batch_bind: Option<SocketAddr>,
    blob_bind: Option<SocketAddr>,
    p2p_bind: Option<SocketAddr>,
    join_bind: Option<SocketAddr>,
    advertise: Option<String>,
    peer: Option<Vec<String>>,
    insecure_http: Option<bool>,
    domain: Option<String>,
    allow_origin: Option<Vec<String>>,
    certificate_name: Option<Vec<String>>,
    discover: Option<bool>,
    cores: Option<u32>,
    memory: Option<u64>,
    gpus: Option<u32>,
    label: Option<Vec<String>>,
    step_ports: Option<PortRange>,
    grace_seconds: Option<u64>,
    storage_grace_seconds: Option<u64>,
    cache_size: Option<u64>,
    upload_mbit: Option<u64>,
    download_mbit: Option<u64>,
    task_users: Option<TaskUsers>,
    account_group: Option<Vec<String>>,
    no_reserved_ports: Option<bool>,
    node_users: Option<u16>,
    node_image: Option<Vec<String>>,
    health_check: Option<String>,
    health_check_seconds: Option<NonZeroU32>,
    prolog: Option<String>,
    epilog: Option<String>,
    reboot_command: Option<String>,
    status_command: Option<String>,
}

/// The resolved settings of a coordinator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CoordinatorSettings {
    pub data_dir: PathBuf,
    pub join: Option<String>,
    pub replace: Option<String>,
    pub name: Option<String>,
    pub batch_bind: SocketAddr,
    pub blob_bind: SocketAddr,
    pub p2p_bind: SocketAddr,
    pub join_bind: SocketAddr,
    pub advertise: Option<String>,
    /// Addresses to try for other coordinators, in addition to their last known ones.
    pub peers: Vec<Multiaddr>,
    pub discovery: Discovery,
    /// The domain under which each account has a host name.
    pub domain: Option<String>,
    pub web: WebSettings,
    /// Whether Batch and Blob use HTTPS. That is the default unless they listen only on loopback.
    pub https: bool,
    /// The settings for the background maintenance of stored file chunks.
    pub storage: maintenance::MaintenanceSettings,
    pub status_command: Option<String>,
}

/// The resolved settings of a worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkerSettings {
    pub data_dir: PathBuf,
    pub join: Option<String>,
    pub name: Option<String>,
    pub cores: Option<u32>,
    pub memory_mib: Option<u64>,
    pub gpus: Option<u32>,
    pub labels: Vec<String>,
    pub p2p_bind: Option<SocketAddr>,
    pub advertise: Option<String>,
    pub discovery: Discovery,
    pub cache_mib: Option<u64>,
    pub upload_mbit: Option<u64>,
    pub download_mbit: Option<u64>,
    pub tasks: TaskSettings,
    pub no_reserved_ports: bool,
    pub node_images: Vec<NodeImage>,
    pub hooks: Hooks,
    /// Replaces the id of the machine.
    pub machine_id: Option<String>,
}

impl CoordinatorSettings {
    /// Fails if one of the ports is in use.
    pub(crate) fn check_ports(&self) -> anyhow::Result<()> {
        let ports = [
            (self.batch_bind, "--batch-bind"),
            (self.blob_bind, "--blob-bind"),
            (self.p2p_bind, "--p2p-bind"),
            (self.join_bind, "--join-bind"),
        ];
        for (address, flag) in ports {
            TcpListener::bind(address).map_err(|error| {
                anyhow!("cannot listen on {address}: {error}; choose another address with {flag}")
            })?;
        }
        Ok(())
    }
}

/// Parses a `--peer` address, whose port is optional.
fn parse_peer_address(text: &str) -> anyhow::Result<Multiaddr> {
    if text.parse::<IpAddr>().is_ok() {
        return Ok(multiaddr(text, P2P_BIND.port()));
    }

    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) => (host, port.parse().ok()),
        None => (text, Some(P2P_BIND.port())),
    };
    let host = host.trim_start_matches('[').trim_end_matches(']');
    match port {
        Some(port) if is_host(host) => Ok(multiaddr(host, port)),
        _ => bail!(
            "--peer {text} is not a valid address; use HOST or HOST:PORT, such as 10.0.0.7:{}",
            P2P_BIND.port()
        ),
    }
}

/// The default data folder of a coordinator. A joining coordinator never uses a folder that
/// `lote up` created, because joining would replace that folder's account.
fn default_coordinator_dir() -> Option<PathBuf> {
    Some(data_dir::find(data_dir::DEFAULT_DATA_DIR.into()))
        .filter(|folder| data_dir::is_member(folder))
}

/// The default data folder of a worker. Fails unless the worker has joined or is joining, so that a
/// mistaken start creates no folder.
fn default_worker_dir(is_joining: bool) -> anyhow::Result<PathBuf> {
    let folder = locked_data_dir::default_for_worker()
        .context("HOME is not set; choose a data folder with --data-dir")?;
    ensure!(
        is_joining || data_dir::is_member(&folder),
        "{} does not belong to a cluster; join one with --join TOKEN, or choose another folder \
         with --data-dir",
        folder.display()
    );
    Ok(folder)
}

impl CoordinatorArguments {
    pub fn resolve(self) -> anyhow::Result<CoordinatorSettings> {
        let file: MemberSettingsFile = read_settings_file(self.config.as_deref())?;
        let p2p_bind = self.p2p_bind.or(file.p2p_bind).unwrap_or(P2P_BIND);
        let batch_bind = self.batch_bind.or(file.batch_bind).unwrap_or(BATCH_BIND);
        let blob_bind = self.blob_bind.or(file.blob_bind).unwrap_or(BLOB_BIND);
        let is_loopback_only = batch_bind.ip().is_loopback() && blob_bind.ip().is_loopback();
        let insecure = self.insecure_http || file.insecure_http.unwrap_or(false);
        let peers = given_or(self.peer, file.peer);

        let data_dir = self.data_dir.or(file.data_dir).or_else(default_coordinator_dir);
        let data_dir = data_dir.context(
            "there is no .lote folder here that belongs to a cluster; run `lote init`, or choose a \
             folder with --data-dir",
        )?;

        let settings = CoordinatorSettings {
            data_dir,
            join: self.join.or(file.join),
            replace: self.replace,
            name: self.name.or(file.name),
            batch_bind,
            blob_bind,
            p2p_bind,
            join_bind: self
                .join_bind
                .or(file.join_bind)
                .unwrap_or(SocketAddr::new(p2p_bind.ip(), JOIN_PORT)),
            advertise: self.advertise.or(file.advertise),
            domain: self.domain.or(file.domain),
            web: self.web.resolve(file.allow_origin, file.certificate_name)?,
            peers: peers
                .iter()
                .map(|peer| parse_peer_address(peer))
                .collect::<anyhow::Result<_>>()?,
            discovery: self.discovery.resolve(file.discover),
            https: !is_loopback_only && !insecure,
            storage: self.storage.resolve(file.storage_grace_seconds)?,
            status_command: self.status_command.or(file.status_command),
        };

        let binds = [batch_bind, blob_bind, p2p_bind, settings.join_bind];
        let fixed = binds.iter().filter(|bind| bind.port() != 0);
        let distinct: std::collections::BTreeSet<_> = fixed.clone().collect();
        ensure!(distinct.len() == fixed.count(), "the four addresses must differ: {binds:?}");
        Ok(settings)
    }
}

impl WorkerArguments {
    /// The data folder that a flag, a variable or the settings file names.
    pub(crate) fn configured_data_dir(&self) -> anyhow::Result<Option<PathBuf>> {
        let file: MemberSettingsFile = read_settings_file(self.config.as_deref())?;
        Ok(self.data_dir.clone().or(file.data_dir))
    }

    pub fn resolve(self) -> anyhow::Result<WorkerSettings> {
        let file: MemberSettingsFile = read_settings_file(self.config.as_deref())?;
        ensure!(self.temporary.temporary.is_none(), "--temporary works only with `lote worker`");

        let is_joining = self.join.is_some() || file.join.is_some();
        let data_dir =
            self.data_dir.or(file.data_dir).map_or_else(|| default_worker_dir(is_joining), Ok)?;

        let settings = WorkerSettings {
            data_dir,
            join: self.join.or(file.join),
            name: self.name.or(file.name),
            cores: self.cores.or(file.cores),
            memory_mib: self.memory.or(file.memory),
            gpus: self.gpus.or(file.gpus),
            labels: given_or(self.label, file.label),
            p2p_bind: self.p2p_bind.or(file.p2p_bind),
            advertise: self.advertise.or(file.advertise),
            discovery: self.discovery.resolve(file.discover),
            cache_mib: self.cache_size.or(file.cache_size),
            upload_mbit: self.upload_mbit.or(file.upload_mbit),
            download_mbit: self.download_mbit.or(file.download_mbit),
            tasks: self.tasks.resolve(TaskArguments {
                grace_seconds: file.grace_seconds,
                task_users: file.task_users,
                account_group: file.account_group.unwrap_or_default(),
                node_users: file.node_users,
                step_ports: file.step_ports,
            })?,
            no_reserved_ports: self.no_reserved_ports || file.no_reserved_ports == Some(true),
            node_images: resolve_node_images(self.node_image, file.node_image)?,
            hooks: Hooks {
                health_check: self.health_check.or(file.health_check),
                health_check_every: self
                    .health_check_seconds
                    .or(file.health_check_seconds)
                    .map(|seconds| Duration::from_secs(seconds.get().into())),
                prolog: self.prolog.or(file.prolog),
                epilog: self.epilog.or(file.epilog),
                reboot: self
                    .reboot_command
                    .or(file.reboot_command)
                    .filter(|command| !command.trim().is_empty()),
            },
            machine_id: None,
        };

        let cores = settings.cores.unwrap_or(1);
        ensure!(
            (1..=65_536).contains(&cores),
            "invalid --cores {cores}: the value must be between 1 and 65536"
        );

        for (option, mbit) in
            [("upload", settings.upload_mbit), ("download", settings.download_mbit)]
        {
            ensure!(
                mbit != Some(0),
                "--{option}-mbit 0 would block all transfers; omit the option for no limit"
            );
        }

        ensure!(
            settings.memory_mib != Some(0),
            "--memory 0 leaves no memory for tasks; give the amount in MiB"
        );
        Ok(settings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arguments() -> CoordinatorArguments {
        CoordinatorArguments { data_dir: Some("d".into()), ..CoordinatorArguments::default() }
    }

    #[test]
    fn beyond_this_machine_it_is_https_unless_told_otherwise() {
        let outside: SocketAddr = "10.0.0.1:443".parse().unwrap();
        assert!(!arguments().resolve().unwrap().https);
        let open = CoordinatorArguments { batch_bind: Some(outside), ..arguments() };
        assert!(open.clone().resolve().unwrap().https);
        assert!(!CoordinatorArguments { insecure_http: true, ..open }.resolve().unwrap().https);
    }

    #[test]
    fn flags_beat_the_file_and_the_join_port_follows() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lote.toml");
        std::fs::write(&path, "name = 'n'\np2p_bind = '10.0.0.1:7'\nadvertise = 'a.example'\n")
            .unwrap();
        let given =
            CoordinatorArguments { config: Some(path), name: Some("m".to_owned()), ..arguments() };
        let settings = given.resolve().unwrap();
        assert_eq!(
            (settings.name.as_deref(), settings.advertise.as_deref()),
            (Some("m"), Some("a.example"))
        );
        assert_eq!(settings.join_bind, "10.0.0.1:11012".parse().unwrap());
    }

    #[test]
    fn a_peer_is_a_host_with_or_without_a_port() {
        for (given, expected) in [
            ("10.0.0.7", Some("/ip4/10.0.0.7/tcp/11010")),
            ("10.0.0.7:9", Some("/ip4/10.0.0.7/tcp/9")),
            ("fd00::7", Some("/ip6/fd00::7/tcp/11010")),
            ("[fd00::7]:9", Some("/ip6/fd00::7/tcp/9")),
            ("b.example", Some("/dns/b.example/tcp/11010")),
            ("b.example:9", Some("/dns/b.example/tcp/9")),
            ("b.example:http", None),
            ("http://b.example", None),
            ("", None),
        ] {
            let settings =
                CoordinatorArguments { peer: vec![given.to_owned()], ..arguments() }.resolve();
            let peers = settings.map(|settings| settings.peers);
            match expected {
                Some(expected) => {
                    assert_eq!(peers.unwrap(), [expected.parse().unwrap()], "{given}")
                }
                None => assert!(peers.unwrap_err().to_string().contains("HOST:PORT"), "{given}"),
            }
        }
    }

    #[test]
    fn two_addresses_may_have_the_same_port() {
        let both_on_443 = CoordinatorArguments {
            batch_bind: Some("127.0.0.1:443".parse().unwrap()),
            blob_bind: Some("127.0.0.2:443".parse().unwrap()),
            ..arguments()
        };
        assert!(both_on_443.resolve().is_ok());
    }

    #[test]
    fn nonsense_is_named() {
        let twice = CoordinatorArguments {
            join_bind: Some("127.0.0.1:11000".parse().unwrap()),
            ..arguments()
        };
        assert!(twice.resolve().unwrap_err().to_string().contains("must differ"));
        assert!(
            CoordinatorArguments::default()
                .resolve()
                .unwrap_err()
                .to_string()
                .contains("--data-dir")
        );
        let worker = WorkerArguments { data_dir: Some("d".into()), ..WorkerArguments::default() };
        assert!(worker.clone().resolve().is_ok());
        let none = WorkerArguments { cores: Some(0), ..worker };
        assert!(none.resolve().unwrap_err().to_string().contains("--cores 0"));
    }
}
