//! `lote make`: submits one stage of a pipeline as `lote submit --resume --wait` would, and exits
//! with 0 only if the stage holds exactly the results of this command's tasks.
//!
//! ```text
//!   options ─► mirror the local inputs ─► plan ─► any problem? ─► refuse
//!                                                      ▼
//!   set results aside ─► submit ─► wait ─► free space ─► any problem? ─► exit code 1
//!                                                             ▼
//!                                                  deliver to a local folder ─► exit code 0
//! ```
//!
//! The coordinator finds the problems ([`lote_api::stored_jobs::problems`]). Whatever keeps this
//! command from getting that answer is a failure too.

mod checksums;
mod deliver;
mod durable;
mod finish;
mod local_inputs;
mod mirror;
mod moves;
mod options;
mod outcome;
mod shell_line;

pub use options::MakeArguments;

use super::checks::dry_run;
use super::options::job_kind::JobKind;
use super::prepare::SubmitDestination;
use super::stored_job::{EmptySelection, PendingJob, StoredSubmission};
use super::{ResolvedJob, TasksToSubmit};
use crate::follow::progress::INTERRUPTED_EXIT_CODE;
use crate::result_folder;
use anyhow::{anyhow, bail, ensure};
use deliver::LocalFolder;
use finish::SubmittedStage;
use lote_api::errors::Code;
use lote_api::file_storage::job_files::removal_line;
use lote_api::routes;
use lote_api::stored_jobs::local_facts::{Locale, StageOrigin};
use lote_api::stored_jobs::plan::{RECIPE_TASKS_MAX, REQUEST_BYTES_MAX};
use lote_api::stored_jobs::problems::{Problem, StageCheck};
use lote_api::stored_jobs::recipe::StageId;
use lote_api::stored_jobs::stage_setup::{SetupRequest, StageSetup};
use lote_api::stored_jobs::submitting::PlannedJob;
use lote_client::connection::outage_retry::with_retries;
use lote_client::{Client, has_code};
use lote_terminal::note;
use lote_types::model::JobState;
use lote_types::spec::stored_job::split_path;
use mirror::{MirrorContents, MirrorUpdate};
use options::StageOptions;
use outcome::MakeOutcome;
use std::collections::BTreeSet;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// What `lote make` adds to the options of a job.
#[derive(Debug, Clone)]
pub(super) struct StageSettings {
    pub origin: StageOrigin,
    /// The locale that the stage's earlier tasks have inherited.
    pub locale: Option<Locale>,
    /// Whether outdated results are set aside before their tasks have run.
    pub frees_names: bool,
    /// The files of the current folder that reach the tasks through the mirror.
    pub local_inputs: BTreeSet<String>,
}

pub async fn main(arguments: MakeArguments) -> anyhow::Result<ExitCode> {
    let mut options = arguments.into_stage_options()?;
    let client = options.client()?;
    let stage = Stage::open(&client, &mut options).await?;

    let mut job = options.resolve()?;
    stage.apply_settings(&mut job, None);
    let (mut stored, task_set) = stage.read_tasks(&job).await?;

    let inputs = if stage.has_local_inputs { task_set.inputs_by_task() } else { Vec::new() };
    let update = stage.compare_mirror(&inputs).await?;
    stage.apply_settings(&mut job, update.as_ref());
    if let Some(update) = &update {
        keep_results_of_removed_inputs(&mut job, update);
    }
    let unclaimed_mirror = update.as_ref().filter(|_| !stage.has_claimed_name());
    let unclaimed_mirror = unclaimed_mirror.map(MirrorUpdate::contents);
    let update = update.filter(|update| !update.is_empty());
    let name_conflict = update.as_ref().and_then(|_| stage.find_name_conflict());

    if job.settings.dry_run {
        if let Some(update) = update {
            update.print_preview(job.kind.prunes());
            stored.unsent_changes = inputs.iter().map(|inputs| update.reason_for(inputs)).collect();
        }
        return stage.preview(&job, stored, task_set, name_conflict).await;
    }

    if let Some(problem) = name_conflict {
        let check = StageCheck { problems: vec![problem], unchecked: Vec::new() };
        return stage.refuse(&job, check).await;
    }
    if let Some(update) = update {
        if update.removes_files() {
            stage.await_open_tasks().await?;
        }
        fetch_setup(&client, &stage.id, true).await?;
        update.apply(&client).await?;
    }

    stage.run(job, stored, task_set, unclaimed_mirror).await
}

/// Lets the next plan set aside all results that may be in the way. Returns `false` if the last
/// plan has done that already.
fn begin_freeing_names(job: &mut ResolvedJob<'_>) -> bool {
    let JobKind::Stored(stored) = &mut job.kind else { return false };
    stored.stage.as_mut().is_some_and(|stage| !std::mem::replace(&mut stage.frees_names, true))
}

/// An input that an earlier stage has only set aside is not gone. The cluster knows that of stored
/// inputs, but not of a local folder.
fn keep_results_of_removed_inputs(job: &mut ResolvedJob<'_>, mirror: &MirrorUpdate) {
    if let JobKind::Stored(stored) = &mut job.kind
        && stored.prunes
        && let Some(removed) = result_folder::find_removed_results(&mirror.files)
    {
        note!("--prune deletes nothing while {} has inputs that may come back", removed.display());
        stored.prunes = false;
    }
}

/// Refuses a stage that is too large for a recipe, without which its results cannot be checked.
/// `bytes` may be a lower bound of the size of its tasks.
pub(super) fn check_size(tasks: u64, bytes: u64) -> anyhow::Result<()> {
    ensure!(
        tasks <= RECIPE_TASKS_MAX && bytes <= REQUEST_BYTES_MAX as u64,
        "a stage of `lote make` can have at most {RECIPE_TASKS_MAX} tasks and {} MiB of commands, \
         and this one has {tasks} tasks with at least {} MiB; split it, or use `lote submit`",
        REQUEST_BYTES_MAX >> 20,
        bytes >> 20
    );
    Ok(())
}

/// A stage before its submission.
struct Stage<'a> {
    client: &'a Client,
    id: StageId,
    /// The job's id as it was typed.
    job: String,
    origin: StageOrigin,
    local_folder: Option<LocalFolder>,
    /// `None` below cluster version 18.
    setup: Option<StageSetup>,
    has_local_inputs: bool,
}

impl<'a> Stage<'a> {
    /// Also turns the local inputs of `options` into stored ones.
    async fn open(client: &'a Client, options: &mut StageOptions) -> anyhow::Result<Stage<'a>> {
        let (job, id) = options.identify(client).await?;
        let setup = fetch_setup(client, &id, false).await?;
        let mirror = setup.as_ref().map(|setup| setup.mirror.as_str());
        let has_local_inputs = options.rewrite_local_inputs(mirror)?;

        let origin = options.origin.clone();
        let local_folder = options.local_folder.take();
        Ok(Stage { client, id, job, origin, local_folder, setup, has_local_inputs })
    }

    fn apply_settings(&self, job: &mut ResolvedJob<'_>, mirror: Option<&MirrorUpdate>) {
        if let JobKind::Stored(stored) = &mut job.kind {
            stored.stage = Some(StageSettings {
                origin: self.origin.clone(),
                locale: self.setup.as_ref().and_then(|setup| setup.locale.clone()),
                frees_names: false,
                local_inputs: mirror.map(|mirror| mirror.files.clone()).unwrap_or_default(),
            });
        }
    }

    async fn read_tasks(
        &self,
        job: &ResolvedJob<'_>,
    ) -> anyhow::Result<(StoredSubmission, TasksToSubmit)> {
        let local_pattern =
            job.kind.selected_path().map(split_path).and_then(|(container, pattern)| {
                (container == self.setup.as_ref()?.mirror).then_some(pattern)
            });
        let local_files = match job.kind.file_selection().zip(local_pattern) {
            Some((selection, pattern)) => Some(local_inputs::list_candidates(selection, pattern)?),
            None => None,
        };

        match StoredSubmission::begin_with(self.client, job, local_files).await {
            Err(error) if error.is::<EmptySelection>() => {
                Err(self.explain_empty_selection(error, local_pattern))
            }
            begun => begun,
        }
    }

    /// An empty selection resembles a typo or an unmounted disk, so it removes no result.
    fn explain_empty_selection(
        &self,
        error: anyhow::Error,
        local_pattern: Option<&str>,
    ) -> anyhow::Error {
        let reason = match local_pattern {
            Some(pattern) => format!(
                "`./{pattern}` selects nothing; --each takes the files that are not hidden, and \
                 --each-folder the folders that have files"
            ),
            None => error.to_string(),
        };
        if self.setup.as_ref().is_none_or(|setup| setup.origin.is_none()) {
            return anyhow!(reason);
        }

        anyhow!(
            "{reason}. The stage keeps its results. If its inputs are gone for good, remove it \
             from the commands of later stages, and delete it:{} --yes && lote job delete {}",
            removal_line(&[self.results()]),
            self.job
        )
    }

    async fn compare_mirror(&self, inputs: &[Vec<String>]) -> anyhow::Result<Option<MirrorUpdate>> {
        let setup = match &self.setup {
            // A stage that no longer has local inputs drops their copies.
            Some(setup) if self.has_local_inputs || setup.mirrored_files > 0 => setup,
            _ => return Ok(None),
        };

        let update = MirrorUpdate::find(self.client, &self.id.job, setup, inputs).await?;
        if let Some(folder) = &self.local_folder {
            folder.check_inputs(&update.files)?;
        }
        Ok(Some(update))
    }

    /// The tasks of an earlier command may need the copies that this one would delete.
    async fn await_open_tasks(&self) -> anyhow::Result<()> {
        let job = &self.job;
        let has_open_tasks =
            async || match self.client.ask_patiently(routes::JOB_RUNS.at([job])).await {
                Ok(runs) => Ok(runs.active + runs.running > 0 && runs.state != JobState::Completed),
                Err(error) if has_code(&error, Code::JobNotFound) => Ok(false),
                Err(error) => Err(error),
            };

        if has_open_tasks().await? {
            note!(
                "waiting for the tasks of an earlier command, which may need inputs that this one \
                 leaves out; `lote cancel {job}` stops them"
            );
        }
        while has_open_tasks().await? {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    fn has_claimed_name(&self) -> bool {
        self.setup.as_ref().is_some_and(|setup| setup.origin.as_ref() == Some(&self.origin))
    }

    /// Only the place to which the stage's name belongs may change its mirror.
    fn find_name_conflict(&self) -> Option<Problem> {
        let claimed = self.setup.as_ref()?.origin.as_ref()?;
        (*claimed != self.origin && !self.is_gone(claimed))
            .then(|| Problem::name_in_use(&self.id.job, claimed, "with other local inputs"))
    }

    /// A folder that cannot be looked at may still exist.
    fn is_gone(&self, place: &StageOrigin) -> bool {
        place.machine == self.origin.machine
            && Path::new(&place.folder).try_exists().is_ok_and(|exists| !exists)
    }

    /// Returns the problems that forbid the submission. Lets the job adopt its name if the folder
    /// from which it was made is gone.
    fn check_plan(
        &self,
        job: &ResolvedJob<'_>,
        planned: &mut PlannedJob,
    ) -> anyhow::Result<StageCheck> {
        shell_line::check_scripts(job, &planned.selected.environment)?;
        ensure!(
            planned.has_recipe(),
            "`lote make` cannot check this job's results, so it has submitted nothing. It needs \
             cluster version 17 (see `lote upgrade status`), and a job with at most \
             {RECIPE_TASKS_MAX} tasks and {} MiB of commands; split a larger job, or use `lote \
             submit`",
            REQUEST_BYTES_MAX >> 20
        );
        let Some(mut check) = planned.plan.check.take() else {
            bail!(
                "`lote make` needs cluster version 17 (see `lote upgrade status`); until then, use \
                 `lote submit --id NAME --resume --wait`"
            );
        };

        if let Some(claim) = planned.plan.name_claim.take() {
            if self.is_gone(&claim.origin) {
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
        mut job: ResolvedJob<'_>,
        mut stored: StoredSubmission,
        task_set: TasksToSubmit,
        unclaimed_mirror: Option<MirrorContents>,
    ) -> anyhow::Result<ExitCode> {
        let client = self.client;
        loop {
            let mut pending =
                PendingJob::plan_tasks(client, &job, stored, task_set.clone()).await?;
            let check = self.check_plan(&job, &mut pending.planned)?;
            if !check.problems.is_empty() {
                return self.refuse(&job, check).await;
            }

            let mirror = unclaimed_mirror.clone();
            let submitted =
                SubmittedStage::submit(client, &job, self.id.clone(), pending, mirror).await?;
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
        job: &ResolvedJob<'_>,
        stored: StoredSubmission,
        task_set: TasksToSubmit,
        name_conflict: Option<Problem>,
    ) -> anyhow::Result<ExitCode> {
        let destination = SubmitDestination::find(self.client, job, None).await?;
        let (mut planned, _) =
            stored.plan(self.client, job, task_set.clone(), &destination).await?;
        dry_run::print_effects(&planned);
        if let Some(plan) = &planned.plan.moves {
            moves::print(&plan.moves, true);
        }

        if let Some(problem) = name_conflict.or(self.check_plan(job, &mut planned)?.problems.pop())
        {
            note!(
                "warning: the job would be refused now, because {}; {}",
                problem.message,
                problem.remedy
            );
        }
        dry_run::print_planned(job, task_set, planned)
    }

    async fn refuse(&self, job: &ResolvedJob<'_>, check: StageCheck) -> anyhow::Result<ExitCode> {
        let outcome = MakeOutcome::refused(self.job.clone(), self.results(), check);
        outcome.report(self.client, job.common.output).await
    }

    fn results(&self) -> String {
        self.id.folder.as_ref().map(ToString::to_string).unwrap_or_default()
    }
}

/// Returns `None` below cluster version 18.
async fn fetch_setup(
    client: &Client,
    stage: &StageId,
    creates_mirror: bool,
) -> anyhow::Result<Option<StageSetup>> {
    let request = SetupRequest { stage: stage.clone(), creates_mirror };
    let request = routes::SET_UP_STAGE.body(&request)?;
    with_retries(|| client.ask(request.clone())).await
}
