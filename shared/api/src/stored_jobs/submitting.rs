//! The steps that submit a stored job, for both the command and the console.
//!
//! ```text
//!   PlannedJob::new ─► the front end shows the plan ─► PlannedJob::submit
//!   plan                                               check, delete, submit, save the recipe
//! ```
//!
//! Planning changes nothing, so a dry run ends after it. Nothing is deleted for a submission that
//! the cluster would refuse.

use super::plan::{PlanRequest, RECIPE_TASKS_MAX, REQUEST_BYTES_MAX, SubmissionPlan};
use super::pruning::ObsoleteFile;
use super::selection::{self, StoredJobCluster};
use crate::file_storage::job_files::count_files;
use crate::job_control::submission::{Submission, SubmissionReceipt};
use lote_types::spec::stored_job::{StoredFolder, StoredJob};

const OPTIONS_THAT_NEED_A_RECIPE: &str =
    "--with, --prune, --each-folder, `--each lote:…` with `:::`, and `--input FOLDER=lote:…`";

/// How a front end reaches the cluster.
#[allow(async_fn_in_trait, reason = "no caller moves these futures to another thread")]
pub trait SubmissionTarget: StoredJobCluster<Error: From<PlanRefusal>> {
    /// Returns `None` if the job gets no recipe.
    async fn plan(&self, request: &PlanRequest) -> Result<Option<SubmissionPlan>, Self::Error>;

    /// Sends a dry run that fits into one request.
    async fn check(&self, trial: &Submission) -> Result<SubmissionReceipt, Self::Error>;

    /// Deletes those of the files that are unchanged. `files` is not empty.
    async fn delete_results(
        &self,
        folder: &StoredFolder,
        files: &[ObsoleteFile],
    ) -> Result<(), Self::Error>;

    /// Creates the job or its next run, in as many requests as it takes.
    async fn submit(&self, submission: Submission) -> Result<SubmissionReceipt, Self::Error>;

    /// Returns the recipe's serial, or `None` if the job has been submitted again.
    async fn save_recipe(&self, request: &PlanRequest) -> Result<Option<u64>, Self::Error>;
}

/// Why a job that needs a recipe cannot get one, or why its plan forbids the submission.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PlanRefusal {
    #[error(
        "the job has {0} tasks, but {OPTIONS_THAT_NEED_A_RECIPE} work with at most \
         {RECIPE_TASKS_MAX}; split it into several jobs"
    )]
    TooManyTasks(u64),
    #[error(
        "the job's tasks take at least {mib} MiB, but {OPTIONS_THAT_NEED_A_RECIPE} work with at \
         most {mib_max} MiB; move a long command into a script, or split the job"
    )]
    TooLarge { mib: u64, mib_max: u64 },
    #[error("the job is too large for {OPTIONS_THAT_NEED_A_RECIPE}; split it into several jobs")]
    NoRecipe,
    #[error("nothing was submitted, because {0}")]
    Problem(String),
}

fn needs_recipe(job: &StoredJob, prunes: bool) -> bool {
    prunes || job.needs_recipe()
}

/// Refuses a job that needs a recipe, but is too large for one. `bytes` is the size of its
/// [`PlanRequest`], or a lower bound if the tasks have not been built yet.
pub fn check_size(
    job: &StoredJob,
    prunes: bool,
    tasks: u64,
    bytes: u64,
) -> Result<(), PlanRefusal> {
    let bytes_max = REQUEST_BYTES_MAX as u64;
    if !needs_recipe(job, prunes) {
        Ok(())
    } else if tasks > RECIPE_TASKS_MAX {
        Err(PlanRefusal::TooManyTasks(tasks))
    } else if bytes > bytes_max {
        Err(PlanRefusal::TooLarge { mib: bytes.div_ceil(1 << 20), mib_max: bytes_max >> 20 })
    } else {
        Ok(())
    }
}

/// A stored job whose tasks have been selected.
pub struct PlannedJob {
    pub plan: SubmissionPlan,
    /// The submission with only the tasks that have to run.
    pub selected: Submission,
    request: PlanRequest,
    has_recipe: bool,
}

/// A stored job that the cluster has accepted.
#[non_exhaustive]
pub struct SubmittedJob<E> {
    pub receipt: SubmissionReceipt,
    /// The serial of the job's recipe, if it has one. The job runs even if this is an error.
    pub recipe_serial: Result<Option<u64>, E>,
}

impl PlannedJob {
    /// Finds out which tasks have to run, and changes nothing.
    pub async fn new<T: SubmissionTarget>(
        target: &T,
        mut request: PlanRequest,
    ) -> Result<PlannedJob, T::Error> {
        let may_get_recipe = request.submission.tasks.count() <= RECIPE_TASKS_MAX;
        let plan = if may_get_recipe { target.plan(&request).await? } else { None };
        let Some(plan) = plan else { return PlannedJob::without_recipe(target, request).await };

        let mut identified = request.clone();
        plan.identify_rows(&mut identified.submission);
        let selected = plan.apply(identified);
        request.local.task_divisions.clone_from(&plan.task_divisions);
        request.local.aside_cutoff = plan.moves.as_ref().map_or(0, |moves| moves.cutoff);
        Ok(PlannedJob { plan, selected, request, has_recipe: true })
    }

    async fn without_recipe<T: SubmissionTarget>(
        target: &T,
        request: PlanRequest,
    ) -> Result<PlannedJob, T::Error> {
        let whole = &request.submission;
        if let Some(job) = whole.stored.as_ref().filter(|job| needs_recipe(job, request.prunes)) {
            let bytes = serde_json::to_vec(&request).map_or(0, |body| body.len() as u64);
            check_size(job, request.prunes, whole.tasks.count(), bytes)?;
            return Err(PlanRefusal::NoRecipe.into());
        }

        // As a dry run, the selection deletes nothing.
        let mut selected = Submission { dry_run: true, ..whole.clone() };
        let (mut results, foreign_files) = selection::read_results(target, &mut selected).await?;
        if let Some(outdated) = &request.local.outdated_lists {
            results.mark_changed_reads(outdated);
        }
        let mut plan = SubmissionPlan { foreign_files, ..SubmissionPlan::default() };
        if request.resumes {
            let next_run = request.next_run.clone();
            plan.resume = Some(selection::resume(target, &mut selected, &results, next_run).await?);
        }

        selected.dry_run = whole.dry_run;
        Ok(PlannedJob { plan, selected, request, has_recipe: false })
    }

    /// Whether the job exists already.
    pub fn is_resumed(&self) -> bool {
        self.request.next_run.is_some()
    }

    /// The id of the run that resumes the job; `None` if the job is new.
    pub fn next_run(&self) -> Option<&str> {
        self.request.next_run.as_deref()
    }

    pub fn has_recipe(&self) -> bool {
        self.has_recipe
    }

    /// The request that saves the job's recipe.
    pub fn request(&self) -> &PlanRequest {
        &self.request
    }

    /// Why the job may not be submitted, and what to do about it.
    pub fn refusal(&self) -> Option<String> {
        Some(self.plan.check.problems.last()?.explain_refusal(&self.request.submission.id))
    }

    fn ensure_allowed(&self) -> Result<(), PlanRefusal> {
        self.refusal().map_or(Ok(()), |reason| Err(PlanRefusal::Problem(reason)))
    }

    /// Lets the job's name belong to the place from which it is submitted now.
    pub fn adopt_name(&mut self) {
        self.request.local.adopts_name = true;
        self.plan.recipe_serial = None;
    }

    /// The folder of the job's results; `None` if it stores none.
    pub fn results(&self) -> Option<&StoredFolder> {
        self.selected.stored.as_ref()?.results.as_ref()
    }

    /// The warning for a new job whose folder is in use.
    pub fn foreign_files_warning(&self) -> Option<String> {
        let folder = self.results()?;
        (!self.is_resumed() && self.plan.foreign_files > 0).then(|| {
            let files = count_files(self.plan.foreign_files);
            format!("{folder} already has {files} from elsewhere, which this job will not replace")
        })
    }

    /// Has the cluster check the first request of the submission, and changes nothing.
    pub async fn check<T: SubmissionTarget>(
        &self,
        target: &T,
    ) -> Result<SubmissionReceipt, T::Error> {
        self.ensure_allowed()?;
        let trial = Submission { dry_run: true, ..self.selected.clone() };
        match trial.into_requests().next() {
            Some(first) => target.check(&first).await,
            None => Ok(SubmissionReceipt::default()),
        }
    }

    /// Deletes what is in the way, submits the selected tasks, and saves the recipe. The submission
    /// must not be a dry run.
    pub async fn submit<T: SubmissionTarget>(
        self,
        target: &T,
    ) -> Result<SubmittedJob<T::Error>, T::Error> {
        self.ensure_allowed()?;

        // The coordinator has checked every plan that deletes something. Without a plan, it is
        // unknown whether the job has abandoned tasks.
        let may_abandon_tasks = !self.has_recipe && self.is_resumed();
        if may_abandon_tasks {
            self.check(target).await?;
        }

        if let Some(folder) = self.results()
            && !self.plan.in_the_way.is_empty()
        {
            target.delete_results(folder, &self.plan.in_the_way).await?;
        }
        if may_abandon_tasks || self.plan.abandoned_tasks > 0 {
            let mut whole = self.request.submission.clone();
            self.plan.identify_rows(&mut whole);
            selection::delete_abandoned_tasks(target, &whole).await?;
        }

        let receipt = target.submit(self.selected).await?;
        let recipe_serial = match self.plan.recipe_serial {
            None if self.has_recipe => target.save_recipe(&self.request).await,
            unchanged => Ok(unchanged),
        };
        Ok(SubmittedJob { receipt, recipe_serial })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_job_that_needs_a_recipe_has_its_limits() {
        let ordinary = StoredJob::default();
        let with_parameters = StoredJob { has_parameters: true, ..StoredJob::default() };
        let bytes_max = REQUEST_BYTES_MAX as u64;
        let too_large = PlanRefusal::TooLarge { mib: 129, mib_max: 128 };

        for (job, prunes, tasks, bytes, expected) in [
            (&ordinary, false, 1_000_000, 2 * bytes_max, None),
            (&with_parameters, false, RECIPE_TASKS_MAX, bytes_max, None),
            (&with_parameters, false, 250_001, 0, Some(PlanRefusal::TooManyTasks(250_001))),
            (&ordinary, true, 1, bytes_max + 1, Some(too_large)),
        ] {
            assert_eq!(check_size(job, prunes, tasks, bytes).err(), expected);
        }
    }
}
