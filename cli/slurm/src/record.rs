//! Converts the cluster's job records into the rows that Slurm's commands print. Pure.

use crate::hostlist;
use crate::state::{Reason, State};
use lote_api::views::{JobList, JobView, WaitCause, WaitingTasks};
use lote_client::part;
use lote_types::model::{JobState, Resources};
use lote_types::spec::slurm::Order;
use lote_types::spec::slurm::steps::Exit;
use std::ops::Deref;
use std::rc::Rc;

pub use lote_api::views::TaskView as Task;

/// The jobs that a query has found, in the order of their numbers.
#[derive(Debug)]
pub struct Queue {
    /// The cluster's current time. All times in this module are in milliseconds since 1970.
    pub now: u64,
    pub jobs: Vec<JobView>,
}

impl From<JobList> for Queue {
    fn from(list: JobList) -> Queue {
        Queue { now: list.now, jobs: list.into_jobs().collect() }
    }
}

#[derive(Debug)]
pub struct Job {
    view: JobView,
    /// The options that `sbatch` got; for other jobs they are derived from the job.
    pub order: Order,
}

impl Deref for Job {
    type Target = JobView;

    fn deref(&self) -> &JobView {
        &self.view
    }
}

/// Which part of a job a row is about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Part {
    Whole,
    /// A task of an array.
    One(u64),
    /// Waiting tasks of an array: `4-99%8`.
    Some(String),
}

/// A row of `squeue`.
#[derive(Debug, Clone)]
pub struct Row {
    pub job: Rc<Job>,
    pub part: Part,
    pub state: State,
    pub reason: Reason,
    pub task: Task,
    /// The cluster's time when it answered.
    pub now: u64,
}

impl Queue {
    /// Rows in the order of job numbers. With `each`, waiting tasks also get a row each.
    pub fn rows(self, each: bool) -> Vec<Row> {
        self.rows_of(|_| each)
    }

    /// Like `rows`, but `each` decides per job number.
    pub fn rows_of(self, each: impl Fn(u64) -> bool) -> Vec<Row> {
        let now = self.now;
        let jobs = self.jobs.into_iter().map(Job::new).map(Rc::new);
        jobs.flat_map(|job| rows(&job, now, each(job.number))).collect()
    }
}

impl Job {
    fn new(mut view: JobView) -> Job {
        let resources =
            Resources { cores: view.cores, memory_mib: view.memory_mib, gpus: view.gpus };
        let order = view.slurm.take().unwrap_or_else(|| Order {
            array: view.array.take().map(Box::new),
            ..Order::of_other_job(resources)
        });
        Job { view, order }
    }

    pub fn user(&self) -> &str {
        match &self.owner {
            Some(owner) => owner,
            None => &self.order.user,
        }
    }

    fn is_over(&self) -> bool {
        matches!(self.state, JobState::Completed | JobState::Terminating | JobState::Deleting)
    }

    /// Whether the job's tasks are numbered. Tasks from other interfaces may have arbitrary names.
    fn is_array(&self) -> bool {
        let is_number = |task: &Task| task.task.parse::<u64>().is_ok();
        let waiting: u64 =
            self.waiting.iter().map(|waiting| waiting.last - waiting.first + 1).sum();
        self.order.array.is_some()
            || (self.tasks.len() as u64 + waiting + self.omitted > 1
                && self.tasks.iter().all(is_number))
    }
}

fn rows(job: &Rc<Job>, now: u64, each: bool) -> Vec<Row> {
    let row =
        |part, task: Task, state, reason| Row { job: job.clone(), part, state, reason, task, now };
    let of_waiting = |waiting: &WaitingTasks| match job.is_over() {
        true => State::of_unstarted(job.standing),
        false if job.is_behind && waiting.why == WaitCause::Resources => {
            (State::Pending, Reason::Priority)
        }
        false => State::of_waiting(waiting.why),
    };

    if !job.is_array() {
        let (state, reason) = match (job.tasks.as_slice(), job.waiting.as_slice()) {
            ([task], _) if job.omitted == 0 => State::of_task(task),
            ([], [waiting, ..]) => of_waiting(waiting),
            _ => State::of_job(job),
        };

        let mut task = job.tasks.first().cloned().unwrap_or_default();
        if job.tasks.len() > 1 {
            task.started = job.tasks.iter().filter_map(|task| task.started).min();
        }
        if job.is_over() && !state.is_open() {
            task.ended = task.ended.or(job.ended);
        }
        return vec![row(Part::Whole, task, state, reason)];
    }

    let mut rows = Vec::new();
    let mut ranges: Vec<(String, (State, Reason))> = Vec::new();
    for waiting in &job.waiting {
        let standing = of_waiting(waiting);
        let ended = job.ended.filter(|_| !standing.0.is_open());
        let task = || Task { ended, ..Task::default() };

        if each {
            let numbers = waiting.first..=waiting.last;
            rows.extend(
                numbers.map(|number| row(Part::One(number), task(), standing.0, standing.1)),
            );
            continue;
        }

        let text = match waiting.last {
            last if last == waiting.first => last.to_string(),
            last => format!("{}-{last}", waiting.first),
        };
        match ranges.iter_mut().find(|(_, other)| *other == standing) {
            Some((all, _)) => *all = format!("{all},{text}"),
            None => ranges.push((text, standing)),
        }
    }

    let most = Some(job.max_parallel_tasks).filter(|most| *most > 0);
    for (text, (state, reason)) in ranges {
        let most = most.map_or_else(String::new, |most| format!("%{most}"));
        let ended = job.ended.filter(|_| !state.is_open());
        rows.push(row(
            Part::Some(format!("{text}{most}")),
            Task { ended, ..Task::default() },
            state,
            reason,
        ));
    }

    let mut begun: Vec<(u64, &Task)> =
        job.tasks.iter().filter_map(|task| Some((task.task.parse().ok()?, task))).collect();
    begun.sort_by_key(|(number, _)| *number);
    for (number, task) in begun {
        let (state, reason) = State::of_task(task);
        rows.push(row(Part::One(number), task.clone(), state, reason));
    }
    rows
}

impl Row {
    /// The row's job id in Slurm's format: `12`, `12_3` or `12_[4-99%8]`.
    pub fn id(&self) -> String {
        let number = self.job.number;
        match &self.part {
            Part::Whole => number.to_string(),
            Part::One(index) => format!("{number}_{index}"),
            Part::Some(text) => format!("{number}_[{text}]"),
        }
    }

    pub fn own_number(&self) -> u64 {
        match self.part {
            Part::One(index) => self.job.order.element_number(self.job.number, index),
            _ => self.job.number,
        }
    }

    pub fn index(&self) -> Option<String> {
        match &self.part {
            Part::Whole => None,
            Part::One(index) => Some(index.to_string()),
            Part::Some(text) => Some(text.clone()),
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
            Reason::Dependency | Reason::DependencyNever | Reason::Held | Reason::HeldByCluster => {
                None
            }
            Reason::Begin => self.job.starts_at,
            _ => Some(self.job.eligible.unwrap_or(self.job.created)),
        }
    }

    pub fn is_held(&self) -> bool {
        matches!(self.reason, Reason::Held | Reason::HeldByCluster)
    }

    /// The actual start time, or else the earliest possible one.
    pub fn start(&self) -> Option<u64> {
        self.task.started.or(self.job.starts_at)
    }

    /// The actual end time, or the time at which a running task reaches its limit.
    pub fn end(&self) -> Option<u64> {
        self.task.ended.or_else(|| Some(self.task.started? + self.job.time_limit_ms?))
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
        (!sentences.is_empty())
            .then(|| sentences.join(". ").replace(|one: char| one.is_control() || one == '|', "?"))
    }

    /// The job's exit status, as `sacct` shows it.
    pub fn exit(&self) -> Exit {
        if matches!(self.state, State::Failed | State::OutOfMemory) {
            self.script_exit()
        } else {
            Exit::default()
        }
    }

    pub fn script_exit(&self) -> Exit {
        /// Slurm's code for a job that ran out of memory.
        const OUT_OF_MEMORY: u8 = 125;
        match (self.state, self.task.signal, self.task.exit_code) {
            (State::OutOfMemory, ..) => Exit { code: 0, signal: OUT_OF_MEMORY },
            (state, ..) if state.is_open() => Exit::default(),
            (_, Some(signal), _) => Exit { code: 0, signal },
            (State::Failed, _, None | Some(0)) => Exit::of_code(1),
            (_, _, code) => Exit::of_code(code.map_or(0, |code| code.try_into().unwrap_or(1))),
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
        self.task.cores.unwrap_or(self.job.order.cpus).max(1)
    }

    /// The job's total memory on all hosts.
    pub fn memory_kib(&self) -> u64 {
        self.total().memory_mib.saturating_mul(1_024)
    }

    pub fn nodes(&self) -> u32 {
        self.job.order.nodes.max(self.task.parts.len() as u32).max(1)
    }

    /// The job's resources on the host with this index.
    pub fn on_host(&self, index: usize) -> Resources {
        let equal = Resources {
            cores: self.cpus() / self.nodes(),
            memory_mib: self.job.memory_mib,
            gpus: self.job.gpus,
        };
        self.task.parts.get(index).copied().unwrap_or(equal)
    }

    pub fn total(&self) -> Resources {
        (0..self.nodes() as usize)
            .fold(Resources::default(), |sum, index| sum.plus(&self.on_host(index)))
    }

    /// The job id and task id of this row's latest run, encoded for a URL path.
    pub fn path_ids(&self) -> (String, String) {
        (part(self.task.retry.as_ref().unwrap_or(&self.job.id)), part(&self.task.task))
    }

    /// Expands those patterns in a file name whose values are already known.
    pub fn path(&self, pattern: &str) -> String {
        let index = match self.part {
            Part::One(index) => Some(index),
            _ => None,
        };
        let path =
            lote_types::spec::slurm::file_name(pattern, &self.job.order, self.job.number, index);
        let path = path.replace("%N", self.task.host.as_deref().unwrap_or("%N"));

        if path.is_empty() {
            path
        } else {
            std::path::Path::new(&self.job.order.work_dir).join(path).display().to_string()
        }
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use serde_json::{Value, json};

    pub fn queue(jobs: &Value) -> Queue {
        Queue { now: 1_798_000_060_000, jobs: serde_json::from_value(jobs.clone()).unwrap() }
    }

    /// A sample array in which some tasks run.
    pub fn array() -> Value {
        let order = json!({ "user": "anna", "cpus": 2, "nodes": 1, "array": { "min": 0, "max": 9, "step": 1, "count": 10, "most": 2 } });
        json!({
            "number": 12, "id": "fit-1", "name": "fit", "pool": "mine", "state": "active", "standing": "running",
            "created": 1_798_000_000_000_u64, "maxParallelTasks": 2, "cores": 2, "slurm": order,
            "tasks": [
                { "task": "10", "state": "running", "started": 1_798_000_050_000_u64, "host": "n1" },
                { "task": "2", "state": "completed", "result": "exitCode", "exitCode": 3, "host": "n1",
                  "started": 1_798_000_010_000_u64, "ended": 1_798_000_012_000_u64 },
            ],
            "waiting": [
                { "first": 3, "last": 3, "why": "parallel" }, { "first": 5, "last": 9, "why": "parallel" },
            ],
        })
    }

    #[test]
    fn an_array_has_a_row_for_what_waits_and_one_for_each_other() {
        let told = |each| {
            let rows = queue(&json!([array()])).rows(each);
            rows.iter().map(|row| format!("{} {}", row.id(), row.state.short())).collect::<Vec<_>>()
        };
        assert_eq!(told(false), ["12_[3,5-9%2] PD", "12_2 F", "12_10 R"]);
        assert_eq!(told(true)[..3], ["12_3 PD", "12_5 PD", "12_6 PD"]);
        let rows = queue(&json!([array()])).rows(false);
        assert_eq!(
            (rows[1].exit().to_string().as_str(), rows[1].elapsed(), rows[2].elapsed()),
            ("3:0", 2, 10)
        );
        assert_eq!(rows[2].own_number(), 120_000_000_010);
    }

    #[test]
    fn other_jobs_have_one_row() {
        let mut job = json!({
            "number": 3, "id": "x", "name": "x", "pool": "p", "state": "active", "standing": "waiting",
            "waiting": [{ "first": 1, "last": 1, "why": "dependency" }],
        });
        let told = |job: &Value| {
            let rows = queue(&json!([job])).rows(false);
            rows.iter()
                .map(|row| format!("{} {} {}", row.id(), row.state.long(), row.reason.text()))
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
