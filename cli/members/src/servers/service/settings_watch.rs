//! Reports settings in `/etc/default` with which a service of this machine would not start again,
//! misspelt ones, and a backup folder that cannot be written.
//!
//! Such a mistake shows only at the next restart, possibly weeks later. Only root can read the
//! files, so the worker checks them, and `lote doctor` shows its findings.

use super::{backup_folder, execute, install_paths};
use crate::servers::misspelt_settings;
use lote_client::local_cluster::data_dir;
use lote_shared::clock;
use lote_terminal::note;
use lote_types::model::{FaultSubject, MachineFault, MemberRole};
use std::path::Path;
use std::time::{Duration, SystemTime};
use tokio::sync::watch;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// A mount or a server can close the folder at any time, so no change of a file shows that.
const BACKUP_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Starts to watch the settings, if `worker_dir` is the folder of the worker's service. Must be
/// called on a tokio runtime.
pub(crate) fn start(worker_dir: &Path) -> watch::Receiver<Vec<MachineFault>> {
    let (faults, receiver) = watch::channel(Vec::new());

    let service_dir = install_paths::member_dir(MemberRole::Worker).canonicalize();
    let is_service = service_dir.is_ok_and(|service_dir| service_dir == worker_dir);
    if is_service && rustix::process::geteuid().is_root() {
        tokio::spawn(keep_checking(faults));
    }
    receiver
}

async fn keep_checking(faults: watch::Sender<Vec<MachineFault>>) {
    let mut checked = Vec::new();
    let mut of_settings: Vec<MachineFault> = Vec::new();
    let mut of_backup: Option<MachineFault> = None;
    let mut backup_check_due = Duration::ZERO;

    while !faults.is_closed() {
        let files = settings_in_use();
        if files != checked {
            checked.clone_from(&files);
            let check = move || files.into_iter().flat_map(|(role, _)| check_role(role)).collect();
            let Ok(found) = tokio::task::spawn_blocking(check).await else { return };
            of_settings = found;
        }

        // A repair shows at once.
        if of_backup.is_some() || clock::monotonic() >= backup_check_due {
            match tokio::task::spawn_blocking(backup_folder::check).await {
                Ok(Ok(found)) => of_backup = found,
                Ok(Err(error)) => note!("warning: could not check the backup folder: {error:#}"),
                Err(_) => return,
            }
            backup_check_due = clock::monotonic() + BACKUP_CHECK_INTERVAL;
        }

        let found: Vec<MachineFault> = of_backup.iter().chain(&of_settings).cloned().collect();
        if found != *faults.borrow() {
            faults.send_replace(found);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The members of this machine that have a settings file, each with the time of its last change.
fn settings_in_use() -> Vec<(MemberRole, SystemTime)> {
    let with_time = |role| {
        let metadata = install_paths::settings_file(role).metadata().ok()?;
        Some((role, metadata.modified().ok()?))
    };

    [MemberRole::Coordinator, MemberRole::Worker]
        .into_iter()
        .filter(|role| data_dir::is_member(install_paths::member_dir(*role)))
        .filter_map(with_time)
        .collect()
}

fn check_role(role: MemberRole) -> Vec<MachineFault> {
    // `check_start` reports a file that cannot be read.
    let names = execute::read_settings(role).unwrap_or_default().into_keys();
    let file = install_paths::settings_file(role).display().to_string();
    let misspelt = misspelt_settings::describe(names).into_iter().map(|message| {
        MachineFault::warning(FaultSubject::Settings, &format!("{message} in {file}"))
    });
    check_start(role).into_iter().chain(misspelt).collect()
}

/// The error stays in the log, because it may quote a secret and every user can read a fault.
fn check_start(role: MemberRole) -> Option<MachineFault> {
    let error = execute::prepare(role, None).err()?;
    let file = install_paths::settings_file(role).display().to_string();
    note!("warning: the {role} will not start again with the settings in {file}: {error:#}");

    let message = format!(
        "the {role} will not start again with the settings in {file}; correct the error that \
         `journalctl -u lote-worker` shows"
    );
    Some(MachineFault::warning(FaultSubject::Settings, &message))
}
