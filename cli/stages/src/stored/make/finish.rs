//! Submits a stage whose plan has no problem, and follows it to its checked and delivered results.

use super::deliver::LocalFolder;
use super::outcome::MakeOutcome;
use crate::shell_line;
use crate::stored::moves;
use crate::stored::observation::{CheckedStage, StageObserver, earlier_stages};
use crate::stored::submission::{PendingJob, save_recipe};
use anyhow::Context;
use lote_api::file_storage::job_files::JobFiles;
use lote_api::job_status::failure_kinds::FailureKind;
use lote_api::job_status::jobs::FailureSummary;
use lote_api::stored_jobs::aside::{MoveKind, MovePlan};
use lote_api::stored_jobs::plan::PlanRequest;
use lote_api::stored_jobs::problems::{Problem, ProblemKind, StageCheck};
use lote_api::stored_jobs::pruning::PruneRequest;
use lote_api::stored_jobs::recipe::StageId;
use lote_api::stored_jobs::task_values;
use lote_api::task_details::task_views::TaskStatus;
use lote_client::jobs::views;
use lote_client::{Client, interrupts};
use lote_files::local_inputs::mirror::MirrorContents;
use lote_jobs::follow::progress::{EndedJob, INTERRUPTED_EXIT_CODE};
use lote_jobs::follow::pruning::{PruneOutcome, Pruning};
use lote_jobs::follow::stored_files;
use lote_jobs::local_programs;
use lote_jobs::submit::LocalJob;
use lote_jobs::submit::submitter::CreatedJob;
use lote_terminal::note;
use lote_terminal::output::OutputFormat;
use lote_types::model::files::result_stamp::Digest;
use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

const UNCONFIRMED_REMEDY: &str = "check the inputs. If they are complete, repeat this command \
                                  without --prune, which sets these results aside";

pub(super) struct SubmittedStage {
    /// The job's id as it was typed.
    job: String,
    request: PruneRequest,
    pruning: Option<Pruning>,
    moves: MovePlan,
    /// The number of the command's tasks, including those that are done.
    tasks: u64,
    /// The values of the tasks that this command waits for; `None` if any task may be among them.
    awaited: Option<BTreeSet<Digest>>,
    has_project: bool,
    /// Set if the tasks are observed.
    observer: Option<StageObserver>,
    /// With `--skip-failed`, the request that has saved the recipe.
    skipping: Option<PlanRequest>,
    /// Whether an earlier stage has skipped inputs, which tasks of this one may then lack.
    follows_skips: bool,
    /// The local inputs, if another folder's command could have replaced their copies.
    unclaimed_mirror: Option<MirrorContents>,
}

impl SubmittedStage {
    pub async fn submit(
        client: &Client,
        job: &LocalJob,
        stage: StageId,
        mut pending: PendingJob,
        unclaimed_mirror: Option<MirrorContents>,
    ) -> anyhow::Result<SubmittedStage> {
        let planned = &mut pending.planned;
        let moves = planned.plan.moves.take().unwrap_or_default();
        moves::perform(client, &stage, planned.next_run(), &moves.moves).await?;
        moves::print(&moves.moves, false);

        let open = planned.plan.resume.as_ref().map_or(0, |resume| resume.open);
        if open > 0 {
            note!(
                "the tasks that are waiting or running keep the options with which they were \
                 submitted; to change those, run `lote cancel {}`, and repeat this command",
                stage.job
            );
        }
        let skips_failed = job.stage.as_ref().is_some_and(|stage| stage.skips_failed);
        let skipping = skips_failed.then(|| planned.request().clone());
        let follows_skips = !planned.plan.check.skipped.is_empty();

        let tasks = planned.selected.stored.as_ref().map_or(0, |stored| stored.values);
        let awaited =
            (open == 0).then(|| task_values(&planned.selected.tasks).into_iter().collect());
        let (CreatedJob { id, resume, .. }, observer) = pending.submit(client, job).await?;

        // No recipe has the serial 0, so a job whose recipe was not saved has a problem.
        let recipe_serial = resume.as_ref().and_then(|resume| resume.recipe_serial).unwrap_or(0);
        Ok(SubmittedStage {
            job: id,
            request: PruneRequest { stage, recipe_serial },
            pruning: resume.and_then(|resume| resume.pruning),
            moves,
            tasks,
            awaited,
            has_project: job.snapshot.has_project(),
            observer,
            skipping,
            follows_skips,
            unclaimed_mirror,
        })
    }

    /// Returns `None` after Ctrl-C.
    pub async fn wait(&self, client: &Client) -> anyhow::Result<Option<EndedJob>> {
        EndedJob::wait_for_stage(client, &self.job, self.tasks).await
    }

    /// Whether a task may have failed only because an old result was left under the name of a new
    /// one. With a wildcard, those names are unknown until the task has run.
    pub fn may_need_names(&self, ended: &EndedJob) -> bool {
        self.moves.postpones_moves && ended.has_failed_over_names()
    }

    pub async fn finish(
        self,
        client: &Client,
        ended: EndedJob,
        local_folder: Option<&LocalFolder>,
        output: OutputFormat,
    ) -> anyhow::Result<ExitCode> {
        if output == OutputFormat::Text && !(self.is_unchanged() && ended.has_succeeded()) {
            ended.print(client, &self.job).await;
            if let Some(hint) = shell_line::explain_missing_results(&ended.failures) {
                note!("{hint}");
            }
            if !self.has_project
                && self.observer.is_none()
                && let Some(hint) = shell_line::explain_missing_files(&ended.failures)
            {
                note!("{hint}");
            }
        }

        // The wait has replaced the default action of Ctrl-C, and a download may take long.
        tokio::select! {
            outcome = self.conclude(client, ended, local_folder) => {
                outcome?.report(client, output).await
            }
            caught = interrupts::ctrl_c() => {
                caught?;
                Ok(ExitCode::from(INTERRUPTED_EXIT_CODE))
            }
        }
    }

    /// Whether no task has to run. The plan's line is then all that needs saying.
    fn is_unchanged(&self) -> bool {
        self.awaited.as_ref().is_some_and(BTreeSet::is_empty)
    }

    async fn conclude(
        mut self,
        client: &Client,
        ended: EndedJob,
        local_folder: Option<&LocalFolder>,
    ) -> anyhow::Result<MakeOutcome> {
        let checked = self.check_reads(client).await?;
        if let Some(checked) = checked.as_ref().filter(|_| !ended.has_succeeded())
            && checked.has_failed_with_wrong_files()
        {
            checked.print_wrong_files_of_failed_tasks();
            if self.skipping.take().is_some() {
                note!("--skip-failed skips no task that has lacked a file of yours");
            }
        }

        let has_skipped = self.skip_failed_tasks(client, &ended).await?;
        if !ended.has_succeeded() && !has_skipped {
            moves::undo_for_failed_tasks(client, &self.request, &self.moves).await?;
        }
        let pruned = self.clear_leftovers(client).await?;

        // The check comes after the listing, so that it covers the listed files.
        let results = self.request.stage.folder.clone().unwrap_or_default();
        let delivery = match local_folder.filter(|_| ended.has_successful_task()) {
            Some(folder) => Some(folder.begin_delivery(client, &results).await?),
            None => None,
        };
        let (mut check, stale) = self.check(client).await?;
        earlier_stages::complete(client, &mut check).await?;
        if let Some(problem) = checked.and_then(|it| it.find_problem(&self.request.stage.job)) {
            self.name_cause(&mut check, problem);
        }
        if pruned == Some(PruneOutcome::Unconfirmed) {
            self.advise_on_unconfirmed_pruning(&mut check);
        }
        if let Some(mirror) = &self.unclaimed_mirror
            && ended.has_successful_task()
            && self.trusts_current_files(&check)
        {
            check.problems.extend(mirror.find_change(client, &self.job).await?);
        }

        let delivery = delivery.filter(|_| self.trusts_current_files(&check));
        let mut outcome = MakeOutcome::ended(self.job, results.to_string(), ended, check);
        if let Some((delivery, folder)) = delivery.zip(local_folder)
            && let Some(problem) = delivery.finish(&self.request, &stale).await?
        {
            outcome.add_local_problem(&folder.path, problem);
        }
        Ok(outcome)
    }

    /// Compares what the tasks have read, and saves the verdict, on which the cluster's check
    /// depends.
    async fn check_reads(&mut self, client: &Client) -> anyhow::Result<Option<CheckedStage>> {
        let is_needed = !self.is_unchanged();
        let Some(observer) = self.observer.as_mut().filter(|_| is_needed) else { return Ok(None) };

        let checked = observer.check(client).await?;
        checked.save(client).await?;
        checked.print_unobserved();
        Ok(Some(checked))
    }

    /// The cluster knows that tasks are outdated, but not which file or variable has changed.
    fn name_cause(&self, check: &mut StageCheck, cause: Problem) {
        let job = &self.request.stage.job;
        let mut problems = check.problems.iter_mut();
        if let Some(due) = problems.find(|it| it.kind == ProblemKind::Outdated && it.job == *job) {
            *due = cause;
        }
    }

    /// Whether the problems concern only some tasks or files, so that the other files are current.
    fn trusts_current_files(&self, check: &StageCheck) -> bool {
        use ProblemKind::{Edited, Failed, Obsolete, Unselected};
        check.problems.iter().all(|problem| {
            problem.job == self.request.stage.job
                && matches!(problem.kind, Failed | Edited | Obsolete | Unselected)
        })
    }

    /// With `--skip-failed`, sets the results of the failed tasks aside, and records those tasks in
    /// the recipe. Returns false if a failure may lie with the cluster, or with the whole stage.
    async fn skip_failed_tasks(
        &mut self,
        client: &Client,
        ended: &EndedJob,
    ) -> anyhow::Result<bool> {
        let Some(mut request) = self.skipping.take() else { return Ok(false) };
        let is_skippable = |row: &FailureSummary| {
            row.kind() == FailureKind::ExitCode
                || (self.follows_skips && row.kind() == FailureKind::MissingInput)
        };
        if !ended.has_only_failures(is_skippable) {
            if !ended.has_succeeded() {
                note!("{}", shell_line::SKIPS_NOTHING);
            }
            return Ok(false);
        }

        let rows = views::task_table(client, &self.job).await?;
        let failed = rows.iter().filter(|row| row.status == TaskStatus::Failed);
        request.local.skipped = failed.filter_map(|row| row.value).collect();

        // The check reports a job that another command has submitted in the meantime.
        let Some(serial) = save_recipe(client, &request).await? else { return Ok(false) };
        self.request.recipe_serial = serial;
        if let Some(pruning) = &mut self.pruning {
            pruning.request.recipe_serial = serial;
        }

        let is_skipped = |value| request.local.skipped.contains(&value);
        moves::move_results_of(client, &self.request.stage, MoveKind::SetAside, is_skipped).await?;
        Ok(true)
    }

    /// Prunes the stage's folder, sets aside what else the command does not make, and frees space.
    /// Returns the outcome of the first step, if it was needed.
    async fn clear_leftovers(&self, client: &Client) -> anyhow::Result<Option<PruneOutcome>> {
        // No plan foresees the files of an attempt that is interrupted.
        let may_have_leftovers = !self.is_unchanged() || self.moves.postpones_moves;
        let pruned = match &self.pruning {
            Some(pruning) if may_have_leftovers => Some(pruning.run(client).await?),
            _ => None,
        };

        // What --prune may not delete stays in the stage, so that later stages stop too.
        let is_kept = matches!(pruned, Some(PruneOutcome::Refused | PruneOutcome::Unconfirmed));
        if is_kept {
            return Ok(pruned);
        }

        let mut has_set_aside = self.moves.names(MoveKind::SetAside).next().is_some();
        if may_have_leftovers {
            has_set_aside |= moves::set_leftovers_aside(client, &self.request).await?;
        }
        if has_set_aside || self.moves.has_files_aside {
            let remaining = moves::free_space(client, &self.request, self.pruning.as_ref()).await?;
            if has_set_aside && let Some(text) = remaining {
                note!("{text}");
            }
        }
        Ok(pruned)
    }

    /// The cluster advises repeating the command, because it does not know of `--prune`.
    fn advise_on_unconfirmed_pruning(&self, check: &mut StageCheck) {
        for problem in &mut check.problems {
            if problem.kind == ProblemKind::Obsolete && problem.job == self.request.stage.job {
                UNCONFIRMED_REMEDY.clone_into(&mut problem.remedy);
            }
        }
    }

    /// Also returns the names of the results that are not current.
    async fn check(&self, client: &Client) -> anyhow::Result<(StageCheck, BTreeSet<String>)> {
        let job = &self.job;
        let JobFiles { results, warnings, notes, check, local_programs, stale, .. } =
            stored_files::fetch_for_make(client, job, self.request.recipe_serial)
                .await
                .context("could not check the job's results")?;
        if let Some(results) = results.as_ref().filter(|_| !self.is_unchanged()) {
            note!("{}", stored_files::summarize(results));
        }
        stored_files::print_remarks(&warnings, &notes);

        let mut check = check.with_context(|| {
            format!(
                "could not check the results of job `{job}`, because the job or its folder has \
                 been deleted; repeat this command"
            )
        })?;
        let Some(problem) = find_changed_program(job, local_programs) else {
            return Ok((check, stale));
        };

        // Otherwise these results would count as current once the change is undone.
        let is_own = check.problems.iter().all(|other| other.kind != ProblemKind::Resubmitted);
        if is_own {
            let has_run =
                |value| self.awaited.as_ref().is_none_or(|values| values.contains(&value));
            moves::move_results_of(client, &self.request.stage, MoveKind::Withdraw, has_run)
                .await?;
        }
        check.problems.insert(0, problem);
        Ok((check, stale))
    }
}

/// Tasks run the submitter's programs in place, so some may have run another version than others.
/// The cluster names those programs only for a job that is not observed.
fn find_changed_program(job: &str, programs: BTreeMap<String, Option<Digest>>) -> Option<Problem> {
    // A program that was recorded and cannot be found now has changed too.
    let (program, _) = programs.into_iter().find(|(path, recorded)| {
        recorded.is_some() && local_programs::differs(path, *recorded) != Some(false)
    })?;

    Some(Problem {
        kind: ProblemKind::Outdated,
        job: job.to_owned(),
        count: 1,
        message: format!("`{program}` has changed while job `{job}` ran"),
        example: Some(program),
        remedy: "repeat this command".to_owned(),
    })
}
