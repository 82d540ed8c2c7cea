//! Accounts for the results that a job has stored: where they are, how many tasks have stored any,
//! and whether older files are among them.

use crate::local_time::format_local;
use async_trait::async_trait;
use lote_api::errors::Code;
use lote_api::file_storage::job_files::{JobFiles, StoredResults, count_files};
use lote_api::routes::{self, RouteRequest};
use lote_client::{Client, has_code};
use lote_terminal::note;
use lote_types::format;

/// Only the crate of stages can compare what a stored job's tasks have read with the user's files.
#[async_trait(?Send)]
pub trait WrongFilesCheck {
    /// For a job that has ended, reports and returns whether its tasks lacked files of the user.
    async fn report_wrong_files(&self, client: &Client, job: &str) -> bool;
}

/// The answer is empty for a job that does not exist.
pub async fn fetch(client: &Client, job: &str) -> anyhow::Result<JobFiles> {
    fetch_from(client, routes::JOB_FILES.at([job])).await
}

/// Like [`fetch`], with the warnings about the job's earlier stages.
pub async fn fetch_with_stages(client: &Client, job: &str) -> anyhow::Result<JobFiles> {
    fetch_from(client, routes::JOB_FILES.at([job]).query("stages", &true)).await
}

/// Like [`fetch_with_stages`], for a caller that counts only a stage's last submission.
pub async fn fetch_with_own_tasks(client: &Client, job: &str) -> anyhow::Result<JobFiles> {
    let request = routes::JOB_FILES.at([job]).query("stages", &true).query("ownTasks", &true);
    fetch_from(client, request).await
}

/// Like [`fetch_with_stages`], for the `lote make` that has saved the recipe with this serial. The
/// answer's `warnings` and `notes` leave out what its `check` has.
pub async fn fetch_for_make(
    client: &Client,
    job: &str,
    recipe_serial: u64,
) -> anyhow::Result<JobFiles> {
    let request =
        routes::JOB_FILES.at([job]).query("stages", &true).query("recipe", &recipe_serial);
    fetch_from(client, request).await
}

async fn fetch_from(
    client: &Client,
    request: RouteRequest<(), JobFiles>,
) -> anyhow::Result<JobFiles> {
    match client.ask_patiently(request).await {
        Err(error) if has_code(&error, Code::JobNotFound) => Ok(JobFiles::default()),
        answer => answer,
    }
}

/// Prints the account of a job that has ended. Returns whether results are outdated or missing, or
/// were made without a file of the user.
pub async fn report(
    client: &Client,
    job: &str,
    stored: &dyn WrongFilesCheck,
    has_failures: bool,
) -> bool {
    let files = match fetch_with_stages(client, job).await {
        Ok(files) => files,
        Err(error) => {
            note!("could not check which results the job has stored: {error:#}");
            return true;
        }
    };

    let is_incomplete = files.results.is_some_and(|own| report_results(&own, job, has_failures));
    print_remarks(&files.warnings, &files.notes);

    let has_wrong_files = files.is_stored_job && stored.report_wrong_files(client, job).await;
    is_incomplete || has_wrong_files
}

pub fn print_remarks(warnings: &[String], notes: &[String]) {
    for warning in warnings {
        note!("warning: {warning}");
    }
    for text in notes {
        note!("{text}");
    }
}

fn report_results(results: &StoredResults, job: &str, has_failures: bool) -> bool {
    note!("{}", summarize(results));
    let unmatched = if has_failures { &[][..] } else { &results.unmatched };
    for pattern in unmatched {
        note!("no task made a file that matches --store `{pattern}`");
    }

    if let Some(message) = results.orphaned_message(job) {
        note!("warning: {message}");
    }
    let outdated = results.outdated_message(job).inspect(|message| note!("{message}"));
    outdated.is_some() || !unmatched.is_empty()
}

/// Warns of results whose inputs the job no longer has.
pub async fn warn_about_orphans(client: &Client, job: &str) {
    match fetch(client, job).await.map(|files| files.results?.orphaned_message(job)) {
        Ok(None) => {}
        Ok(Some(message)) => note!("warning: {message}"),
        Err(error) => note!("could not check which results the job has stored: {error:#}"),
    }
}

/// The lines of `lote show`.
pub fn describe(files: &JobFiles, job: &str) -> Vec<String> {
    let mut lines = Vec::new();
    if !files.applications.is_empty() {
        let describe_package = |package: &String| {
            let suffix = if package.contains(':') { "" } else { " (default version)" };
            format!("{package}{suffix}")
        };
        let packages: Vec<String> = files.applications.iter().map(describe_package).collect();
        lines.push(format!("applications: {}", packages.join(", ")));
    }
    if !files.versions.is_empty() {
        lines.push(format!("results made with: {}", files.versions.join(", ")));
    }
    if !files.inputs.is_empty() {
        let task = files.inputs_of_task.as_ref().map(|task| format!(" of task {task}"));
        lines.push(format!("inputs{}: {}", task.unwrap_or_default(), files.inputs.join(", ")));
    }

    if let Some(results) = &files.results {
        lines.push(format!("results: {}", summarize(results)));
        if let Some(time) = files.last_check.map(format_local) {
            lines.push(format!("local files that the tasks read: last checked {time}"));
        }
        lines.extend(results.orphaned_message(job));
        lines.extend(results.outdated_message(job));
    }

    lines.extend(files.warnings.iter().map(|warning| format!("warning: {warning}")));
    lines.extend_from_slice(&files.notes);
    lines
}

pub fn summarize(results: &StoredResults) -> String {
    let noun = if results.tasks == 1 { "task" } else { "tasks" };
    let verb = if results.tasks_with_results == 1 || results.tasks == 1 { "has" } else { "have" };
    let mut line = format!(
        "{} of {} {noun} {verb} stored {} ({}) in {}",
        results.tasks_with_results,
        results.tasks,
        count_files(results.files),
        format::size(results.bytes),
        results.folder
    );

    let older = "older (left by earlier runs, for tasks that have since changed, failed or been \
                 removed)";
    for (count, kind) in [(results.older_files, older), (results.foreign_files, "from elsewhere")] {
        match count {
            0 => {}
            1 => line += &format!("; 1 other file there is {kind}"),
            _ => line += &format!("; {count} other files there are {kind}"),
        }
    }
    line
}
