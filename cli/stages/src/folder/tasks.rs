//! Reads the tasks and the variables of a command, and notes them in the record. Blocking.

use super::files::FolderFiles;
use super::ignored_variables;
use super::paths::FilePath;
use super::plan::Environment;
use super::record::{PendingTask, Stage, TaskOrigin, TaskValues};
use super::workspace::Workspace;
use crate::local_selection::LocalSelection;
use lote_api::job_control::submission::SubmissionTasks;
use lote_api::stored_jobs::array_variables;
use lote_jobs::submit::expansion::selected_files::{EmptySelection, select_local};
use lote_jobs::submit::options::place_options::TaskVariables;
use lote_jobs::submit::{LocalJob, TasksToSubmit};
use lote_reads::variables;
use lote_types::model::files::result_stamp::{Digest, DigestHasher};
use lote_types::parse::parallel_placeholders::{SweepEntry, fill_number};
use std::collections::{BTreeMap, BTreeSet};

/// The tasks that a command asks for.
pub struct StageTasks {
    /// `None` if `--each` selects nothing today.
    task_set: Option<TasksToSubmit>,
    /// In the order of `task_set`. Their ids are those of a job that has all of them.
    pub all: Vec<PendingTask>,
    pub environment: Environment,
    /// The paths that `--each` or `--each-folder` has selected.
    inputs: BTreeSet<String>,
}

impl StageTasks {
    /// Makes the record's stage that of this command. The record is not saved.
    pub fn read(
        workspace: &mut Workspace,
        name: &str,
        job: &LocalJob,
    ) -> anyhow::Result<StageTasks> {
        let ignored = job.observe.ignored_paths();
        let ignored = ignored.iter().map(|path| workspace.to_record_path(path)).collect();
        let origin = find_origin(workspace, job);
        let stage = workspace.record.stage_mut(name);
        stage.ignored = ignored;
        stage.origin = origin;

        let inputs = select_inputs(workspace, name, job)?;
        let rows =
            inputs.as_ref().map(|inputs| Vec::from_iter(inputs.iter().map(|it| vec![it.clone()])));
        let has_tasks = rows.as_ref().is_none_or(|rows| !rows.is_empty());
        let task_set = has_tasks.then(|| TasksToSubmit::read(job, rows)).transpose()?;

        let (environment, passed) = read_environment(job, workspace.record.salt)?;
        let all = task_set.as_ref().map_or_else(Vec::new, |task_set| describe(task_set, passed));
        let inputs = BTreeSet::from_iter(inputs.unwrap_or_default());
        let tasks = StageTasks { task_set, all, environment, inputs };

        let stage = workspace.record.stage_mut(name);
        stage.tasks.values_mut().for_each(|task| task.is_skipped = false);
        tasks.assign_to(stage);
        forget_lost_left_overs(workspace, name);
        Ok(tasks)
    }

    /// Replaces a stage's tasks. Their runs stay.
    pub fn assign_to(&self, stage: &mut Stage) {
        stage.tasks.values_mut().for_each(|task| task.command = None);
        for PendingTask { values, command, .. } in &self.all {
            let task = stage.tasks.entry(values.clone()).or_default();
            task.command = Some(*command);
            task.input = find_input(&values.text, &self.inputs);
        }
        stage.tasks.retain(|_, task| task.command.is_some() || !task.runs.is_empty());
    }

    /// Returns some of the tasks for a job, with the ids that they have there.
    pub fn subset(
        &self,
        is_wanted: impl Fn(&TaskValues) -> bool,
    ) -> Option<(TasksToSubmit, Vec<PendingTask>)> {
        let mut task_set = self.task_set.clone()?;
        task_set.tasks.retain(|index| is_wanted(&self.all[index].values));

        let mut tasks = Vec::from_iter(self.all.iter().filter(|it| is_wanted(&it.values)).cloned());
        if let SubmissionTasks::List { first, .. } = task_set.tasks {
            (first..).zip(&mut tasks).for_each(|(id, task)| task.id = id.to_string());
        }
        Some((task_set, tasks))
    }
}

fn find_origin(workspace: &Workspace, job: &LocalJob) -> TaskOrigin {
    if let Some(selection) = LocalSelection::of_job(job) {
        return TaskOrigin::Selection(selection);
    }

    let file = job.tasks.list_file().and_then(|file| file.canonicalize().ok());
    let Some(file) = file.filter(|file| file.is_file()) else { return TaskOrigin::Command };
    let path = workspace.to_record_path(&file);
    let content = workspace.files.content(&path);
    TaskOrigin::File(path, content)
}

/// Returns `None` unless the command selects files. A fresh run would not find the results of the
/// stage and of later ones, so those are left out.
fn select_inputs(
    workspace: &Workspace,
    name: &str,
    job: &LocalJob,
) -> anyhow::Result<Option<Vec<String>>> {
    // The stage may have consumed all of its inputs.
    let has_run = !workspace.record.stages[name].tasks.is_empty();
    let rows = match select_local(job) {
        Err(error) if error.is::<EmptySelection>() && has_run => return Ok(Some(Vec::new())),
        rows => rows?,
    };

    let pipeline = workspace.pipeline();
    let view = pipeline.called(name);
    let is_input = |path: &String| !view.is_own_result(path.as_bytes());
    Ok(rows.map(|rows| rows.into_iter().flatten().filter(is_input).collect()))
}

/// Also returns the digest of the variables that the user has passed by name, which always count.
fn read_environment(job: &LocalJob, salt: Digest) -> anyhow::Result<(Environment, Digest)> {
    let TaskVariables { environment: mut values, chosen } = job.place.expected_variables()?;
    if let Some(numbers) = &job.tasks.array {
        let of_array = array_variables::of(numbers.ranges()).into_iter();
        let bounds = of_array.filter(|(name, _)| array_variables::BOUNDS.contains(name));
        values.extend(bounds.map(|(name, value)| (name.to_owned(), value)));
    }

    let ignored: BTreeSet<String> = job.observe.ignored_variables().collect();
    let mut passed = DigestHasher::default();
    for (name, value) in &values {
        let is_implied = ["HOME", "PATH"].contains(&name.as_str());
        if chosen.contains(name) && !is_implied && !ignored.contains(name) {
            passed.add_digest(variables::digest(salt, name, value));
        }
    }

    values.retain(|name, _| variables::may_count(name));
    let digest =
        |(name, value): (&String, &String)| (name.clone(), variables::digest(salt, name, value));
    let mut environment = Environment {
        variables: values.iter().map(digest).collect(),
        ignored_variables: ignored,
        search_path: values.get("PATH").cloned().unwrap_or_default(),
        values,
    };

    // A variable that the command passes by name counts although the folder ignores it.
    environment.ignored_variables.extend(ignored_variables::load()?);
    Ok((environment, passed.finish()))
}

fn describe(task_set: &TasksToSubmit, passed_variables: Digest) -> Vec<PendingTask> {
    let mut repetitions: BTreeMap<String, u32> = BTreeMap::new();
    let mut to_task = |id: String, entry: &SweepEntry| {
        let mut hasher = DigestHasher::default();
        hasher.add_digest(passed_variables);
        let variables = entry.variables.iter().flat_map(|it| [&it.name, &it.value]);
        entry.command.iter().chain(variables).for_each(|word| _ = hasher.add(word));

        let count = repetitions.entry(entry.name.clone()).or_default();
        let values = TaskValues { text: entry.name.clone(), repetition: *count };
        *count += 1;

        let line = entry.command.last().cloned().unwrap_or_default();
        PendingTask { id, values, command: hasher.finish(), line }
    };

    let template = &task_set.templates.command;
    match &task_set.tasks {
        SubmissionTasks::One => {
            let entry = SweepEntry { command: template.clone(), ..SweepEntry::default() };
            vec![to_task("1".to_owned(), &entry)]
        }
        SubmissionTasks::Numbers { ranges, width } => {
            let numbers = ranges.iter().flat_map(|range| range.numbers());
            let ids = numbers.map(|number| format!("{number:0width$}", width = *width));
            let of_id = |id: String| {
                let command = template.iter().map(|word| fill_number(word, &id)).collect();
                to_task(id.clone(), &SweepEntry { command, name: id, ..SweepEntry::default() })
            };
            ids.map(of_id).collect()
        }
        SubmissionTasks::List { first, entries } => {
            (*first..).zip(entries).map(|(id, entry)| to_task(id.to_string(), entry)).collect()
        }
    }
}

/// The values of `:::` lists follow a task's input, each after a space.
fn find_input(values: &str, inputs: &BTreeSet<String>) -> Option<FilePath> {
    let starts = values.rmatch_indices(' ').map(|(end, _)| &values[..end]);
    [values].into_iter().chain(starts).find(|start| inputs.contains(*start)).map(Vec::from)
}

/// A left-over result that the user has edited or deleted is no longer the stage's.
fn forget_lost_left_overs(workspace: &mut Workspace, name: &str) {
    let Workspace { record, files, .. } = workspace;
    for task in record.stage_mut(name).tasks.values_mut() {
        let serials = Vec::from_iter(task.prunable_runs().map(|run| run.serial));
        for run in task.runs.iter_mut().filter(|run| serials.contains(&run.serial)) {
            let lost = run.files().filter(|(path, written)| files.content(path) != written.left);
            for path in Vec::from_iter(lost.map(|(path, _)| path.clone())) {
                run.lose_result(&path);
            }
        }
    }
}
