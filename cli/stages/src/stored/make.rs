//! `lote make`: submits one stage of a pipeline as `lote submit --resume --wait` would, and exits
//! with 0 only if the stage holds exactly the results of this command's tasks.
//!
//! ```text
//!   options ─► mirror the local inputs ─► plan ─► any problem? ─► refuse
//!                                                      ▼
//!   set results aside ─► submit ─► wait ─► skip failed tasks ─► free space
//!                                                                   ▼
//!    exit code ◄─ deliver the current results to a local folder ◄─ check
//! ```
//!
//! The coordinator finds the problems ([`lote_api::stored_jobs::problems`]). Whatever keeps this
//! command from getting that answer is a failure too.

mod deliver;
mod finish;
mod outcome;

use super::origin::{current_origin, is_gone};
use super::submission::{PendingJob, StoredSubmission};
use super::tasks::{Mirror, StoredTasks};
use super::{dry_run, moves};
use crate::shell_line;
use anyhow::ensure;
pub(crate) use deliver::LocalFolder;
use finish::SubmittedStage;
use lote_api::stored_jobs::plan::{RECIPE_TASKS_MAX, REQUEST_BYTES_MAX};
use lote_api::stored_jobs::problems::{Problem, StageCheck};
use lote_api::stored_jobs::submitting::PlannedJob;
use lote_client::Client;
use lote_client::common_options::client;
use lote_jobs::follow::progress::INTERRUPTED_EXIT_CODE;
use lote_jobs::submit::placement::destination::SubmitDestination;
use lote_jobs::submit::{LocalJob, TasksToSubmit};
use lote_terminal::note;
use lote_terminal::output::one_line;
use outcome::MakeOutcome;
use std::process::ExitCode;

/// `local_folder` is the folder to which the results are delivered.
pub(crate) async fn run(
    mut job: LocalJob,
    local_folder: Option<LocalFolder>,
) -> anyhow::Result<ExitCode> {
    let client = client(&job.common)?;
    job.resolve_references(&client).await?;

    let StoredTasks { stored, task_set, mirror } = StoredTasks::read(&client, &mut job).await?;
    if let Some(folder) = &local_folder {
        folder.check_inputs(&job.inputs.local_files)?;
    }
    let name_conflict = mirror.find_name_conflict()?;

    let stage = Stage { client: &client, mirror, local_folder };
    if job.settings.dry_run {
        return stage.preview(&job, stored, task_set, name_conflict).await;
    }
    if let Some(problem) = name_conflict {
        let check = StageCheck { problems: vec![problem], ..StageCheck::default() };
        return stage.refuse(&job, check).await;
    }

    stage.mirror.upload(&client).await?;
    stage.run(job, stored, task_set).await
}

/// Lets the next plan set aside all results that may be in the way. Returns `false` if the last
/// plan has done that already.
fn begin_freeing_names(job: &mut LocalJob) -> bool {
    let Some(stage) = &mut job.stage else { return false };
    // All tasks have run once, so the next plan takes only the failed ones.
    stage.is_forced = false;
    !std::mem::replace(&mut stage.frees_names, true)
}

/// A stage before its submission.
struct Stage<'a> {
    client: &'a Client,
    mirror: Mirror,
    local_folder: Option<LocalFolder>,
}

impl Stage<'_> {
    /// Returns the problems that forbid the submission. Lets the job adopt its name if the folder
    /// from which it was made is gone.
    fn check_plan(&self, job: &LocalJob, planned: &mut PlannedJob) -> anyhow::Result<StageCheck> {
        shell_line::check_scripts(job, &planned.selected.environment)?;
        ensure!(
            planned.has_recipe(),
            "`lote make` cannot check this job's results, so it has submitted nothing. It needs a \
             job with at most {RECIPE_TASKS_MAX} tasks and {} MiB of commands; split a larger \
             job, or use `lote submit`",
            REQUEST_BYTES_MAX >> 20
        );

        let mut check = planned.plan.check.clone();
        if let Some(claim) = planned.plan.name_claim.take() {
            if is_gone(&claim.origin) {
                planned.adopt_name();
            } else {
                check.problems.extend(claim.conflict);
            }
        }
        Ok(check)
    }

    /// Submits the tasks and waits for them, a second time if old results were in their way.
    async fn run(
        &self,
        mut job: LocalJob,
        mut stored: StoredSubmission,
        task_set: TasksToSubmit,
    ) -> anyhow::Result<ExitCode> {
        let client = self.client;
        loop {
            let mut pending = PendingJob::plan(client, &job, stored, task_set.clone()).await?;
            let check = self.check_plan(&job, &mut pending.planned)?;
            if !check.problems.is_empty() {
                return self.refuse(&job, check).await;
            }

            let mirror = self.mirror.unclaimed_contents(&current_origin()?);
            let submitted =
                SubmittedStage::submit(client, &job, self.mirror.stage.clone(), pending, mirror)
                    .await?;
            let Some(ended) = submitted.wait(client).await? else {
                return Ok(ExitCode::from(INTERRUPTED_EXIT_CODE));
            };
            if !(submitted.may_need_names(&ended) && begin_freeing_names(&mut job)) {
                let folder = self.local_folder.as_ref();
                return submitted.finish(client, ended, folder, job.common.output).await;
            }

            note!(
                "a task could not store a result, because its name was taken; the old results are \
                 set aside, and the failed tasks run again"
            );
            stored = StoredSubmission::for_known_tasks(client, &job).await?;
        }
    }

    /// The dry run. It also says why the real command would submit nothing.
    async fn preview(
        &self,
        job: &LocalJob,
        stored: StoredSubmission,
        task_set: TasksToSubmit,
        name_conflict: Option<Problem>,
    ) -> anyhow::Result<ExitCode> {
        let destination = SubmitDestination::find(self.client, job, None).await?;
        let mut planned = stored.plan(self.client, job, task_set.clone(), &destination).await?.job;
        dry_run::print_effects(&planned);
        if let Some(plan) = &planned.plan.moves {
            moves::print(&plan.moves, true);
        }

        let mut problems = self.check_plan(job, &mut planned)?.problems;
        if let Some(problem) = name_conflict.or_else(|| problems.pop()) {
            for other in problems {
                note!("{}", one_line(&other.message));
            }
            let reason = problem.explain_refusal(&self.mirror.job);
            note!("warning: the job would be refused now, because {reason}");
        }
        dry_run::print_planned(job, task_set, planned)
    }

    async fn refuse(&self, job: &LocalJob, check: StageCheck) -> anyhow::Result<ExitCode> {
        let Mirror { job: id, stage, .. } = &self.mirror;
        let results = stage.folder.as_ref().map(ToString::to_string).unwrap_or_default();
        let outcome = MakeOutcome::refused(id.clone(), results, check);
        outcome.report(self.client, job.common.output).await
    }
}
