//! `lote up -- COMMAND`: runs a cluster for the duration of a command, which finds the cluster
//! through environment variables.
//!
//! `lote` prints nothing of its own, and exits with the command's exit code.

use crate::embedded::child_command;
use crate::embedded::temp_data_dir::TempDataDir;
use crate::embedded::up::{EmbeddedCluster, worker_data_dir};
use crate::embedded::up_settings::UpArguments;
use crate::servers::stop_signals::StopSignals;
use anyhow::anyhow;
use lote_client::reporting::hints;
use lote_terminal::note;
use lote_worker::node_files::kept_logs;
use lote_worker::users::TaskUsers;
use std::process::ExitCode;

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
    if temporary.is_some() {
        arguments.tasks.task_users.get_or_insert(TaskUsers::Worker);
    }
    let settings = UpArguments {
        batch_port: arguments.batch_port.or(Some(0)),
        blob_port: arguments.blob_port.or(Some(0)),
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

        let mut command = child_command::from_words(&command);
        command.envs(&cluster.env);
        let stopped =
            async { anyhow!("the coordinator stopped unexpectedly: {}", cluster.stopped().await) };
        let outcome = child_command::run(command, &mut signals, stopped).await;

        // A failure from here on must not replace the command's exit code.
        if let Err(error) = cluster.stop().await {
            note!("warning: {error:#}");
        }

        if let Some(folder) = &settings.kept_logs {
            for number in 0..settings.workers {
                kept_logs::keep_all(&worker_data_dir(&settings.data_dir, number), folder);
            }
        }
        outcome
    })?
}
