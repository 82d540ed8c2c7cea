//! The reasons why a stage's results may differ from those of a fresh run, and their wording. Pure.

use super::stage::Unchecked;
use lote_api::job_files::{StoredResults, count_files};
use lote_api::stored_jobs::resume::RunReason;
use lote_api::stored_jobs::state::OldStartNode;
use lote_types::spec::stored_job::STORAGE_PREFIX;
use std::fmt;

#[derive(Debug)]
pub(crate) struct StageProblem {
    pub job: String,
    pub cause: Cause,
}

/// A `count` is that of the affected tasks, inputs or files, and the text names the first of them.
#[derive(Debug)]
pub(crate) enum Cause {
    /// Selected tasks lack current results.
    Due { count: u64, task: String, reason: RunReason },
    /// Tasks ran on a node whose start task had other versions of the applications.
    OldStart { count: u64, node: OldStartNode },
    /// Results are of an old start, although no node is known to have one. Either the nodes have
    /// been rebooted, or their start task got a version that has since been added again.
    ReplacedPackage { pool: String },
    /// `--each` selects inputs that have no task.
    NewInputs { count: u64, input: String },
    /// Tasks are not selected, although their inputs exist.
    LeftOut { count: u64, task: String },
    /// The inputs of results were deleted after the submission.
    InputsGone { count: u64, path: String },
    /// Results were changed or renamed.
    Edited { count: u64, path: String },
    /// Tasks had another share of the work than a fresh run would give them. A variable with the
    /// value `fresh_value` makes all tasks run again.
    OtherDivision { count: u64, task: String, uses_list_numbers: bool, fresh_value: String },
    /// See [`StoredResults::orphaned`].
    Orphaned(Box<StoredResults>),
    /// See [`StoredResults::outdated`].
    Outdated(Box<StoredResults>),
    /// A task gets two different files under one path.
    Collision { path: String, sources: [String; 2] },
    /// A later stage reads a file among the results that no job has made.
    ForeignInput { path: String },
    /// Tasks have failed, although no result is missing.
    FailedTasks,
    /// The stage cannot be judged.
    Unchecked(Unchecked),
}

impl StageProblem {
    pub fn new(job: &str, cause: Cause) -> StageProblem {
        StageProblem { job: job.to_owned(), cause }
    }
}

impl From<StageProblem> for String {
    fn from(problem: StageProblem) -> String {
        problem.to_string()
    }
}

impl fmt::Display for StageProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let job = &self.job;
        match &self.cause {
            Cause::Due { count, task, reason } => write!(
                f,
                "job `{job}` lacks current results for {count} of its tasks, such as `{task}` \
                 ({}); submit it again with --resume",
                reason.text()
            ),
            Cause::OldStart { count, node } => write!(
                f,
                "job `{job}` may have used an old version of an application for {count} of its \
                 tasks: {}, and then resume the job",
                old_start_advice(node)
            ),
            Cause::ReplacedPackage { pool } => write!(
                f,
                "job `{job}` ran on nodes whose start task had other files of an application. If \
                 this warning stays after a resume, a version was added again, and the nodes of \
                 pool `{pool}` need `lote node reimage`"
            ),
            Cause::NewInputs { count, input } => write!(
                f,
                "job `{job}` has no task yet for {count} of its inputs, such as \
                 `{STORAGE_PREFIX}{input}`; submit it again with --resume"
            ),
            Cause::LeftOut { count, task } => write!(
                f,
                "job `{job}` no longer has {count} of its tasks, such as `{task}`, although their \
                 inputs exist; select them again. To leave them out for good, delete their results \
                 with `lote storage rm`, run `lote job delete {job}`, and resume the job"
            ),
            Cause::InputsGone { count, path } => write!(
                f,
                "job `{job}` made {} from inputs that have been deleted since, such as `{path}`; \
                 to delete such results, submit the job with --resume --wait --prune",
                count_files(*count)
            ),
            Cause::Edited { count, path } => write!(
                f,
                "a user or program has changed or renamed {} of job `{job}`, such as `{path}`. \
                 Lote never replaces or deletes such a file; to make it again, save your changes, \
                 delete it with `lote storage rm`, and resume the job",
                count_files(*count)
            ),
            Cause::OtherDivision { count, task, uses_list_numbers: false, fresh_value } => write!(
                f,
                "the script of job `{job}` reads the size or the bounds of its array, which were \
                 different for {count} of its tasks, such as `{task}`; to run all tasks again, \
                 resume the job with `--env LOTE_DIVISION={fresh_value}`, and keep that option"
            ),
            Cause::OtherDivision { count, task, uses_list_numbers: true, fresh_value } => write!(
                f,
                "the script of job `{job}` reads SLURM_ARRAY_TASK_ID, which differs from the \
                 position in the list for {count} of its tasks, such as `{task}`; to number and \
                 run all tasks again, run `lote job delete {job}`, resume the job with `--env \
                 LOTE_DIVISION={fresh_value}`, and keep that option"
            ),
            Cause::Orphaned(files) => f.write_str(&files.orphaned_message(job).unwrap_or_default()),
            Cause::Outdated(files) => f.write_str(&files.outdated_message(job).unwrap_or_default()),
            Cause::Collision { path, sources: [one, other] } => write!(
                f,
                "{one} and {other} differ, but a task gets both as `{path}`, so it sees only one \
                 of them; to keep both, place an input in a folder, as in --input \
                 'FOLDER=lote:CONTAINER/'"
            ),
            Cause::ForeignInput { path } => write!(
                f,
                "the input `{path}` is among the results of job `{job}`, but no job made it; if it \
                 does not belong there, delete it with `lote storage rm`"
            ),
            Cause::FailedTasks => write!(f, "job `{job}` has failed tasks; see `lote show {job}`"),
            Cause::Unchecked(reason) => write!(
                f,
                "Lote cannot tell whether the results of job `{job}` are current, because {reason}"
            ),
        }
    }
}

pub(crate) fn old_start_advice(OldStartNode { pool, node }: &OldStartNode) -> String {
    format!(
        "nodes of pool `{pool}` ran their start task before its applications changed. Reboot them, \
         as in `lote node reboot {pool} {node}`"
    )
}
