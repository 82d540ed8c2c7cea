//! The names and paths of an installation. The units are those of `deploy/`, which the packages
//! ship too.

use lote_types::model::MemberRole;
use std::path::{Path, PathBuf};

pub const USER: &str = "lote";
pub const DATA_ROOT: &str = "/var/lib/lote";
pub const BACKUP_DIR: &str = "/var/backups/lote";
pub const BACKUP_SETTINGS: &str = "/etc/default/lote-backup";
/// Exists while a new cluster may still lack its worker or its pool.
pub const UNFINISHED_MARKER: &str = "/var/lib/lote/install-unfinished";
/// Exists until `lote service restore` has finished, and holds the hash of the restored state.
pub const RESTORE_MARKER: &str = "/var/lib/lote/coordinator/service-restore-unfinished";
pub const POOL: &str = "main";

pub const LOCAL_BIN: &str = "/usr/local/bin";
pub const LOCAL_PROGRAM: &str = "/usr/local/bin/lote";
const PACKAGED_PROGRAM: &str = "/usr/bin/lote";

pub const BACKUP_SERVICE: &str = "lote-backup.service";
pub const BACKUP_TIMER: &str = "lote-backup.timer";
pub const WORKER_MOUNT: &str = "var-lib-lote-worker.mount";

macro_rules! deployed {
    ($name:literal) => {
        include_str!(concat!("../../../../../deploy/", $name))
    };
}

/// A path with its content.
pub type ShippedFile = (&'static str, &'static str);

/// The files of an installation without the Debian package, in the places where the archive has
/// them.
pub const SHIPPED_FILES: [ShippedFile; 6] = [
    (
        "/usr/local/lib/systemd/system/lote-coordinator.service",
        deployed!("lote-coordinator.service"),
    ),
    ("/usr/local/lib/systemd/system/lote-worker.service", deployed!("lote-worker.service")),
    ("/usr/local/lib/systemd/system/lote-backup.service", deployed!("lote-backup.service")),
    ("/usr/local/lib/systemd/system/lote-backup.timer", deployed!("lote-backup.timer")),
    (
        "/usr/local/lib/systemd/system/var-lib-lote-worker.mount",
        deployed!("var-lib-lote-worker.mount"),
    ),
    ("/usr/local/lib/systemd/logind.conf.d/lote.conf", deployed!("logind-lote.conf")),
];
pub const NEEDRESTART: ShippedFile =
    ("/etc/needrestart/conf.d/lote.conf", deployed!("debian/needrestart.conf"));

pub fn is_packaged() -> bool {
    [PACKAGED_PROGRAM, "/usr/lib/systemd/system/lote-worker.service"]
        .iter()
        .all(|path| Path::new(path).exists())
}

/// The program that the units run.
pub fn program() -> &'static Path {
    Path::new(if is_packaged() { PACKAGED_PROGRAM } else { LOCAL_PROGRAM })
}

pub fn unit(role: MemberRole) -> &'static str {
    match role {
        MemberRole::Coordinator => "lote-coordinator.service",
        MemberRole::Worker => "lote-worker.service",
    }
}

pub fn member_dir(role: MemberRole) -> &'static Path {
    Path::new(match role {
        MemberRole::Coordinator => lote_client::local_cluster::data_dir::SERVICE_DATA_DIR,
        MemberRole::Worker => lote_client::local_cluster::data_dir::SERVICE_WORKER_DIR,
    })
}

/// The folder of the coordinator's identity, log and state.
pub fn coordinator_state_dir() -> PathBuf {
    member_dir(MemberRole::Coordinator).join("coordinator")
}

pub fn settings_file(role: MemberRole) -> PathBuf {
    format!("/etc/default/lote-{role}").into()
}
