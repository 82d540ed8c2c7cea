//! Looks at systemd's units, logind and the worker's mount.
//!
//! The system bus refuses a user without a name, such as a pool's user. So each probe also works
//! from systemd's files.

use super::run_tool;
use anyhow::{Context, ensure};
use lote_shared::machine_id::is_nosuid;
use serde::{Deserialize, Serialize};
use std::path::Path;

pub const COORDINATOR_UNIT: &str = "lote-coordinator.service";
const UNITS: [&str; 4] =
    ["lote-worker.service", COORDINATOR_UNIT, "lote-backup.timer", "lote-up.service"];

#[derive(Debug, Serialize, Deserialize)]
pub struct ServiceProbeResult {
    pub units: Result<Vec<UnitStatus>, String>,
    pub removes_ipc: Result<bool, String>,
    pub is_nosuid: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct UnitStatus {
    pub name: String,
    /// `None` for a timer, of which systemd keeps no file.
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
    Ok(UNITS.map(describe).into())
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
        .context("neither logind nor its files give RemoveIPC")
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
