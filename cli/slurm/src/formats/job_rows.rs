//! Converts the cluster's job records into the rows that Slurm's commands print. Pure.

use crate::formats::job_states::{SlurmState, StateReason};
use crate::hostlist;
use lote_api::job_status::job_views::{JobList, JobView, WaitingTasks};
use lote_types::model::Resources;
use lote_types::spec::slurm::SlurmJobOptions;
use lote_types::spec::slurm::steps::StepExit;
use std::ops::Deref;
use std::rc::Rc;

pub use lote_api::task_details::task_views::TaskView as Task;

/// The jobs that a query has found, in the order of their numbers.
#[derive(Debug)]
pub struct FetchedJobs {
    /// The cluster's current time. All times in this module are in milliseconds since 1970.
    pub now: u64,
    pub jobs: Vec<JobView>,
}

impl From<JobList> for FetchedJobs {
    fn from(list: JobList) -> FetchedJobs {
        FetchedJobs { now: list.now, jobs: list.into_jobs().collect() }
    }
}

#[derive(Debug)]
pub struct SlurmJob {
    view: JobView,
    /// The options that `sbatch` got; for other jobs they are derived from the job.
    pub slurm_options: SlurmJobOptions,
}

impl Deref for SlurmJob {
    type Target = JobView;

    fn deref(&self) -> &JobView {
        &self.view
    }
}

/// Which part of a job a row is about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RowScope {
    WholeJob,
    /// A task of an array.
    ArrayTask(u64),
    /// Waiting tasks of an array: `4-99%8`.
    WaitingTasks(String),
}

/// A row of `squeue`.
#[derive(Debug, Clone)]
pub struct JobRow {
    pub job: Rc<SlurmJob>,
    pub part: RowScope,
    pub state: SlurmState,
    pub reason: StateReason,
    pub task: Task,
    /// The cluster's time when it answered.
    pub now: u64,
}

impl FetchedJobs {
    /// Rows in the order of job numbers. With `expand_arrays`, waiting tasks also get a row each.
    pub fn into_rows(self, expand_arrays: bool) -> Vec<JobRow> {
        self.into_rows_with(|_| expand_arrays)
    }

    /// Like `into_rows`, but `should_expand` decides per job number.
    pub fn into_rows_with(self, should_expand: impl Fn(u64) -> bool) -> Vec<JobRow> {
        let now = self.now;
        let jobs = self.jobs.into_iter().map(SlurmJob::new).map(Rc::new);
        jobs.flat_map(|job| build_rows(&job, now, should_expand(job.number))).collect()
    }
}

impl SlurmJob {
    fn new(mut view: JobView) -> SlurmJob {
        let resources =
            Resources { cores: view.cores, memory_mib: view.memory_mib, gpus: view.gpus };
        let slurm_options = view.slurm.take().unwrap_or_else(|| SlurmJobOptions {
            array: view.array.take().map(Box::new),
            gid: view
                .owner
                .as_deref()
                .and_then(crate::formats::user_names::find_gid)
                .unwrap_or_default(),
            ..SlurmJobOptions::of_other_job(resources)
        });
        SlurmJob { view, slurm_options }
    }

    pub fn user(&self) -> &str {
        match &self.owner {
            Some(owner) => owner,
            None => &self.slurm_options.user,
        }
    }

    /// Whether the job's tasks are numbered. Tasks from other interfaces may have arbitrary names.
    fn is_array(&self) -> bool {
        let is_number = |task: &Task| task.id.parse::<u64>().is_ok();
        let waiting: u64 =
            self.waiting.iter().map(|waiting| waiting.last - waiting.first + 1).sum();
        self.slurm_options.array.is_some()
            || (self.tasks.len() as u64 + waiting + self.omitted > 1
                && self.tasks.iter().all(is_number))
    }
}

fn build_rows(job: &Rc<SlurmJob>, now: u64, expand_array: bool) -> Vec<JobRow> {
    let row = |scope, task: Task, state, reason| JobRow {
        job: job.clone(),
        part: scope,
        state,
        reason,
        task,
        now,
    };
    let waiting_state = |waiting: &WaitingTasks| {
        if job.is_over() {
            SlurmState::for_unstarted(job.status())
        } else {
            SlurmState::from_wait_cause(waiting.why, job)
        }
    };

    if !job.is_array() {
        let (state, reason) = match (job.tasks.as_slice(), job.waiting.as_slice()) {
            ([task], _) if job.omitted == 0 => SlurmState::from_task(task),
            ([], [waiting, ..]) => waiting_state(waiting),
            _ => SlurmState::from_job(job),
        };

        let mut task = job.tasks.first().cloned().unwrap_or_default();
        if job.tasks.len() > 1 {
            task.started = job.tasks.iter().filter_map(|task| task.started).min();
        }
        if job.is_over() && !state.is_open() {
            task.ended = task.ended.or(job.ended);
        }
        return vec![row(RowScope::WholeJob, task, state, reason)];
    }

    let mut rows = Vec::new();
    let mut ranges: Vec<(String, (SlurmState, StateReason))> = Vec::new();
    for waiting in &job.waiting {
        let status = waiting_state(waiting);
        let ended = job.ended.filter(|_| !status.0.is_open());
        let task = || Task { ended, ..Task::default() };

        if expand_array {
            let numbers = waiting.first..=waiting.last;
            rows.extend(
                numbers.map(|number| row(RowScope::ArrayTask(number), task(), status.0, status.1)),
            );
            continue;
        }

        let text = match waiting.last {
            last if last == waiting.first => last.to_string(),
            last => format!("{}-{last}", waiting.first),
        };
        match ranges.iter_mut().find(|(_, other)| *other == status) {
            Some((list, _)) => *list = format!("{list},{text}"),
            None => ranges.push((text, status)),
        }
    }

    let throttle = Some(job.max_parallel_tasks).filter(|throttle| *throttle > 0);
    for (text, (state, reason)) in ranges {
        let throttle = throttle.map_or_else(String::new, |throttle| format!("%{throttle}"));
        let ended = job.ended.filter(|_| !state.is_open());
        rows.push(row(
            RowScope::WaitingTasks(format!("{text}{throttle}")),
            Task { ended, ..Task::default() },
            state,
            reason,
        ));
    }

    let mut started_tasks: Vec<(u64, &Task)> =
        job.tasks.iter().filter_map(|task| Some((task.id.parse().ok()?, task))).collect();
    started_tasks.sort_by_key(|(number, _)| *number);
    for (number, task) in started_tasks {
        let (state, reason) = SlurmState::from_task(task);
        rows.push(row(RowScope::ArrayTask(number), task.clone(), state, reason));
    }
    rows
}

impl JobRow {
    /// The row's job id in Slurm's format: `12`, `12_3` or `12_[4-99%8]`.
    pub fn id(&self) -> String {
        let number = self.job.number;
        match &self.part {
            RowScope::WholeJob => number.to_string(),
            RowScope::ArrayTask(index) => format!("{number}_{index}"),
            RowScope::WaitingTasks(text) => format!("{number}_[{text}]"),
        }
    }

    pub fn own_number(&self) -> u64 {
        match self.part {
            RowScope::ArrayTask(index) => {
                self.job.slurm_options.element_number(self.job.number, index)
            }
            _ => self.job.number,
        }
    }

    pub fn index(&self) -> Option<String> {
        match &self.part {
            RowScope::WholeJob => None,
            RowScope::ArrayTask(index) => Some(index.to_string()),
            RowScope::WaitingTasks(text) => Some(text.clone()),
        }
    }

    /// The run time in seconds, up to now for a running task.
    pub fn elapsed(&self) -> u64 {
        let until = self.task.ended.unwrap_or(self.now);
        self.task.started.map_or(0, |started| until.saturating_sub(started) / 1_000)
    }

    /// From when the job waited only for machines or limits; `None` while that is not known.
    pub fn eligible(&self) -> Option<u64> {
        match self.reason {
            StateReason::Dependency
            | StateReason::DependencyNever
            | StateReason::Held
            | StateReason::HeldByCluster => None,
            StateReason::Begin => self.job.starts_at,
            _ => Some(self.job.eligible.unwrap_or(self.job.created)),
        }
    }

    pub fn is_held(&self) -> bool {
        matches!(self.reason, StateReason::Held | StateReason::HeldByCluster)
    }

    /// The actual start time, or else the earliest possible one.
    pub fn start(&self) -> Option<u64> {
        self.task.started.or(self.job.starts_at)
    }

    /// The actual end time, or the time at which a running task reaches its limit or its job's
    /// deadline.
    pub fn end(&self) -> Option<u64> {
        self.task.ended.or_else(|| {
            let started = self.task.started?;
            let by_limit = self.job.time_limit_ms.map(|ms| started + ms);
            by_limit.into_iter().chain(self.job.deadline).min()
        })
    }

    /// The seconds until the task's limit or its job's deadline, whichever comes first.
    pub fn time_left_s(&self) -> Option<u64> {
        let until_limit = self.limit_s().map(|limit| limit.saturating_sub(self.elapsed()));
        let until_deadline = self.job.deadline.map(|at| at.saturating_sub(self.now) / 1_000);
        until_limit.into_iter().chain(until_deadline).min()
    }

    pub fn limit_s(&self) -> Option<u64> {
        self.job.time_limit_ms.map(|ms| ms / 1_000)
    }

    /// Says why the task started again, and what happened to its files in a snapshot.
    pub fn system_comment(&self) -> Option<String> {
        let restart = self.task.restart_cause.map(|cause| format!("restarted because {cause}"));
        let results = self.task.results.iter().flat_map(|report| report.sentences(&self.job.id));
        let sentences: Vec<String> = restart.into_iter().chain(results).collect();
        // A file's name must not break the lines or columns that programs parse.
        (!sentences.is_empty()).then(|| {
            sentences
                .join(". ")
                .replace(|character: char| character.is_control() || character == '|', "?")
        })
    }

    /// The job's exit status, as `sacct` shows it.
    pub fn exit(&self) -> StepExit {
        if matches!(self.state, SlurmState::Failed | SlurmState::OutOfMemory) {
            self.script_exit()
        } else {
            StepExit::default()
        }
    }

    pub fn script_exit(&self) -> StepExit {
        /// Slurm's code for a job that ran out of memory.
        const OUT_OF_MEMORY: u8 = 125;
        match (self.state, self.task.signal, self.task.exit_code) {
            (SlurmState::OutOfMemory, ..) => StepExit { code: 0, signal: OUT_OF_MEMORY },
            (state, ..) if state.is_open() => StepExit::default(),
            (_, Some(signal), _) => StepExit { code: 0, signal },
            (SlurmState::Failed, _, None | Some(0)) => StepExit::of_code(1),
            (_, _, code) => StepExit::of_code(code.map_or(0, |code| code.try_into().unwrap_or(1))),
        }
    }

    pub fn hosts(&self) -> &[String] {
        if self.task.hosts.is_empty() { self.task.host.as_slice() } else { &self.task.hosts }
    }

    pub fn host_list(&self) -> String {
        hostlist::join(self.hosts().to_vec())
    }

    /// The job's total cores on all hosts.
    pub fn cpus(&self) -> u32 {
        self.task.cores.unwrap_or(self.job.slurm_options.cpus).max(1)
    }

    /// The job's total memory on all hosts.
    pub fn memory_kib(&self) -> u64 {
        self.total().memory_mib.saturating_mul(1_024)
    }

    pub fn nodes(&self) -> u32 {
        self.job.slurm_options.nodes.max(self.task.parts.len() as u32).max(1)
    }

    /// The job's resources on the host with this index.
    pub fn on_host(&self, index: usize) -> Resources {
        let equal_share = Resources {
            cores: self.cpus() / self.nodes(),
            memory_mib: self.job.memory_mib,
            gpus: self.job.gpus,
        };
        self.task.parts.get(index).copied().unwrap_or(equal_share)
    }

    pub fn total(&self) -> Resources {
        (0..self.nodes() as usize)
            .fold(Resources::default(), |sum, index| sum.plus(&self.on_host(index)))
    }

    /// The ids of the run and the task.
    pub(crate) fn ids(&self) -> [&str; 2] {
        [self.task.retry.as_ref().unwrap_or(&self.job.id), &self.task.id]
    }

    /// Expands those patterns in a file name whose values are already known.
    pub fn expand_path(&self, pattern: &str) -> String {
        let index = match self.part {
            RowScope::ArrayTask(index) => Some(index),
            _ => None,
        };
        let path = lote_types::spec::slurm::file_name(
            pattern,
            &self.job.slurm_options,
            self.job.number,
            index,
        );
        let path = path.replace("%N", self.task.host.as_deref().unwrap_or("%N"));

        if path.is_empty() {
            path
        } else {
            std::path::Path::new(&self.job.slurm_options.work_dir).join(path).display().to_string()
        }
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use serde_json::{Value, json};

    pub fn queue(jobs: &Value) -> FetchedJobs {
        FetchedJobs { now: 1_798_000_060_000, jobs: serde_json::from_value(jobs.clone()).unwrap() }
    }

    /// A sample array in which some tasks run.
    pub fn array() -> Value {
        let slurm_options = json!({
            "user": "anna",
            "cpus": 2,
            "nodes": 1,
            "array": { "min": 0, "max": 9, "step": 1, "count": 10, "most": 2 },
        });
        json!({
            "number": 12,
            "id": "fit-1",
            "name": "fit",
            "pool": "mine",
            "state": "active",
            "standing": "running",
            "created": 1_798_000_000_000_u64,
            "maxParallelTasks": 2,
            "cores": 2,
            "slurm": slurm_options,
            "tasks": [
                {
                    "task": "10",
                    "state": "running",
                    "started": 1_798_000_050_000_u64,
                    "host": "n1",
                },
                {
                    "task": "2",
                    "state": "completed",
                    "result": "exitCode",
                    "exitCode": 3,
                    "host": "n1",
                    "started": 1_798_000_010_000_u64,
                    "ended": 1_798_000_012_000_u64,
                },
            ],
            "waiting": [
                { "first": 3, "last": 3, "why": "parallel" },
                { "first": 5, "last": 9, "why": "parallel" },
            ],
        })
    }

    #[test]
    fn an_array_has_a_row_for_what_waits_and_one_for_each_other() {
        let told = |each| {
            let rows = queue(&json!([array()])).into_rows(each);
            rows.iter()
                .map(|row| format!("{} {}", row.id(), row.state.short_name()))
                .collect::<Vec<_>>()
        };
        assert_eq!(told(false), ["12_[3,5-9%2] PD", "12_2 F", "12_10 R"]);
        assert_eq!(told(true)[..3], ["12_3 PD", "12_5 PD", "12_6 PD"]);
        let rows = queue(&json!([array()])).into_rows(false);
        assert_eq!(
            (rows[1].exit().to_string().as_str(), rows[1].elapsed(), rows[2].elapsed()),
            ("3:0", 2, 10)
        );
        assert_eq!(rows[2].own_number(), 120_000_000_010);
    }

    #[test]
    fn other_jobs_have_one_row() {
        let mut job = json!({
            "number": 3,
            "id": "x",
            "name": "x",
            "pool": "p",
            "state": "active",
            "standing": "waiting",
            "waiting": [{ "first": 1, "last": 1, "why": "dependency" }],
        });
        let told = |job: &Value| {
            let rows = queue(&json!([job])).into_rows(false);
            rows.iter()
                .map(|row| format!("{} {} {}", row.id(), row.state.long_name(), row.reason.text()))
                .collect::<Vec<_>>()
        };
        assert_eq!(told(&job), ["3 PENDING Dependency"]);
        job["state"] = json!("completed");
        job["standing"] = json!("cancelled");
        assert_eq!(told(&job), ["3 CANCELLED None"]);
        job["waiting"] = json!([]);
        job["tasks"] =
            json!([{ "task": "a", "state": "completed" }, { "task": "b", "state": "running" }]);
        job["standing"] = json!("running");
        job["state"] = json!("active");
        assert_eq!(told(&job), ["3 RUNNING None"]);
    }
}
