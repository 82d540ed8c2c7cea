//! `lote up -- COMMAND`: runs a cluster for the duration of a command, which finds the cluster
//! through environment variables.
//!
//! `lote` prints nothing of its own, and exits with the command's exit code.

use crate::stop_signals::{StopSignal, StopSignals};
use crate::temp_data_dir::TempDataDir;
use crate::up::{EmbeddedCluster, worker_data_dir};
use crate::up_settings::UpArguments;
use anyhow::{Context, anyhow};
use lote_client::hints;
use lote_keeper::process_stat::ProcessStat;
use lote_worker::node_files::kept_logs;
use lote_worker::users::TaskUsers;
use rustix::process::{Pid, kill_process};
use std::io::ErrorKind;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitCode, ExitStatus};
use tokio::process::{Child, Command};

const DATA_DIR_VARIABLE: &str = "LOTE_DATA_DIR";

pub fn main(mut arguments: UpArguments) -> anyhow::Result<ExitCode> {
    // Ignore a folder from the environment variable: it belongs to an existing cluster, or to an
    // enclosing `lote up` process.
    let given_dir = arguments.data_dir.take().filter(|folder| {
        Some(folder.as_os_str()) != std::env::var_os(DATA_DIR_VARIABLE).as_deref()
    });
    let temporary = if given_dir.is_none() { Some(TempDataDir::create()?) } else { None };
    arguments.data_dir =
        given_dir.or_else(|| temporary.as_ref().map(|folder| folder.path().to_owned()));

    let command = std::mem::take(&mut arguments.command);
    // Other users cannot enter a temporary folder, so tasks there run as the worker's user by
    // default.
    let task_users = arguments.task_users.or(temporary.as_ref().map(|_| TaskUsers::Worker));
    let settings = UpArguments {
        batch_port: arguments.batch_port.or(Some(0)),
        blob_port: arguments.blob_port.or(Some(0)),
        task_users,
        ..arguments
    };

    let settings = settings.resolve()?;
    anyhow::ensure!(
        settings.join.is_none(),
        "--allow-join needs a cluster that keeps running; leave out the command after --"
    );

    crate::block_on(async move {
        // Listen for signals first, so that a signal during the start reaches the command.
        let mut signals = StopSignals::listen()?;
        let mut cluster = EmbeddedCluster::start(&settings).await?;
        cluster.announce().await?;

        let logs = settings.kept_logs.as_deref().map(|folder| folder.display().to_string());
        cluster.env.insert(hints::TEMPORARY_CLUSTER.to_owned(), logs.unwrap_or_default());
        let outcome = match spawn_command(&command, &cluster) {
            Ok(child) => wait_for_command(child, &cluster, &mut signals).await,
            Err(exit_code) => Ok(exit_code),
        };

        // A failure from here on must not replace the command's exit code.
        if let Err(error) = cluster.stop().await {
            eprintln!("lote: warning: {error:#}");
        }

        if let Some(folder) = &settings.kept_logs {
            for number in 0..settings.workers {
                kept_logs::keep_all(&worker_data_dir(&settings.data_dir, number), folder);
            }
        }
        outcome
    })?
}

/// Starts the command. On failure, returns the exit code that a shell would use.
fn spawn_command(
    command: &[std::ffi::OsString],
    cluster: &EmbeddedCluster,
) -> Result<Child, ExitCode> {
    let mut process = Command::new(&command[0]);
    process.args(&command[1..]).envs(&cluster.env);
    process.spawn().map_err(|error| {
        eprintln!("lote: could not start `{}`: {error}", command[0].display());
        ExitCode::from(if error.kind() == ErrorKind::NotFound { 127 } else { 126 })
    })
}

async fn wait_for_command(
    mut child: Child,
    cluster: &EmbeddedCluster,
    signals: &mut StopSignals,
) -> anyhow::Result<ExitCode> {
    let process = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
    let send_signal = |signal| process.map(|process| kill_process(process, signal));
    let mut failure = None;

    loop {
        tokio::select! {
            status = child.wait() => {
                let code = to_exit_code(status.context("could not wait for the command")?);
                return failure.map_or(Ok(code), Err);
            }
            signal = signals.next() => match signal {
                StopSignal::Terminate => drop(send_signal(rustix::process::Signal::TERM)),
                // The command got Ctrl-C directly.
                StopSignal::Interrupt if is_in_foreground() => {}
                StopSignal::Interrupt => drop(send_signal(rustix::process::Signal::INT)),
            },
            reason = cluster.stopped(), if failure.is_none() => {
                send_signal(rustix::process::Signal::TERM);
                failure = Some(anyhow!("the coordinator stopped unexpectedly: {reason}"));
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
