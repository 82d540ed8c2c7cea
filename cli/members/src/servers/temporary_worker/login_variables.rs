//! Reads the variables that a remote's site gives to a login, such as `SCRATCH` and the function
//! `module`. Job scripts rely on them.

use anyhow::{Context, ensure};
use lote_shared::user_database::best_effort_user;
use lote_terminal::note;
use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

const PLAIN_PATH: &str = "/usr/local/bin:/usr/bin:/bin";
const SHELL_TIMEOUT: Duration = Duration::from_secs(30);
/// Linux starts no program with more variables than this.
const VARIABLES_BYTES_MAX: u64 = 8 << 20;

/// Returns `None` after a warning if the variables cannot be read, because most jobs need none.
pub async fn read(data_dir: &Path) -> Option<BTreeMap<String, String>> {
    match run_login_shell(data_dir).await {
        Ok(variables) => Some(variables),
        Err(error) => {
            note!("warning: job scripts will lack this site's variables and modules: {error:#}");
            None
        }
    }
}

async fn run_login_shell(data_dir: &Path) -> anyhow::Result<BTreeMap<String, String>> {
    let id = rustix::process::getuid().as_raw().to_string();
    let user = best_effort_user(&id).with_context(|| format!("the user {id} is unknown"))?;

    // Start-up files print to standard output, and may start programs that keep it open.
    let file = tempfile::NamedTempFile::new_in(data_dir)?;
    let path = file.path().to_string_lossy();
    let script = format!("exec /bin/cat /proc/self/environ >|{}", shell_words::quote(&path));

    // Debian's `sh` would drop exported functions. The worker's own variables describe its
    // allocation, and would mislead a job.
    let mut shell = Command::new("bash");
    shell.args(["-l", "-c", script.as_str()]).env_clear();
    shell.env("HOME", &user.home).env("PATH", PLAIN_PATH);
    shell.env("USER", &user.name).env("LOGNAME", &user.name);
    shell.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);

    let status = tokio::time::timeout(SHELL_TIMEOUT, shell.status())
        .await
        .ok()
        .with_context(|| format!("`bash -l` took more than {} s", SHELL_TIMEOUT.as_secs()))?
        .context("could not run `bash -l`")?;

    let mut bytes = Vec::new();
    file.as_file().take(VARIABLES_BYTES_MAX).read_to_end(&mut bytes)?;
    ensure!(!bytes.is_empty(), "`bash -l` ended in one of its start-up files ({status})");

    let text = String::from_utf8_lossy(&bytes);
    let assignments = text.split('\0').filter_map(|assignment| assignment.split_once('='));
    Ok(assignments.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
}
