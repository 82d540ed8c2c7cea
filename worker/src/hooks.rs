//! The operator's commands on a worker: the health check, and the prolog and epilog of tasks. A failure drains the machine.
//!
//! Hooks run as the worker's user, often root. So they get the worker's environment, never the job's, which the job's owner controls.

use crate::outgoing::Outgoing;
use lote_shared::model::Assignment;
use lote_shared::protocol::host::HostMessage;
use rustix::process::{Pid, Signal, kill_process_group};
use std::fmt;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::Command;

const CHECK_EVERY: Duration = Duration::from_secs(60);
/// How long to wait for the last output of a command whose background processes keep its pipe open.
const OUTPUT_WITHIN: Duration = Duration::from_millis(100);
/// How much of the end of a command's output is kept.
const TAIL_BYTES: usize = 4_096;

/// The operator's hooks, each an optional shell command.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Hooks {
    pub health_check: Option<String>,
    pub prolog: Option<String>,
    pub epilog: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hook {
    HealthCheck,
    Prolog,
    Epilog,
}

impl Hook {
    /// The time after which a hook counts as failed, for example because it hangs on a file server.
    fn time_limit(self) -> Duration {
        match self {
            Hook::HealthCheck => CHECK_EVERY,
            Hook::Prolog | Hook::Epilog => Duration::from_secs(300),
        }
    }
}

impl fmt::Display for Hook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Hook::HealthCheck => "health check",
            Hook::Prolog => "prolog",
            Hook::Epilog => "epilog",
        })
    }
}

impl Hooks {
    pub(crate) fn command(&self, hook: Hook) -> Option<&str> {
        match hook {
            Hook::HealthCheck => self.health_check.as_deref(),
            Hook::Prolog => self.prolog.as_deref(),
            Hook::Epilog => self.epilog.as_deref(),
        }
    }

    /// Runs the hook, if it is set, and returns whether it passed. After a failure, asks the leader to drain this machine.
    pub(crate) async fn passes(&self, hook: Hook, task: Option<&Assignment>, outgoing: &Outgoing) -> bool {
        let Some(command) = self.command(hook) else { return true };
        let Err(how) = run(command, task, hook.time_limit()).await else { return true };
        let reason = format!("its {hook} {how}");
        tracing::error!(reason, "this machine asks to be drained");
        outgoing.push(HostMessage::Failed { reason });
        false
    }

    pub(crate) async fn check_health(self, outgoing: Outgoing) {
        while self.health_check.is_some() {
            self.passes(Hook::HealthCheck, None, &outgoing).await;
            tokio::time::sleep(CHECK_EVERY).await;
        }
    }
}

/// Runs a hook's command. The error says how the command failed, and includes its last output line.
async fn run(command: &str, task: Option<&Assignment>, limit: Duration) -> Result<(), String> {
    let mut shell = Command::new("/bin/sh");
    shell.arg("-c").arg(format!("exec 2>&1\n{command}")).current_dir("/").process_group(0);
    if let Some(task) = task {
        shell
            .env("LOTE_JOB_NUMBER", task.job.to_string())
            .env("LOTE_JOB_OWNER", task.owner.as_ref().map_or("", |owner| &owner.name));
    }
    let started = shell.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
    let mut child = started.map_err(|error| format!("could not start: {error}"))?;
    let (mut output, mut tail) = (child.stdout.take(), Vec::new());
    let ended = {
        let mut reading = std::pin::pin!(async {
            read_tail(output.as_mut(), &mut tail).await;
        });
        let both = async {
            tokio::select! {
                () = &mut reading => child.wait().await,
                status = child.wait() => {
                    let _ = tokio::time::timeout(OUTPUT_WITHIN, reading).await;
                    status
                }
            }
        };
        tokio::time::timeout(limit, both).await
    };
    let how = match ended {
        Ok(Ok(status)) if status.success() => return Ok(()),
        Ok(Ok(status)) => {
            status.code().map_or_else(|| "was killed".to_owned(), |code| format!("exited with {code}"))
        }
        Ok(Err(error)) => format!("was lost: {error}"),
        Err(_) => {
            if let Some(group) = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
                let _ = kill_process_group(group, Signal::KILL);
            }
            format!("took longer than {} s", limit.as_secs())
        }
    };
    let text = String::from_utf8_lossy(&tail);
    Err(text
        .lines()
        .map(str::trim)
        .rfind(|line| !line.is_empty())
        .map_or(how.clone(), |line| format!("{how}: {line}")))
}

async fn read_tail(output: Option<impl AsyncRead + Unpin>, tail: &mut Vec<u8>) {
    let Some(mut output) = output else { return };
    let mut piece = [0; TAIL_BYTES];
    while let Ok(length @ 1..) = output.read(&mut piece).await {
        tail.extend(&piece[..length]);
        tail.drain(..tail.len().saturating_sub(TAIL_BYTES));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_failure_has_its_exit_code_and_last_line() {
        let task = Assignment {
            job: 7,
            owner: Some(lote_shared::model::Owner::named("ann")),
            ..Assignment::default()
        };
        let said = |command| run(command, Some(&task), Duration::from_secs(60));
        assert_eq!(said("true").await, Ok(()));
        let failure = said("seq 100000; echo $LOTE_JOB_NUMBER $LOTE_JOB_OWNER >&2; exit 3").await;
        assert_eq!(failure.unwrap_err(), "exited with 3: 7 ann");
    }

    #[tokio::test]
    async fn a_command_that_hangs_has_failed() {
        assert_eq!(run("tail -f /dev/null", None, Duration::ZERO).await.unwrap_err(), "took longer than 0 s");
    }
}
