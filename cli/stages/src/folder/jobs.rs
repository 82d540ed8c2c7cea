//! Takes a stage's pending job to its end, and adds its journals to the record.
//!
//! The job is in the record before it is submitted, and the record stays locked until then. So any
//! later command can take over, and a job that the cluster lacks will never exist.

use super::attempt::JobContext;
use super::record::PendingJob;
use super::settle::{JobEnd, settle};
use super::workspace::{JobJournals, Workspace};
use anyhow::Context;
use lote_api::errors::Code;
use lote_api::job_control::submission::warnings::find_variables;
use lote_api::job_status::job_views::JobView;
use lote_api::task_details::task_views::TaskStatus;
use lote_client::connection::outage_retry::with_retries;
use lote_client::jobs::views;
use lote_client::{Client, has_code};
use lote_files::snapshot::pull::{self, EndedRuns};
use lote_jobs::follow::progress::EndedJob;
use lote_shared::machine_id;
use lote_sweeps::name_patterns;
use lote_terminal::note;
use lote_types::model::JobState;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How the wait for a job has ended.
pub enum Waited {
    /// The error says why the job has not run all of its tasks, such as a cancellation.
    Ended(anyhow::Result<EndedJob>),
    /// The user has pressed Ctrl-C, and the job keeps running.
    Interrupted,
}

/// Shows the progress of a job until none of its tasks runs. `tasks` is the number of all tasks of
/// the stage. The record must not be locked.
pub async fn wait(client: &Client, job: &str, tasks: usize) -> anyhow::Result<Waited> {
    let error = match EndedJob::wait_for_stage(client, job, tasks as u64).await {
        Ok(Some(ended)) => return Ok(Waited::Ended(Ok(ended))),
        Ok(None) => return Ok(Waited::Interrupted),
        Err(error) if lote_client::is_transient(&error) => return Err(error),
        Err(error) => error,
    };

    // The tasks of a cancelled job may still be writing.
    while let Some(view) = with_retries(|| find_job(client, job)).await? {
        match view.state.known() {
            Some(JobState::Terminating | JobState::Deleting) => {
                tokio::time::sleep(POLL_INTERVAL).await
            }
            _ if is_over(&view) => break,
            _ => return Err(error),
        }
    }
    Ok(Waited::Ended(Err(error)))
}

/// Returns `None` if the cluster has no such job.
async fn find_job(client: &Client, job: &str) -> anyhow::Result<Option<JobView>> {
    match views::job(client, job).await {
        Err(error) if has_code(&error, Code::JobNotFound) => Ok(None),
        view => view.map(Some),
    }
}

fn is_over(view: &JobView) -> bool {
    view.state == JobState::Completed || view.active + view.running == 0
}

/// Returns `None` if the job's cluster no longer exists.
fn connect(job: &PendingJob) -> anyhow::Result<Option<Client>> {
    let data_dir = Path::new(&job.data_dir);
    match Client::from_data_dir(data_dir) {
        Err(_) if !data_dir.exists() => Ok(None),
        client => client.map(Some),
    }
}

/// Says how a job that another command has submitted has ended; `None` if it still runs.
async fn find_end(job: &PendingJob) -> anyhow::Result<Option<JobEnd>> {
    let client = connect(job)?;
    if let Some(client) = &client
        && let Some(view) = find_job(client, &job.id).await?
    {
        if !is_over(&view) {
            return Ok(None);
        }
        pull::pull_and_report_new(client, &job.id, true, &EndedRuns::default()).await?;
        return fetch_end(client, job).await.map(Some);
    }

    let unsuccessful = job.tasks.iter().map(|task| task.id.clone()).collect();
    Ok(Some(JobEnd { unsuccessful, was_followed: false }))
}

/// Asks the cluster which tasks of a job that has ended were not successful.
pub async fn fetch_end(client: &Client, job: &PendingJob) -> anyhow::Result<JobEnd> {
    let mut unsuccessful: BTreeSet<String> = job.tasks.iter().map(|it| it.id.clone()).collect();
    match with_retries(|| find_job(client, &job.id)).await? {
        Some(view) if view.succeeded == job.tasks.len() as u64 => unsuccessful.clear(),
        Some(_) => {
            let rows = views::task_table(client, &job.id).await?;
            for row in rows.iter().filter(|row| row.status == TaskStatus::Done) {
                unsuccessful.remove(&row.id);
            }
        }
        None => {}
    }
    Ok(JobEnd { unsuccessful, was_followed: false })
}

/// Adds the journals of a stage's job to the record, and saves it.
pub fn record_end(workspace: &mut Workspace, name: &str, end: &JobEnd) -> anyhow::Result<()> {
    let Some(job) = &workspace.record.stages[name].job else { return Ok(()) };
    let journals = JobJournals::find(&job.journal).context("could not list the journals")?;
    let sent_folders = job.sent_folders.clone();

    let machine = machine_id::hash();
    let context = JobContext {
        files: &workspace.files,
        machines: &[machine_id::with_name(&machine), machine],
        is_remote: job.is_remote,
        sent_folders: &sent_folders,
        find_patterns: &find_patterns,
    };
    settle(&mut workspace.record, name, end, &context, |task| journals.read(task))
        .context("could not read a task's journal")?;

    workspace.save()?;
    journals.remove();
    Ok(())
}

/// A pattern may also come from one of the user's variables.
fn find_patterns(line: &str) -> Vec<String> {
    let values = find_variables(line).into_iter().filter_map(|name| std::env::var(name).ok());
    name_patterns::find(line, &Vec::from_iter(values))
}

/// Settles the jobs of killed commands that have ended. A job whose cluster cannot be asked now
/// stays pending.
pub async fn settle_ended_jobs(workspace: &mut Workspace) -> anyhow::Result<()> {
    let stages = workspace.record.stages.iter();
    let pending = stages.filter_map(|(name, stage)| Some((name.clone(), stage.job.clone()?)));

    for (name, job) in Vec::from_iter(pending) {
        if let Ok(Some(end)) = find_end(&job).await {
            workspace.files.look_again();
            record_end(workspace, &name, &end)?;
        }
    }
    Ok(())
}

/// Locks the record once none of the stages that `is_wanted` accepts has a job that runs. Returns
/// `None` after Ctrl-C.
pub async fn take_over(
    mut workspace: Workspace,
    is_wanted: impl Fn(&str) -> bool,
) -> anyhow::Result<Option<Workspace>> {
    loop {
        settle_ended_jobs(&mut workspace).await?;
        let mut stages = workspace.record.stages.iter().filter(|(name, _)| is_wanted(name));
        let pending = stages.find_map(|(name, stage)| Some((name.clone(), stage.job.clone()?)));
        let Some((name, job)) = pending else { return Ok(Some(workspace)) };

        let context = || format!("an earlier command has left the job `{}` of `{name}`", job.id);
        if let Some(end) = find_end(&job).await.with_context(context)? {
            workspace.files.look_again();
            record_end(&mut workspace, &name, &end)?;
            continue;
        }

        drop(workspace);
        if let Some(client) = connect(&job)? {
            note!("waiting for the tasks of an earlier command of `{name}`");
            if let Waited::Interrupted = wait(&client, &job.id, job.tasks.len()).await? {
                return Ok(None);
            }
        }
        workspace = Workspace::open()?;
    }
}
