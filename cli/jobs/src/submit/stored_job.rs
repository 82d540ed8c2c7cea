//! Submits a stored job: a job with `lote:` in `--each`, `--input` or `--store-in`. This module
//! asks the cluster, and [`lote_api::stored_jobs`] decides.

pub(super) mod local_digest;

use super::SubmitArguments;
use super::start_conditions::AfterSpec;
use crate::follow::stored_files;
use anyhow::{Context, anyhow, bail, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use lote_api::job_files::count_files;
use lote_api::retry::JobRuns;
use lote_api::size_limits::LIST_TASKS_MAX;
use lote_api::stored_jobs::resume::{ResumePlan, RunReason};
use lote_api::stored_jobs::selection::{self, StoredJobCluster};
use lote_api::stored_jobs::{FINGERPRINTS_PATH, STAMPS_PATH, StampsPage, StampsRequest, checks};
use lote_api::submission::{NextRun, Submission};
use lote_api::task_table::TaskRow;
use lote_client::api_error::UNKNOWN_ROUTE_CODES;
use lote_client::jobs::{labels, latest_runs};
use lote_client::outage_retry::with_retries;
use lote_client::{Client, encode_segment, error_code};
use lote_shared::file_selection::FileSelection;
use lote_terminal::note;
use lote_terminal::output::one_line;
use lote_types::model::result_stamp::Fingerprint;
use lote_types::model::{JobState, RemoteChoice};
use lote_types::spec::DependencyEvent;
use lote_types::spec::stored_job::{STORAGE_PREFIX, StoredFolder};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::time::Duration;

const CONCURRENT_PAGES_MAX: usize = 4;
const CONCURRENT_DELETIONS_MAX: usize = 64;
const POLL_INTERVAL: Duration = Duration::from_millis(300);

impl SubmitArguments {
    pub(super) fn is_stored_job(&self) -> bool {
        self.stored_selection().is_some()
            || self.files.inputs.iter().any(|input| input.starts_with(STORAGE_PREFIX))
            || self.store.has_stored_folder()
    }

    /// The stored files of `--each lote:…`, unless a local file has that name.
    pub(super) fn stored_selection(&self) -> Option<&str> {
        let each = self.each.as_deref()?;
        each.to_str()?.strip_prefix(STORAGE_PREFIX).filter(|_| !each.exists())
    }
}

/// A stored job on its way to the cluster.
pub(super) struct StoredSubmission {
    /// The rows of `--each lote:…`.
    pub rows: Option<Vec<Vec<String>>>,
    /// Set if the job exists and is resumed.
    next_run: Option<NextRun>,
    /// The number of files in the folder of the results that are no results of this job.
    foreign_files: u64,
}

impl StoredSubmission {
    /// Waits for the earlier stages if the tasks depend on what they store, and lists the files.
    pub async fn begin(
        client: &Client,
        arguments: &SubmitArguments,
    ) -> anyhow::Result<StoredSubmission> {
        ensure!(!arguments.place.is_shared(), checks::RUNS_IN_SCRATCH_FOLDERS);

        let selection = arguments.stored_selection();
        ensure!(
            selection.is_none()
                || !(arguments.null || arguments.colsep.is_some() || arguments.header.is_some()),
            "-0, --colsep and --header apply to a local list, but `--each {STORAGE_PREFIX}…` takes \
             the names of stored files; download a stored list with `lote storage cp`"
        );

        if selection.is_some() || arguments.resume {
            await_earlier_stages(client, arguments).await?;
        }
        for stage in &arguments.after {
            check_results_of(client, &stage.id).await?;
        }

        let rows = match selection {
            Some(path) => Some(list_files(client, FileSelection::parse(path)).await?),
            None => None,
        };
        let next_run = match &arguments.id {
            Some(job) if arguments.resume => super::resume::fetch_next_run(client, job).await?,
            _ => None,
        };
        Ok(StoredSubmission { rows, next_run, foreign_files: 0 })
    }

    /// The remotes that a resumed job keeps unless `--remote` names others.
    pub fn remotes(&self) -> Option<&RemoteChoice> {
        self.next_run.as_ref()?.remotes.as_ref()
    }

    /// Compares the submission with the job's results. With `--resume`, leaves only the tasks that
    /// have to run, and returns the plan.
    pub async fn select_tasks(
        &mut self,
        client: &Client,
        arguments: &SubmitArguments,
        submission: &mut Submission,
    ) -> anyhow::Result<Option<ResumePlan>> {
        let cluster = RemoteCluster(client);
        let (results, foreign_files) = selection::read_results(&cluster, submission).await?;
        self.foreign_files = foreign_files;
        if !arguments.resume {
            return Ok(None);
        }

        let job = submission.id.clone();
        let next_run = self.next_run.as_ref().map(|run| run.id.clone());
        let plan = selection::resume(&cluster, submission, &results, next_run).await?;
        if self.next_run.is_some() || plan.to_run() < plan.reasons.len() as u64 {
            labels::look_up(client, &job).await;
            note!("resuming {}: {}", labels::label(&job), describe(&plan));
        }
        Ok(Some(plan))
    }

    /// The warning for a new job whose folder is in use.
    pub fn foreign_files_warning(&self, folder: &StoredFolder) -> Option<String> {
        (self.next_run.is_none() && self.foreign_files > 0).then(|| {
            let files = count_files(self.foreign_files);
            format!("{folder} already has {files} from elsewhere, which this job will not replace")
        })
    }
}

struct RemoteCluster<'a>(&'a Client);

impl StoredJobCluster for RemoteCluster<'_> {
    type Error = anyhow::Error;

    async fn stamps(&self, request: &StampsRequest) -> anyhow::Result<StampsPage> {
        ask(self.0, STAMPS_PATH, request).await
    }

    async fn fingerprints(
        &self,
        submission: Submission,
    ) -> anyhow::Result<Vec<Option<Fingerprint>>> {
        let fetch = |page: Submission| async move {
            let answer: Vec<Option<Fingerprint>> = ask(self.0, FINGERPRINTS_PATH, &page).await?;
            ensure!(answer.len() as u64 == page.tasks.count(), "the cluster has skipped a task");
            Ok(answer)
        };
        let pages = stream::iter(submission.into_pages()).map(fetch);
        pages.buffered(CONCURRENT_PAGES_MAX).try_concat().await
    }

    async fn tasks(&self, job: &str, only_unless_successful: bool) -> anyhow::Result<Vec<TaskRow>> {
        let runs = fetch_runs(self.0, job).await?;
        if only_unless_successful && runs.active + runs.running + runs.failed == 0 {
            return Ok(Vec::new());
        }
        latest_runs::fetch_task_rows(self.0, job).await
    }

    async fn delete_tasks(&self, tasks: &[&TaskRow]) -> anyhow::Result<()> {
        note!(
            "deleting the unsuccessful tasks that this submission no longer has: {} in total, such \
             as `{}`",
            tasks.len(),
            one_line(tasks[0].input_or_id())
        );

        let to_path = |row: &&TaskRow| {
            format!("/jobs/{}/tasks/{}", encode_segment(&row.run), encode_segment(&row.id))
        };
        let paths: Vec<String> = tasks.iter().map(to_path).collect();
        let delete = |path: String| async move {
            match with_retries(|| self.0.delete(&path)).await {
                Err(error) if error_code(&error) != "TaskNotFound" => Err(error),
                _ => Ok(()),
            }
        };
        stream::iter(paths)
            .map(delete)
            .buffer_unordered(CONCURRENT_DELETIONS_MAX)
            .try_collect()
            .await
    }
}

/// Posts a request that changes nothing.
async fn ask<T: DeserializeOwned>(
    client: &Client,
    path: &str,
    request: &impl Serialize,
) -> anyhow::Result<T> {
    let body = serde_json::to_value(request)?;
    match with_retries(|| client.post_repeatable(path, &body)).await {
        Err(error) if UNKNOWN_ROUTE_CODES.contains(&error_code(&error)) => bail!(
            "the coordinator is older than this `lote`, and cannot run a job with \
             `{STORAGE_PREFIX}` paths; upgrade the cluster"
        ),
        answer => {
            serde_json::from_slice(&answer?).context("could not parse the cluster's response")
        }
    }
}

async fn await_earlier_stages(client: &Client, arguments: &SubmitArguments) -> anyhow::Result<()> {
    let needs_whole_job = |stage: &AfterSpec| {
        stage.task.is_none()
            && ![DependencyEvent::Each, DependencyEvent::Started].contains(&stage.until)
    };
    ensure!(
        arguments.after.iter().all(needs_whole_job) && !arguments.when.after_any,
        "with `--each {STORAGE_PREFIX}…` or --resume, the tasks depend on all that the jobs of \
         --after store, so --after-any, `JOB/TASK`, `JOB:each` and `JOB:started` cannot be used; \
         write --after JOB"
    );

    for AfterSpec { id, .. } in &arguments.after {
        let mut runs = fetch_runs(client, id).await.context("--after")?;
        if runs.active + runs.running > 0 && runs.state != JobState::Completed {
            if arguments.dry_run {
                note!("warning: job `{id}` has not ended, so other tasks may have to run then");
                continue;
            }
            note!("waiting for job `{id}` to end; this job is submitted only after that");
        }

        while runs.state != JobState::Completed {
            tokio::time::sleep(POLL_INTERVAL).await;
            runs = fetch_runs(client, id).await.context("--after")?;
        }
    }
    Ok(())
}

async fn fetch_runs(client: &Client, job: &str) -> anyhow::Result<JobRuns> {
    let runs = client.get_patiently(&format!("/lote/jobs/{}/runs", encode_segment(job))).await?;
    serde_json::from_value(runs).context("could not read the job's progress")
}

/// Refuses to build on outdated results of an earlier stage, and warns of orphaned ones.
async fn check_results_of(client: &Client, job: &str) -> anyhow::Result<()> {
    let Some(results) = stored_files::fetch(client, job).await?.results else { return Ok(()) };
    if let Some(message) = results.orphaned_message(job) {
        note!("warning: {message}");
    }

    match results.outdated_message(job) {
        Some(message) => bail!("the job was not submitted, because {message}"),
        None => Ok(()),
    }
}

async fn list_files(
    client: &Client,
    selection: FileSelection<'_>,
) -> anyhow::Result<Vec<Vec<String>>> {
    let container = selection.container;
    let listing = with_retries(|| client.blobs_from(container, selection.prefix())).await;
    let blobs = match listing {
        Err(error) if matches!(lote_client::error_status(&error), Some(400 | 403)) => None,
        listing => listing.context("--each")?,
    };
    let blobs = blobs.with_context(|| {
        format!(
            "--each: there is no storage container `{container}` that you may read; `lote storage \
             ls` lists the containers"
        )
    })?;

    let lengths = Vec::from_iter(blobs.into_iter().map(|(name, (length, _))| (name, length)));
    if let Some(name) = selection.missed_by_case(lengths.iter().map(|(name, _)| name.as_str())) {
        note!(
            "warning: --each skips files such as `{}`, because patterns are case-sensitive; `[jJ]` \
             matches both cases of a letter",
            one_line(name)
        );
    }

    let rows = selection.rows(lengths).map_err(|reason| anyhow!("--each: {reason}"))?;
    ensure!(
        rows.len() <= LIST_TASKS_MAX,
        "--each selects {} files, but a job may have at most {LIST_TASKS_MAX} tasks; choose a \
         folder or a narrower pattern",
        rows.len()
    );
    Ok(rows)
}

fn describe(plan: &ResumePlan) -> String {
    let mut counts: BTreeMap<RunReason, u64> = BTreeMap::new();
    for reason in plan.reasons.iter().flatten() {
        *counts.entry(*reason).or_default() += 1;
    }
    let reasons: Vec<String> =
        counts.iter().map(|(reason, count)| format!("{}: {count}", reason.text())).collect();

    let done = plan.reasons.len() as u64 - plan.open - plan.to_run();
    let mut text =
        format!("{done} done, {} waiting or running, {} to run", plan.open, plan.to_run());
    if !reasons.is_empty() {
        text += &format!(" ({})", reasons.join("; "));
    }
    text
}
