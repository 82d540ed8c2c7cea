//! Starts a user's personal queue at boot, by a unit of that user's own systemd.
//!
//! The unit only runs `lote up --detach`, so that command and `lote down` keep working by hand.
//! systemd restarts the queue after a crash, but not after `lote down`, which ends it with success.

use super::system_tools::{self, run, tool};
use super::{InstallArguments, print_and_run};
use crate::embedded::detach;
use crate::embedded::up_process::{PID_FILE, UpProcess};
use crate::embedded::up_settings::UpArguments;
use anyhow::{Context, anyhow, ensure};
use clap::{Args, FromArgMatches};
use lote_client::local_cluster::{data_dir, personal_queue};
use lote_shared::{clock, machine_id};
use lote_terminal::outln;
use std::path::{Path, PathBuf};
use std::time::Duration;

const MANAGER_START_TIMEOUT: Duration = Duration::from_secs(30);

pub fn install(arguments: &InstallArguments) -> anyhow::Result<()> {
    ensure!(
        arguments.join.is_none()
            && arguments.options.advertise.is_none()
            && !arguments.options.no_slurm,
        "only root can set up a lab; run this command with sudo"
    );

    let queue = QueueService::new(&arguments.up_options)?;
    let command_line = shell_words::join(&queue.up_command);
    ensure!(
        system_tools::has_systemd(),
        "systemd does not run on this machine; to start your queue at boot, add this line with \
         `crontab -e`:\n  @reboot {command_line}"
    );

    let dry_run = arguments.options.dry_run;
    let unit = unit_name();
    let path = unit_path()?;

    print_and_run("let your services run while you are logged out", dry_run, enable_linger)?;
    print_and_run(
        format!("write {}, which runs `{command_line}`", path.display()),
        dry_run,
        || system_tools::write(&path, queue.unit_text().as_bytes(), 0o644),
    )?;
    print_and_run(format!("enable {unit}"), dry_run, || enable(&unit))?;

    if UpProcess::find(&queue.data_dir).is_some() {
        outln!("Your queue is already up, and keeps its current options until the next boot.");
    } else {
        print_and_run("start your queue", dry_run, || start(&unit))?;
    }

    if !dry_run {
        outln!(
            "Your personal queue starts at boot. To set up a lab instead, run this command as \
             root."
        );
        detach::print_how_to_select(&queue.data_dir)?;
    }
    Ok(())
}

pub fn uninstall(dry_run: bool) -> anyhow::Result<()> {
    let path = unit_path()?;
    if !path.exists() {
        outln!(
            "You have no queue that starts at boot. To remove a lab's services, run this command \
             as root."
        );
        return Ok(());
    }

    print_and_run(format!("disable and delete {}", path.display()), dry_run, || {
        systemctl(&["disable", &unit_name()])?;
        crate::embedded::locked_data_dir::remove_if_exists(&path)?;
        systemctl(&["daemon-reload"])
    })?;
    outln!("Your jobs are kept, and a running queue stays up until `lote down`.");
    Ok(())
}

struct QueueService {
    data_dir: PathBuf,
    up_command: Vec<String>,
    variables: Vec<String>,
}

impl QueueService {
    fn new(options: &[String]) -> anyhow::Result<QueueService> {
        let parser = UpArguments::augment_args(clap::Command::new("lote up"));
        let arguments = ["up", "--detach"].into_iter().chain(options.iter().map(String::as_str));
        let parsed =
            UpArguments::from_arg_matches(&parser.clone().try_get_matches_from(arguments)?)?;

        for path in [&parsed.config, &parsed.data_dir, &parsed.ready_file].into_iter().flatten() {
            ensure!(
                path.is_absolute(),
                "give the full path of {}, because the service starts in a different folder",
                path.display()
            );
        }

        let settings = parsed.resolve()?;
        let folder = std::path::absolute(&settings.data_dir)?;
        ensure!(
            !data_dir::is_member(&folder),
            "{} belongs to a lab; run this command as root",
            folder.display()
        );

        ensure!(
            !folder.to_string_lossy().contains('\n'),
            "a systemd unit cannot use a folder whose name contains a line break; choose another \
             with --data-dir"
        );

        let mut variables = Vec::new();
        if ["coordinator", "worker", "up"].iter().any(|name| is_enabled_for_machine(name)) {
            // At boot the queue may come first, and would then take the other cluster's ports and
            // GPUs.
            variables.extend(
                ["BATCH_PORT", "BLOB_PORT", "P2P_PORT"].map(|name| format!("LOTE_{name}=0")),
            );
            if settings.gpus.is_none() {
                variables.push("LOTE_GPUS=0".to_owned());
            }
        }

        let names = parser.get_arguments().filter_map(|option| option.get_env()?.to_str());
        let names = names.chain(super::running_members::GPU_VARIABLES);
        variables
            .extend(names.filter_map(|name| Some(format!("{name}={}", std::env::var(name).ok()?))));
        variables.push(format!("LOTE_DATA_DIR={}", folder.display()));

        let program = std::env::current_exe()
            .context("could not find the path of this program")?
            .display()
            .to_string();
        let mut up = [program.as_str(), "up", "--detach"].map(str::to_owned).to_vec();
        up.extend_from_slice(options);
        Ok(QueueService { data_dir: folder, up_command: up, variables })
    }

    fn unit_text(&self) -> String {
        format!(
            "# Written by `lote service install`.
[Unit]
Description=Personal queue of Lote
# Machines may share home folders.
{conditions}
StartLimitIntervalSec=1h
StartLimitBurst=5

[Service]
Type=forking
PIDFile={pid_file}
Environment={variables}
ExecStart={up}
TimeoutStartSec=infinity
Restart=on-failure
RestartSec=1
# Tasks outlive a crash of the queue. On SIGTERM, the queue itself ends them.
KillMode=process
OOMPolicy=continue
TasksMax=infinity

[Install]
WantedBy=default.target
",
            conditions = host_conditions(&self.data_dir),
            variables = quote_for_unit(&self.variables),
            up = quote_for_unit(&self.up_command).replace('$', "$$"),
            pid_file = self.data_dir.join(PID_FILE).to_string_lossy().replace('%', "%%"),
        )
    }
}

/// The conditions that start the unit only on this machine. The id outlasts a change of the name,
/// but machines that share a folder over the network may all have the same id.
fn host_conditions(data_dir: &Path) -> String {
    let name = machine_id::name();
    match machine_id::unhashed().filter(|_| personal_queue::is_on_local_disk(data_dir)) {
        Some(id) => format!("ConditionHost=|{name}\nConditionHost=|{id}"),
        None => format!("ConditionHost={name}"),
    }
}

fn is_enabled_for_machine(service: &str) -> bool {
    Path::new(&format!("/etc/systemd/system/multi-user.target.wants/lote-{service}.service"))
        .exists()
}

/// Quotes words for a unit file.
fn quote_for_unit(words: &[String]) -> String {
    let escape = |word: &str| {
        word.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n").replace('%', "%%")
    };
    words.iter().map(|word| format!("\"{}\"", escape(word))).collect::<Vec<_>>().join(" ")
}

fn unit_name() -> String {
    format!("lote-queue-{}.service", personal_queue::machine_name())
}

/// Ignores `XDG_CONFIG_HOME`, because systemd does not see a shell's variables at boot.
fn unit_path() -> anyhow::Result<PathBuf> {
    Ok(std::env::home_dir()
        .context("HOME is not set")?
        .join(".config/systemd/user")
        .join(unit_name()))
}

fn enable_linger() -> anyhow::Result<()> {
    let user = run(tool("id").arg("-un"))?;
    if Path::new("/var/lib/systemd/linger").join(&user).exists() {
        return Ok(());
    }

    let enabled = run(tool("loginctl").args(["--no-ask-password", "enable-linger", &user]));
    enabled.map(drop).map_err(|error| {
        anyhow!("{error:#}; ask an administrator to run `loginctl enable-linger {user}`")
    })
}

fn enable(unit: &str) -> anyhow::Result<()> {
    let deadline = clock::monotonic() + MANAGER_START_TIMEOUT;
    system_tools::retry(|| clock::monotonic() < deadline, || systemctl(&["daemon-reload"]))
        .context(
            "your systemd user instance is not responding (on Debian, it needs the package \
             libpam-systemd)",
        )?;
    systemctl(&["enable", unit])
}

fn start(unit: &str) -> anyhow::Result<()> {
    // Earlier crashes may have used up the unit's limit of starts.
    systemctl(&["reset-failed", unit])?;
    systemctl(&["restart", unit])
}

fn systemctl(arguments: &[&str]) -> anyhow::Result<()> {
    // After `su`, the variable is missing or names another user's folder.
    let runtime_dir = format!("/run/user/{}", rustix::process::geteuid().as_raw());
    run(tool("systemctl").env("XDG_RUNTIME_DIR", runtime_dir).arg("--user").args(arguments))
        .map(drop)
}
