//! A schedule as a user submits it: a job, and the times at which it is created.

use crate::job_control::submission::{Submission, SubmissionTasks};
use crate::routes;
use lote_types::model::Timestamp;
use serde::{Deserialize, Serialize};

pub const PATH: &str = routes::SUBMIT_SCHEDULE.declaration.path;

/// A request to create a schedule. Azure's routes show, disable and delete it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct ScheduleSubmission {
    pub id: String,
    pub times: ScheduleTimes,
    /// Whether to replace the times and the job of an existing schedule with this id.
    pub replaces: bool,
    /// What each job runs. Its key is the idempotency key of this request, and its id is not used.
    pub job: Submission,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct ScheduleTimes {
    /// The interval between jobs; `None` creates one job.
    pub every_s: Option<u64>,
    /// How late a job may be created; `None` is until the next job is due.
    pub window_s: Option<u64>,
    pub start_after: Option<Timestamp>,
    pub end: Option<Timestamp>,
}

/// An option of a job that a schedule cannot take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnschedulableOption {
    Id,
    SeveralTasks,
    MaxParallel,
    StartConditions,
    Preemptible,
    Store,
    Snapshot,
    Wait,
    OfOtherCommands,
    MaxFailures,
    Remote,
    StoredJob,
}

impl UnschedulableOption {
    /// Finds an option of `job` that a schedule cannot take.
    pub fn find_in(job: &Submission) -> Option<UnschedulableOption> {
        let Submission {
            dry_run,
            tasks,
            continues,
            has_more,
            resumes,
            process,
            snapshot,
            store,
            stored,
            terminal,
            request,
            remotes,
            max_parallel,
            start,
            max_failures,
            // These describe the request or a list of tasks.
            key: _,
            id: _,
            has_output_per_entry: _,
            has_files_per_entry: _,
            dependent_files: _,
            // Each job of the schedule gets these.
            name: _,
            pool: _,
            command: _,
            image: _,
            packages: _,
            environment: _,
            sent: _,
            inputs: _,
            slots: _,
            hosts: _,
            priority: _,
            time_limit_s: _,
            deadline_s: _,
            warning: _,
            retries: _,
            if_cut_off: _,
            no_requeue: _,
            is_person_optional: _,
            notification: _,
            keep: _,
            output_time_s: _,
            share: _,
        } = job;

        let is_slurm_job = process.slurm.is_some() || process.mails_about.is_some();
        let options = [
            (resumes.is_some(), UnschedulableOption::Id),
            (
                *tasks != SubmissionTasks::One || *continues || *has_more,
                UnschedulableOption::SeveralTasks,
            ),
            (max_parallel.is_some(), UnschedulableOption::MaxParallel),
            (max_failures.is_some(), UnschedulableOption::MaxFailures),
            (!start.is_empty(), UnschedulableOption::StartConditions),
            (
                request.as_ref().is_some_and(|demand| demand.is_preemptible),
                UnschedulableOption::Preemptible,
            ),
            (stored.is_some(), UnschedulableOption::StoredJob),
            (store.is_some(), UnschedulableOption::Store),
            (remotes.is_some(), UnschedulableOption::Remote),
            (snapshot.is_some(), UnschedulableOption::Snapshot),
            (is_slurm_job || terminal.is_some() || *dry_run, UnschedulableOption::OfOtherCommands),
        ];
        options.into_iter().find_map(|(is_given, option)| is_given.then_some(option))
    }
}

impl std::fmt::Display for UnschedulableOption {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        const ONE_COMMAND: &str =
            "each job of a schedule runs one command, so put the work in a script";

        let (option, reason) = match self {
            UnschedulableOption::Id => {
                ("--id and --resume", "jobs get their ids from the schedule")
            }
            UnschedulableOption::SeveralTasks => ("several tasks", ONE_COMMAND),
            UnschedulableOption::MaxParallel => ("--max-parallel", ONE_COMMAND),
            UnschedulableOption::MaxFailures => ("--max-failures", ONE_COMMAND),
            UnschedulableOption::StartConditions => (
                "--after, --begin and --hold",
                "the schedule's own times determine when its jobs start",
            ),
            UnschedulableOption::Preemptible => (
                "--preemptible",
                "scheduled jobs are never preempted; use a lower --priority to let other jobs \
                 start first",
            ),
            UnschedulableOption::Store => (
                "--store",
                "each job would replace the files of the previous one; download them with `lote \
                 job collect` instead",
            ),
            UnschedulableOption::StoredJob => (
                "`lote:` paths",
                "they make a stored job, which is resumed and not repeated; schedule a script \
                 that runs `lote submit --id NAME --resume …`, as `lote docs stored-jobs` shows",
            ),
            UnschedulableOption::Snapshot => (
                "--bring, --with and --sync",
                "scheduled jobs do not run in a snapshot of your folder; use --folder to send \
                 files",
            ),
            UnschedulableOption::Remote => (
                "--remote",
                "scheduled jobs do not run in a snapshot of your folder; instead, schedule the \
                 command `lote run --remote …`, which takes a new snapshot each time",
            ),
            UnschedulableOption::Wait => (
                "--wait and --collect",
                "use `lote logs` to see the jobs' output, and `lote job collect` to download their \
                 files",
            ),
            UnschedulableOption::OfOtherCommands => (
                "a terminal, a dry run and Slurm's options",
                "a schedule only accepts the options of `lote submit`",
            ),
        };

        write!(f, "{option} cannot be used with a schedule: {reason}")
    }
}

/// The answer to a [`ScheduleSubmission`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ScheduleReceipt {
    /// Why the schedule's first job cannot run, if that job exists already.
    pub warnings: Vec<String>,
}
