//! The options that `lote up` shares with `lote worker` and with `lote coordinator`, and what
//! they resolve to. A flag or a variable overrides the settings file.

use anyhow::{Context, ensure};
use lote_coordinator::chunks::maintenance::{self, MaintenanceSettings};
use lote_types::model::PortRange;
use lote_types::model::pools::node_system::NodeImage;
use lote_types::spec::slurm;
use lote_worker::WorkerConfig;
use lote_worker::users::{AccountGroups, TaskUsers};
use serde::de::DeserializeOwned;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

pub(crate) const NODE_IMAGE_VARIABLE: &str = "LOTE_NODE_IMAGE";
const DEFAULT_GRACE_SECONDS: u64 = 5;

#[derive(Debug, Clone, Default, PartialEq, Eq, clap::Args)]
pub struct TaskArguments {
    /// Seconds between SIGTERM and SIGKILL when a task is stopped, from 0 to 60 [default: 5; 30 for
    /// jobs submitted with Slurm's commands]
    #[arg(long, env = "LOTE_GRACE_SECONDS")]
    pub grace_seconds: Option<u64>,
    /// Which Unix users tasks run as. `own`: separate unprivileged users for each pool. `worker`:
    /// the user that runs the worker. `people`: the user who submitted the job, if the job was
    /// submitted on a trusted machine (see `lote docs security`); other jobs run as with `own`.
    /// `machine`: pools may choose existing users of the machine, and tasks with administrator
    /// rights run as root [default: own if the worker runs as root, otherwise worker]
    #[arg(long, env = "LOTE_TASK_USERS")]
    pub task_users: Option<TaskUsers>,
    /// Run the tasks of an account in this Unix group (a name or an id), so that they can use the
    /// group's shared folders; may be repeated. Needs root (see `lote docs lab`)
    #[arg(long, env = "LOTE_ACCOUNT_GROUP", value_name = "ACCOUNT=GROUP", value_delimiter = ',')]
    pub account_group: Vec<String>,
    /// Let Azure Batch clients create user accounts on nodes. These users log in through the
    /// machine's SSH server, which listens on this port [default: off; port 22 if the option has no
    /// value]
    #[arg(
        long,
        env = "LOTE_NODE_USERS",
        value_name = "PORT",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "22"
    )]
    pub node_users: Option<u16>,
    /// TCP ports that the machines of a job use to connect to each other, for `srun` and MPI
    /// [default: 11100-11999]
    #[arg(long, env = PortRange::VARIABLE, value_name = "FIRST-LAST")]
    pub step_ports: Option<PortRange>,
}

/// How a worker runs its tasks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskSettings {
    pub grace_ms: u64,
    pub slurm_grace_ms: u64,
    /// The operator's choice; without one, it depends on the worker's user and data folder.
    pub users: Option<TaskUsers>,
    pub account_groups: AccountGroups,
    /// The port of the SSH server by which people may log in to nodes.
    pub login_port: Option<u16>,
    pub step_ports: PortRange,
}

impl TaskArguments {
    pub(crate) fn resolve(self, in_file: TaskArguments) -> anyhow::Result<TaskSettings> {
        let chosen_grace = self.grace_seconds.or(in_file.grace_seconds);
        let grace_seconds = chosen_grace.unwrap_or(DEFAULT_GRACE_SECONDS);
        ensure!(
            grace_seconds <= 60,
            "invalid --grace-seconds {grace_seconds}: the value must be between 0 and 60"
        );

        let grace_ms = grace_seconds * 1_000;
        let groups = given_or(self.account_group, Some(in_file.account_group));
        Ok(TaskSettings {
            grace_ms,
            slurm_grace_ms: if chosen_grace.is_some() { grace_ms } else { slurm::GRACE_MS },
            users: self.task_users.or(in_file.task_users),
            account_groups: AccountGroups::parse(&groups).map_err(anyhow::Error::msg)?,
            login_port: self.node_users.or(in_file.node_users),
            step_ports: self.step_ports.or(in_file.step_ports).unwrap_or_default(),
        })
    }
}

impl TaskSettings {
    /// `users` is what [`TaskSettings::users`] has come to on this machine.
    pub(crate) fn configure(&self, config: &mut WorkerConfig, users: TaskUsers) {
        config.grace = Duration::from_millis(self.grace_ms);
        config.slurm_grace_ms = self.slurm_grace_ms;
        config.task_users = Some(users);
        config.account_groups = self.account_groups.clone();
        config.login_port = self.login_port;
        config.step_ports = self.step_ports;
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, clap::Args)]
pub struct WebArguments {
    /// Allow web pages from this origin to use the Batch and Blob APIs (CORS), e.g.
    /// https://dashboard.example, or * for any origin; may be repeated
    #[arg(long, env = "LOTE_ALLOW_ORIGIN", value_name = "ORIGIN", value_delimiter = ',')]
    pub allow_origin: Vec<String>,
    /// Additional name or address for the HTTPS certificate, such as that of a load balancer; may
    /// be repeated
    #[arg(long, env = "LOTE_CERTIFICATE_NAME", value_name = "NAME", value_delimiter = ',')]
    pub certificate_name: Vec<String>,
}

/// How the Batch and Blob APIs present themselves to browsers and other clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WebSettings {
    /// The origins whose web pages may use the interfaces.
    pub origins: Vec<String>,
    /// Further names for the server certificate.
    pub certificate_names: Vec<String>,
}

impl WebArguments {
    pub(crate) fn resolve(
        self,
        origins_in_file: Option<Vec<String>>,
        names_in_file: Option<Vec<String>>,
    ) -> anyhow::Result<WebSettings> {
        let origins = given_or(self.allow_origin, origins_in_file);
        for origin in &origins {
            ensure!(
                origin == "*" || is_origin(origin),
                "--allow-origin `{origin}` is invalid; an origin must be like \
                 https://dashboard.example, without a path; use * to allow any origin"
            );
        }

        let certificate_names = given_or(self.certificate_name, names_in_file);
        for name in &certificate_names {
            ensure!(
                is_host(name.strip_prefix("*.").unwrap_or(name)),
                "--certificate-name `{name}` must be a name or an address without a port, such as \
                 lb.example or 10.0.0.9"
            );
        }

        Ok(WebSettings { origins, certificate_names })
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, clap::Args)]
pub struct StorageArguments {
    /// Seconds before the content of deleted files is removed from disk; use less than 600 only for
    /// tests [default: 3600]
    #[arg(long, env = "LOTE_STORAGE_GRACE_SECONDS")]
    pub storage_grace_seconds: Option<u64>,
}

impl StorageArguments {
    pub(crate) fn resolve(self, in_file: Option<u64>) -> anyhow::Result<MaintenanceSettings> {
        let chosen = self.storage_grace_seconds.or(in_file);
        let seconds = chosen.unwrap_or(maintenance::DEFAULT_GRACE.as_secs());
        ensure!(
            (1..=31_536_000).contains(&seconds),
            "invalid --storage-grace-seconds {seconds}: the value must be between 1 and 31536000"
        );
        Ok(MaintenanceSettings::from_grace(Duration::from_secs(seconds)))
    }
}

/// Reads the settings file, if there is one. An unknown key is an error.
pub(crate) fn read_settings_file<T: DeserializeOwned + Default>(
    path: Option<&Path>,
) -> anyhow::Result<T> {
    let Some(path) = path else { return Ok(T::default()) };
    let text = lote_client::text_encoding::read(path)?;
    toml::from_str(&text)
        .with_context(|| format!("{} is not a valid Lote settings file", path.display()))
}

/// The values of an option that may be repeated. Given values replace the stored list as a whole.
pub(crate) fn given_or(given: Vec<String>, stored: Option<Vec<String>>) -> Vec<String> {
    if given.is_empty() { stored.unwrap_or_default() } else { given }
}

pub(crate) fn resolve_node_images(
    given: Vec<String>,
    stored: Option<Vec<String>>,
) -> anyhow::Result<Vec<NodeImage>> {
    NodeImage::parse_list(&given_or(given, stored)).map_err(anyhow::Error::msg)
}

/// Whether this may be the name or the address of a machine.
pub(crate) fn is_host(text: &str) -> bool {
    let is_name =
        !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
    is_name || text.parse::<IpAddr>().is_ok()
}

fn is_origin(text: &str) -> bool {
    let host = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
    host.is_some_and(|host| !host.is_empty() && !host.contains(['/', '?', '#', ' ']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chosen_grace_period_also_applies_to_jobs_of_slurm() {
        let with = |grace_seconds| TaskArguments { grace_seconds, ..TaskArguments::default() };
        for (given, in_file, expected) in [
            (None, None, (5_000, slurm::GRACE_MS)),
            (None, Some(7), (7_000, 7_000)),
            (Some(0), Some(7), (0, 0)),
        ] {
            let settings = with(given).resolve(with(in_file)).unwrap();
            assert_eq!((settings.grace_ms, settings.slurm_grace_ms), expected);
        }

        let error = with(None).resolve(with(Some(u64::MAX))).unwrap_err();
        assert!(error.to_string().contains("--grace-seconds"));
    }

    #[test]
    fn a_certificate_name_is_a_host_without_a_port() {
        let resolve = |name: &str| WebArguments::default().resolve(None, Some(vec![name.into()]));
        for name in ["lb.example:443", "https://lb.example", "", "*"] {
            assert!(resolve(name).is_err(), "{name}");
        }
        for name in ["lb.example", "*.lote.example", "10.0.0.9", "fd00::9"] {
            assert_eq!(resolve(name).unwrap().certificate_names, [name]);
        }
    }
}
