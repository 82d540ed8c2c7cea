//! `lote down`: stops a `lote up` that runs on this machine, and its remotes.

use crate::embedded::locked_data_dir::LockedDataDir;
use crate::embedded::up_process::UpProcess;
use crate::embedded::{detach, other_instances, up};
use crate::remote;
use anyhow::{Context, ensure};
use lote_api::job_status::job_filter::{QueueFilter, TaskDetail};
use lote_client::Client;
use lote_client::local_cluster::data_dir::ACCOUNT_FILE;
use lote_terminal::outln;
use lote_types::model::TaskState;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const EXIT_TIMEOUT: Duration = up::STOP_TIMEOUT.saturating_add(Duration::from_secs(10));

#[derive(Debug, clap::Args)]
pub struct DownArguments {
    /// Stop the running tasks too. They restart from the beginning after the next `lote up`
    #[arg(long)]
    force: bool,
    /// Data folder [default: the nearest .lote, or else that of your queue]
    #[arg(long, env = "LOTE_DATA_DIR")]
    data_dir: Option<PathBuf>,
}

pub fn main(arguments: DownArguments) -> anyhow::Result<ExitCode> {
    let data_dir = arguments.data_dir.map_or_else(detach::default_data_dir, Ok)?;
    let Some(process) = UpProcess::find(&data_dir) else {
        if data_dir.join(ACCOUNT_FILE).exists() {
            check_nothing_runs(&data_dir)?;
            remote::stop_remaining(&data_dir);
        }
        outln!("lote is not running with the data folder {}", data_dir.display());
        return Ok(ExitCode::SUCCESS);
    };

    lote_client::async_runtime::block_on(async {
        if !arguments.force {
            let running = count_running_tasks(&data_dir).await;
            let running = running.context(
                "could not check whether tasks are running (use `lote down --force` to stop \
                 anyway)",
            )?;
            ensure!(
                running == 0,
                "tasks are still running ({running}); `lote queue` lists their jobs. To stop \
                 anyway, run `lote down --force`; the tasks will restart at the next `lote up`"
            );
        }

        // Remotes come first, because their workers store results with the coordinator.
        remote::stop_all(&data_dir);

        process.terminate()?;
        let exit = async {
            while process.is_running() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let result = tokio::time::timeout(EXIT_TIMEOUT, exit).await;
        result.with_context(|| {
            format!("`lote up` did not stop within {} s", EXIT_TIMEOUT.as_secs())
        })?;

        outln!("lote is down. Its jobs are saved in {}", data_dir.display());
        Ok(ExitCode::SUCCESS)
    })?
}

/// Checks a folder that has no `lote up` for processes that this command cannot stop.
fn check_nothing_runs(data_dir: &Path) -> anyhow::Result<()> {
    let folder = LockedDataDir::open(data_dir)
        .context("`lote down` can stop only a `lote up` that you started on this machine")?;
    let was_killed = folder.env_path().exists();
    ensure!(
        !(was_killed
            && other_instances::keeper_folders().any(|keeper| keeper.starts_with(folder.path()))),
        "`lote up` was killed, but its tasks may still run in the background; use `lote up \
         --detach` to reconnect to them"
    );
    Ok(())
}

async fn count_running_tasks(data_dir: &Path) -> anyhow::Result<usize> {
    let query = QueueFilter { open: true, ..QueueFilter::default() }.with(TaskDetail::Open);
    let jobs = Client::from_data_dir(data_dir)?.jobs(query).await?;

    // A worker reports a start a moment late, so the tasks that it has received count too.
    let starting = jobs.starting().count();
    let tasks = jobs.into_jobs().flat_map(|job| job.tasks);
    Ok(starting
        + tasks
            .filter(|task| matches!(task.state, TaskState::Preparing | TaskState::Running))
            .count())
}
