//! Settings of `lote up`. Flags override the environment, which overrides the file. What a personal
//! queue remembers comes last.

use crate::embedded::remembered_options::{ChosenGpus, RememberedOptions};
use crate::membership::discovery_switch::{Discovery, DiscoveryArguments};
use crate::servers::member_settings::{JOIN_PORT, P2P_BIND};
use crate::servers::shared_options::{
    NODE_IMAGE_VARIABLE, StorageArguments, TaskArguments, TaskSettings, WebArguments, WebSettings,
    is_host, read_settings_file, resolve_node_images,
};
use anyhow::Context;
use lote_client::local_cluster::personal_queue;
use lote_coordinator::chunks::maintenance;
use lote_types::model::PortRange;
use lote_types::model::pools::node_system::NodeImage;
use lote_worker::machine::VisibleGpuLists;
use lote_worker::users::TaskUsers;
use serde::Deserialize;
use std::ffi::OsString;
use std::net::IpAddr;
use std::path::PathBuf;

const DEFAULT_DATA_DIR: &str = ".lote";
const DEFAULT_WORKERS: u32 = 2;
const DEFAULT_CORES: u32 = 64;
const DEFAULT_BATCH_PORT: u16 = 11_000;
const DEFAULT_BLOB_PORT: u16 = 11_001;
const DEFAULT_LEASE_SECONDS: u64 = 60;
const TASKS_PER_GPU_MAX: u32 = 16;
pub(crate) const TASKS_PER_GPU_VARIABLE: &str = "LOTE_TASKS_PER_GPU";
/// What `--cores all` and `--gpus all` are parsed as.
pub(crate) const ALL: u32 = u32::MAX;

#[derive(Debug, Clone, Default, PartialEq, Eq, clap::Args)]
#[command(mut_args = describe_discovery)]
pub struct UpArguments {
    /// Keep running in the background until you run `lote down`. A cluster that is created this way
    /// is called your personal queue (see `lote docs workstation`)
    #[arg(short, long, conflicts_with = "command")]
    pub detach: bool,
    /// Set for the process that --detach starts.
    #[arg(long, hide = true, requires = "detach")]
    pub background: bool,
    /// With --detach: stop copying all your environment variables to the jobs of your personal
    /// queue. The setting is remembered
    #[arg(long, requires = "detach")]
    pub no_export_all: bool,
    /// With --detach: undo --no-export-all
    #[arg(long, requires = "detach", conflicts_with = "no_export_all")]
    pub export_all: bool,
    /// Settings file (TOML). Its keys are the names of the long options, with `_` instead of `-`.
    #[arg(long, env = "LOTE_CONFIG")]
    pub config: Option<PathBuf>,
    /// Data folder [default: ./.lote; with --detach the nearest .lote, or else
    /// ~/.local/state/lote/queue-MACHINE]
    #[arg(long, env = "LOTE_DATA_DIR")]
    pub data_dir: Option<PathBuf>,
    /// Let other machines join as workers, and print the command to run on them. With this option,
    /// new tasks do not run as root unless --task-users allows it
    #[arg(long, env = "LOTE_ALLOW_JOIN", value_parser = clap::builder::BoolishValueParser::new())]
    pub allow_join: bool,
    /// With --allow-join: name or address by which other machines reach this one [default: this
    /// machine's address on the network that had the default route when Lote first started]
    #[arg(long, value_name = "HOST")]
    pub advertise: Option<String>,
    /// With --allow-join: TLS port that joining machines and their tasks connect to; 0 picks a free
    /// port [default: 11012]
    #[arg(long, env = "LOTE_JOIN_PORT")]
    pub join_port: Option<u16>,
    #[command(flatten)]
    pub discovery: DiscoveryArguments,
    /// Number of built-in workers [default: 2; 1 in a personal queue]
    #[arg(long, env = "LOTE_WORKERS")]
    pub workers: Option<u32>,
    /// Total number of cores that the workers offer. This may exceed the machine's real number of
    /// cores, so that pools of large Azure VM sizes fit. A personal queue remembers the value; pass
    /// `all` to reset it [default: 64; in a personal queue, the machine's cores]
    #[arg(long, env = lote_worker::machine::unless_in_task("LOTE_CORES"))]
    #[arg(value_parser = parse_count_or_all)]
    pub cores: Option<u32>,
    /// Number of GPUs that tasks may use. A personal queue remembers this value and any selection
    /// in CUDA_VISIBLE_DEVICES; pass `all` to reset both [default: all GPUs found]
    #[arg(long, env = lote_worker::machine::unless_in_task("LOTE_GPUS"))]
    #[arg(value_parser = parse_count_or_all)]
    pub gpus: Option<u32>,
    /// Maximum number of tasks with `--gpus 1` that share each GPU and its memory, from 1 to 16. A
    /// personal queue remembers the value [default: 1]
    #[arg(long, env = TASKS_PER_GPU_VARIABLE, value_name = "N")]
    pub tasks_per_gpu: Option<u32>,
    /// Port of the Azure Batch API; 0 picks a free port [default: 11000]
    #[arg(long, env = "LOTE_BATCH_PORT")]
    pub batch_port: Option<u16>,
    /// Port of the Azure Blob Storage API; 0 picks a free port [default: 11001]
    #[arg(long, env = "LOTE_BLOB_PORT")]
    pub blob_port: Option<u16>,
    /// Serve the Batch and Blob APIs over HTTPS, using a certificate authority in the data folder.
    /// `DefaultAzureCredential` requires HTTPS
    #[arg(long, env = "LOTE_TLS", value_parser = clap::builder::BoolishValueParser::new())]
    pub tls: bool,
    /// Domain for Azure-style host names: ACCOUNT.blob.DOMAIN and ACCOUNT.batch.DOMAIN, which must
    /// resolve to this machine. Some clients recognise the account name only if the domain begins
    /// with `core.`, as in core.lote.example [default: localhost]
    #[arg(long, env = "LOTE_DOMAIN")]
    pub domain: Option<String>,
    #[command(flatten)]
    pub web: WebArguments,
    /// Port on which workers connect to the coordinator [default: any free port; 11010 with
    /// --allow-join]
    #[arg(long, env = "LOTE_P2P_PORT")]
    pub p2p_port: Option<u16>,
    /// Seconds that a worker may be out of contact with the coordinator, from 2 to 3600. After
    /// that, the worker stops the tasks that have `--if-cut-off stop` (see `lote docs outages`)
    /// [default: 60]
    #[arg(long, env = "LOTE_LEASE_SECONDS")]
    pub lease_seconds: Option<u64>,
    #[command(flatten)]
    pub storage: StorageArguments,
    #[command(flatten)]
    pub tasks: TaskArguments,
    /// Give the nodes of pools that ask for this operating system a podman container of this image,
    /// e.g. 'ubuntu 22.04=lote-ubuntu'; may be repeated. `auto` builds images of Ubuntu and Debian,
    /// and an image without a system serves all other systems (see `lote docs node-systems`). A
    /// personal queue remembers the values; pass `none` to reset them
    #[arg(long, env = NODE_IMAGE_VARIABLE, value_name = "[SYSTEM=]IMAGE", value_delimiter = ',')]
    pub node_image: Vec<String>,
    /// When the cluster is ready, write its connection settings (the content of `lote.env`) to this
    /// file. The file is removed when the cluster stops
    #[arg(long, env = "LOTE_READY_FILE")]
    pub ready_file: Option<PathBuf>,
    /// Keep logs in this folder: the output of tasks, including those of deleted jobs, and the
    /// cluster's own log
    #[arg(long, value_name = "FOLDER", requires = "command")]
    pub keep_logs: Option<PathBuf>,
    /// Run this command with the cluster's settings in its environment, and exit with its exit
    /// code. With a command, the cluster is temporary by default, and picks free ports
    #[arg(last = true)]
    pub command: Vec<OsString>,
}

/// `lote up` joins no cluster, so these two options do less than for the other members.
fn describe_discovery(option: clap::Arg) -> clap::Arg {
    match option.get_id().as_str() {
        "discover" => option.help(
            "With --allow-join: announce this cluster on the local network, even if its data \
             folder was copied from another machine",
        ),
        "no_discover" => option.help(
            "With --allow-join: do not answer workers that search for this machine by multicast; \
             the same as LOTE_DISCOVER=false",
        ),
        _ => option,
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct UpSettingsFile {
    data_dir: Option<PathBuf>,
    allow_join: Option<bool>,
    advertise: Option<String>,
    join_port: Option<u16>,
    discover: Option<bool>,
    workers: Option<u32>,
    cores: Option<u32>,
    gpus: Option<u32>,
    tasks_per_gpu: Option<u32>,
    batch_port: Option<u16>,
    blob_port: Option<u16>,
    tls: Option<bool>,
    domain: Option<String>,
    allow_origin: Option<Vec<String>>,
    certificate_name: Option<Vec<String>>,
    p2p_port: Option<u16>,
    lease_seconds: Option<u64>,
    grace_seconds: Option<u64>,
    storage_grace_seconds: Option<u64>,
    task_users: Option<TaskUsers>,
    account_group: Option<Vec<String>>,
    node_users: Option<u16>,
    node_image: Option<Vec<String>>,
    step_ports: Option<PortRange>,
    ready_file: Option<PathBuf>,
}

/// The settings that belong to `--allow-join`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinSettings {
    pub advertise: Option<String>,
    pub port: u16,
    pub discovery: Discovery,
}

/// The resolved settings of an embedded cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpSettings {
    pub data_dir: PathBuf,
    /// The settings for admitting other machines; `None` keeps the cluster on loopback.
    pub join: Option<JoinSettings>,
    pub workers: u32,
    pub cores: u32,
    pub gpus: Option<u32>,
    /// The cards from which `gpus` are taken.
    pub gpu_lists: VisibleGpuLists,
    pub tasks_per_gpu: u32,
    pub batch_port: u16,
    pub blob_port: u16,
    pub tls: bool,
    /// The domain under which each account has a host name.
    pub domain: Option<String>,
    pub web: WebSettings,
    pub p2p_port: u16,
    pub lease_ms: u64,
    /// The settings for the background maintenance of stored file chunks.
    pub storage: maintenance::MaintenanceSettings,
    pub tasks: TaskSettings,
    pub node_images: Vec<NodeImage>,
    pub ready_file: Option<PathBuf>,
    /// The absolute path of the folder in which logs are kept.
    pub kept_logs: Option<PathBuf>,
}

impl UpArguments {
    pub(crate) fn export_choice(&self) -> Option<bool> {
        (self.export_all || self.no_export_all).then_some(self.export_all)
    }

    /// Whether any option is given that a running cluster cannot take.
    pub(crate) fn has_start_options(&self) -> bool {
        let remaining = UpArguments {
            detach: false,
            export_all: false,
            no_export_all: false,
            data_dir: None,
            ..self.clone()
        };
        remaining != UpArguments::default()
    }

    pub fn resolve(self) -> anyhow::Result<UpSettings> {
        self.resolve_with_ports(|default| default)
    }

    /// `choose_port` gets the default number of each port that the user has not set.
    pub(crate) fn resolve_with_ports(
        self,
        choose_port: impl Fn(u16) -> u16,
    ) -> anyhow::Result<UpSettings> {
        let file: UpSettingsFile = read_settings_file(self.config.as_deref())?;
        let allows_join = self.allow_join || file.allow_join.unwrap_or(false);
        let advertise = self.advertise.or(file.advertise);
        let join_port = self.join_port.or(file.join_port);
        anyhow::ensure!(
            allows_join || (advertise.is_none() && join_port.is_none()),
            "--advertise and --join-port apply only if other machines may join; add --allow-join"
        );

        // The variable may be meant for other members, so only the flag is refused.
        anyhow::ensure!(
            allows_join || !self.discovery.is_requested_by_flag(),
            "--discover applies only if other machines may join; add --allow-join"
        );

        let data_dir = match self.data_dir.or(file.data_dir) {
            Some(named) => named,
            None if self.detach => crate::embedded::detach::default_data_dir()?,
            None => DEFAULT_DATA_DIR.into(),
        };

        let becomes_personal = self.detach && crate::embedded::detach::is_new(&data_dir);
        let machine_cores: u32 =
            std::thread::available_parallelism().map_or(1, usize::from).try_into()?;
        let (default_workers, default_cores) =
            if becomes_personal || personal_queue::is_personal(&data_dir) {
                (1, machine_cores)
            } else {
                (DEFAULT_WORKERS, DEFAULT_CORES)
            };

        let remembered = RememberedOptions::read(&data_dir)?;
        let cores = match self.cores.or(file.cores).or(remembered.cores) {
            Some(ALL) => machine_cores,
            cores => cores.unwrap_or(default_cores),
        };
        let (gpus, gpu_lists) = match (self.gpus.or(file.gpus), remembered.gpus) {
            (None, Some(ChosenGpus { count, lists })) => (Some(count), lists),
            (given, _) => {
                (given.filter(|count| *count != ALL), VisibleGpuLists::from_environment())
            }
        };
        let tasks_per_gpu =
            self.tasks_per_gpu.or(file.tasks_per_gpu).or(remembered.tasks_per_gpu).unwrap_or(1);

        let settings = UpSettings {
            join: allows_join.then(|| JoinSettings {
                advertise,
                port: join_port.unwrap_or_else(|| choose_port(JOIN_PORT)),
                discovery: self.discovery.resolve(file.discover),
            }),
            data_dir,
            workers: self.workers.or(file.workers).unwrap_or(default_workers),
            cores,
            gpus,
            gpu_lists,
            tasks_per_gpu,
            batch_port: self
                .batch_port
                .or(file.batch_port)
                .unwrap_or_else(|| choose_port(DEFAULT_BATCH_PORT)),
            blob_port: self
                .blob_port
                .or(file.blob_port)
                .unwrap_or_else(|| choose_port(DEFAULT_BLOB_PORT)),
            tls: self.tls || file.tls.unwrap_or(false),
            domain: self.domain.or(file.domain),
            web: self.web.resolve(file.allow_origin, file.certificate_name)?,
            p2p_port: self
                .p2p_port
                .or(file.p2p_port)
                .unwrap_or_else(|| if allows_join { choose_port(P2P_BIND.port()) } else { 0 }),
            lease_ms: self
                .lease_seconds
                .or(file.lease_seconds)
                .unwrap_or(DEFAULT_LEASE_SECONDS)
                .saturating_mul(1000),
            storage: self.storage.resolve(file.storage_grace_seconds)?,
            tasks: self.tasks.resolve(TaskArguments {
                grace_seconds: file.grace_seconds,
                task_users: file.task_users,
                account_group: file.account_group.unwrap_or_default(),
                node_users: file.node_users,
                step_ports: file.step_ports,
            })?,
            node_images: resolve_node_images(
                self.node_image,
                file.node_image.or(remembered.node_images),
            )?,
            ready_file: self.ready_file.or(file.ready_file),
            kept_logs: self
                .keep_logs
                .map(std::path::absolute)
                .transpose()
                .context("--keep-logs")?,
        };

        settings.check()?;
        Ok(settings)
    }
}

impl UpSettings {
    fn check(&self) -> anyhow::Result<()> {
        anyhow::ensure!(
            (1..=64).contains(&self.workers),
            "invalid --workers {}: the value must be between 1 and 64",
            self.workers
        );
        anyhow::ensure!(
            self.cores >= self.workers && self.cores <= 65_536,
            "invalid --cores {}: the value must be between the number of workers ({}) and 65536",
            self.cores,
            self.workers
        );
        anyhow::ensure!(
            (1..=TASKS_PER_GPU_MAX).contains(&self.tasks_per_gpu),
            "invalid --tasks-per-gpu {}: the value must be between 1 and {TASKS_PER_GPU_MAX}",
            self.tasks_per_gpu
        );
        anyhow::ensure!(
            lote_core::state::LEASE_RANGE_MS.contains(&self.lease_ms),
            "invalid --lease-seconds {}: the value must be between 2 and 3600",
            self.lease_ms / 1000
        );

        if let Some(domain) = &self.domain {
            anyhow::ensure!(
                is_host(domain) && domain.parse::<IpAddr>().is_err(),
                "--domain `{domain}` must be a name without a port, such as core.lote.example"
            );
        }
        anyhow::ensure!(
            self.tls || self.web.certificate_names.is_empty(),
            "--certificate-name applies only to HTTPS; add --tls"
        );
        if let Some(host) = self.join.as_ref().and_then(|join| join.advertise.as_ref()) {
            anyhow::ensure!(
                is_host(host)
                    && !host.parse().is_ok_and(|address: IpAddr| address.is_unspecified()),
                "--advertise `{host}` must be a name or address of this machine, without a port"
            );
        }

        let mut ports = vec![self.batch_port, self.blob_port, self.p2p_port];
        ports.extend(self.join.as_ref().map(|join| join.port));
        let fixed = ports.iter().filter(|port| **port != 0);
        let distinct: std::collections::BTreeSet<_> = fixed.clone().collect();
        anyhow::ensure!(distinct.len() == fixed.count(), "the ports must differ: {ports:?}");
        Ok(())
    }
}

pub(crate) fn parse_count_or_all(text: &str) -> Result<u32, String> {
    if text == "all" {
        return Ok(ALL);
    }
    text.parse().map_err(|_| "expected a whole number or `all`".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_beat_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lote.toml");
        std::fs::write(&path, "workers = 3\nbatch_port = 12000\n").unwrap();
        let arguments =
            UpArguments { config: Some(path), workers: Some(5), ..UpArguments::default() };
        let settings = arguments.resolve().unwrap();
        assert_eq!(
            (settings.workers, settings.batch_port, settings.blob_port),
            (5, 12_000, 11_001)
        );
    }

    #[test]
    fn nonsense_is_named() {
        let with = |edit: fn(&mut UpArguments)| {
            let mut arguments = UpArguments::default();
            edit(&mut arguments);
            arguments.resolve().unwrap_err().to_string()
        };
        assert!(with(|a| a.workers = Some(0)).contains("--workers 0"));
        assert!(with(|a| a.cores = Some(1)).contains("--cores 1"));
        assert!(with(|a| a.tasks_per_gpu = Some(0)).contains("--tasks-per-gpu 0"));
        assert!(with(|a| a.tasks_per_gpu = Some(17)).contains("--tasks-per-gpu 17"));
        assert!(with(|a| a.blob_port = Some(11_000)).contains("must differ"));
        assert!(with(|a| a.lease_seconds = Some(1)).contains("--lease-seconds 1"));
        assert!(with(|a| a.web.certificate_name = vec!["lb.example".to_owned()]).contains("--tls"));
        assert!(
            with(|a| a.domain = Some("lote.example:443".to_owned()))
                .contains("--domain `lote.example:443`")
        );
        assert!(with(|a| a.domain = Some("10.0.0.1".to_owned())).contains("--domain `10.0.0.1`"));
    }
}
