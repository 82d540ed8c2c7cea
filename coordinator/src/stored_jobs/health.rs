//! Gathers all that keeps the results of one stage from being current: the state of its job, and
//! the verdict on its files.

use super::earlier_stages::stores_there_today;
use super::problem::{Cause, SAVED_FILES_MAX, StageProblem, UserFile};
use super::report::StageReport;
use super::stage::{Stage, StageReader};
use super::{collisions, division, recipes, stamp_of};
use lote_api::stored_jobs::problems::{Problem, ProblemKind, SkippedInputs};
use lote_api::stored_jobs::recipe::StageId;
use lote_api::stored_jobs::state::Verdict;
use lote_types::model::JobState;
use std::collections::BTreeSet;

pub(crate) struct StageHealth {
    job: String,
    pub progress: JobProgress,
    /// What is wrong with the stage's files.
    file_problems: Vec<StageProblem>,
    /// Whether the stage lacks current results, or may still replace some.
    pub is_incomplete: bool,
    /// Whether the stage comes from a `lote make` that sets leftovers aside.
    sets_aside: bool,
    pub skipped: Option<SkippedInputs>,
}

/// All members are zero for a job that has been deleted.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct JobProgress {
    /// A job stays open for a moment after its last task has ended.
    pub is_open: bool,
    /// The tasks that run, or will run.
    open_tasks: u64,
    /// The skipped tasks do not count.
    failed_tasks: u64,
}

impl StageHealth {
    pub fn judge(reader: &StageReader<'_>, stage: &Stage, verdict: &Verdict<'_>) -> StageHealth {
        let progress = reader.storage.engine.read(|cluster| {
            let job = recipes::find_job_of(cluster, reader.storage.account, &stage.recipe)?;
            let is_open = cluster.current_run(job).state != JobState::Completed;
            let counts = cluster.latest_counts(job);
            let open_tasks = if is_open { counts.active + counts.running } else { 0 };
            let failed_tasks = counts.failed.saturating_sub(verdict.skipped.len() as u64);
            Some(JobProgress { is_open, open_tasks, failed_tasks })
        });
        let progress = progress.unwrap_or_default();

        let other_division = division::problem(&stage.recipe);
        let is_incomplete = progress.is_open
            || progress.failed_tasks > 0
            || verdict.lacks_results()
            || other_division.is_some();

        let job = &stage.recipe.job;
        let report = StageReport { job, verdict, unfinished: &BTreeSet::new() };
        let mut file_problems = report.problems();
        file_problems.extend(other_division);
        file_problems.extend(report.leftover_problems());
        let sets_aside = stage.recipe.aside.is_some();
        let skipped = report.skipped_inputs();
        let job = job.id.clone();
        StageHealth { job, progress, file_problems, is_incomplete, sets_aside, skipped }
    }

    /// The problems that will remain when the stage's open tasks have succeeded.
    pub fn lasting_problems(&self) -> Vec<Problem> {
        // A running task has files of two runs for a moment.
        let is_lasting = |problem: &&StageProblem| {
            problem.cause.is_leftover() && !matches!(problem.cause, Cause::Outdated(_))
        };
        self.file_problems.iter().filter(is_lasting).map(StageProblem::to_value).collect()
    }

    /// The problem to fix first comes last.
    pub fn problems(&self) -> Vec<Problem> {
        let JobProgress { open_tasks, failed_tasks, .. } = self.progress;
        let about_job = |cause| StageProblem::new(&self.job, cause).to_value();
        if open_tasks > 0 {
            return vec![about_job(Cause::OpenTasks { count: open_tasks })];
        }

        // A failure explains why results are missing.
        let is_explained =
            |problem: &StageProblem| failed_tasks > 0 && matches!(problem.cause, Cause::Due { .. });
        let unexplained = self.file_problems.iter().filter(|problem| !is_explained(problem));
        let to_value =
            if self.sets_aside { StageProblem::to_value_for_make } else { StageProblem::to_value };
        let mut problems: Vec<Problem> = unexplained.map(to_value).collect();
        if failed_tasks > 0 {
            problems.push(about_job(Cause::FailedTasks { count: failed_tasks }));
        }
        problems
    }

    /// What `lote submit` tells a later stage.
    pub fn into_warnings(self) -> Vec<StageProblem> {
        let count = self.progress.failed_tasks;
        if count > 0 && self.file_problems.is_empty() {
            return vec![StageProblem::new(&self.job, Cause::FailedTasks { count })];
        }
        self.file_problems
    }
}

/// The problems that no run of the stage's tasks can fix. Blocks.
pub(crate) fn setup_problems(reader: &StageReader<'_>, stage: &Stage) -> Vec<Problem> {
    let collision = collisions::problem(&reader.storage, &stage.recipe);
    let problems = collision.into_iter().chain(foreign_files(reader, stage));
    problems.map(|problem| problem.to_value()).collect()
}

fn foreign_files(reader: &StageReader<'_>, stage: &Stage) -> Option<StageProblem> {
    let job = &stage.recipe.job;
    let count = stage.results.foreign_files;
    if count == 0 {
        return None;
    }

    let folder = job.results.as_ref()?;
    let mut files = Vec::new();
    let mut is_shared = stage.results.index.iter().next().is_none();
    reader.storage.visit_folder(folder, &mut |name, blob| {
        let owner = stamp_of(blob).map(|stamp| stamp.task.job);
        if files.len() < SAVED_FILES_MAX && owner.as_ref() != Some(&job.id) {
            is_shared |= owner.is_some();
            files.push(UserFile { path: folder.path_of(name), serial: blob.version.etag });
        }
    });

    let path = files.first()?.path.clone();
    let strays = if is_shared { Vec::new() } else { files };
    Some(StageProblem::new(&job.id, Cause::ForeignFiles { count, path, strays }))
}

/// Finds a stage of `lote make` whose folder contains that of a new stage. It would count the new
/// results as foreign files. Blocks.
pub(crate) fn find_outer_stage(reader: &StageReader<'_>, stage: &Stage) -> Option<Problem> {
    let job = &stage.recipe.job;
    let folder =
        job.results.as_ref().filter(|folder| reader.storage.can_read(&folder.container))?;

    let is_around = |other: &StageId| {
        let outer = other.folder.as_ref();
        other.job != job.id
            && outer
                .is_some_and(|outer| outer != folder && folder.prefix.starts_with(&outer.prefix))
    };
    let is_made = |other: &StageId| {
        let saved = recipes::load(&reader.storage, reader.chunks, other);
        saved.is_ok_and(|saved| saved.is_some_and(|saved| saved.recipe.origin.is_some()))
    };

    let mut stages = recipes::list_in_container(&reader.storage, &folder.container).into_iter();
    let outer = stages
        .find(|other| is_around(other) && stores_there_today(reader, other) && is_made(other))?;
    Some(Problem {
        kind: ProblemKind::Foreign,
        job: job.id.clone(),
        count: 1,
        example: None,
        message: format!("{folder} is inside the folder of job `{}`", outer.job),
        remedy: "choose another --store-in".to_owned(),
    })
}
