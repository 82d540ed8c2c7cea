//! Looks at systemd's units, logind and the worker's mount.
//!
//! The system bus refuses a user without a name, such as a pool's user. So the probes also work
//! from systemd's files, where those have the answer.

use super::run_tool;
use anyhow::{Context, ensure};
use lote_client::text_encoding::read_bytes;
use lote_shared::machine_id::is_nosuid;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

pub const COORDINATOR_UNIT: &str = "lote-coordinator.service";
pub const BACKUP_SERVICE: &str = "lote-backup.service";
pub const BACKUP_TIMER: &str = "lote-backup.timer";
const UNITS: [&str; 4] = ["lote-worker.service", COORDINATOR_UNIT, BACKUP_TIMER, "lote-up.service"];

/// The folder whose units take precedence over those that Lote installs.
const LOCAL_UNITS_DIR: &str = "/etc/systemd/system";
const INSTALLED_UNITS_DIRS: [&str; 3] =
    ["/usr/local/lib/systemd/system", "/usr/lib/systemd/system", "/lib/systemd/system"];
const UNIT_BYTES_MAX: u64 = 1 << 20;

#[derive(Debug, Serialize, Deserialize)]
pub struct ServiceProbeResult {
    pub units: Result<Vec<UnitStatus>, String>,
    pub removes_ipc: Result<bool, String>,
    pub is_nosuid: bool,
    /// The files that replace an installed unit with another content.
    #[serde(default)]
    pub hiding_units: Vec<PathBuf>,
    /// Whether the last run of the backup's service has failed; `None` from an earlier build.
    #[serde(default)]
    pub has_backup_failed: Option<Result<bool, String>>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct UnitStatus {
    pub name: String,
    /// `None` for a timer, of which systemd keeps no file, unless systemd says that it is stopped
    /// although it is enabled.
    pub is_running: Option<bool>,
    /// `None` if the unit is not installed.
    pub is_enabled: Option<bool>,
}

pub async fn probe() -> ServiceProbeResult {
    ServiceProbeResult {
        units: units().await.map_err(|error| format!("{error:#}")),
        removes_ipc: removes_ipc().await.map_err(|error| format!("{error:#}")),
        // The task's directory is in the worker's data folder.
        is_nosuid: is_nosuid(Path::new(".")),
        hiding_units: UNITS.into_iter().chain([BACKUP_SERVICE]).filter_map(hiding_file).collect(),
        has_backup_failed: Some(
            has_failed(BACKUP_SERVICE).await.map_err(|error| format!("{error:#}")),
        ),
    }
}

fn check_booted() -> anyhow::Result<()> {
    ensure!(Path::new("/run/systemd/system").try_exists()?, "the machine does not run systemd");
    Ok(())
}

async fn units() -> anyhow::Result<Vec<UnitStatus>> {
    check_booted()?;

    let listed =
        run_tool("systemctl", &["--root=/", "--no-legend", "list-unit-files", "lote-*"]).await?;
    // An empty list has an exit code too, but no message.
    ensure!(
        listed.status.success() || listed.stderr.is_empty(),
        "`systemctl` failed: {}",
        String::from_utf8_lossy(&listed.stderr).trim()
    );

    let listed = String::from_utf8_lossy(&listed.stdout);
    let describe = |name: &str| {
        let state =
            listed.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
        let invocation = format!("/run/systemd/units/invocation:{name}");
        UnitStatus {
            name: name.to_owned(),
            is_running: name.ends_with(".service").then(|| Path::new(&invocation).is_symlink()),
            is_enabled: state.map(|state| state == "enabled"),
        }
    };

    let mut units = UNITS.map(describe);
    for timer in units.iter_mut().filter(|unit| unit.name == BACKUP_TIMER) {
        if timer.is_enabled == Some(true) {
            let state = run_tool("systemctl", &["is-active", BACKUP_TIMER]).await?.stdout;
            timer.is_running =
                matches!(state.trim_ascii(), b"inactive" | b"failed").then_some(false);
        }
    }
    Ok(units.into())
}

/// The file in [`LOCAL_UNITS_DIR`] that hides the installed unit of this name, if there is one.
fn hiding_file(unit: &str) -> Option<PathBuf> {
    let read = |folder: &str| read_bytes(&Path::new(folder).join(unit), UNIT_BYTES_MAX).ok();
    let installed = INSTALLED_UNITS_DIRS.into_iter().find_map(read)?;

    // A masked unit is a link to /dev/null. A file that the task may not read counts as different.
    let local = Path::new(LOCAL_UNITS_DIR).join(unit);
    let is_hiding = local.is_file() && read(LOCAL_UNITS_DIR) != Some(installed);
    is_hiding.then_some(local)
}

/// Needs the system bus, because systemd keeps no file about a failure.
async fn has_failed(unit: &str) -> anyhow::Result<bool> {
    check_booted()?;

    let output = run_tool("systemctl", &["is-failed", unit]).await?;
    let state = output.stdout.trim_ascii();
    ensure!(!state.is_empty(), "the task's user cannot query systemd");
    Ok(state == b"failed")
}

async fn removes_ipc() -> anyhow::Result<bool> {
    const LOGIND: [&str; 3] =
        ["org.freedesktop.login1", "/org/freedesktop/login1", "org.freedesktop.login1.Manager"];

    check_booted()?;
    let arguments = [&["get-property"][..], &LOGIND, &["RemoveIPC"]].concat();
    if let Ok(output) = run_tool("busctl", &arguments).await
        && output.status.success()
    {
        return Ok(output.stdout.trim_ascii() == b"b true");
    }

    let files = run_tool("systemd-analyze", &["cat-config", "systemd/logind.conf"]).await?;
    parse_remove_ipc(&String::from_utf8_lossy(&files.stdout))
        .context("could not read the RemoveIPC setting from logind or its configuration files")
}

/// The last setting wins. The default differs between distributions, and the main file has it in a
/// comment.
fn parse_remove_ipc(files: &str) -> Option<bool> {
    let settings = || files.lines().filter_map(|line| line.split_once('='));
    let set = settings().rfind(|(name, _)| name.trim() == "RemoveIPC");
    let (_, value) = set.or_else(|| settings().find(|(name, _)| *name == "#RemoveIPC"))?;
    Some(!["no", "n", "false", "f", "off", "0"].contains(&value.trim().to_lowercase().as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_setting_wins_over_the_default() {
        for (files, expected) in [
            ("#RemoveIPC=yes\n", Some(true)),
            ("#RemoveIPC=no\n", Some(false)),
            ("RemoveIPC=yes\nRemoveIPC = Off\n#RemoveIPC=yes\n", Some(false)),
            ("[Login]\n", None),
        ] {
            assert_eq!(parse_remove_ipc(files), expected, "{files}");
        }
    }
}
