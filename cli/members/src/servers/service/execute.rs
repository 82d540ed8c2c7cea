//! Executes the steps of a plan.

use super::environment_file::{self, Variables};
use super::install_paths::{self, USER};
use super::plan::InstallStep;
use super::system_tools::{self, run, systemctl, tool};
use super::{invite, machine_survey, running_members};
use crate::embedded::locked_data_dir::remove_if_exists;
use crate::embedded::up_process::UpProcess;
use crate::maintenance::backup::VerifiedBackup;
use crate::membership::saved_membership;
use crate::membership::saved_membership::{SavedCoordinator, SavedWorker};
use anyhow::{Context, anyhow, ensure};
use lote_api::access::credentials::join_token::JoinToken;
use lote_api::cluster::status::ClusterStatus;
use lote_api::routes;
use lote_client::async_runtime::block_on_current_thread;
use lote_client::identity::sign_in;
use lote_client::local_cluster::{data_dir, local_worker};
use lote_client::{Client, find_members};
use lote_coordinator::membership::join::message::check_name;
use lote_coordinator::membership::replaced_coordinators;
use lote_shared::network::PeerIdentity;
use lote_shared::sign_in::people_socket_name;
use lote_shared::voucher::SOCKETS_FOLDER;
use lote_terminal::{note, outln};
use lote_types::model::MemberRole;
use lote_types::model::MemberRole::{Coordinator, Worker};
use rustix::process::Signal;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

pub fn step(execute_step: &InstallStep) -> anyhow::Result<()> {
    match execute_step {
        InstallStep::CopyProgram => system_tools::write(
            install_paths::program(),
            &fs::read(machine_survey::THIS_PROGRAM)?,
            0o755,
        ),
        InstallStep::CreateUser => create_user(),
        InstallStep::WriteFile((path, text)) => {
            system_tools::write(Path::new(path), text.as_bytes(), 0o644)
        }
        InstallStep::ReloadSystemd => reload_systemd(),
        InstallStep::AddSettings(role, added) => add_settings(*role, added),
        InstallStep::CheckSettings(role) => check_settings(*role),
        InstallStep::StopProcess(_, id) => running_members::stop(*id, Signal::TERM),
        InstallStep::HandOverFolder => hand_over_folder(),
        InstallStep::CreateCluster => create_cluster(),
        InstallStep::RestoreBackup { backup, allow_lost_files } => {
            restore_backup(backup, *allow_lost_files)
        }
        InstallStep::MarkSuccessor => {
            Ok(replaced_coordinators::mark(&install_paths::coordinator_state_dir())?)
        }
        InstallStep::RemoveEarlierWorker => remove_earlier_worker(),
        InstallStep::FinishRestore => remove_if_exists(Path::new(install_paths::RESTORE_MARKER)),
        InstallStep::Join(token) => join(token),
        InstallStep::JoinOwnCluster => join_own_cluster(),
        InstallStep::Start { role, restarts } => start(*role, *restarts),
        InstallStep::CreatePool => create_pool(),
        InstallStep::ScheduleBackups => schedule_backups(),
        InstallStep::LinkSlurm => run(Command::new(install_paths::program()).args([
            "slurm",
            "install",
            install_paths::LOCAL_BIN,
        ]))
        .map(drop),
        InstallStep::FinishCluster => finish_cluster(),
        InstallStep::EndTasks => end_tasks(),
        InstallStep::Disable(unit) => {
            systemctl(&["stop", unit]).and_then(|()| systemctl(&["disable", unit]))
        }
        InstallStep::Delete(path) => remove_if_exists(path),
    }
}

fn create_user() -> anyhow::Result<()> {
    let group: &[&str] = if system_tools::user_database().group(USER)?.is_some() {
        &["--gid", USER]
    } else {
        &["--user-group"]
    };
    let options =
        ["--system", "--home-dir", install_paths::DATA_ROOT, "--shell", "/usr/sbin/nologin"];
    run(tool("useradd").args(options).args(group).arg(USER)).map(drop)
}

fn reload_systemd() -> anyhow::Result<()> {
    systemctl(&["daemon-reload"])?;

    // Older versions of logind reload on this signal, but refuse `systemctl reload`.
    let logind = system_tools::main_pid("systemd-logind.service")?.and_then(UpProcess::from_pid);
    logind.map_or(Ok(()), |logind| logind.signal(Signal::HUP))
}

/// Appends the variables, which thereby override earlier lines.
fn add_settings(role: MemberRole, added: &Variables) -> anyhow::Result<()> {
    let path = install_paths::settings_file(role);
    let mut text = system_tools::read_if_present(&path)?.unwrap_or_else(|| {
        format!(
            "# `lote {role} --help` names the variables. After a change: systemctl restart \
             lote-{role}"
        )
    });
    if !text.ends_with('\n') {
        text.push('\n');
    }

    text.extend(added.iter().map(|(name, value)| environment_file::format_line(name, value)));
    system_tools::write(&path, text.as_bytes(), 0o600)
}

pub(super) fn read_settings(role: MemberRole) -> anyhow::Result<Variables> {
    Ok(environment_file::parse(
        &system_tools::read_if_present(&install_paths::settings_file(role))?.unwrap_or_default(),
    ))
}

/// The installed program, with the user, variables and folder of a service.
fn service_command(role: MemberRole) -> anyhow::Result<Command> {
    let mut command = Command::new(install_paths::program());
    command.current_dir("/").env_clear().env("PATH", system_tools::PATH).envs(read_settings(role)?);
    command.env("LOTE_DATA_DIR", install_paths::member_dir(role)).env_remove("LOTE_JOIN");

    if role == Coordinator {
        let id = |option| anyhow::Ok(run(tool("id").args([option, USER]))?.parse::<u32>()?);
        let user = id("-u")?;
        ensure!(
            user != 0,
            "the user {USER} has the same user id as root; give that user a different id"
        );
        command.uid(user).gid(id("-g")?);
    }
    Ok(command)
}

/// Checks the settings of a service as the service would read them, and joins if there is a token.
pub fn prepare(role: MemberRole, token: Option<&JoinToken>) -> anyhow::Result<()> {
    let mut command = service_command(role)?;
    if let Some(token) = token {
        command.env("LOTE_JOIN", token.text()?);
    }

    let notes = run(command.args(["service", &format!("prepare-{role}")]))?;
    notes.lines().for_each(|note| outln!("  {note}"));
    Ok(())
}

/// Also checks the unit as systemd has loaded it, because files in `/etc/systemd` override ours.
fn check_settings(role: MemberRole) -> anyhow::Result<()> {
    let unit = install_paths::unit(role);
    let remedy = format!("`systemctl cat {unit}` shows the files that override Lote's own");
    let program = install_paths::program().display().to_string();

    ensure!(
        system_tools::property(unit, "ExecStart")?.contains(&program),
        "{unit} does not run {program}; {remedy}"
    );
    ensure!(
        role == Worker || system_tools::property(unit, "User")? == USER,
        "{unit} does not run as the user {USER}; {remedy}"
    );

    prepare(role, None)
}

/// Any other owner of the common folder could replace the worker's folder, whose content root acts
/// on.
fn claim_data_folder() -> anyhow::Result<()> {
    fs::create_dir_all(install_paths::DATA_ROOT)?;
    std::os::unix::fs::chown(install_paths::DATA_ROOT, Some(0), Some(0))?;
    run(tool("chmod").args(["go+x,go-w", install_paths::DATA_ROOT])).map(drop)
}

fn hand_over_folder() -> anyhow::Result<()> {
    claim_data_folder()?;
    let folder = install_paths::member_dir(Coordinator);
    fs::create_dir_all(folder)?;

    // Follow a link to another disk only if root has made that link.
    let is_owned_by_root = fs::symlink_metadata(folder)?.uid() == 0;
    let folder = if is_owned_by_root { folder.canonicalize()? } else { folder.to_owned() };
    run(tool("chown").args(["-hR", &format!("{USER}:")]).arg(folder)).map(drop)
}

fn create_cluster() -> anyhow::Result<()> {
    system_tools::write(Path::new(install_paths::UNFINISHED_MARKER), b"", 0o644)?;
    if data_dir::is_member(install_paths::member_dir(Coordinator)) {
        return Ok(());
    }

    let name = read_settings(Coordinator)?.remove("LOTE_NAME").map(|name| format!("--name={name}"));
    run(service_command(Coordinator)?.arg("init").args(name)).map(drop)
}

/// Restores the backup as the cluster's first coordinator, under this machine's name.
fn restore_backup(folder: &Path, allow_lost_files: bool) -> anyhow::Result<()> {
    let name = read_settings(Coordinator)?.remove("LOTE_NAME");
    let name = name.unwrap_or_else(saved_membership::machine_name);
    check_name(&name).map_err(anyhow::Error::msg)?;

    let backup = VerifiedBackup::open(folder)?;
    let membership =
        backup.membership()?.context("the backup does not contain the cluster's settings")?;

    // `hand_over_folder` does not follow this link, so the restored files would stay root's.
    let chunks_dir = install_paths::member_dir(Coordinator).join("coordinator/chunks");
    ensure!(
        !chunks_dir.is_symlink(),
        "{} is a link; mount the disk there instead, for example with a bind mount",
        chunks_dir.display()
    );

    // The folder is open to operators, as in a new lab. Its files protect themselves.
    claim_data_folder()?;
    fs::create_dir_all(install_paths::member_dir(Coordinator))?;

    backup.restore_into(install_paths::member_dir(Coordinator), allow_lost_files, |data_dir| {
        SavedCoordinator { name, joined: None, ..membership }.write(data_dir)?;
        let marker = Path::new(install_paths::RESTORE_MARKER);
        system_tools::write(marker, backup.state_hash().as_bytes(), 0o644)
    })?;
    Ok(())
}

/// Removes each other worker that has the name of this machine's worker. Its node would keep the
/// new worker from getting one.
fn remove_earlier_worker() -> anyhow::Result<()> {
    let name = read_worker_membership()?.name;
    let peer = worker_peer()?;
    let client = Client::for_own_coordinator(install_paths::member_dir(Coordinator))?;

    block_on_current_thread(async {
        for member in find_members::members(&client).await? {
            if member.public.is_worker() && member.public.name == name && member.peer != peer {
                client.call(routes::REMOVE_MEMBER.at([&member.peer]).query("force", &true)).await?;
            }
        }
        anyhow::Ok(())
    })?
}

fn read_worker_membership() -> anyhow::Result<SavedWorker> {
    saved_membership::read_membership(install_paths::member_dir(Worker))?
        .context("the worker has not joined")
}

fn worker_peer() -> anyhow::Result<String> {
    let identity = install_paths::member_dir(Worker).join("identity");
    Ok(PeerIdentity::load_or_create(&identity)?.peer().to_string())
}

fn join(token: &JoinToken) -> anyhow::Result<()> {
    let unit = install_paths::unit(token.role);
    let was_member = data_dir::is_member(install_paths::member_dir(token.role));

    claim_data_folder()?;
    systemctl(&["stop", unit])?;

    let result = prepare(token.role, Some(token));
    // A refused token must not leave a member stopped.
    if was_member {
        systemctl(&["start", unit])?;
    }
    result
}

fn join_own_cluster() -> anyhow::Result<()> {
    // A new cluster needs a moment to reach the version that has such tokens.
    join(&wait_for(Coordinator, || invite::token(install_paths::member_dir(Coordinator), true))?)
}

fn start(role: MemberRole, restarts: bool) -> anyhow::Result<()> {
    let unit = install_paths::unit(role);
    claim_data_folder()?;
    systemctl(&["enable", unit])?;
    systemctl(&[if restarts { "restart" } else { "start" }, unit])?;

    if role == Coordinator {
        return wait_for(role, fetch_cluster_status).map(drop);
    }

    let socket = Path::new(SOCKETS_FOLDER).join(people_socket_name(&worker_peer()?));

    wait_for(role, || {
        ensure!(local_worker::is_listening(&socket), "the worker is not responding");
        Ok(())
    })?;

    check_connection()
}

/// Joining uses another port than all later traffic, so a firewall may allow only the former.
fn check_connection() -> anyhow::Result<()> {
    let saved = read_worker_membership()?;
    let addresses = saved.coordinators.iter().flat_map(|coordinator| &coordinator.addresses);
    let endpoints: Vec<String> = addresses.filter_map(|address| host_and_port(address)).collect();

    if !endpoints.iter().any(|endpoint| sign_in::accepts_connections(&format!("tcp://{endpoint}")))
    {
        note!(
            "warning: no coordinator answers at {}; the worker needs that port open (`lote docs \
             install`)",
            endpoints.join(", ")
        );
    }
    Ok(())
}

fn host_and_port(multiaddr: &str) -> Option<String> {
    match multiaddr.split('/').collect::<Vec<_>>()[..] {
        ["", "ip6", host, "tcp", port, ..] => Some(format!("[{host}]:{port}")),
        ["", _, host, "tcp", port, ..] => Some(format!("{host}:{port}")),
        _ => None,
    }
}

/// Repeats `attempt` while the service's present process lives.
fn wait_for<T>(role: MemberRole, attempt: impl Fn() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let unit = install_paths::unit(role);
    let process = system_tools::main_pid(unit)?.and_then(UpProcess::from_pid);
    let is_running = || process.as_ref().is_some_and(UpProcess::is_running);
    system_tools::retry(is_running, attempt)
        .map_err(|error| anyhow!("{error:#}\n{}", system_tools::log_tail(unit)))
}

fn fetch_cluster_status() -> anyhow::Result<ClusterStatus> {
    block_on_current_thread(
        Client::for_own_coordinator(install_paths::member_dir(Coordinator))?.ask(routes::STATUS),
    )?
}

fn create_pool() -> anyhow::Result<()> {
    if fetch_cluster_status()?.pools.is_empty() {
        run(service_command(Coordinator)?.args([
            "pool",
            "create",
            install_paths::POOL,
            "--machines",
        ]))?;
    }

    wait_for(Worker, || {
        ensure!(
            fetch_cluster_status()?.hosts.iter().any(|host| host.nodes > 0),
            "no machine has joined the pool"
        );
        Ok(())
    })
}

fn schedule_backups() -> anyhow::Result<()> {
    run(tool("install").args(["-d", "-m", "700", "-o", USER, install_paths::BACKUP_DIR]))?;
    announce_backup_period()?;
    systemctl(&["enable", "--now", install_paths::BACKUP_TIMER])
}

/// Lets `lote status` expect a daily backup, unless the operator has changed the timer, or has set
/// or commented out the variable.
fn announce_backup_period() -> anyhow::Result<()> {
    const VARIABLE: &str = "LOTE_BACKUP_EVERY";

    let is_modified = system_tools::is_modified(install_paths::BACKUP_TIMER)?;
    let path = Path::new(install_paths::BACKUP_SETTINGS);
    let mut text = system_tools::read_if_present(path)?.unwrap_or_default();
    if is_modified || text.contains(VARIABLE) {
        return Ok(());
    }

    if !text.is_empty() && !text.ends_with('\n') {
        text.push('\n');
    }
    text.push_str("# The period of lote-backup.timer. If you change the timer, change this too.\n");
    text.push_str(&environment_file::format_line(VARIABLE, "1d"));
    system_tools::write(path, text.as_bytes(), 0o600)
}

fn finish_cluster() -> anyhow::Result<()> {
    systemctl(&["start", install_paths::BACKUP_SERVICE])
        .map_err(|_| anyhow!(system_tools::log_tail(install_paths::BACKUP_SERVICE)))?;
    remove_if_exists(Path::new(install_paths::UNFINISHED_MARKER))
}

fn end_tasks() -> anyhow::Result<()> {
    // On this signal the worker reports the ends, so that the tasks can start elsewhere.
    let unit = install_paths::unit(Worker);
    if let Some(worker) = system_tools::main_pid(unit)? {
        running_members::stop(worker, Signal::INT)?;
    }
    systemctl(&["stop", unit])?;

    // A worker that was stopped earlier has left its tasks running.
    running_members::keepers()?
        .into_iter()
        .try_for_each(|keeper| running_members::stop(keeper, Signal::TERM))
}
