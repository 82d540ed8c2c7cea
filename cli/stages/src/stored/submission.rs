//! Submits a stored job: a job with `lote:` paths or local inputs. This module
//! gathers the job and shows its plan, and [`lote_api::stored_jobs::submitting`] has the steps.

use super::observation::{CheckedStage, StageObserver, earlier_stages, ended_job};
use super::remote_cluster::RemoteCluster;
use super::sources::StageSources;
use super::{delivered_inputs, moves};
use crate::folder;
use anyhow::{Context, bail};
use lote_api::job_control::retry::{CopiedFiles, DependentFiles};
use lote_api::job_control::submission::{NextRun, Submission};
use lote_api::stored_jobs::local_facts::LocalFacts;
use lote_api::stored_jobs::plan::{PlanRequest, SubmissionPlan};
use lote_api::stored_jobs::pruning::PruneRequest;
use lote_api::stored_jobs::recipe::StageId;
use lote_api::stored_jobs::resume::{ResumePlan, RunReason};
use lote_api::stored_jobs::submitting::{PlanRefusal, PlannedJob, SubmissionTarget};
use lote_client::Client;
use lote_client::connection::outage_retry::with_retries;
use lote_client::jobs::labels;
use lote_client::reporting::api_error::format_error;
use lote_files::sent_files::origin_record::{FileOrigins, renew_dependent_files};
use lote_files::snapshot::project::ComparedFiles;
use lote_jobs::follow::progress::StoredResume;
use lote_jobs::follow::pruning::Pruning;
use lote_jobs::follow::stored_files;
use lote_jobs::submit::awaited_jobs::await_earlier_stages;
use lote_jobs::submit::checks::common_inputs::note_large_copies;
use lote_jobs::submit::expansion::selected_files;
use lote_jobs::submit::local_digest::LocalFiles;
use lote_jobs::submit::local_digest::locale::InheritedLocale;
use lote_jobs::submit::placement::destination::SubmitDestination;
use lote_jobs::submit::prepare::PreparedJob;
use lote_jobs::submit::resume::fetch_next_run;
use lote_jobs::submit::submitter::{CreatedJob, SentRun};
use lote_jobs::submit::{LocalJob, TasksToSubmit};
use lote_reads::comparison::InputSource;
use lote_shared::file_selection::FileSelection;
use lote_terminal::note;
use lote_terminal::output::one_line;
use std::collections::BTreeMap;

/// The plan of a stored job, with what its submission needs from this machine.
pub(super) struct LocalPlan {
    pub job: PlannedJob,
    /// Where the job's sent files come from.
    origin: FileOrigins,
    sources: StageSources,
    observed: Option<(StageObserver, CheckedStage)>,
}

/// A stored job that has been planned, but not submitted.
pub(super) struct PendingJob {
    pub planned: PlannedJob,
    origin: FileOrigins,
    sources: StageSources,
    observed: Option<(StageObserver, CheckedStage)>,
    destination: SubmitDestination,
    dependent_containers: DependentFiles<CopiedFiles>,
}

impl PendingJob {
    /// Sends the job's files, and shows its plan.
    pub async fn plan(
        client: &Client,
        job: &LocalJob,
        stored: StoredSubmission,
        task_set: TasksToSubmit,
    ) -> anyhow::Result<PendingJob> {
        let earlier_remotes = stored.next_run.as_ref().and_then(|run| run.remotes.as_ref());
        let destination = SubmitDestination::for_job(client, job, earlier_remotes).await?;
        let dependent_containers =
            stored.next_run.iter().flat_map(|run| run.dependent_containers.clone()).collect();

        let LocalPlan { job: planned, origin, sources, observed } =
            stored.plan(client, job, task_set, &destination).await?;
        Ok(PendingJob { planned, origin, sources, observed, destination, dependent_containers })
    }

    /// Also returns the observer, if the job's tasks are observed.
    pub async fn submit(
        self,
        client: &Client,
        job: &LocalJob,
    ) -> anyhow::Result<(CreatedJob, Option<StageObserver>)> {
        let PendingJob {
            mut planned,
            origin,
            sources,
            observed,
            destination,
            dependent_containers,
        } = self;
        // A narrowed run requeues no other job.
        if !planned.selected.stored.iter().any(|stored| stored.is_narrowed) {
            planned.selected.dependent_files =
                renew_dependent_files(client, &dependent_containers).await?;
        }

        let run = SentRun::new(&planned.selected, origin);
        let stage =
            StageId { job: run.job.to_ascii_lowercase(), folder: planned.results().cloned() };
        let results_before = planned.plan.result_files;
        let folder_warning = planned.foreign_files_warning();
        let has_orphans = planned.selected.stored.iter().any(|stored| !stored.dropped.is_empty());

        // `lote make` has taken its own moves, so these are the ones that `--prune` needs.
        if let Some(plan) = planned.plan.moves.take() {
            moves::perform(client, &stage, planned.next_run(), &plan.moves).await?;
        }

        let submitted = planned.submit(&RemoteCluster { client, after: &job.after }).await?;
        let recipe_serial = submitted.recipe_serial.unwrap_or_else(|error| {
            note!(
                "warning: the job was submitted, but its results cannot be checked until you \
                 resume it: {}",
                format_error(&error)
            );
            None
        });
        let (observer, checked) = observed.unzip();
        if observer.is_some() {
            sources.remember(client, &stage);
        }
        if observer.is_some() || job.resumes {
            ended_job::remember(client, &run.job, observer.as_ref()).await;
        }
        if let Some(checked) = checked
            && let Err(error) = checked.save(client).await
        {
            note!("warning: the job was submitted, but Lote {}", format_error(&error));
        }
        if let Some(warning) = folder_warning {
            note!("warning: {warning}");
        }
        if has_orphans && !job.waits {
            stored_files::warn_about_orphans(client, &run.job).await;
        }

        // Without a serial, the coordinator refuses to prune, and says why.
        let request = PruneRequest { stage, recipe_serial: recipe_serial.unwrap_or_default() };
        let pruning = job.prunes.then_some(Pruning { request, results_before });
        let resume = job.resumes.then_some(StoredResume { pruning, recipe_serial });
        let created = run.announce(client, job, &destination, &submitted.receipt).await;
        Ok((CreatedJob { resume, ..created }, observer))
    }
}

/// Saves a recipe again, for a job that has ended. Returns `None` if it has been submitted again.
pub(super) async fn save_recipe(
    client: &Client,
    request: &PlanRequest,
) -> anyhow::Result<Option<u64>> {
    RemoteCluster { client, after: &[] }.save_recipe(request).await
}

/// What the cluster has said about a stored job before it is planned.
#[derive(Default)]
pub(super) struct StoredSubmission {
    /// Set if the job exists and is resumed.
    next_run: Option<NextRun>,
    /// What the jobs of `--after` have left behind. A plan has better warnings.
    orphan_warnings: Vec<String>,
    /// In a dry run whose local inputs the cluster has not seen yet, why each task would run
    /// because of them. Otherwise it is empty.
    pub unsent_changes: Vec<Option<RunReason>>,
}

impl StoredSubmission {
    /// Waits for the earlier stages if the tasks depend on what they store, and reads the tasks.
    pub async fn begin(
        client: &Client,
        job: &LocalJob,
    ) -> anyhow::Result<(StoredSubmission, TasksToSubmit)> {
        let selection = job.inputs.selection();
        if selection.is_some() || job.resumes {
            await_earlier_stages(client, job).await?;
        }
        let mut orphan_warnings = Vec::new();
        for stage in job.after.iter().filter(|on| !job.as_is.contains(&on.id.to_ascii_lowercase()))
        {
            orphan_warnings.extend(check_results_of(client, &stage.id).await?);
        }

        let rows = match selection {
            Some(selection) if !job.inputs.has_local_selection() => {
                let option = selected_files::option_name(job);
                let lengths = list_files(client, selection, option).await?;
                Some(selected_files::select_rows(selection, lengths, option)?)
            }
            _ => selected_files::select_local(job)?,
        };
        let submission = StoredSubmission::for_known_tasks(client, job).await?;

        let task_set = TasksToSubmit::read(job, rows)?;
        Ok((StoredSubmission { orphan_warnings, ..submission }, task_set))
    }

    /// Like [`StoredSubmission::begin`], for tasks that have been read already.
    pub async fn for_known_tasks(
        client: &Client,
        job: &LocalJob,
    ) -> anyhow::Result<StoredSubmission> {
        let next_run = match job.resumed_id() {
            Some(id) => fetch_next_run(client, id).await?,
            None => None,
        };
        Ok(StoredSubmission { next_run, ..StoredSubmission::default() })
    }

    /// Builds the job, has it planned, and shows the plan.
    pub async fn plan(
        self,
        client: &Client,
        job: &LocalJob,
        task_set: TasksToSubmit,
        destination: &SubmitDestination,
    ) -> anyhow::Result<LocalPlan> {
        let input_sources =
            InputSource::group(task_set.inputs_by_task().iter().flatten(), job.inputs.mirror());
        let PreparedJob { submission, origin, mut local_files, .. } =
            PreparedJob::build(client, job, task_set, destination).await?;
        let observed =
            check_reads(client, job, destination, &submission, input_sources, &mut local_files)
                .await?;
        let checked = observed.as_ref().map(|(_, checked)| checked);

        let id = submission.id.clone();
        let files = job.inputs.local_files.iter().chain(local_files.sent.keys());
        folder::stored_inputs::check(files.clone(), &job.as_is).await?;
        let delivered_stages = delivered_inputs::find_stages(client, job, files).await?;
        let sources = StageSources::new(&local_files.sent, &origin, job);
        let request = PlanRequest {
            submission,
            resumes: job.resumes,
            next_run: self.next_run.as_ref().map(|run| run.id.clone()),
            prunes: job.prunes,
            // `lote run` gives an account only of a job that stores results.
            waits: job.waits && !job.store.is_empty(),
            is_table: job.tasks.lists.table.is_some(),
            sent_files: local_files.sent,
            local: LocalFacts {
                origin: job.stage.as_ref().map(|stage| stage.origin.clone()),
                sets_aside: job.stage.is_some(),
                frees_names: job.stage.as_ref().is_some_and(|stage| stage.frees_names),
                delivered_stages,
                outdated_lists: checked.map(CheckedStage::outdated_lists),
                ..local_files.facts
            },
        };
        let mut planned =
            self.fetch_plan(client, job, request, local_files.locale.as_ref()).await?;
        earlier_stages::complete(client, &mut planned.plan.check).await?;

        let plan = &planned.plan;
        if job.stage.is_none() {
            // `lote make` has these in its own report.
            for skipped in &plan.check.skipped {
                note!("{}", one_line(&skipped.sentence()));
            }
            match planned.refusal() {
                Some(reason) if job.settings.dry_run => {
                    note!("warning: the job would be refused now, because {reason}");
                }
                Some(reason) => bail!(PlanRefusal::Problem(reason)),
                None => {}
            }
        }
        if let Some(resume) = &plan.resume
            && (planned.is_resumed() || resume.to_run() < resume.reasons.len() as u64)
        {
            labels::look_up(client, &id).await;
            note!("resuming {}: {}", labels::label(&id), describe(resume));
        }
        let warnings = if planned.has_recipe() { &plan.warnings } else { &self.orphan_warnings };
        stored_files::print_remarks(warnings, &plan.notes);
        if let Some((files, resume)) = local_files.project.as_ref().zip(plan.resume.as_ref()) {
            self.name_changed_files(client, files, resume).await;
        }
        if let Some((checked, resume)) = checked.zip(plan.resume.as_ref()) {
            if resume.reasons.contains(&Some(RunReason::ReadChanged)) {
                checked.print_changes();
            }
            if resume.to_run() + resume.open == 0 {
                checked.print_unobserved();
            }
        }

        note_large_copies(client, &planned.selected).await;
        Ok(LocalPlan { job: planned, origin, sources, observed })
    }

    /// Plans the job with the submitter's locale, unless it keeps tasks that had another one.
    async fn fetch_plan(
        &self,
        client: &Client,
        job: &LocalJob,
        request: PlanRequest,
        locale: Option<&InheritedLocale>,
    ) -> anyhow::Result<PlannedJob> {
        let cluster = RemoteCluster { client, after: &job.after };
        let plan = async |request| {
            let mut planned = PlannedJob::new(&cluster, request).await?;
            self.add_unsent_changes(&mut planned.plan);
            anyhow::Ok(planned)
        };

        if let Some(own) = locale
            && let Some(earlier) = job.earlier_locale.as_ref()
            && *earlier != own.variables
        {
            let planned = plan(own.replace(request.clone(), earlier)).await?;
            let keeps_tasks = |resume: &ResumePlan| resume.open + count_done(resume) > 0;
            if planned.plan.resume.as_ref().is_some_and(keeps_tasks) {
                own.note_replacement(earlier);
                return Ok(planned);
            }
        }
        plan(request).await
    }

    /// Corrects a plan that was made with the old inputs, and drops its warnings about those.
    fn add_unsent_changes(&self, plan: &mut SubmissionPlan) {
        if self.unsent_changes.is_empty() {
            return;
        }

        plan.warnings.clear();
        plan.unmatched_inputs.clear();
        if let Some(resume) = &mut plan.resume {
            resume.revise(|index, reason| self.unsent_changes[index].or(reason));
        }
    }

    async fn name_changed_files(
        &self,
        client: &Client,
        today: &ComparedFiles,
        resume: &ResumePlan,
    ) {
        let Some(earlier) = self.next_run.as_ref().and_then(|run| run.project.as_ref()) else {
            return;
        };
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
}

/// For an observed job, compares what its earlier tasks have read.
async fn check_reads(
    client: &Client,
    job: &LocalJob,
    destination: &SubmitDestination,
    submission: &Submission,
    input_sources: Vec<InputSource>,
    local_files: &mut LocalFiles,
) -> anyhow::Result<Option<(StageObserver, CheckedStage)>> {
    let Some(observed) = job.observed else { return Ok(None) };
    let code = std::mem::take(&mut local_files.code);
    let project = local_files.project.take().map(ComparedFiles::into_project).unwrap_or_default();
    let observer = StageObserver::new(job, &destination.place, submission, code, project)?;
    let Some(mut observer) = observer else { return Ok(None) };
    observer.add_inputs(input_sources, &job.inputs.local_files);

    let has_new_home = observed.was_unobserved && submission.process.implied_variables.home;
    match observer.find_refusal(has_new_home) {
        Some(reason) if job.settings.dry_run => {
            note!("warning: the job would be refused now, because {reason}");
        }
        Some(reason) => bail!(PlanRefusal::Problem(reason)),
        None => {}
    }

    let checked = observer.check(client).await?;
    Ok(Some((observer, checked)))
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
) -> anyhow::Result<Vec<(String, u64)>> {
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

    Ok(blobs.into_iter().map(|(name, (length, _))| (name, length)).collect())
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
