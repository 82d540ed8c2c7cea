//! The reasons why a stage's results may differ from those of a fresh run, and their wording. Pure.
//!
//! A problem reaches users in two forms, which share its description: as a warning of
//! `lote submit`, whose text scripts may match, and as a typed [`Problem`] with a remedy.

use super::stage::Unchecked;
use lote_api::file_storage::job_files::{
    COMMAND_LINE_START, COMMAND_PATHS_MAX, StoredResults, count_files, removal_command,
    removal_line,
};
use lote_api::stored_jobs::problems::{Problem, ProblemKind};
use lote_api::stored_jobs::resume::RunReason;
use lote_api::stored_jobs::state::{OldStartNode, ResultState};
use lote_types::parse::shell;
use lote_types::spec::stored_job::STORAGE_PREFIX;
use std::fmt;

/// The most files that one remedy downloads.
pub(crate) const SAVED_FILES_MAX: usize = 20;

#[derive(Debug)]
pub(crate) struct StageProblem {
    pub job: String,
    pub cause: Cause,
}

/// A `count` is that of the affected tasks, inputs or files, and the text names the first of them.
#[derive(Debug)]
pub(crate) enum Cause {
    /// Selected tasks lack current results.
    Due {
        count: u64,
        task: String,
        reason: RunReason,
    },
    /// Tasks ran on a node whose start task had other versions of the applications.
    OldStart {
        count: u64,
        node: OldStartNode,
    },
    /// Results are of an old start, although no node is known to have one. Either the nodes have
    /// been rebooted, or their start task got a version that has since been added again.
    ReplacedPackage {
        pool: String,
    },
    /// `--each` selects inputs that have no task.
    NewInputs {
        count: u64,
        input: String,
    },
    /// Tasks are not selected, although their inputs exist. `paths` are their results.
    LeftOut {
        count: u64,
        task: String,
        paths: Vec<String>,
    },
    /// The inputs of results were deleted after the submission.
    InputsGone {
        count: u64,
        path: String,
    },
    /// Results were changed or renamed.
    Edited {
        files: Vec<UserFile>,
    },
    /// Tasks had another share of the work than a fresh run would give them. A variable with the
    /// value `fresh_value` makes all tasks run again.
    OtherDivision {
        count: u64,
        task: String,
        uses_list_numbers: bool,
        fresh_value: String,
    },
    /// See [`StoredResults::orphaned`].
    Orphaned(Box<Leftovers>),
    /// See [`StoredResults::outdated`].
    Outdated(Box<Leftovers>),
    /// A task gets two different files under one path.
    Collision {
        path: String,
        sources: [String; 2],
    },
    /// A later stage reads a file among the results that no job has made.
    ForeignInput {
        path: String,
    },
    /// The folder of the results has other files too.
    ForeignFiles {
        count: u64,
        path: String,
        /// The first of them, unless the folder seems to have another purpose: it has results of
        /// another job, or none of this one.
        strays: Vec<UserFile>,
    },
    FailedTasks {
        count: u64,
    },
    /// Tasks are waiting or running.
    OpenTasks {
        count: u64,
    },
    /// The job's recipe is not that of the command that asks.
    Resubmitted,
    /// A later stage builds on more stages than were checked.
    TooManyStages {
        limit: usize,
    },
    /// The stage cannot be judged.
    Unchecked(Unchecked),
}

/// A stored file that may be the only copy of what a user wrote.
#[derive(Debug)]
pub(crate) struct UserFile {
    pub path: String,
    pub serial: u64,
}

/// Files that a fresh run would not make.
#[derive(Debug)]
pub(crate) struct Leftovers {
    pub results: StoredResults,
    /// Those of the files in `results` that the problem is about.
    pub paths: Vec<String>,
    /// The state of the first of them.
    pub state: ResultState,
}

impl StageProblem {
    pub fn new(job: &str, cause: Cause) -> StageProblem {
        StageProblem { job: job.to_owned(), cause }
    }

    pub fn to_value(&self) -> Problem {
        let (count, example) = self.cause.extent();
        Problem {
            kind: self.cause.kind(),
            job: self.job.clone(),
            count,
            example,
            message: self.describe(),
            remedy: self.remedy(),
        }
    }

    /// Like [`StageProblem::to_value`], for a stage whose command sets its leftovers aside.
    pub fn to_value_for_make(&self) -> Problem {
        let mut problem = self.to_value();
        if self.cause.is_leftover() {
            problem.remedy = format!("repeat the `lote make` of `{}`", self.job);
        }
        problem
    }

    /// Says what is wrong, without advice.
    fn describe(&self) -> String {
        let job = &self.job;
        let (count, example) = self.cause.extent();
        let example = example.unwrap_or_default();
        let files = count_files(count);

        match &self.cause {
            Cause::Due { reason, .. } => format!(
                "job `{job}` lacks current results for {count} of its tasks, such as `{example}` \
                 ({})",
                reason.text()
            ),
            Cause::OldStart { .. } => format!(
                "job `{job}` may have used an old version of an application for {count} of its \
                 tasks"
            ),
            Cause::ReplacedPackage { .. } => {
                format!(
                    "job `{job}` ran on nodes whose start task had other files of an application"
                )
            }
            Cause::NewInputs { .. } => {
                format!(
                    "job `{job}` has no task yet for {count} of its inputs, such as `{example}`"
                )
            }
            Cause::LeftOut { .. } => format!(
                "job `{job}` no longer has {count} of its tasks, such as `{example}`, although \
                 their inputs exist"
            ),
            Cause::InputsGone { .. } => format!(
                "job `{job}` made {files} from inputs that have been deleted since, such as \
                 `{example}`"
            ),
            Cause::Edited { .. } => format!(
                "a user or program has changed or renamed {files} of job `{job}`, such as \
                 `{example}`"
            ),
            Cause::OtherDivision { uses_list_numbers: false, .. } => format!(
                "the script of job `{job}` reads the size or the bounds of its array, which were \
                 different for {count} of its tasks, such as `{example}`"
            ),
            Cause::OtherDivision { uses_list_numbers: true, .. } => format!(
                "the script of job `{job}` reads SLURM_ARRAY_TASK_ID, which differs from the \
                 position in the list for {count} of its tasks, such as `{example}`"
            ),
            Cause::Orphaned(_) => {
                format!("job `{job}` has left {files} of tasks that it no longer has")
            }
            Cause::Outdated(_) => {
                format!(
                    "job `{job}` has left {files} that the latest runs of its tasks did not make"
                )
            }
            Cause::Collision { path, sources: [one, other] } => format!(
                "{one} and {other} differ, but a task gets both as `{path}`, so it sees only one \
                 of them"
            ),
            Cause::ForeignInput { path } => {
                format!(
                    "the input `{path}` is among the results of job `{job}`, but no job made it"
                )
            }
            Cause::ForeignFiles { .. } => {
                format!("the folder of job `{job}` has {files} from elsewhere, such as `{example}`")
            }
            Cause::FailedTasks { .. } => format!("job `{job}` has failed tasks"),
            Cause::OpenTasks { .. } => {
                format!("job `{job}` has not finished {count} of its tasks yet")
            }
            Cause::Resubmitted => format!("another command has submitted job `{job}` again"),
            Cause::TooManyStages { limit } => format!("only {limit} earlier stages were checked"),
            Cause::Unchecked(reason) => format!(
                "Lote cannot tell whether the results of job `{job}` are current, because {reason}"
            ),
        }
    }

    /// The advice of a typed problem, which suits both `lote make` and `lote submit --resume`.
    fn remedy(&self) -> String {
        let job = &self.job;
        let repeat = format!("repeat the command that makes `{job}`");

        match &self.cause {
            Cause::Due { reason: RunReason::MissingInput, .. } => {
                format!("restore the inputs, or {repeat} without them")
            }
            Cause::Due { .. } | Cause::NewInputs { .. } | Cause::Resubmitted => repeat,
            Cause::OldStart { node, .. } => format!("{}, and {repeat}", old_start_advice(node)),
            Cause::ReplacedPackage { pool } => format!(
                "{repeat}; if that does not help, the nodes of pool `{pool}` need `lote node \
                 reimage`"
            ),
            Cause::LeftOut { paths, .. } if paths.is_empty() => format!(
                "select them again. To leave them out for good, run `lote job delete {job}`, and \
                 {repeat}"
            ),
            Cause::LeftOut { paths, .. } => format!(
                "select them again. To leave them out for good, run this, and {repeat}:{} && lote \
                 job delete {job}",
                removal(paths)
            ),
            Cause::InputsGone { .. } => format!("restore the inputs, or {repeat} with --prune"),
            Cause::Edited { files } => format!(
                "run this, which saves your changes in the current folder, and {repeat}:{}",
                download_and_removal(files)
            ),
            Cause::OtherDivision { uses_list_numbers, fresh_value, .. } => {
                let deletion = format!("run `lote job delete {job}`, ");
                let first_step = if *uses_list_numbers { deletion.as_str() } else { "" };
                format!(
                    "{first_step}{repeat} with `--env LOTE_DIVISION={fresh_value}`, and keep that \
                     option"
                )
            }
            Cause::Orphaned(files) | Cause::Outdated(files)
                if files.state == ResultState::Obsolete =>
            {
                format!("{repeat} with --prune, or run:{}", removal(&files.paths))
            }
            Cause::Orphaned(files) => {
                format!("select them again, or run:{}", removal(&files.paths))
            }
            Cause::Outdated(files) => format!("to delete them, run:{}", removal(&files.paths)),
            Cause::Collision { .. } => {
                "to keep both, place an input in a folder, as in --input 'FOLDER=lote:CONTAINER/'"
                    .to_owned()
            }
            Cause::ForeignInput { path } => format!(
                "if you have another copy, or do not need it, run:{}",
                removal(std::slice::from_ref(path))
            ),
            Cause::ForeignFiles { strays, .. } if strays.is_empty() => {
                "choose another name, or another --store-in".to_owned()
            }
            Cause::ForeignFiles { strays, .. } => format!(
                "choose another name. Or run this, which moves such files into the current folder, \
                 and {repeat}:{}",
                download_and_removal(strays)
            ),
            Cause::FailedTasks { .. } => format!(
                "`lote logs {job} --failed` shows their output. Fix the cause, and {repeat}"
            ),
            Cause::OpenTasks { .. } => format!("wait for it with `lote wait {job}`"),
            Cause::TooManyStages { .. } => "name an earlier stage with --as-is".to_owned(),
            Cause::Unchecked(Unchecked::NoRecipe | Unchecked::Unreadable(_)) => repeat,
            Cause::Unchecked(Unchecked::Container(_)) => "restore it".to_owned(),
            Cause::Unchecked(Unchecked::Forbidden) => "ask its owner to add --share".to_owned(),
            Cause::Unchecked(Unchecked::Moved) => {
                "read its new folder, or give each folder a job of its own".to_owned()
            }
        }
    }
}

impl Cause {
    /// Whether it is about results that the stage's last command does not make.
    pub fn is_leftover(&self) -> bool {
        matches!(
            self,
            Cause::LeftOut { .. }
                | Cause::InputsGone { .. }
                | Cause::Orphaned(_)
                | Cause::Outdated(_)
        )
    }

    fn kind(&self) -> ProblemKind {
        match self {
            Cause::Due { .. }
            | Cause::OldStart { .. }
            | Cause::ReplacedPackage { .. }
            | Cause::NewInputs { .. }
            | Cause::OtherDivision { .. } => ProblemKind::Outdated,
            Cause::LeftOut { .. } => ProblemKind::Unselected,
            Cause::InputsGone { .. } => ProblemKind::Obsolete,
            Cause::Edited { .. } => ProblemKind::Edited,
            Cause::Orphaned(files) | Cause::Outdated(files) => {
                ProblemKind::of_leftover(files.state)
            }
            Cause::Collision { .. } => ProblemKind::Collision,
            Cause::ForeignInput { .. } | Cause::ForeignFiles { .. } => ProblemKind::Foreign,
            Cause::FailedTasks { .. } => ProblemKind::Failed,
            Cause::OpenTasks { .. } => ProblemKind::Running,
            Cause::Resubmitted => ProblemKind::Resubmitted,
            Cause::TooManyStages { .. } | Cause::Unchecked(_) => ProblemKind::Unknown,
        }
    }

    /// The number of affected tasks, inputs or files, and the first of them.
    fn extent(&self) -> (u64, Option<String>) {
        match self {
            Cause::Due { count, task, .. }
            | Cause::LeftOut { count, task, .. }
            | Cause::OtherDivision { count, task, .. } => (*count, Some(task.clone())),
            Cause::NewInputs { count, input } => (*count, Some(format!("{STORAGE_PREFIX}{input}"))),
            Cause::InputsGone { count, path } | Cause::ForeignFiles { count, path, .. } => {
                (*count, Some(path.clone()))
            }
            Cause::Edited { files } => {
                (files.len() as u64, files.first().map(|file| file.path.clone()))
            }
            Cause::Orphaned(files) | Cause::Outdated(files) => {
                (files.paths.len() as u64, files.paths.first().cloned())
            }
            Cause::Collision { path, .. } | Cause::ForeignInput { path } => (1, Some(path.clone())),
            Cause::OldStart { count, .. }
            | Cause::FailedTasks { count }
            | Cause::OpenTasks { count } => (*count, None),
            Cause::ReplacedPackage { .. }
            | Cause::Resubmitted
            | Cause::TooManyStages { .. }
            | Cause::Unchecked(_) => (1, None),
        }
    }
}

/// A line with the command that deletes these files, or as many as fit into one.
fn removal(paths: &[String]) -> String {
    removal_line(&paths[..paths.len().min(COMMAND_PATHS_MAX)])
}

/// A line with the commands that move these files to the user's machine. Each gets a folder of its
/// own, so that it replaces no file that was saved before.
fn download_and_removal(files: &[UserFile]) -> String {
    let files = &files[..files.len().min(SAVED_FILES_MAX)];
    let paths: Vec<String> = files.iter().map(|file| file.path.clone()).collect();

    let mut line = COMMAND_LINE_START.to_owned();
    for UserFile { path, serial } in files {
        let path = shell::quote_on_one_line(std::slice::from_ref(path));
        line += &format!("lote storage cp {path} ./saved-{serial}/ && ");
    }
    line + &removal_command(&paths)
}

impl From<StageProblem> for String {
    fn from(problem: StageProblem) -> String {
        problem.to_string()
    }
}

/// Writes the problem as a warning of `lote submit`.
impl fmt::Display for StageProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let job = &self.job;
        let problem = self.describe();
        match &self.cause {
            Cause::Due { .. }
            | Cause::NewInputs { .. }
            | Cause::Unchecked(Unchecked::NoRecipe | Unchecked::Unreadable(_)) => {
                write!(f, "{problem}; submit it again with --resume")
            }
            Cause::OldStart { node, .. } => {
                write!(f, "{problem}: {}, and then resume the job", old_start_advice(node))
            }
            Cause::ReplacedPackage { pool } => write!(
                f,
                "{problem}. If this warning stays after a resume, a version was added again, and \
                 the nodes of pool `{pool}` need `lote node reimage`"
            ),
            Cause::LeftOut { .. } => write!(
                f,
                "{problem}; select them again. To leave them out for good, delete their results \
                 with `lote storage rm`, run `lote job delete {job}`, and resume the job"
            ),
            Cause::InputsGone { .. } => write!(
                f,
                "{problem}; to delete such results, submit the job with --resume --wait --prune"
            ),
            Cause::Edited { .. } => write!(
                f,
                "{problem}. Lote never replaces or deletes such a file; to make it again, save \
                 your changes, delete it with `lote storage rm`, and resume the job"
            ),
            Cause::OtherDivision { uses_list_numbers: false, fresh_value, .. } => write!(
                f,
                "{problem}; to run all tasks again, resume the job with `--env \
                 LOTE_DIVISION={fresh_value}`, and keep that option"
            ),
            Cause::OtherDivision { uses_list_numbers: true, fresh_value, .. } => write!(
                f,
                "{problem}; to number and run all tasks again, run `lote job delete {job}`, resume \
                 the job with `--env LOTE_DIVISION={fresh_value}`, and keep that option"
            ),
            Cause::Orphaned(files) => {
                f.write_str(&files.results.orphaned_message(job).unwrap_or_default())
            }
            Cause::Outdated(files) => {
                f.write_str(&files.results.outdated_message(job).unwrap_or_default())
            }
            Cause::ForeignInput { .. } => write!(
                f,
                "{problem}; if it does not belong there, delete it with `lote storage rm`"
            ),
            Cause::FailedTasks { .. } => write!(f, "{problem}; see `lote show {job}`"),
            Cause::TooManyStages { .. }
            | Cause::Unchecked(Unchecked::Forbidden | Unchecked::Container(_)) => {
                f.write_str(&problem)
            }
            Cause::Collision { .. }
            | Cause::ForeignFiles { .. }
            | Cause::OpenTasks { .. }
            | Cause::Resubmitted
            | Cause::Unchecked(Unchecked::Moved) => write!(f, "{problem}; {}", self.remedy()),
        }
    }
}

pub(crate) fn old_start_advice(OldStartNode { pool, node }: &OldStartNode) -> String {
    format!(
        "nodes of pool `{pool}` ran their start task before its applications changed. Reboot them, \
         as in `lote node reboot {pool} {node}`"
    )
}
