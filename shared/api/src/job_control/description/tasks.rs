//! What the tasks of a job run, and for which values. Errors are messages for the user.

use super::is_default;
use crate::job_control::submission::SubmissionTasks;
use lote_sweeps::sweep::{CommandForm, Sweep};
use lote_sweeps::templates::SweepTemplates;
use lote_types::model::{EnvironmentSetting, OutputTo};
use lote_types::parse::array_ranges::TaskNumbers;
use lote_types::parse::file_templates::{FileTemplates, RowSource};
use lote_types::parse::parallel_placeholders::SweepEntry;
use lote_types::spec::stored_job::{StoredJob, split_path};
use serde::{Deserialize, Serialize};

/// The most rows that a job keeps in its description.
pub const KEPT_ROWS_MAX: usize = 1_000;

/// All texts have their placeholders, which refer to columns by number.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TaskDescription {
    pub command: JobCommand,
    #[serde(skip_serializing_if = "is_default")]
    pub values: TaskValues,
    /// Set if the rows are the names of files or folders.
    #[serde(skip_serializing_if = "is_default")]
    pub selection: Option<FileSource>,
    /// The variables that were given with their values. They may be secrets, so the job has them
    /// only among its own variables.
    #[serde(skip)]
    pub variables: Vec<EnvironmentSetting>,
    /// In the form of [`InputPath`](lote_types::spec::stored_job::InputPath), and without the input
    /// that `selection` implies.
    #[serde(skip_serializing_if = "is_default")]
    pub inputs: Vec<String>,
    /// The patterns of the results to store.
    #[serde(skip_serializing_if = "is_default")]
    pub patterns: Vec<String>,
    /// The place for the results, as it was typed; `None` for the user's default.
    #[serde(skip_serializing_if = "is_default")]
    pub store_in: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub output: OutputTo,

    /// Whether the inputs and results are named files in the cluster's storage.
    #[serde(skip_serializing_if = "is_default")]
    pub is_stored: bool,
    /// Whether the job is a stage of `lote make`.
    #[serde(skip_serializing_if = "is_default")]
    pub is_stage: bool,
    /// This and the following members count only in a [`StoredJob`], which explains them.
    #[serde(skip_serializing_if = "is_default")]
    pub has_pipefail: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub has_project: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub as_is: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum JobCommand {
    /// A program and its arguments.
    Words(Vec<String>),
    /// A line of shell, in which the values are quoted.
    Line { shell: Shell, line: String },
    /// A line of shell for each row.
    OwnLines { shell: Shell, lines: Vec<String> },
    /// A script that is sent with the job. A task's values are its arguments.
    #[default]
    Script,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Shell {
    Bash,
    /// For a container, because many images have no bash.
    Posix,
}

/// The values for each of which a job has a task.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum TaskValues {
    #[default]
    One,
    Numbers(TaskNumbers),
    List(ValueList),
    /// A list that the job has not kept, because it is too long.
    LongList,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ValueList {
    /// The values of each task, one from each list or column.
    pub rows: Vec<Vec<String>>,
    /// Whether a command without a placeholder gets the values as its last arguments.
    pub appends_values: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub is_table: bool,
}

/// The files or folders for each of which a job has a task.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct FileSource {
    /// `CONTAINER/PATTERN`. The container is empty if the tasks use local files in place.
    pub path: String,
    #[serde(skip_serializing_if = "is_default")]
    pub selects_folders: bool,
    /// Whether each name is combined with the values of further lists.
    #[serde(skip_serializing_if = "is_default")]
    pub has_parameters: bool,
}

/// The tasks of a job, and the templates that they share.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExpandedTasks {
    pub tasks: SubmissionTasks,
    /// For an array, they have the form that the cluster fills.
    pub templates: SweepTemplates,
}

impl TaskDescription {
    /// Makes the tasks, unless a placeholder has no value or a value would not stay text.
    pub fn expand(&self) -> Result<ExpandedTasks, String> {
        let mut templates = self.templates();
        let tasks = match &self.values {
            TaskValues::One => SubmissionTasks::One,
            TaskValues::Numbers(numbers) => {
                if self.is_stored || self.is_stage {
                    let tasks = usize::try_from(numbers.count()).unwrap_or(usize::MAX);
                    templates.check_placeholder_count(tasks)?;
                }
                templates.prepare_for_numbers(numbers)?;
                let ranges = numbers.ranges().to_vec();
                SubmissionTasks::Numbers { ranges, width: numbers.width() }
            }
            TaskValues::List(list) => {
                let sweep = self.sweep(&templates, list);
                sweep.check(&list.rows)?;
                SubmissionTasks::List { first: 1, entries: sweep.entries(&list.rows)? }
            }
            TaskValues::LongList => return Err("the job has not kept its list".to_owned()),
        };
        Ok(ExpandedTasks { tasks, templates })
    }

    /// The task that a list would have for another row, which is not checked. It must not run.
    pub fn sample_entry(&self, row: Vec<String>) -> Option<SweepEntry> {
        let TaskValues::List(list) = &self.values else { return None };
        self.sweep(&self.templates(), list).entries(&[row]).ok()?.pop()
    }

    /// The input that a stored job's selection implies comes first.
    pub fn templates(&self) -> SweepTemplates {
        let implied = self.stored_selection().map(FileSource::implied_input);
        let inputs = implied.into_iter().chain(self.inputs.iter().cloned()).collect();

        SweepTemplates {
            command: self.command.words(),
            files: FileTemplates { inputs, patterns: self.patterns.clone() },
            output: self.output.clone(),
            variables: self.variables.clone(),
        }
    }

    /// Describes a stored job as far as its description does.
    pub fn stored_job(&self, templates: &SweepTemplates) -> StoredJob {
        let SweepTemplates { command, files, .. } = templates;
        let selection = self.stored_selection();
        StoredJob {
            command: command.clone(),
            each: selection.map(|source| source.path.clone()),
            is_each_folder: selection.is_some_and(|source| source.selects_folders),
            has_parameters: selection.is_some_and(|source| source.has_parameters),
            inputs: files.inputs[usize::from(selection.is_some())..].to_vec(),
            patterns: files.patterns.clone(),
            // The project is sent only after the checks.
            project: self.has_project.then(Box::default),
            as_is: self.as_is.clone(),
            has_pipefail: self.has_pipefail,
            ..StoredJob::default()
        }
    }

    /// Returns the rows of a list, and leaves only those that the job keeps. The files of a stored
    /// selection are listed again for each submission.
    pub fn take_rows(&mut self) -> Vec<Vec<String>> {
        let is_listed_again = self.stored_selection().is_some();
        let TaskValues::List(list) = &mut self.values else { return Vec::new() };
        if is_listed_again {
            return std::mem::take(&mut list.rows);
        }
        if list.rows.len() <= KEPT_ROWS_MAX {
            return list.rows.clone();
        }

        let rows = std::mem::take(&mut list.rows);
        self.omit_list();
        rows
    }

    pub(super) fn omit_list(&mut self) {
        self.values = TaskValues::LongList;
        if let JobCommand::OwnLines { lines, .. } = &mut self.command {
            *lines = Vec::new();
        }
    }

    fn stored_selection(&self) -> Option<&FileSource> {
        self.selection.as_ref().filter(|_| self.is_stored)
    }

    fn sweep<'a>(&'a self, templates: &'a SweepTemplates, list: &ValueList) -> Sweep<'a> {
        let form = match &self.command {
            JobCommand::Words(_) | JobCommand::Script => CommandForm::Words,
            JobCommand::Line { .. } => CommandForm::Line,
            JobCommand::OwnLines { lines, .. } => CommandForm::OwnLines(lines),
        };
        let source = match &self.selection {
            Some(source) => RowSource::Container(split_path(&source.path).0),
            None if list.is_table => RowSource::Table,
            None => RowSource::List,
        };
        let appends_values = list.appends_values;
        Sweep { templates, form, appends_values, source, identifies_rows: self.is_stored }
    }
}

impl JobCommand {
    /// The words with their placeholders. Those of a script are only its arguments.
    pub fn words(&self) -> Vec<String> {
        match self {
            JobCommand::Words(words) => words.clone(),
            JobCommand::Line { shell, line } => shell.command(line),
            JobCommand::OwnLines { shell, .. } => shell.command("{}"),
            JobCommand::Script => Vec::new(),
        }
    }
}

impl Shell {
    pub fn for_job(has_image: bool) -> Shell {
        if has_image { Shell::Posix } else { Shell::Bash }
    }

    /// The command that runs a line.
    pub fn command(self, line: &str) -> Vec<String> {
        let program = match self {
            Shell::Bash => "bash",
            Shell::Posix => "/bin/sh",
        };
        [program, "-c", line].map(str::to_owned).into()
    }
}

impl TaskValues {
    pub fn numbers(&self) -> Option<&TaskNumbers> {
        match self {
            TaskValues::Numbers(numbers) => Some(numbers),
            TaskValues::One | TaskValues::List(_) | TaskValues::LongList => None,
        }
    }

    /// A list with one value for each task, which a command without a placeholder also gets.
    pub fn of_lines(lines: impl IntoIterator<Item = String>) -> TaskValues {
        let rows = lines.into_iter().map(|line| vec![line]).collect();
        TaskValues::List(ValueList { rows, appends_values: true, is_table: false })
    }
}

impl FileSource {
    /// The input that gives each task its file or folder.
    pub fn implied_input(&self) -> String {
        let name = if self.has_parameters { "{1}" } else { "{}" };
        let suffix = if self.selects_folders { "/" } else { "" };
        format!("{}/{name}{suffix}", split_path(&self.path).0)
    }
}
