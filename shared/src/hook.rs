//! Runs a hook in a shell: a command from the local settings of a worker or coordinator.

use rustix::process::{Pid, Signal, kill_process_group};
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::{Child, Command};

/// How long to wait for the last output of a command whose background processes keep its pipe open.
const OUTPUT_TIMEOUT: Duration = Duration::from_millis(100);
/// How much of the end of a command's output is kept.
const TAIL_BYTES: usize = 4_096;
/// The pause before a command that got SIGTERM runs again.
const SIGTERM_RETRY_DELAY: Duration = Duration::from_secs(2);

/// A hook's shell. Dropping it before it has exited kills its process group.
struct HookShell(Child);

impl Drop for HookShell {
    fn drop(&mut self) {
        if let Some(group) = self.0.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

/// Runs a hook's command. The error says how the command failed, and includes its last output line.
pub async fn run(
    command: &str,
    variables: &[(&str, String)],
    timeout: Duration,
) -> Result<(), String> {
    let mut tail = Vec::new();
    let attempts = async {
        let status = run_once(command, variables, &mut tail).await?;
        if status.signal() != Some(libc::SIGTERM) {
            return Ok(status);
        }

        // A service that stops sends SIGTERM to all its processes, which is no fault of the
        // machine.
        tokio::time::sleep(SIGTERM_RETRY_DELAY).await;
        run_once(command, variables, &mut tail).await
    };

    let failure = match tokio::time::timeout(timeout, attempts).await {
        Ok(Ok(status)) if status.success() => return Ok(()),
        Ok(Ok(status)) => status
            .code()
            .map_or_else(|| "was killed".to_owned(), |code| format!("exited with {code}")),
        Ok(Err(error)) => format!("could not be run: {error}"),
        Err(_) => format!("took longer than {} s", timeout.as_secs()),
    };

    let text = String::from_utf8_lossy(&tail);
    match text.lines().map(str::trim).rfind(|line| !line.is_empty()) {
        Some(line) => Err(format!("{failure}: {line}")),
        None => Err(failure),
    }
}

async fn run_once(
    command: &str,
    variables: &[(&str, String)],
    tail: &mut Vec<u8>,
) -> io::Result<ExitStatus> {
    let mut shell = Command::new("/bin/sh");
    shell.arg("-c").arg(format!("exec 2>&1\n{command}")).current_dir("/").process_group(0);
    shell.envs(variables.iter().cloned());
    let mut shell =
        HookShell(shell.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?);

    let mut reading = std::pin::pin!(read_tail(shell.0.stdout.take(), tail));
    tokio::select! {
        () = &mut reading => shell.0.wait().await,
        status = shell.0.wait() => {
            let _ = tokio::time::timeout(OUTPUT_TIMEOUT, reading).await;
            status
        }
    }
}

async fn read_tail(output: Option<impl AsyncRead + Unpin>, tail: &mut Vec<u8>) {
    let Some(mut output) = output else { return };
    let mut buffer = [0; TAIL_BYTES];
    while let Ok(length @ 1..) = output.read(&mut buffer).await {
        tail.extend(&buffer[..length]);
        tail.drain(..tail.len().saturating_sub(TAIL_BYTES));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_failure_has_its_exit_code_and_last_line() {
        let job = [("LOTE_JOB_NUMBER", "7".to_owned()), ("LOTE_JOB_OWNER", "ann".to_owned())];
        let said = |command| run(command, &job, Duration::from_secs(60));
        assert_eq!(said("true").await, Ok(()));
        let failure = said("seq 100000; echo $LOTE_JOB_NUMBER $LOTE_JOB_OWNER >&2; exit 3").await;
        assert_eq!(failure.unwrap_err(), "exited with 3: 7 ann");
    }

    #[tokio::test]
    async fn one_sigterm_is_no_failure() {
        let folder = tempfile::tempdir().unwrap();
        let command = format!("if mkdir {}/first; then kill $$; fi", folder.path().display());
        assert_eq!(run(&command, &[], Duration::from_secs(60)).await, Ok(()));
    }

    #[tokio::test]
    async fn a_command_that_hangs_has_failed() {
        assert_eq!(
            run("tail -f /dev/null", &[], Duration::ZERO).await.unwrap_err(),
            "took longer than 0 s"
        );
    }
}
