//! Checks a stored job that a command other than `lote make` has waited for.
//!
//! `lote wait` and `lote retry --wait` do not know the job's command, so the submission leaves its
//! observer in a record on this machine.

use super::StageObserver;
use anyhow::Context;
use lote_api::stored_jobs::problems::Problem;
use lote_client::Client;
use lote_client::jobs::views;
use lote_client::reporting::api_error::format_error;
use lote_files::local_records::RecordEntry;
use lote_files::snapshot::project::ComparedFiles;
use lote_jobs::submit::resume::fetch_next_run;
use lote_reads::project::ProjectFiles;
use lote_terminal::note;
use lote_terminal::output::one_line;

const RECORD_KIND: &str = "observer";

/// Replaces the record of the job's earlier submission, also if this one is not observed.
pub(in crate::stored) async fn remember(
    client: &Client,
    job: &str,
    observer: Option<&StageObserver>,
) {
    match find_record(client, job).await {
        Ok(entry) => entry.save(&observer),
        Err(error) => {
            note!("warning: `lote wait` cannot check this job: {}", format_error(&error));
        }
    }
}

/// Reports and returns whether a task lacked one of the user's files, or mistook one for an input.
/// Unlike `lote make`, it only warns if results have become outdated. `own` is set if this command
/// has submitted the job.
pub(in crate::stored) async fn report_wrong_files(
    client: &Client,
    run: &str,
    own: Option<StageObserver>,
) -> bool {
    check(client, run, own).await.unwrap_or_else(|error| {
        note!("warning: {}", format_error(&error));
        false
    })
}

async fn check(client: &Client, run: &str, own: Option<StageObserver>) -> anyhow::Result<bool> {
    let is_own = own.is_some();
    let observer = if is_own { own } else { recall(client, run).await? };
    let Some(mut observer) = observer else { return Ok(false) };

    let checked = observer.check(client).await?;
    if is_own {
        checked.save(client).await?;
    } else if checked.has_same_origin() {
        // The command that has submitted the job may still need the lists of its failed tasks.
        checked.save_verdict(client).await?;
    } else {
        return Ok(false);
    }
    checked.print_unobserved();
    checked.print_wrong_files_of_failed_tasks();

    let job = &observer.stage.job;
    if let Some(Problem { message, remedy, .. }) = checked.find_wrong_files(job) {
        note!("{}; {remedy}", one_line(&message));
        return Ok(true);
    }
    if let Some(Problem { message, remedy, .. }) = checked.find_problem(job) {
        let remedy = if is_own { remedy } else { format!("repeat the command that makes `{job}`") };
        note!("warning: {}; {remedy}", one_line(&message));
    }
    Ok(false)
}

/// Returns `None` unless the job of this run is observed, and was submitted from this machine.
async fn recall(client: &Client, run: &str) -> anyhow::Result<Option<StageObserver>> {
    let view = views::job_patiently(client, run).await?;
    let job = view.retry_of.unwrap_or(view.id);
    let entry = find_record(client, &job).await?;
    let Some(mut observer) = entry.load::<Option<StageObserver>>()?.flatten() else {
        return Ok(None);
    };

    if !observer.surroundings.roots.is_empty() {
        let context = || format!("could not check what job `{job}` has read");
        observer.command.project = fetch_project(client, &job).await.with_context(context)?;
    }
    Ok(Some(observer))
}

/// The record belongs to the job's last submission. One from the console or from another machine
/// has none here, and must not be judged by the command before it.
async fn find_record(client: &Client, job: &str) -> anyhow::Result<RecordEntry> {
    let runs = views::job_patiently(client, job).await?.runs;
    let last_resumed = runs.iter().rfind(|run| run.is_resumed);
    RecordEntry::for_run(client, last_resumed.map_or(job, |run| &run.id), RECORD_KIND).await
}

/// The project of the job's last submission.
async fn fetch_project(client: &Client, job: &str) -> anyhow::Result<ProjectFiles> {
    let project = fetch_next_run(client, job).await?.and_then(|run| run.project);
    let snapshot = project.context("it no longer has a project")?.snapshot;
    let files = ComparedFiles::fetch(client, &snapshot).await?;
    Ok(files.context("its project is no longer stored")?.into_project())
}
