//! Takes a stage's pending job to its end, and adds its journals to the record.
//!
//! The job is in the record before it is submitted, and the record stays locked until then. So any
//! later command can take over, and a job that the cluster lacks will never exist.

use super::attempt::{JobContext, written_so_far};
use super::disk::{DiskFolder, to_path};
use super::files::FolderFiles;
use super::paths::{FilePath, display};
use super::record::{Content, PendingJob, Record, Run};
use super::settle::{JobEnd, settle};
use super::stops::Stop;
use super::workspace::{JobJournals, Workspace};
use anyhow::Context;
use lote_api::errors::Code;
use lote_api::job_control::submission::warnings::find_variables;
use lote_api::job_status::job_views::JobView;
use lote_api::task_details::task_views::{FailureCause, TaskStatus};
use lote_client::connection::outage_retry::with_retries;
use lote_client::jobs::views;
use lote_client::{Client, has_code};
use lote_files::snapshot::pull::{self, EndedRuns};
use lote_jobs::follow::progress::EndedJob;
use lote_reads::variables;
use lote_shared::machine_id;
use lote_terminal::note;
use lote_types::model::JobState;
use std::collections::BTreeSet;
use std::fs::File;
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
    let is_deleted = || data_dir.is_absolute() && data_dir.try_exists().is_ok_and(|exists| !exists);
    match Client::from_data_dir(data_dir) {
        Err(_) if is_deleted() => Ok(None),
        client => client.map(Some),
    }
}

/// Says how a job that another command has submitted has ended; `None` if it still runs.
async fn find_end(workspace: &Workspace, job: &PendingJob) -> anyhow::Result<Option<JobEnd>> {
    // The job of a copy has run in the original, so the copy may have half of its results.
    let is_copy = workspace.record.former_root(job.last_serial).is_some()
        && workspace.folder_inode() != job.folder_inode;
    let client = if is_copy { None } else { connect(job)? };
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
    Ok(Some(JobEnd { unsuccessful, ..JobEnd::default() }))
}

/// Asks the cluster which tasks of a job that has ended were not successful.
pub async fn fetch_end(client: &Client, job: &PendingJob) -> anyhow::Result<JobEnd> {
    let mut unsuccessful: BTreeSet<String> = job.tasks.iter().map(|it| it.id.clone()).collect();
    let mut interrupted = BTreeSet::new();
    match with_retries(|| find_job(client, &job.id)).await? {
        Some(view) if view.succeeded == job.tasks.len() as u64 => unsuccessful.clear(),
        Some(_) => {
            for row in views::task_table(client, &job.id).await? {
                if row.status == TaskStatus::Done {
                    unsuccessful.remove(&row.id);
                } else if row.result == Some(FailureCause::Host) {
                    interrupted.insert(row.id);
                }
            }
        }
        None => {}
    }
    Ok(JobEnd { unsuccessful, interrupted, was_followed: false })
}

/// Adds the journals of a stage's job to the record, and saves it.
pub fn record_end(workspace: &mut Workspace, name: &str, end: &JobEnd) -> anyhow::Result<()> {
    let Some(job) = &workspace.record.stages[name].job else { return Ok(()) };
    let journals = JobJournals::find(&job.journal).context("could not list the journals")?;
    let job = job.clone();

    let machines = own_machine_ids();
    let context = describe(&job, &workspace.record, &workspace.files, &machines);
    settle(&mut workspace.record, name, end, &context, |task| journals.read(task))
        .context("could not read a task's journal")?;

    sync_large_results(workspace, name, job.last_serial)?;
    workspace.save()?;
    journals.remove();
    Ok(())
}

/// After a power cut, a file may have its size and time without its data. The record would not
/// notice that in a file that is too large to hash.
fn sync_large_results(workspace: &Workspace, name: &str, last_serial: u64) -> anyhow::Result<()> {
    let runs = workspace.record.stages[name].tasks.values().flat_map(|task| &task.runs);
    let files = runs.filter(|run| run.serial > last_serial).flat_map(Run::files);
    let large = files.filter(|(_, written)| matches!(written.left, Content::Unhashed(_)));

    for path in BTreeSet::from_iter(large.map(|(path, _)| path)) {
        // A file that cannot be opened is gone, or was unhashed because it may not be read.
        if let Ok(file) = File::open(to_path(path)) {
            file.sync_all().with_context(|| format!("could not sync `{}`", display(path)))?;
        }
    }
    Ok(())
}

/// Stops a stage that has read one of the files that running jobs write. The record does not know
/// those yet, but the jobs' journals do.
pub fn check_running_stages(
    workspace: &Workspace,
    is_read: impl Fn(&FilePath) -> bool,
) -> anyhow::Result<()> {
    for (other, stage) in &workspace.record.stages {
        let Some(job) = &stage.job else { continue };
        let journals = JobJournals::find(&job.journal)?;
        let machines = own_machine_ids();
        let context = describe(job, &workspace.record, &workspace.files, &machines);

        for task in &job.tasks {
            let attempts = journals.read(&task.id)?.into_iter();
            let mut written = attempts.flat_map(|it| written_so_far(it, &task.line, &context));
            let is_file = |path: &FilePath| workspace.files.content(path).is_file();
            if let Some(path) = written.find(|path| is_read(path) && is_file(path)) {
                return Err(Stop::StillWritten { path, other: other.clone() }.into());
            }
        }
    }
    Ok(())
}

fn describe<'a>(
    job: &'a PendingJob,
    record: &Record,
    files: &'a DiskFolder,
    machines: &'a [String],
) -> JobContext<'a> {
    JobContext {
        files,
        machines,
        is_remote: job.is_remote,
        sent_folders: &job.sent_folders,
        submitted: job.submitted,
        moved_to: record.former_root(job.last_serial).map(|_| record.root().to_vec()),
        find_values: &find_values,
        calls_function: &calls_function,
    }
}

fn own_machine_ids() -> [String; 2] {
    let machine = machine_id::hash();
    [machine_id::with_name(&machine), machine]
}

/// Leaves out the variables of the login session, such as `TMPDIR`.
fn find_values(line: &str) -> Vec<String> {
    let names = find_variables(line).into_iter().filter(|name| variables::may_count(name));
    names.filter_map(|name| std::env::var(name).ok()).collect()
}

fn calls_function(line: &str) -> bool {
    let mut names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    names.any(|name| variables::is_function(&name) && variables::is_named(&name, line))
}

/// Settles the jobs of killed commands that have ended. A job whose cluster cannot be asked now
/// stays pending.
pub async fn settle_ended_jobs(workspace: &mut Workspace) -> anyhow::Result<()> {
    let stages = workspace.record.stages.iter();
    let pending = stages.filter_map(|(name, stage)| Some((name.clone(), stage.job.clone()?)));

    for (name, job) in Vec::from_iter(pending) {
        if let Ok(Some(end)) = find_end(workspace, &job).await {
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
        if let Some(end) = find_end(&workspace, &job).await.with_context(context)? {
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
