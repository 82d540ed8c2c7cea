//! Runs the user's own `ssh`, so that its configuration, keys and second factors work as usual.

use super::control::Requester;
use anyhow::Context;
use lote_terminal::output::one_line;
use rustix::process::{Pid, Signal, kill_process};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command};
use tokio::sync::watch;

/// ssh stays in the terminal's session after it has prompted there, so it has to ignore the signals
/// of that terminal. It keeps ignoring a signal that is ignored when it starts.
const IGNORE_TERMINAL_SIGNALS: &str = r#"trap '' HUP INT QUIT TSTP; exec ssh "$@""#;
/// The only text that the user's login shell sees. All shells read it in the same way; the real
/// script follows on standard input.
const REMOTE_COMMAND: &str = "exec sh";
/// These override settings that suit an interactive login, but not a connection that lasts for
/// days. An existing shared connection is used, but this one does not become one.
const OPTIONS: [&str; 7] = [
    "-T",
    "-a",
    "-x",
    "-oClearAllForwardings=yes",
    "-oControlMaster=no",
    "-oPermitLocalCommand=no",
    "-oRemoteCommand=none",
];
/// With a user's `LogLevel QUIET`, a refused login would go unnoticed, and be repeated without end.
const UNATTENDED_OPTIONS: [&str; 3] =
    ["-oBatchMode=yes", "-oConnectTimeout=20", "-oLogLevel=ERROR"];
/// What ssh prints if it cannot log in without the user.
const NEEDS_INPUT_MESSAGES: [&str; 4] = [
    "Permission denied (",
    "Permission denied, please try again",
    "Host key verification failed",
    "Too many authentication failures",
];
const LINE_BYTES_MAX: u64 = 1024;
/// How many lines of ssh and the remote's start-up files are shown to the user.
const SHOWN_LINES_MAX: usize = 200;
/// How long ssh may take to print its last words.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// What ssh has printed on standard error.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SshErrors {
    pub last_line: Option<String>,
    /// Whether the login was refused. Further attempts could get the account locked.
    pub needs_input: bool,
}

impl SshErrors {
    fn record(&mut self, line: &str) {
        let is_refusal = NEEDS_INPUT_MESSAGES.iter().any(|message| line.contains(message));
        self.needs_input |= is_refusal;

        // The refusal of a jump host is followed by lines that say less.
        if is_refusal || !(self.needs_input || line.is_empty()) {
            self.last_line = Some(one_line(line));
        }
    }
}

/// A running `ssh` with a POSIX shell at its other end. Dropping it stops the process.
pub struct Ssh {
    child: Child,
    errors: watch::Receiver<SshErrors>,
}

impl Ssh {
    /// With a `user`, ssh may prompt in the terminal, and its messages are shown.
    pub fn start(
        destination: &str,
        user: Option<Requester>,
    ) -> anyhow::Result<(Ssh, ChildStdin, ChildStdout)> {
        let mut command = Command::new("sh");
        command.args(["-c", IGNORE_TERMINAL_SIGNALS, "lote"]).args(OPTIONS);
        if user.is_none() {
            // The ssh of a jump host inherits the variable, but not the options.
            command.args(UNATTENDED_OPTIONS).env("SSH_ASKPASS_REQUIRE", "never");
        }
        command.args(["--", destination, REMOTE_COMMAND]);

        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().context("could not start ssh")?;
        let input =
            child.stdin.take().context("internal error: the ssh process has no standard input")?;
        let output = child
            .stdout
            .take()
            .context("internal error: the ssh process has no standard output")?;
        let error_output = child
            .stderr
            .take()
            .context("internal error: the ssh process has no standard error stream")?;

        let (sender, errors) = watch::channel(SshErrors::default());
        tokio::spawn(read_errors(error_output, sender, user));
        Ok((Ssh { child, errors }, input, output))
    }

    /// Waits briefly for ssh to exit, and returns what it has printed.
    pub async fn final_errors(&mut self) -> SshErrors {
        let end_of_output = async { while self.errors.changed().await.is_ok() {} };
        let _ = tokio::time::timeout(EXIT_TIMEOUT, end_of_output).await;
        self.errors.borrow().clone()
    }
}

impl Drop for Ssh {
    fn drop(&mut self) {
        // Unlike SIGKILL, this lets ssh restore the terminal if it is asking for a password.
        if let Some(id) = self.child.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            let _ = kill_process(id, Signal::TERM);
        }
    }
}

async fn read_errors(
    output: ChildStderr,
    errors: watch::Sender<SshErrors>,
    user: Option<Requester>,
) {
    let mut output = BufReader::new(output);
    for number in 0.. {
        let mut line = Vec::new();
        let read = (&mut output).take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await;
        if read.is_err() || line.is_empty() {
            return;
        }

        let line = String::from_utf8_lossy(&line);
        errors.send_modify(|errors| errors.record(line.trim_end()));
        if let Some(user) = &user
            && number < SHOWN_LINES_MAX
        {
            user.tell(line.trim_end());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn errors_after(lines: &[&str]) -> SshErrors {
        let mut errors = SshErrors::default();
        for line in lines {
            errors.record(line);
        }
        errors
    }

    #[test]
    fn only_a_refused_login_needs_the_user() {
        let refusal = "ada@jump: Permission denied (keyboard-interactive).";
        let errors = errors_after(&[
            "Permission denied, please try again.",
            refusal,
            "Connection closed by UNKNOWN port 65535",
        ]);
        assert!(errors.needs_input);
        assert_eq!(errors.last_line.as_deref(), Some(refusal));

        for line in [
            "ssh: connect to host uni port 22: Connection refused",
            "ssh: Could not resolve hostname uni: Temporary failure in name resolution",
            "bash: /etc/site.sh: Permission denied",
        ] {
            let errors = errors_after(&[line, ""]);
            assert!(!errors.needs_input, "{line}");
            assert_eq!(errors.last_line.as_deref(), Some(line));
        }
    }
}
