//! Reads the range, lists or table of a command into the description of its tasks.

pub(in crate::submit) mod sweep_checks;

use super::{selected_files, stored_spec};
use crate::submit::lists::{self, SweepList, table_rows};
use crate::submit::local_job::command_source::{CommandSource, is_empty_command};
use crate::submit::{LocalJob, TaskTemplate, stdin};
use anyhow::{Context, anyhow, bail, ensure};
use lote_api::job_control::description::tasks::{
    ExpandedTasks, FileSource, JobCommand, TaskDescription, TaskValues, ValueList,
};
use lote_api::job_control::size_limits::LIST_ROWS_MAX;
use lote_api::job_control::submission::SubmissionTasks;
use lote_api::stored_jobs::plan::RECIPE_TASKS_MAX;
use lote_files::snapshot::missing_program::{is_executable, is_in_search_path};
use lote_sweeps::column_names;
use lote_sweeps::table::Header;
use lote_sweeps::templates::SweepTemplates;
use lote_terminal::output::one_line;
use lote_terminal::{Output, note};
use lote_types::parse::parallel_placeholders::{SweepEntry, fill_plain};
use lote_types::spec::table_row::TableVersion;
use std::collections::BTreeSet;
use std::path::Path;

/// The tasks of a job, and the templates that they share.
#[derive(Clone)]
pub struct TasksToSubmit {
    /// It describes all tasks, even if `tasks` has lost some, but lacks the rows of a long list.
    pub description: TaskDescription,
    pub tasks: SubmissionTasks,
    /// They refer to columns by number, and the command lacks its `:::` lists.
    pub templates: SweepTemplates,
    /// A file that several tasks certainly replace if they run in one folder.
    pub overwritten_file: Option<String>,
}

/// A command with the values of its tasks. Its templates refer to columns by number.
pub(in crate::submit) struct Sweep {
    pub list: SweepList,
    pub templates: SweepTemplates,
    /// The header of `--table`.
    pub names: Vec<String>,
    /// The file of `--table`, unless it is a pipe.
    pub table: Option<TableVersion>,
}

impl TasksToSubmit {
    /// Reads the lists, and prints warnings about them.
    pub fn from_job(job: &LocalJob) -> anyhow::Result<TasksToSubmit> {
        TasksToSubmit::read(job, selected_files::select_local(job)?)
    }

    /// Like [`TasksToSubmit::from_job`]. `selected_rows` are the files or folders that `--each` or
    /// `--each-folder` has selected.
    pub fn read(
        job: &LocalJob,
        selected_rows: Option<Vec<Vec<String>>>,
    ) -> anyhow::Result<TasksToSubmit> {
        check_lists(job)?;

        let typed = describe_typed(job);
        match Sweep::read(job, typed.templates(), selected_rows)? {
            Some(sweep) => TasksToSubmit::of_list(job, typed, sweep),
            None => TasksToSubmit::without_list(job, typed),
        }
    }

    fn of_list(
        job: &LocalJob,
        typed: TaskDescription,
        mut sweep: Sweep,
    ) -> anyhow::Result<TasksToSubmit> {
        if job.is_stored {
            let stored = typed.stored_job(&sweep.templates);
            stored_spec::check_list_size(&stored, job, sweep.list.entries.len() as u64)?;
        }

        let width = sweep.list.entries.first().map_or(0, Vec::len);
        let mut description = sweep.move_rows_into(typed, job);
        let ExpandedTasks { mut tasks, templates } = description
            .expand()
            .map_err(|reason| anyhow!(column_names::restore_names(&reason, &sweep.names)))?;
        let table = match sweep.table.take() {
            Some(table) => Some((table, find_used_columns(&description, width)?)),
            None => None,
        };

        sweep.list.entries = description.take_rows();
        let findings = sweep_checks::check_list(job, &sweep)?;
        print_warnings(&findings.warnings);
        print_pipefail_hint(job, Some(&sweep));

        if let Some((table, used_columns)) = table
            && let SubmissionTasks::List { entries, .. } = &mut tasks
        {
            table_rows::attach(entries, sweep.list.entries, table, used_columns);
        }
        let overwritten_file = findings.overwritten_file;
        Ok(TasksToSubmit { description, tasks, templates, overwritten_file })
    }

    fn without_list(job: &LocalJob, description: TaskDescription) -> anyhow::Result<TasksToSubmit> {
        let ExpandedTasks { tasks, templates } =
            description.expand().map_err(|reason| anyhow!(reason))?;

        // Slurm's commands have no placeholders, and programs parse their output.
        let mut overwritten_file = None;
        if job.slurm.is_none() {
            let is_input_piped = stdin::detect() != stdin::StdinOwnership::None;
            let findings = sweep_checks::check_without_list(job, &templates, is_input_piped)?;
            print_warnings(&findings.warnings);
            overwritten_file = findings.overwritten_file;
        }
        print_pipefail_hint(job, None);

        Ok(TasksToSubmit { description, tasks, templates, overwritten_file })
    }

    /// The stored inputs of each task of a stored job, with their placeholders filled.
    pub fn inputs_by_task(&self) -> Vec<Vec<String>> {
        let templates = &self.templates.files.inputs;
        match &self.tasks {
            SubmissionTasks::One => vec![templates.clone()],
            SubmissionTasks::Numbers { ranges, width } => {
                let numbers = ranges.iter().flat_map(|range| range.numbers());
                let ids = numbers.map(|number| format!("{number:0width$}", width = *width));
                ids.map(|id| templates.iter().map(|input| fill_plain(input, &id)).collect())
                    .collect()
            }
            SubmissionTasks::List { entries, .. } => {
                let files = entries.iter().filter_map(|entry| entry.files.as_ref());
                files.map(|files| files.inputs.clone()).collect()
            }
        }
    }
}

/// It is empty unless the tasks come from a list.
pub(in crate::submit) fn list_entries(tasks: &SubmissionTasks) -> &[SweepEntry] {
    match tasks {
        SubmissionTasks::List { entries, .. } => entries,
        SubmissionTasks::One | SubmissionTasks::Numbers { .. } => &[],
    }
}

/// Describes the tasks as far as the options do. The command still has its `:::` lists.
fn describe_typed(job: &LocalJob) -> TaskDescription {
    let selection = job.inputs.selected_path().map(|path| FileSource {
        path: path.to_owned(),
        selects_folders: job.tasks.lists.each_folder.is_some(),
        has_parameters: lists::has_lists(&job.tasks.command),
    });

    TaskDescription {
        command: describe_command(&job.tasks, &job.tasks.command),
        values: job.tasks.array.clone().map_or(TaskValues::One, TaskValues::Numbers),
        selection,
        variables: job.place.typed_variables(),
        inputs: job.inputs.paths().collect(),
        patterns: job.store.patterns.clone(),
        store_in: job.store.store_in.clone(),
        output: job.tasks.output.templates(),
        is_stored: job.is_stored,
        is_stage: job.stage.is_some(),
        // The line of `lote make` sets the option itself.
        has_pipefail: job.is_stored && job.tasks.shell_line.is_some() && job.stage.is_none(),
        has_project: job.snapshot.has_project(),
        as_is: job.as_is.clone(),
    }
}

fn describe_command(tasks: &TaskTemplate, words: &[String]) -> JobCommand {
    match (tasks.source, words) {
        (CommandSource::Script, []) => JobCommand::Script,
        (CommandSource::ShellLine, [_, _, line]) => {
            JobCommand::Line { shell: tasks.shell(), line: line.clone() }
        }
        _ => JobCommand::Words(words.to_vec()),
    }
}

/// The columns of a table that reach its tasks.
fn find_used_columns(tasks: &TaskDescription, width: usize) -> anyhow::Result<BTreeSet<usize>> {
    let marked = tasks.sample_entry(table_rows::marked_row(width));
    let marked = marked.context("could not find out which columns of the table the tasks use")?;
    let mut used_columns = table_rows::marked_columns(&marked);

    // The cluster fills the whole row into `--input`.
    if tasks.inputs.iter().any(|input| input.contains("{}")) {
        used_columns.extend(0..width);
    }
    Ok(used_columns)
}

fn print_warnings(warnings: &[String]) {
    for warning in warnings {
        note!("warning: {}", one_line(warning));
    }
}

/// The line does what a shell does, so the hint is left out of the logs of scripts.
fn print_pipefail_hint(job: &LocalJob, sweep: Option<&Sweep>) {
    let has_pipefail =
        (job.is_stored || job.stage.is_some()) && job.tasks.source == CommandSource::ShellLine;
    if Output::Stderr.is_terminal()
        && !has_pipefail
        && let Some(hint) = sweep_checks::pipefail_hint(&job.tasks, sweep)
    {
        note!("hint: {hint}");
    }
}

/// Reads the lists of a command line without a command, and drops the inputs that would run
/// nothing.
fn read_input_lines(tasks: &TaskTemplate) -> anyhow::Result<Option<SweepList>> {
    let read = if tasks.lists.null { lists::read_null_terminated } else { lists::read_lines };
    let Some(mut list) = lists::from_command_with(&tasks.command, read)? else {
        return Ok(None);
    };

    let input_count = list.entries.len();
    list.entries.retain(|values| !is_empty_command(&values.join(" ")));
    ensure!(
        !list.entries.is_empty(),
        "there is nothing to run: no command was given, and every input in the list is empty or a \
         comment"
    );

    let skipped_count = input_count - list.entries.len();
    if skipped_count > 0 {
        let inputs = if skipped_count == 1 {
            "input that is empty or a comment"
        } else {
            "inputs that are empty or comments"
        };
        note!("skipped {skipped_count} {inputs}");
    }
    Ok(Some(SweepList { command: tasks.shell().command("{}"), ..list }))
}

/// The line of shell for the inputs of a task without a command. If the first one is, as a whole,
/// the path of an executable file, the line runs that file.
fn input_as_line(values: &[String], folder: &Path) -> String {
    let mut words = values.to_vec();
    if let Some(program) = words.first_mut()
        && is_executable(&folder.join(&program))
    {
        let search_path = std::env::var("PATH").unwrap_or_default();
        if !program.contains('/') && !is_in_search_path(program, &search_path, folder) {
            program.insert_str(0, "./");
        }
        // `--resume` compares commands, so a line that needs no quotes must not get any.
        if !program.chars().all(|letter| letter.is_alphanumeric() || "/._-+,=%@:".contains(letter))
        {
            *program = format!("'{}'", program.replace('\'', r"'\''"));
        }
    }
    words.join(" ")
}

/// Refuses `:::` lists that would not be read as the user means them.
fn check_lists(job: &LocalJob) -> anyhow::Result<()> {
    if !lists::has_lists(&job.tasks.command) {
        return Ok(());
    }

    // In a plain command with --array or --each, `:::` is an ordinary argument.
    if job.tasks.source != CommandSource::Words
        || job.tasks.lists.table.is_some()
        || job.tasks.lists.null
        || job.is_stored
        || job.inputs.has_selection()
    {
        let has_local_list = job.tasks.list_file().is_some() && !job.inputs.has_selection();
        ensure!(
            job.tasks.array.is_none() && !has_local_list,
            "`:::` cannot be combined with --array, --each or --table, unless --each selects \
             files; several `:::` lists give all combinations"
        );
    }

    if !std::env::args_os().any(|word| word == "--") {
        let definition = crate::submit::option_definitions();
        let values = job.tasks.command.iter().skip_while(|word| !lists::is_list_separator(word));
        let mut options = values.filter_map(|value| value.strip_prefix("--")?.split('=').next());
        if let Some(option) = options
            .find(|long| definition.get_arguments().any(|known| known.get_long() == Some(long)))
        {
            bail!(
                "--{option} appears in a list of inputs; put options before the command, or write \
                 `--` there if it is a value"
            );
        }
    }
    Ok(())
}

impl Sweep {
    /// Returns `None` for a range or a single task.
    fn read(
        job: &LocalJob,
        mut templates: SweepTemplates,
        selected_rows: Option<Vec<Vec<String>>>,
    ) -> anyhow::Result<Option<Sweep>> {
        let command = &job.tasks.command;
        let texts: Vec<&str> = templates.texts().collect();
        let separator = job.tasks.lists.colsep.as_deref();
        let header =
            job.tasks.lists.header.map(|lines| lines.map_or(Header::Present, Header::Lines));
        let with_values =
            |entries| SweepList { command: command.to_vec(), entries, appends_values: true };

        let rows_max = if job.stage.is_some() { RECIPE_TASKS_MAX as usize } else { LIST_ROWS_MAX };
        let mut names = None;
        let mut table = None;
        let list = match job.tasks.list_file() {
            _ if selected_rows.is_some() => {
                selected_rows.map(|rows| lists::combine(rows, command)).transpose()?
            }
            Some(file) if job.tasks.lists.table.is_some() => {
                let (sheet, version) =
                    lists::read_table_file(file, separator, header, &texts, rows_max)?;
                names = Some(sheet.names);
                table = version;
                Some(with_values(sheet.rows))
            }
            Some(file) if job.tasks.lists.null => Some(with_values(
                lists::read_null_terminated(file)?.into_iter().map(|value| vec![value]).collect(),
            )),
            Some(file) => {
                let header = header.unwrap_or(Header::Absent);
                let rows = lists::read_each_file(file, separator, header, &texts, rows_max)?;
                // Otherwise the command may read its line from LOTE_ENTRY.
                let appends_values =
                    separator.is_some() || job.tasks.shell_line.is_some() || job.is_stored;
                Some(SweepList { appends_values, ..with_values(rows) })
            }
            None if job.tasks.array.is_some() => None,
            None if job.tasks.source == CommandSource::InputLines => read_input_lines(&job.tasks)?,
            None if job.tasks.lists.null => {
                lists::from_command_with(command, lists::read_null_terminated)?
            }
            None => lists::from_command(command)?,
        };
        let Some(mut list) = list else { return Ok(None) };

        templates.command = list.command;
        if names.is_some() || separator.is_some() {
            for text in templates.texts_mut() {
                column_names::check_names(text, names.as_deref())?;
                *text = column_names::replace_names_with_numbers(
                    text,
                    names.as_deref().unwrap_or_default(),
                );
            }
        }
        list.command = templates.command.clone();
        list.appends_values &= !templates.has_variables_per_entry();
        Ok(Some(Sweep { list, templates, names: names.unwrap_or_default(), table }))
    }

    /// Completes the `typed` description with the templates in their final form, and the rows.
    fn move_rows_into(&mut self, typed: TaskDescription, job: &LocalJob) -> TaskDescription {
        let rows = std::mem::take(&mut self.list.entries);
        let SweepTemplates { command, files, output, variables } = self.templates.clone();

        let command = if job.tasks.source == CommandSource::InputLines && !command.is_empty() {
            let folder = job.place.cwd.as_deref().unwrap_or(Path::new("."));
            let lines = rows.iter().map(|values| input_as_line(values, folder)).collect();
            JobCommand::OwnLines { shell: job.tasks.shell(), lines }
        } else {
            describe_command(&job.tasks, &command)
        };
        let list = ValueList {
            rows,
            appends_values: self.list.appends_values,
            is_table: job.tasks.lists.table.is_some(),
        };

        // The templates begin with the input that a selection implies.
        let implied_count = files.inputs.len() - typed.inputs.len();
        TaskDescription {
            command,
            values: TaskValues::List(list),
            variables,
            inputs: files.inputs[implied_count..].to_vec(),
            patterns: files.patterns,
            output,
            ..typed
        }
    }
}
