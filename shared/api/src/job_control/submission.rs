//! A job as a user submits it. Every command fills one [`Submission`] and posts it to [`PATH`].

pub mod warnings;

use crate::job_control::retry::{CopiedFiles, DependentChange, DependentFiles};
use crate::routes;
use lote_types::model::files::result_stamp::Digest;
use lote_types::model::{
    EnvironmentSetting, HostChoice, IfCutOff, NOTIFY_SUFFIX, PackageReference, RemoteChoice,
    TaskResources, Terminal, Timestamp, WarnBefore,
};
use lote_types::parse::array_ranges::NumberRange;
use lote_types::parse::parallel_placeholders::{SweepEntry, has_escape};
use lote_types::spec::StartConditions;
use lote_types::spec::folder_snapshot::Snapshot;
use lote_types::spec::process::ProcessSettings;
use lote_types::spec::stored_job::{Project, StoredJob};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::num::NonZeroU32;

pub const PATH: &str = routes::SUBMIT.declaration.path;

/// A range with more tasks than this is stored as one array instead of as separate tasks.
const ARRAY_THRESHOLD: u64 = 100;
/// Maximum number of tasks in one request that are stored one by one.
pub const SINGLE_TASKS_MAX: u64 = 5_000;
/// Maximum size of the task list in one request. The whole request must fit into 1 MiB, even when
/// it is quoted as a JSON string to be sent with a worker's signature (a voucher).
const LIST_BYTES_MAX: usize = 150_000;

/// A request to create a job. Only the coordinator sets the job's number, its owner, and the user
/// that its tasks run as.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct Submission {
    /// An idempotency key, chosen by the client. Repeating a request within ten minutes returns the
    /// first answer and creates no second job.
    pub key: String,
    /// Whether to only validate the job like a real submission, without creating anything.
    pub dry_run: bool,
    pub id: String,
    /// A display name, which need not be unique.
    pub name: Option<String>,
    pub pool: String,

    /// The words of the command, or a script's name and arguments. With [`SubmissionTasks::List`],
    /// each entry has its own command.
    pub command: Vec<String>,
    pub tasks: SubmissionTasks,
    /// Whether the entries of a list have their own output files.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_output_per_entry: bool,
    /// Whether the entries of a list have their own inputs and results.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_files_per_entry: bool,
    /// Whether this request only adds tasks to an existing job ([`Submission::into_requests`]).
    pub continues: bool,
    /// Whether a later request adds more tasks. If so, the job does not end when this request's
    /// tasks have ended.
    pub has_more: bool,
    /// Adds the tasks to an earlier job. `id` must then be the id from [`NextRun`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resumes: Option<ResumeTarget>,
    /// Those of [`NextRun::dependent_containers`] that have changed.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub dependent_files: DependentFiles<DependentChange>,

    /// The container image in which the tasks run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// The application packages that each task gets, in addition to those of its pool.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub packages: Vec<PackageReference>,
    pub process: ProcessSettings,
    /// The snapshot of the submitter's folder, if the job runs in one.
    pub snapshot: Option<Snapshot>,
    pub environment: Vec<EnvironmentSetting>,
    /// The container with the files that were sent for this job. It is deleted with the last job
    /// that names it.
    pub sent: Option<String>,
    /// The files that each task gets, as `CONTAINER` or `CONTAINER/PREFIX`. `{}` is the task's
    /// number or line.
    pub inputs: Vec<String>,
    pub store: Option<ResultUpload>,
    /// Makes the job a stored job, which may have no task at all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stored: Option<StoredJob>,
    pub terminal: Option<Terminal>,

    /// The slots that each task takes; `None` means one slot.
    pub slots: Option<u16>,
    pub request: Option<TaskResources>,
    pub hosts: Option<HostChoice>,
    /// The remotes on which the job may run; `None` if it runs only on the cluster's own machines.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remotes: Option<RemoteChoice>,
    pub priority: i16,
    pub max_parallel: Option<u32>,
    pub start: StartConditions,

    pub time_limit_s: Option<u64>,
    /// The job ends this long after its submission, whether it has started or not.
    pub deadline_s: Option<u64>,
    pub warning: Option<WarnBefore>,
    /// The maximum number of retries per task; −1 retries a task until it succeeds.
    pub retries: i32,
    /// The rest of the job is cancelled when this many tasks have failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_failures: Option<NonZeroU32>,
    /// How running tasks react when their worker's lease expires. If `None`, the default depends on
    /// the pool's rule, and on how and by whom the job is submitted.
    pub if_cut_off: Option<IfCutOff>,
    /// Whether a task that may have started fails instead of starting again.
    pub no_requeue: bool,
    /// Whether the tasks may run under their owner's numeric id instead of as the submitter,
    /// because they do not need the submitter's files. Applies only if a worker has signed the
    /// submitter's identity (a voucher).
    pub is_person_optional: bool,
    pub notification: Option<Notification>,
    pub keep: bool,
    /// How long the output and files of a task stay on its node after its end; `None` is seven
    /// days, or longer with `keep` and in a personal queue.
    pub output_time_s: Option<u64>,
    pub share: bool,
}

/// The job that a submission resumes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ResumeTarget {
    pub job: String,
    /// The task id of each entry of a list. A task replaces the job's earlier task with the same
    /// id.
    pub ids: Vec<u64>,
}

/// The answer of `/lote/jobs/{job}/resume`. Two callers who resume a job at once get the same id,
/// so only one of them succeeds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NextRun {
    pub id: String,
    /// The remotes with which the job was last submitted or resumed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remotes: Option<RemoteChoice>,
    /// The project of that submission.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<Project>,
    /// The runs in which a task has succeeded, the oldest first. Empty for a stored job.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub successes: Vec<SuccessfulRun>,
    /// The files of the jobs that the run would requeue.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub dependent_containers: DependentFiles<CopiedFiles>,
}

/// Where and when a run of a job made results that a resume may keep.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SuccessfulRun {
    pub id: String,
    /// The folder in which the tasks ran; `None` for scratch folders.
    pub folder: Option<String>,
    pub created: Timestamp,
    /// When one of the successful tasks started. The jobs that the run waited for had ended then.
    pub started: Timestamp,
    /// The digest of each variable's value.
    #[serde(default)]
    pub variables: BTreeMap<String, Digest>,
    /// The digest of the script from standard input, if the tasks have its text.
    pub script: Option<Digest>,
    /// The container of the files that were sent with the run.
    pub sent: Option<String>,
}

/// The tasks of a job.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub enum SubmissionTasks {
    #[default]
    One,
    /// A task for each number, whose id is the number with at least `width` digits. The id replaces
    /// `{}` in the command.
    Numbers { ranges: Vec<NumberRange>, width: usize },
    /// A task for each entry; the ids count up from `first`.
    List { first: u64, entries: Vec<SweepEntry> },
}

/// The files that each task uploads to a storage container when the task ends.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ResultUpload {
    /// The container's URL, with a signature that allows writing.
    pub url: String,
    /// Patterns of the files to upload, relative to the folder in which the task runs.
    pub patterns: Vec<String>,
}

/// The body of `POST /lote/storage/results`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StoreRequest {
    /// The container for the results; `None` means the caller's default container.
    pub container: Option<String>,
}

/// The answer to a [`StoreRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreGrant {
    pub container: String,
    /// A URL query string with a signature that allows writing to the container.
    pub query: String,
}

impl StoreGrant {
    /// Builds the [`ResultUpload`] that uploads files matching `patterns`. `endpoint` is the URL of
    /// the account's storage.
    pub fn store(&self, endpoint: &str, patterns: &[String]) -> ResultUpload {
        ResultUpload {
            url: format!("{endpoint}/{}?{}", self.container, self.query),
            patterns: patterns.to_vec(),
        }
    }
}

/// A command that runs as a job of its own when the submitted job has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Notification {
    pub command: Vec<String>,
    /// Variables in addition to those of the submitted job.
    pub environment: Vec<EnvironmentSetting>,
    /// Whether the notification is the mail about an `sbatch` array. The worker that runs the
    /// notification sends the mail.
    #[serde(default)]
    pub is_mail: bool,
}

impl Notification {
    /// The id of the job that reports on the job `other`.
    pub fn id(other: &str) -> String {
        format!("{other}{NOTIFY_SUFFIX}")
    }
}

/// The answer to a [`Submission`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SubmissionReceipt {
    /// The job's number; 0 after a dry run.
    pub number: u64,
    /// The number of array tasks that the cluster is still adding in the background.
    pub tasks_to_come: u64,
    /// Warnings to show to the user although the job was accepted.
    pub warnings: Vec<String>,
    /// The first few inputs of this request's tasks that match no stored file.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unmatched_inputs: Vec<UnmatchedInput>,
}

/// A value of [`Submission::inputs`] that gives a task no file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnmatchedInput {
    pub container: String,
    /// The prefix, with the task's value in the place of `{}`. `None` if the container does not
    /// exist, or the caller may not read it.
    pub prefix: Option<String>,
}

impl SubmissionTasks {
    pub fn count(&self) -> u64 {
        match self {
            SubmissionTasks::One => 1,
            SubmissionTasks::Numbers { ranges, .. } => {
                ranges.iter().map(|range| range.count()).sum()
            }
            SubmissionTasks::List { entries, .. } => entries.len() as u64,
        }
    }

    /// Keeps the tasks for whose positions `is_kept` is true. Numbers stay the tasks' ids.
    pub fn retain(&mut self, is_kept: impl Fn(usize) -> bool) {
        match self {
            SubmissionTasks::One if is_kept(0) => {}
            SubmissionTasks::One => *self = SubmissionTasks::List { first: 1, entries: Vec::new() },
            SubmissionTasks::Numbers { ranges, .. } => {
                let numbers = std::mem::take(ranges).into_iter().flat_map(NumberRange::numbers);
                for (_, number) in numbers.enumerate().filter(|(index, _)| is_kept(*index)) {
                    append_number(ranges, number);
                }
            }
            SubmissionTasks::List { entries, .. } => {
                let mut positions = 0..;
                entries.retain(|_| positions.next().is_some_and(&is_kept));
            }
        }
    }
}

/// Adds a number to the ranges. Extends the last range if possible, because a range takes the same
/// space whatever its length.
pub fn append_number(ranges: &mut Vec<NumberRange>, number: u64) {
    match ranges.last_mut() {
        Some(range)
            if number > range.last && (range.count() == 1 || number - range.last == range.step) =>
        {
            (range.step, range.last) = (number - range.last, number);
        }
        _ => ranges.push(NumberRange { first: number, last: number, step: 1 }),
    }
}

impl Submission {
    /// The variable and value that make Python write its output at once.
    pub const UNBUFFERED_PYTHON: (&str, &str) = ("PYTHONUNBUFFERED", "1");

    /// Sets [`Submission::UNBUFFERED_PYTHON`] if the output goes to the task's log, unless the job
    /// has that variable already. Python buffers its output to a file, and a task that is killed
    /// loses the buffer. Slurm's jobs stay as they are on Slurm.
    pub fn unbuffer_python(&mut self) {
        let (name, value) = Submission::UNBUFFERED_PYTHON;
        let is_redirected = self.has_output_per_entry
            || self.process.output.as_ref().is_some_and(|output| output.stdout.is_some());
        let uses_log = !is_redirected && self.terminal.is_none() && self.process.slurm.is_none();

        let mut variables = self.environment.iter().chain(&self.process.inherited_variables);
        if uses_log && variables.all(|setting| setting.name != name) {
            self.environment.push(EnvironmentSetting { name: name.into(), value: value.into() });
        }
    }

    /// The number of nodes on which each task runs.
    pub fn nodes(&self) -> u32 {
        self.process.slurm.as_ref().map_or(1, |slurm_options| slurm_options.nodes.max(1))
    }

    /// Whether the tasks of this range are stored once, as an array. A stored array knows no
    /// doubled braces.
    pub fn is_array(&self, range: NumberRange) -> bool {
        matches!(self.tasks, SubmissionTasks::Numbers { width: 0, .. })
            && self.nodes() == 1
            && range.count() > ARRAY_THRESHOLD
            && (self.process.slurm.is_some() || !self.command.iter().any(|word| has_escape(word)))
    }

    /// Splits the submission into several requests if its tasks do not fit into one request.
    pub fn into_requests(self) -> impl Iterator<Item = Submission> {
        self.split(true)
    }

    /// Like [`Submission::into_requests`], for a route that answers for each task. No part has more
    /// than [`SINGLE_TASKS_MAX`] tasks.
    pub fn into_pages(self) -> impl Iterator<Item = Submission> {
        self.split(false)
    }

    fn split(mut self, keeps_arrays: bool) -> impl Iterator<Item = Submission> {
        let parts = match &mut self.tasks {
            SubmissionTasks::One => vec![SubmissionTasks::One],
            SubmissionTasks::List { first, entries } => split_list(*first, std::mem::take(entries)),
            SubmissionTasks::Numbers { ranges, width } => {
                let ranges = std::mem::take(ranges);
                let width = *width;
                let parts = split_ranges(ranges, |range| keeps_arrays && self.is_array(range));
                parts.into_iter().map(|ranges| SubmissionTasks::Numbers { ranges, width }).collect()
            }
        };

        let count = parts.len();
        let ids = self.resumes.as_mut().map(|resume| std::mem::take(&mut resume.ids));
        let mut ids = ids.unwrap_or_default().into_iter();
        // Only the first request creates the job.
        let mut description = self.process.description.take();
        parts.into_iter().enumerate().map(move |(index, tasks)| Submission {
            key: format!("{}-{index}", self.key),
            continues: index > 0,
            has_more: index + 1 < count,
            resumes: self.resumes.clone().map(|resume| ResumeTarget {
                ids: ids.by_ref().take(tasks.count() as usize).collect(),
                ..resume
            }),
            tasks,
            process: ProcessSettings { description: description.take(), ..self.process.clone() },
            ..self.clone()
        })
    }
}

fn split_list(mut first: u64, all_entries: Vec<SweepEntry>) -> Vec<SubmissionTasks> {
    let mut parts = Vec::new();
    let mut entries = Vec::new();
    let mut bytes = 0;

    for entry in all_entries {
        let word_sizes = entry.command.iter().chain([&entry.name]).map(|word| word.len() + 3);
        let paths =
            entry.output.iter().flat_map(|output| output.stdout.iter().chain(&output.stderr));
        let row_size = entry.table_row.as_ref().map_or(0, |row| row.size_bytes());
        let files_size = entry.files.as_ref().map_or(0, |files| {
            files.inputs.iter().chain(&files.patterns).map(|path| path.len() + 3).sum::<usize>()
                + 60
        });
        let texts_size: usize = word_sizes.chain(paths.map(|path| path.len() + 40)).sum();
        let variables = entry.variables.iter();
        let variables_size: usize =
            variables.map(|variable| variable.name.len() + variable.value.len() + 40).sum();
        let size = texts_size + row_size + files_size + variables_size + 20;

        let count = entries.len() as u64;
        if count == SINGLE_TASKS_MAX || (count > 0 && bytes + size > LIST_BYTES_MAX) {
            parts.push(SubmissionTasks::List { first, entries: std::mem::take(&mut entries) });
            (first, bytes) = (first + count, 0);
        }
        bytes += size;
        entries.push(entry);
    }

    parts.push(SubmissionTasks::List { first, entries });
    parts
}

fn split_ranges(
    all_ranges: Vec<NumberRange>,
    is_array: impl Fn(NumberRange) -> bool,
) -> Vec<Vec<NumberRange>> {
    let mut parts = Vec::new();
    let mut ranges = Vec::new();
    let mut remaining = SINGLE_TASKS_MAX;

    for mut range in all_ranges {
        if !is_array(range) {
            while range.count() > remaining {
                if remaining > 0 {
                    ranges.push(NumberRange {
                        last: range.first + (remaining - 1) * range.step,
                        ..range
                    });
                    range.first += remaining * range.step;
                }
                parts.push(std::mem::take(&mut ranges));
                remaining = SINGLE_TASKS_MAX;
            }
            remaining -= range.count();
        }
        ranges.push(range);
    }

    parts.push(ranges);
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn requests(tasks: SubmissionTasks) -> Vec<Submission> {
        Submission { tasks, ..Submission::default() }.into_requests().collect()
    }

    #[test]
    fn arrays_of_any_size_take_one_request() {
        let ranges = ["1-5", "7", "10-5000000", "6000000-9000000:3"]
            .map(|range| range.parse().unwrap())
            .to_vec();
        let tasks = SubmissionTasks::Numbers { ranges, width: 0 };
        let [only] = &requests(tasks.clone())[..] else { panic!("several requests") };
        assert_eq!((&only.tasks, only.continues, only.has_more), (&tasks, false, false));
    }

    #[test]
    fn several_requests_have_each_task_once() {
        let ranges = ["1-10000:2", "20000-26000"].map(|range| range.parse().unwrap()).to_vec();
        let padded = requests(SubmissionTasks::Numbers { ranges, width: 6 });
        let flags: Vec<_> =
            padded.iter().map(|one| (one.tasks.count(), one.continues, one.has_more)).collect();
        assert_eq!(flags, [(5_000, false, true), (5_000, true, true), (1_001, true, false)]);
        assert_eq!(
            padded[2].tasks,
            SubmissionTasks::Numbers { ranges: vec!["25000-26000".parse().unwrap()], width: 6 }
        );
        assert_ne!(padded[0].key, padded[1].key);

        let entry = |number: u64| SweepEntry {
            command: vec!["x".repeat(500)],
            name: number.to_string(),
            ..SweepEntry::default()
        };
        let mut next = 1;
        for request in
            requests(SubmissionTasks::List { first: 1, entries: (1..=1_000).map(entry).collect() })
        {
            let SubmissionTasks::List { first, entries } = request.tasks else { panic!("no list") };
            assert!(first == next && entries[0] == entry(first) && entries.len() < 300);
            next += entries.len() as u64;
        }
        assert_eq!(next, 1_001);
    }
}
