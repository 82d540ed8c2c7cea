//! Calls systemd and the other tools of the system.

use anyhow::{Context, bail, ensure};
use lote_shared::clock;
use lote_shared::user_database::UserDatabase;
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// The services' `PATH`. Root's own may lack `sbin` after `su`, or begin with a user's folder.
pub const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const LOCK_FILE: &str = "/run/lote-service.lock";
const WAIT_MAX: Duration = Duration::from_secs(180);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

pub fn has_systemd() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

/// Checks that systemd runs, and keeps a second `lote service` out.
pub fn lock() -> anyhow::Result<File> {
    ensure!(
        has_systemd(),
        "systemd does not run on this machine; `lote docs deploy/README` shows how to start a lab \
         without systemd"
    );

    let file = File::options()
        .create(true)
        .append(true)
        .mode(0o600)
        .open(LOCK_FILE)
        .with_context(|| format!("could not open {LOCK_FILE}"))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(std::fs::TryLockError::WouldBlock) => {
            anyhow::bail!("another `lote service` is running; wait for it to finish")
        }
        Err(error) => Err(error).context(format!("could not lock {LOCK_FILE}")),
    }
}

pub fn tool(name: &str) -> Command {
    let mut command = Command::new(name);
    command.env("PATH", PATH).env_remove("LOTE_JOIN").current_dir("/");
    command
}

/// Runs a command, and returns its output. If it fails, its standard error becomes the error.
pub fn run(command: &mut Command) -> anyhow::Result<String> {
    let name = command.get_program().display().to_string();
    let output = command.output().with_context(|| format!("could not start {name}"))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned());
    }

    match String::from_utf8_lossy(&output.stderr).trim() {
        "" => bail!("{name} failed ({})", output.status),
        stderr => bail!("{}", stderr.trim_start_matches("lote: ")),
    }
}

pub fn systemctl(arguments: &[&str]) -> anyhow::Result<()> {
    run(tool("systemctl").args(arguments)).map(drop)
}

pub fn property(unit: &str, name: &str) -> anyhow::Result<String> {
    let value =
        run(tool("systemctl").args(["show", &format!("--property={name}"), "--value", unit]));
    value.with_context(|| format!("could not ask systemd about {unit}"))
}

/// Whether the operator has replaced or overridden the unit.
pub fn is_modified(unit: &str) -> anyhow::Result<bool> {
    Ok(property(unit, "FragmentPath")?.starts_with("/etc/")
        || !property(unit, "DropInPaths")?.is_empty())
}

pub fn main_pid(unit: &str) -> anyhow::Result<Option<i32>> {
    let pid = property(unit, "MainPID")?;
    let pid: i32 = pid
        .parse()
        .with_context(|| format!("systemd reported an invalid process id for {unit}: `{pid}`"))?;
    Ok((pid != 0).then_some(pid))
}

/// The end of a unit's log, for an error message.
pub fn log_tail(unit: &str) -> String {
    match run(tool("journalctl").args(["--unit", unit, "--lines=8", "--output=cat", "--quiet"])) {
        Ok(lines) => format!("`journalctl -u {unit}` ends with:\n{lines}"),
        Err(error) => format!("`journalctl -u {unit}` failed: {error:#}"),
    }
}

pub fn user_database() -> UserDatabase {
    UserDatabase { search_path: Some(PATH), ..UserDatabase::default() }
}

pub fn read_if_present(path: &Path) -> anyhow::Result<Option<String>> {
    let exists = path
        .try_exists()
        .with_context(|| format!("could not check whether {} exists", path.display()))?;
    exists.then(|| lote_client::text_encoding::read(path)).transpose()
}

pub fn write(path: &Path, content: &[u8], mode: u32) -> anyhow::Result<()> {
    if let Some(folder) = path.parent() {
        fs_err::create_dir_all(folder)?;
    }
    lote_client::identity::private_file::write_with_mode(path, content, mode)
}

/// Repeats `attempt` until it succeeds, for a limited time and while `should_retry`. Otherwise
/// returns its last error.
pub fn retry<T>(
    should_retry: impl Fn() -> bool,
    attempt: impl Fn() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let deadline = clock::monotonic() + WAIT_MAX;
    loop {
        match attempt() {
            Err(_) if should_retry() && clock::monotonic() < deadline => {
                std::thread::sleep(RETRY_INTERVAL)
            }
            outcome => return outcome,
        }
    }
}
