//! Submits a stored job: a job with `lote:` in `--each`, `--input` or `--store-in`. This module
//! asks the cluster, and [`lote_api::stored_jobs`] decides.

pub(super) mod local_digest;
mod named_paths;
mod python_code;
mod unsent_files;

use super::SubmitArguments;
use super::send::send_request;
use super::start_conditions::{AfterSpec, explain_refusal};
use super::task_set::WidenedInput;
use crate::follow::{pruning, stored_files};
use crate::snapshot::project::ComparedFiles;
use anyhow::{Context, anyhow, bail, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use local_digest::LocalFiles;
use lote_api::job_files::count_files;
use lote_api::retry::JobRuns;
use lote_api::size_limits::LIST_TASKS_MAX;
use lote_api::stored_jobs::plan::{
    PLAN_PATH, PlanRequest, RECIPE_PATH, RECIPE_TASKS_MAX, REQUEST_BYTES_MAX, SubmissionPlan,
};
use lote_api::stored_jobs::resume::{ResumePlan, RunReason};
use lote_api::stored_jobs::selection::{self, StoredJobCluster};
use lote_api::stored_jobs::{FINGERPRINTS_PATH, STAMPS_PATH, StampsPage, StampsRequest, checks};
use lote_api::submission::{NextRun, Submission};
use lote_api::task_table::TaskRow;
use lote_client::api_error::{UNKNOWN_ROUTE_CODES, format_error};
use lote_client::jobs::{labels, latest_runs};
use lote_client::outage_retry::with_retries;
use lote_client::{Client, encode_segment, error_code};
use lote_shared::file_selection::FileSelection;
use lote_terminal::note;
use lote_terminal::output::one_line;
use lote_types::model::result_stamp::Fingerprint;
use lote_types::model::{JobState, RemoteChoice};
use lote_types::spec::DependencyEvent;
use lote_types::spec::stored_job::{InputPath, STORAGE_PREFIX, StoredFolder, StoredJob};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

const CONCURRENT_PAGES_MAX: usize = 4;
const CONCURRENT_DELETIONS_MAX: usize = 64;
const POLL_INTERVAL: Duration = Duration::from_millis(300);

impl SubmitArguments {
    pub(super) fn is_stored_job(&self) -> bool {
        self.stored_selection().is_some()
            || self.files.inputs.iter().any(|input| InputPath::is_stored(input))
            || self.store.has_stored_folder()
    }

    /// The path of `--each-folder`, or of `--each lote:…` unless a local file has that name.
    pub(super) fn stored_selection(&self) -> Option<&str> {
        let each = self.each_folder.as_deref().or(self.each.as_deref())?;
        each.to_str()?
            .strip_prefix(STORAGE_PREFIX)
            .filter(|_| self.each_folder.is_some() || !each.exists())
    }

    pub(super) fn file_selection(&self) -> Option<FileSelection<'_>> {
        let path = self.stored_selection()?;
        Some(match self.each_folder {
            Some(_) => FileSelection::subfolders(path),
            None => FileSelection::parse(path),
        })
    }
}

/// Parses the value of `--each-folder`.
pub(super) fn parse_stored_folder(text: &str) -> Result<PathBuf, String> {
    if text.starts_with(STORAGE_PREFIX) {
        return Ok(text.into());
    }
    Err(format!(
        "it must be a stored folder, such as `{STORAGE_PREFIX}scans/`; for local folders, end the \
         command with `::: scans/*/`"
    ))
}

/// A stored job on its way to the cluster.
pub(super) struct StoredSubmission {
    /// The rows of `--each lote:…` or `--each-folder`.
    pub rows: Option<Vec<Vec<String>>>,
    /// Set if the job exists and is resumed.
    next_run: Option<NextRun>,
    pub plan: SubmissionPlan,
    /// The body of the [`PlanRequest`]; `None` if the job gets no recipe.
    planned_request: Option<Vec<u8>>,
    /// What the jobs of `--after` have left behind. A plan has better warnings.
    orphan_warnings: Vec<String>,
}

impl StoredSubmission {
    /// Waits for the earlier stages if the tasks depend on what they store, and lists the files.
    pub async fn begin(
        client: &Client,
        arguments: &SubmitArguments,
    ) -> anyhow::Result<StoredSubmission> {
        check_options(arguments)?;

        let selection = arguments.file_selection();
        if selection.is_some() || arguments.resume {
            await_earlier_stages(client, arguments).await?;
        }
        let mut orphan_warnings = Vec::new();
        for stage in &arguments.after {
            orphan_warnings.extend(check_results_of(client, &stage.id).await?);
        }

        let option = if arguments.each_folder.is_some() { "--each-folder" } else { "--each" };
        let rows = match selection {
            Some(selection) => Some(list_files(client, selection, option).await?),
            None => None,
        };
        let next_run = match &arguments.id {
            Some(job) if arguments.resume => super::resume::fetch_next_run(client, job).await?,
            _ => None,
        };

        let plan = SubmissionPlan::default();
        Ok(StoredSubmission { rows, next_run, plan, planned_request: None, orphan_warnings })
    }

    /// The remotes that a resumed job keeps unless `--remote` names others.
    pub fn remotes(&self) -> Option<&RemoteChoice> {
        self.next_run.as_ref()?.remotes.as_ref()
    }

    /// Has the submission checked, and deletes what is in its way, unless it is a dry run. Returns
    /// the submission with only the tasks that have to run.
    pub async fn select_tasks(
        &mut self,
        client: &Client,
        arguments: &SubmitArguments,
        submission: Submission,
        local_files: LocalFiles,
    ) -> anyhow::Result<Submission> {
        let job = submission.id.clone();
        let request = PlanRequest {
            submission,
            resumes: arguments.resume,
            next_run: self.next_run.as_ref().map(|run| run.id.clone()),
            prunes: arguments.prune,
            // `lote run` gives an account only of a job that stores results.
            waits: arguments.wait && !arguments.store.is_empty(),
            is_table: arguments.table.is_some(),
            sent_files: local_files.sent,
        };

        let body = serde_json::to_vec(&request)?;
        let selected = match fetch_plan(client, &body, &job).await {
            Ok(Some(plan)) => {
                self.plan = plan;
                self.planned_request = Some(body);
                self.follow_plan(client, request).await
            }
            Ok(None) => self.select_without_recipe(client, request).await,
            Err(error) => Err(error),
        };
        let submission = selected.map_err(|error| explain_refusal(error, &arguments.after))?;

        if let Some(resume) = &self.plan.resume
            && (self.next_run.is_some() || resume.to_run() < resume.reasons.len() as u64)
        {
            labels::look_up(client, &job).await;
            note!("resuming {}: {}", labels::label(&job), describe(resume));
        }
        stored_files::print_remarks(&self.plan.warnings, &self.plan.notes);
        if let Some(files) = &local_files.project {
            self.name_changed_files(client, files).await;
        }

        let keeps_results = self.plan.resume.as_ref().is_some_and(|plan| count_done(plan) > 0);
        for warning in local_files.unsent.warnings(keeps_results) {
            note!("warning: {}", one_line(&warning));
        }
        Ok(submission)
    }

    async fn name_changed_files(&self, client: &Client, today: &ComparedFiles) {
        let earlier = self.next_run.as_ref().and_then(|run| run.project.as_ref());
        let (Some(earlier), Some(resume)) = (earlier, &self.plan.resume) else { return };
        if !resume.reasons.contains(&Some(RunReason::CommandChanged)) {
            return;
        }

        // Without the earlier files, the plan's note still says that the project has changed.
        if let Ok(Some(earlier)) = ComparedFiles::fetch(client, &earlier.snapshot).await
            && let Some(changes) = today.describe_changes(&earlier)
        {
            note!("{}", one_line(&changes));
        }
    }

    async fn follow_plan(
        &self,
        client: &Client,
        mut request: PlanRequest,
    ) -> anyhow::Result<Submission> {
        self.plan.identify_rows(&mut request.submission);

        let submission = &request.submission;
        if !submission.dry_run {
            if let Some(folder) = submission.stored.as_ref().and_then(|job| job.results.as_ref()) {
                pruning::delete(client, folder, &self.plan.in_the_way).await?;
            }
            if self.plan.abandoned_tasks > 0 {
                selection::delete_abandoned_tasks(&RemoteCluster(client), submission).await?;
            }
        }
        Ok(self.plan.apply(request))
    }

    async fn select_without_recipe(
        &mut self,
        client: &Client,
        request: PlanRequest,
    ) -> anyhow::Result<Submission> {
        let PlanRequest { submission: mut whole, next_run, resumes, prunes, .. } = request;
        let needs_version_16 = whole.stored.iter().any(StoredJob::needs_version_16);
        ensure!(
            !prunes && !needs_version_16,
            "--with, --prune, --each-folder, `--each {STORAGE_PREFIX}…` with `:::`, and `--input \
             FOLDER={STORAGE_PREFIX}…` need cluster version 16 (see `lote upgrade status`), and a \
             job of at most {RECIPE_TASKS_MAX} tasks whose commands fit into {} MiB",
            REQUEST_BYTES_MAX >> 20
        );

        let cluster = RemoteCluster(client);
        let (results, foreign_files) = selection::read_results(&cluster, &mut whole).await?;
        self.plan.foreign_files = foreign_files;
        self.plan.warnings = std::mem::take(&mut self.orphan_warnings);
        if !resumes {
            return Ok(whole);
        }

        // As a dry run, this deletes nothing before the cluster has checked the job.
        let mut selected = Submission { dry_run: true, ..whole.clone() };
        let resume = selection::resume(&cluster, &mut selected, &results, next_run).await?;
        self.plan.resume = Some(resume);
        if self.next_run.is_some()
            && !whole.dry_run
            && let Some(first) = selected.clone().into_requests().next()
        {
            with_retries(|| send_request(client, None, &first)).await?;
            selection::delete_abandoned_tasks(&cluster, &whole).await?;
        }
        Ok(Submission { dry_run: whole.dry_run, ..selected })
    }

    /// Saves the recipe of the job, which the cluster has accepted. Returns the recipe's serial.
    pub async fn save_recipe(&self, client: &Client, job: &str) -> Option<u64> {
        let body = self.planned_request.as_ref()?;
        if self.plan.recipe_serial.is_some() {
            return self.plan.recipe_serial;
        }

        let answer = with_retries(|| client.post_encoded(RECIPE_PATH, body.clone(), job)).await;
        answer.and_then(|answer| Ok(serde_json::from_slice(&answer)?)).unwrap_or_else(|error| {
            note!(
                "warning: the job was submitted, but its results cannot be checked until you \
                 resume it: {}",
                format_error(&error)
            );
            None
        })
    }

    /// The warning for a new job whose folder is in use.
    pub fn foreign_files_warning(&self, folder: &StoredFolder) -> Option<String> {
        (self.next_run.is_none() && self.plan.foreign_files > 0).then(|| {
            let files = count_files(self.plan.foreign_files);
            format!("{folder} already has {files} from elsewhere, which this job will not replace")
        })
    }
}

fn check_options(arguments: &SubmitArguments) -> anyhow::Result<()> {
    ensure!(!arguments.place.is_shared(), checks::RUNS_IN_SCRATCH_FOLDERS);
    ensure!(
        arguments.stored_selection().is_none()
            || !(arguments.null || arguments.colsep.is_some() || arguments.header.is_some()),
        "-0, --colsep and --header apply to a local list, but `--each {STORAGE_PREFIX}…` takes the \
         names of stored files; download a stored list with `lote storage cp`"
    );

    for input in &arguments.files.inputs {
        ensure!(
            !InputPath::has_invalid_folder(input),
            "--input `{input}`: the folder before `=` must be one name or `.`, without `/` and \
             placeholders, as in 'masks={STORAGE_PREFIX}masks/{{}}'"
        );
    }
    Ok(())
}

/// Returns `None` if the job gets no recipe.
async fn fetch_plan(
    client: &Client,
    body: &[u8],
    job: &str,
) -> anyhow::Result<Option<SubmissionPlan>> {
    if body.len() > REQUEST_BYTES_MAX {
        return Ok(None);
    }

    match with_retries(|| client.post_encoded(PLAN_PATH, body.to_vec(), job)).await {
        // An older coordinator may refuse the size before it looks at the route.
        Err(error) if error_code(&error) == "RequestBodyTooLarge" => Ok(None),
        Err(error) if UNKNOWN_ROUTE_CODES.contains(&error_code(&error)) => Ok(None),
        answer => {
            serde_json::from_slice(&answer?).context("could not parse the cluster's response")
        }
    }
}

/// Warns that an empty cell gives a row all files of a folder.
pub(super) async fn warn_about_widened_input(client: &Client, widened: &WidenedInput) {
    let input = InputPath::parse(&widened.folder);
    let size = match client.blobs_from(input.container, input.name).await {
        Ok(blobs) => count_files(blobs.map_or(0, |blobs| blobs.len() as u64)),
        Err(error) => format!("they could not be counted: {}", format_error(&error)),
    };
    note!(
        "warning: the row `{}` has an empty cell, so its task gets all files in `{}` ({size}); to \
         omit that input, begin it with `.=`, as in --input '.={STORAGE_PREFIX}reads/{{r2}}'",
        one_line(&widened.row),
        input.source()
    );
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

/// Refuses to build on outdated results of an earlier stage, and returns the warning about orphaned
/// ones.
async fn check_results_of(client: &Client, job: &str) -> anyhow::Result<Option<String>> {
    let Some(results) = stored_files::fetch(client, job).await?.results else { return Ok(None) };
    match results.outdated_message(job) {
        Some(message) => bail!("the job was not submitted, because {message}"),
        None => Ok(results.orphaned_message(job)),
    }
}

async fn list_files(
    client: &Client,
    selection: FileSelection<'_>,
    option: &'static str,
) -> anyhow::Result<Vec<Vec<String>>> {
    let container = selection.container;
    let listing = with_retries(|| client.blobs_from(container, selection.prefix())).await;
    let blobs = match listing {
        Err(error) if matches!(lote_client::error_status(&error), Some(400 | 403)) => None,
        listing => listing.context(option)?,
    };
    let blobs = blobs.with_context(|| {
        format!(
            "{option}: there is no storage container `{container}` that you may read; `lote \
             storage ls` lists the containers"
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

    if let Some(folder) = selection.matching_folder(lengths.iter().map(|(name, _)| name.as_str())) {
        note!(
            "--each gives a task for each file, but none for a folder such as `{}`; --each-folder \
             gives a task for each subfolder",
            one_line(folder)
        );
    }

    let rows = selection.rows(lengths).map_err(|reason| anyhow!("{option}: {reason}"))?;
    ensure!(
        rows.len() <= LIST_TASKS_MAX,
        "{option} selects {} inputs, but a job may have at most {LIST_TASKS_MAX} tasks; choose a \
         folder or a narrower pattern",
        rows.len()
    );
    Ok(rows)
}

fn count_done(plan: &ResumePlan) -> u64 {
    plan.reasons.len() as u64 - plan.open - plan.to_run()
}

fn describe(plan: &ResumePlan) -> String {
    let mut counts: BTreeMap<RunReason, u64> = BTreeMap::new();
    for reason in plan.reasons.iter().flatten() {
        *counts.entry(*reason).or_default() += 1;
    }
    let reasons: Vec<String> =
        counts.iter().map(|(reason, count)| format!("{}: {count}", reason.text())).collect();

    let done = count_done(plan);
    let mut text =
        format!("{done} done, {} waiting or running, {} to run", plan.open, plan.to_run());
    if !reasons.is_empty() {
        text += &format!(" ({})", reasons.join("; "));
    }
    text
}
