//! Runs the user's command under `lote up` or `lote azure`: passes signals on to it, and returns
//! its exit code.

use crate::servers::stop_signals::{StopSignal, StopSignals};
use anyhow::Context;
use lote_keeper::monitoring::process_stat::ProcessStat;
use lote_terminal::note;
use rustix::process::{Pid, Signal, kill_process};
use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitCode, ExitStatus};
use tokio::process::Command;

/// `words` must not be empty.
pub(crate) fn from_words(words: &[OsString]) -> Command {
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]);
    command
}

/// Runs the command to its end. If `fatal_error` completes first, the command is stopped and that
/// error is returned.
pub(crate) async fn run(
    mut command: Command,
    signals: &mut StopSignals,
    fatal_error: impl Future<Output = anyhow::Error>,
) -> anyhow::Result<ExitCode> {
    let mut child = match command.spawn() {
        Ok(child) => child,
        Err(error) => {
            let program = command.as_std().get_program();
            note!("could not start `{}`: {error}", program.display());
            // These are the exit codes that a shell would use.
            return Ok(ExitCode::from(if error.kind() == ErrorKind::NotFound { 127 } else { 126 }));
        }
    };

    let process = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
    let send_signal = |signal| process.map(|process| kill_process(process, signal));
    let mut fatal_error = std::pin::pin!(fatal_error);
    let mut failure = None;

    loop {
        tokio::select! {
            status = child.wait() => {
                let code = to_exit_code(status.context("could not wait for the command")?);
                return failure.map_or(Ok(code), Err);
            }
            signal = signals.next() => match signal {
                StopSignal::Terminate => drop(send_signal(Signal::TERM)),
                // The command got Ctrl-C directly.
                StopSignal::Interrupt if is_in_foreground() => {}
                StopSignal::Interrupt => drop(send_signal(Signal::INT)),
            },
            error = &mut fatal_error, if failure.is_none() => {
                send_signal(Signal::TERM);
                failure = Some(error);
            }
        }
    }
}

/// Converts an exit status to an exit code, as shells do.
fn to_exit_code(status: ExitStatus) -> ExitCode {
    let signalled = || status.signal().map_or(1, |signal| 128 + signal);
    ExitCode::from(u8::try_from(status.code().unwrap_or_else(signalled)).unwrap_or(1))
}

/// Whether this process is in the terminal's foreground group, so that Ctrl-C reaches the command
/// directly.
fn is_in_foreground() -> bool {
    ProcessStat::read_own().is_some_and(|own| own.foreground_group == Some(own.group))
}
