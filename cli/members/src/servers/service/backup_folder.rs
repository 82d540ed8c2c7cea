//! Finds out before the night that the daily backup could not write to its folder.

use super::environment_file;
use super::install_paths::{self, BACKUP_DIR, BACKUP_SERVICE, BACKUP_SETTINGS, BACKUP_TIMER, USER};
use super::system_tools::{self, run, tool};
use lote_client::local_cluster::data_dir;
use lote_types::model::{FaultSubject, MachineFault, MemberRole};
use std::path::Path;

/// Tests the folder `$1`, or the folder in which the backup would create it.
const ACCESS_SCRIPT: &str = r#"
folder=$1
until [ -e "$folder" ]; do folder=$(dirname -- "$folder"); done
[ -d "$folder" ] && [ -w "$folder" ] && [ -x "$folder" ] || echo refused
"#;

/// Needs root. Blocks for at most ten seconds if a network file system does not answer.
pub(super) fn check() -> anyhow::Result<Option<MachineFault>> {
    if !data_dir::is_member(install_paths::member_dir(MemberRole::Coordinator)) {
        return Ok(None);
    }

    let settings = system_tools::read_if_present(Path::new(BACKUP_SETTINGS))?.unwrap_or_default();
    let folder = environment_file::parse(&settings).remove("BACKUP_FOLDER");
    let folder = folder.as_deref().unwrap_or(BACKUP_DIR);

    // A modified unit may have another folder or user.
    if is_writable(folder)?
        || system_tools::property(BACKUP_TIMER, "UnitFileState")? != "enabled"
        || system_tools::is_modified(BACKUP_SERVICE)?
    {
        return Ok(None);
    }

    let message = format!(
        "the daily backup cannot write to {folder}; let the user {USER} write there, or set \
         BACKUP_FOLDER in {BACKUP_SETTINGS}"
    );
    Ok(Some(MachineFault::fatal(FaultSubject::Settings, &message)))
}

/// Asks as the service's user, so that groups, ACLs, read-only mounts and NFS servers all count.
fn is_writable(folder: &str) -> anyhow::Result<bool> {
    let group = run(tool("id").args(["-g", USER]))?;

    let mut command = tool("timeout");
    command.args(["--signal=KILL", "10"]);
    command.args(["setpriv", "--reuid", USER, "--regid", &group, "--init-groups"]);
    command.args(["sh", "-c", ACCESS_SCRIPT, "sh", folder]);
    Ok(run(&mut command)?.is_empty())
}
