//! Decides whether the results of a stored job are current, from what exists today.
//!
//! [`judge`] gives each file its state. A resume asks the same question for each task, through
//! [`LatestRun`]. Nothing else compares stamps with inputs.

#[cfg(test)]
pub(super) mod tests;

use super::recipe::RecipeTask;
use super::results::{ResultFile, ResultIndex, TaskResults};
use super::resume::RunReason;
use lote_types::model::files::result_stamp::{Digest, Fingerprint, StampExtras};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The state of a file in the folder of a job's results.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ResultState {
    /// It lacks the job's stamp.
    Foreign,
    Edited,
    Obsolete,
    Unselected,
    Current,
    Outdated,
    /// The job's recipe is missing, or may not be read.
    Unknown,
}

impl ResultState {
    pub fn word(self) -> &'static str {
        match self {
            ResultState::Foreign => "foreign",
            ResultState::Edited => "edited",
            ResultState::Obsolete => "obsolete",
            ResultState::Unselected => "unselected",
            ResultState::Current => "current",
            ResultState::Outdated => "outdated",
            ResultState::Unknown => "unknown",
        }
    }
}

/// The reason for a [`ResultState`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Finding {
    /// The file's seal is broken.
    Edited,
    /// `--each` would select the task's input, which was gone at the submission.
    InputGone,
    /// That input has been deleted since the submission.
    InputGoneLater,
    /// A current run of the same command no longer made the file.
    NoLongerMade,
    /// The task's current run has another command, which did not make the file.
    OtherCommand,
    /// The task is not selected, although its input from `--each` exists.
    LeftOut,
    /// The task is not selected, for example because its row was removed.
    TaskRemoved,
    Current,
    /// The task ran on a node whose start task had other versions of the applications. It is not
    /// run again while the same could happen.
    OldStart,
    /// The task has to run.
    Outdated(RunReason),
}

impl Finding {
    pub fn state(self) -> ResultState {
        match self {
            Finding::Edited => ResultState::Edited,
            Finding::InputGone | Finding::InputGoneLater | Finding::NoLongerMade => {
                ResultState::Obsolete
            }
            Finding::OtherCommand | Finding::LeftOut | Finding::TaskRemoved => {
                ResultState::Unselected
            }
            Finding::Current => ResultState::Current,
            Finding::OldStart | Finding::Outdated(_) => ResultState::Outdated,
        }
    }

    pub fn reason(self) -> &'static str {
        match self {
            Finding::Edited => "it was changed or renamed after its task had stored it",
            Finding::InputGone | Finding::InputGoneLater => "its input no longer exists",
            Finding::NoLongerMade => "the latest run of its task no longer made it",
            Finding::OtherCommand => "it is left from an earlier command of its task",
            Finding::LeftOut => "the job's last submission did not select its input",
            Finding::TaskRemoved => "the job's last submission did not have its task",
            Finding::Current => "it was made from today's inputs by the job's last command",
            Finding::OldStart => {
                "its node's start task ran with other versions of the applications"
            }
            Finding::Outdated(reason) => reason.text(),
        }
    }
}

/// What the storage has today for the tasks of a recipe.
#[derive(Debug, Default)]
pub struct StageInputs {
    /// One element for each task.
    pub tasks: Vec<TaskInputs>,
    /// The inputs that `--each` selects today.
    pub selection: Vec<String>,
    pub old_start_node: Option<OldStartNode>,
}

/// A node of the job's pool whose start task ran with other versions of the pool's applications.
#[derive(Debug, Default)]
pub struct OldStartNode {
    pub pool: String,
    pub node: String,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct TaskInputs {
    /// `None` if the task lacks an input, or is not selected.
    pub today: Option<Fingerprint>,
    pub each_input: EachInput,
}

/// What has become of the file or folder that a task got from `--each`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum EachInput {
    Exists,
    /// Today's `--each` would select it, and its container can be read, but does not have it.
    Gone,
    #[default]
    Unknown,
}

/// The files in the folder of a job's results.
#[derive(Debug, Default)]
pub struct StageResults {
    pub index: ResultIndex,
    /// The number of files without the job's stamp.
    pub foreign_files: u64,
    /// The rest of each file's stamp, by [`ResultFile::serial`].
    extras: BTreeMap<u64, StampExtras>,
    /// The serials of the files whose seals are broken.
    edited: BTreeSet<u64>,
}

impl StageResults {
    pub fn add(&mut self, file: ResultFile, extras: StampExtras, is_edited: bool) {
        self.extras.insert(file.serial, extras);
        self.edited.extend(is_edited.then_some(file.serial));
        self.index.extend([file]);
    }

    /// Whether the task with this value has stored what it was last submitted for. That is unknown
    /// for a task that no recipe has listed, so any of its results counts.
    pub fn has_finished(&self, value: Digest, submitted: Option<Fingerprint>) -> bool {
        let run = self.index.get(value).and_then(|own| LatestRun::find(own, submitted));
        run.is_some_and(|run| submitted.is_none() || run.why_outdated(submitted).is_none())
    }

    fn extras(&self, file: &ResultFile) -> StampExtras {
        self.extras.get(&file.serial).copied().unwrap_or_default()
    }

    /// Whether the runs that made two files differed at most in the contents of their inputs.
    fn have_same_command(&self, one: &ResultFile, other: &ResultFile) -> bool {
        let command_of = |file: &ResultFile| {
            let Fingerprint { command, versions, packages, inputs: _ } =
                file.stamp.task.fingerprint;
            Some((command, versions, packages, self.extras(file).input_paths?))
        };
        // What a run has read may have been its code.
        command_of(one).is_some()
            && command_of(one) == command_of(other)
            && !self.index.has_changed_reads(one)
    }
}

/// The run of a task that counts, among those that have left files.
#[derive(Debug, Clone, Copy)]
pub struct LatestRun<'a> {
    /// One of the run's files.
    pub file: &'a ResultFile,
    /// Whether all of its files exist, and none is lost.
    pub is_complete: bool,
    has_changed_reads: bool,
}

impl<'a> LatestRun<'a> {
    /// Prefers a current run to the one with the highest serial, because a change of a file's
    /// properties raises its serial too.
    pub fn find(results: &'a TaskResults, today: Option<Fingerprint>) -> Option<LatestRun<'a>> {
        let mut file_counts: BTreeMap<Digest, u64> = BTreeMap::new();
        for file in results.intact() {
            *file_counts.entry(file.stamp.run).or_default() += 1;
        }

        let runs = results.all().iter().map(|file| LatestRun {
            file,
            is_complete: file_counts.get(&file.stamp.run) == Some(&file.stamp.files),
            has_changed_reads: results.has_changed_reads(file),
        });
        runs.max_by_key(|run| (run.why_outdated(today).is_none(), run.file.serial))
    }

    /// Whether the run would be current, but for the start task of its node.
    fn is_of_old_start(&self, today: Option<Fingerprint>) -> bool {
        self.why_outdated(today.map(Fingerprint::with_old_start)).is_none()
    }

    /// Returns `None` if the run is current.
    pub(crate) fn why_outdated(&self, today: Option<Fingerprint>) -> Option<RunReason> {
        let Some(today) = today else { return Some(RunReason::MissingInput) };
        let Fingerprint { command, inputs, versions, packages } = self.file.stamp.task.fingerprint;

        if versions != today.versions || packages != today.packages {
            Some(RunReason::ApplicationChanged)
        } else if command != today.command {
            Some(RunReason::CommandChanged)
        } else if inputs != today.inputs {
            Some(RunReason::InputChanged)
        } else if self.has_changed_reads {
            Some(RunReason::ReadChanged)
        } else {
            (!self.is_complete).then_some(RunReason::MissingResult)
        }
    }
}

/// The state of one job's results.
#[derive(Debug, Default)]
pub struct Verdict<'a> {
    /// The files with the job's stamp. Those of one task are neighbours.
    pub files: Vec<JudgedFile<'a>>,
    /// The selected tasks without current results.
    pub due: Vec<(&'a RecipeTask, RunReason)>,
    /// The tasks that would be due, but have failed with today's inputs, and were skipped.
    pub skipped: Vec<&'a RecipeTask>,
    /// The tasks that are not selected, although their inputs from `--each` exist.
    pub left_out: Vec<&'a RecipeTask>,
    /// The inputs that `--each` selects today, but did not select at the submission.
    pub new_inputs: Vec<&'a str>,
    /// The values of the tasks with [`Finding::OldStart`].
    pub old_starts: BTreeSet<Digest>,
    /// The node because of which those tasks are not due.
    pub old_start_node: Option<&'a OldStartNode>,
}

impl Verdict<'_> {
    pub fn lacks_results(&self) -> bool {
        let Verdict { due, skipped, left_out, new_inputs, old_starts, .. } = self;
        due.len() + skipped.len() + left_out.len() + new_inputs.len() + old_starts.len() > 0
    }
}

#[derive(Debug, Clone, Copy)]
pub struct JudgedFile<'a> {
    pub file: &'a ResultFile,
    pub extras: StampExtras,
    /// Whether something that the file's run has read has changed since.
    pub has_changed_reads: bool,
    pub finding: Finding,
    /// `None` if the recipe does not list the file's task.
    pub task: Option<&'a RecipeTask>,
    pub latest_run: LatestRun<'a>,
}

impl JudgedFile<'_> {
    pub fn is_selected(&self) -> bool {
        self.task.is_some_and(|task| !task.is_unselected)
    }

    pub fn is_of_latest_run(&self) -> bool {
        self.file.stamp.run == self.latest_run.file.stamp.run
    }
}

/// Judges the results of a job against the tasks of its recipe.
pub fn judge<'a>(
    tasks: &'a [RecipeTask],
    inputs: &'a StageInputs,
    results: &'a StageResults,
) -> Verdict<'a> {
    let selected = tasks.iter().filter(|task| !task.is_unselected);
    let selected_inputs: BTreeSet<&str> = selected.filter_map(RecipeTask::each_input).collect();
    let todays_inputs = inputs.selection.iter().map(String::as_str);
    let new_inputs = todays_inputs.filter(|input| !selected_inputs.contains(input)).collect();
    let old_start_node = inputs.old_start_node.as_ref();
    let mut verdict = Verdict { new_inputs, old_start_node, ..Verdict::default() };

    let mut judged_tasks = BTreeMap::new();
    for (task, inputs) in tasks.iter().zip(&inputs.tasks) {
        let run = results.index.get(task.value).and_then(|own| LatestRun::find(own, inputs.today));
        let mut finding = judge_task(task, *inputs, run, &selected_inputs);
        if old_start_node.is_some() && run.is_some_and(|run| run.is_of_old_start(inputs.today)) {
            finding = Finding::OldStart;
        }

        let has_same_inputs = task.submitted_inputs == inputs.today.map(|today| today.inputs);
        match finding {
            Finding::Outdated(_) if task.is_skipped && has_same_inputs && run.is_none() => {
                verdict.skipped.push(task);
            }
            Finding::OldStart => _ = verdict.old_starts.insert(task.value),
            Finding::Outdated(reason) => verdict.due.push((task, reason)),
            Finding::LeftOut => verdict.left_out.push(task),
            _ => {}
        }
        judged_tasks.insert(task.value, (Some(task), finding, run));
    }

    for (value, own) in results.index.iter() {
        let unlisted = || (None, Finding::TaskRemoved, LatestRun::find(own, None));
        let (task, task_finding, run) = judged_tasks.get(&value).copied().unwrap_or_else(unlisted);
        let Some(latest_run) = run else { continue };

        for file in own.all() {
            let finding = judge_file(file, task_finding, latest_run, results);
            let extras = results.extras(file);
            let has_changed_reads = own.has_changed_reads(file);
            verdict.files.push(JudgedFile {
                file,
                extras,
                has_changed_reads,
                finding,
                task,
                latest_run,
            });
        }
    }
    verdict
}

fn judge_task(
    task: &RecipeTask,
    inputs: TaskInputs,
    run: Option<LatestRun<'_>>,
    selected_inputs: &BTreeSet<&str>,
) -> Finding {
    // With parameters, a task can be removed while its input stays selected.
    let is_input_selected = task.each_input().is_some_and(|input| selected_inputs.contains(input));

    match (inputs.each_input, run) {
        (EachInput::Gone, _) if is_input_selected => Finding::InputGoneLater,
        (EachInput::Gone, _) => Finding::InputGone,
        (EachInput::Exists, _) if !is_input_selected => Finding::LeftOut,
        _ if task.is_unselected => Finding::TaskRemoved,
        (_, Some(run)) => {
            run.why_outdated(inputs.today).map_or(Finding::Current, Finding::Outdated)
        }
        (_, None) => Finding::Outdated(RunReason::MissingResult),
    }
}

fn judge_file(
    file: &ResultFile,
    task_finding: Finding,
    latest_run: LatestRun<'_>,
    results: &StageResults,
) -> Finding {
    if results.edited.contains(&file.serial) {
        Finding::Edited
    } else if task_finding != Finding::Current || file.stamp.run == latest_run.file.stamp.run {
        task_finding
    } else if results.have_same_command(file, latest_run.file) {
        Finding::NoLongerMade
    } else {
        Finding::OtherCommand
    }
}
