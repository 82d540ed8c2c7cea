//! `lote demo`: runs the whole workflow on a cluster of real processes, kills the leader in the
//! middle, and checks the results.
//!
//! The work is a word count over texts that come with Lote. Every step goes through the public
//! REST interfaces, as an Azure Batch program would.

mod application;
mod cluster;
mod processes;
mod word_count;
mod workflow;

use crate::embedded::temp_data_dir::TempDataDir;
use crate::servers::stop_signals::StopSignals;
use anyhow::anyhow;
use cluster::{COORDINATORS, DemoCluster, WORKERS};
use lote_terminal::outln;
use processes::MemberProcesses;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

/// The demo takes seconds. This limit only keeps a broken cluster from blocking it for ever.
const TIME_LIMIT: Duration = Duration::from_secs(300);
/// The exit code that shells report for a command that Ctrl-C has ended.
const INTERRUPTED_EXIT_CODE: u8 = 130;

#[derive(Debug, clap::Args)]
pub struct DemoArguments {
    /// Keep the cluster's data and logs in a new folder in this one, instead of deleting them
    #[arg(long)]
    data_dir: Option<PathBuf>,
}

pub fn main(arguments: DemoArguments) -> anyhow::Result<ExitCode> {
    crate::block_on(async move {
        // Catch the signals before anything exists that would have to be removed.
        let mut signals = StopSignals::listen()?;
        let mut hangups = signal(SignalKind::hangup())?;

        let temporary = TempDataDir::create()?;
        let kept_folder = arguments.data_dir.as_deref().map(create_kept_folder).transpose()?;
        let mut processes =
            MemberProcesses::new(kept_folder.as_deref().unwrap_or(temporary.path()))?;

        let outcome = tokio::select! {
            outcome = tokio::time::timeout(TIME_LIMIT, run(&mut processes)) => outcome,
            _ = signals.next() => return Ok(ExitCode::from(INTERRUPTED_EXIT_CODE)),
            _ = hangups.recv() => return Ok(ExitCode::from(INTERRUPTED_EXIT_CODE)),
        };
        outcome
            .unwrap_or_else(|_| Err(anyhow!("timed out after {} s", TIME_LIMIT.as_secs())))
            .map_err(|error| anyhow!("the demo failed: {error:#}{}", processes.log_tails()))?;
        processes.stop_all()?;

        outln!("");
        if let Some(folder) = kept_folder {
            outln!("The cluster's data and logs are in {}.", folder.display());
        }
        outln!("Next: `lote up --detach` starts a queue for your own commands.");
        Ok(ExitCode::SUCCESS)
    })?
}

async fn run(processes: &mut MemberProcesses) -> anyhow::Result<()> {
    outln!("Starting {COORDINATORS} coordinators and {WORKERS} workers on 127.0.0.1");
    let mut cluster = DemoCluster::start(processes).await?;
    outln!("    They have joined over libp2p, and {} is the leader.", cluster.leader().await?);

    workflow::run(&mut cluster).await
}

/// Creates a folder with a new name, so that the demo never touches files that are already there.
fn create_kept_folder(data_dir: &Path) -> anyhow::Result<PathBuf> {
    let created = fs::create_dir_all(data_dir)
        .and_then(|()| tempfile::Builder::new().prefix("demo-").tempdir_in(data_dir));
    let folder = created.map_err(|error| {
        anyhow!(
            "cannot create a folder in {}: {error}; choose another --data-dir",
            data_dir.display()
        )
    })?;
    Ok(folder.keep())
}
