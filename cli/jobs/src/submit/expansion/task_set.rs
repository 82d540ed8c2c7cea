//! Turns a command and its range, lists or table into the tasks of a job.

pub(in crate::submit) mod sweep_checks;

use super::{selected_files, stored_spec};
use crate::submit::description::command_source::{CommandSource, is_empty_command, shell_command};
use crate::submit::lists::{self, SweepList, table_rows};
use crate::submit::{JobDescription, TaskTemplate, stdin};
use anyhow::{anyhow, bail, ensure};
use lote_api::job_control::size_limits::LIST_ROWS_MAX;
use lote_api::job_control::submission::SubmissionTasks;
use lote_api::stored_jobs::plan::RECIPE_TASKS_MAX;
use lote_files::snapshot::missing_program::{is_executable, is_in_search_path};
use lote_sweeps::column_names;
use lote_sweeps::shell_line::ShellLine;
use lote_sweeps::table::Header;
use lote_sweeps::templates::SweepTemplates;
use lote_sweeps::value_rules::ValueRules;
use lote_terminal::output::one_line;
use lote_terminal::{Output, note};
use lote_types::model::OutputTo;
use lote_types::parse::file_templates::{FileTemplates, RowSource};
use lote_types::parse::parallel_placeholders::{SweepEntry, fill_path, fill_plain};
use lote_types::spec::stored_job::split_path;
use lote_types::spec::table_row::TableVersion;
use std::path::Path;

/// The tasks of a job, and the templates that they share.
#[derive(Clone)]
pub struct TasksToSubmit {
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
    pub fn from_job(job: &JobDescription) -> anyhow::Result<TasksToSubmit> {
        TasksToSubmit::read(job, selected_files::select_local(job)?)
    }

    /// Like [`TasksToSubmit::from_job`]. `selected_rows` are the files or folders that `--each` or
    /// `--each-folder` has selected.
    pub fn read(
        job: &JobDescription,
        selected_rows: Option<Vec<Vec<String>>>,
    ) -> anyhow::Result<TasksToSubmit> {
        check_lists(job)?;

        if let Some(mut sweep) = Sweep::read(job, selected_rows)? {
            if job.is_stored {
                let stored = stored_spec::from_options(job, &sweep.templates);
                stored_spec::check_list_size(&stored, job, sweep.list.entries.len() as u64)?;
            }

            sweep.check_values(job)?;
            let findings = sweep_checks::check_list(job, &sweep)?;
            print_warnings(&findings.warnings);
            print_pipefail_hint(job, Some(&sweep));

            let mut entries = sweep.entries(job)?;
            sweep.move_rows_into(&mut entries, job)?;
            let tasks = SubmissionTasks::List { first: 1, entries };
            let overwritten_file = findings.overwritten_file;
            return Ok(TasksToSubmit { tasks, templates: sweep.templates, overwritten_file });
        }

        // Slurm's commands have no placeholders, and programs parse their output.
        let mut templates = typed_templates(job);
        let mut overwritten_file = None;
        if job.slurm.is_none() {
            if let Some(numbers) = &job.tasks.array {
                if job.is_stored || job.stage.is_some() {
                    let tasks = usize::try_from(numbers.count()).unwrap_or(usize::MAX);
                    templates.check_placeholder_count(tasks).map_err(|reason| anyhow!(reason))?;
                }
                templates.prepare_for_numbers(numbers).map_err(|reason| anyhow!(reason))?;
            }
            let is_input_piped = stdin::detect() != stdin::StdinOwnership::None;
            let findings = sweep_checks::check_without_list(job, &templates, is_input_piped)?;
            print_warnings(&findings.warnings);
            overwritten_file = findings.overwritten_file;
        }
        print_pipefail_hint(job, None);

        let tasks = match &job.tasks.array {
            Some(numbers) => SubmissionTasks::Numbers {
                ranges: numbers.ranges().to_vec(),
                width: numbers.width(),
            },
            None => SubmissionTasks::One,
        };
        Ok(TasksToSubmit { tasks, templates, overwritten_file })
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

/// The input that the `--each` of a stored job implies comes first.
fn typed_templates(job: &JobDescription) -> SweepTemplates {
    let name = if lists::has_lists(&job.tasks.command) { "{1}" } else { "{}" };
    let implied =
        job.inputs.selection().filter(|_| job.is_stored).map(|selection| selection.input_for(name));
    let inputs = implied.into_iter().chain(job.inputs.paths()).collect();

    SweepTemplates {
        command: job.tasks.command.clone(),
        files: FileTemplates { inputs, patterns: job.store.patterns.clone() },
        output: job.tasks.output.templates(),
        variables: job.place.typed_variables(),
    }
}

fn print_warnings(warnings: &[String]) {
    for warning in warnings {
        note!("warning: {}", one_line(warning));
    }
}

/// The line does what a shell does, so the hint is left out of the logs of scripts.
fn print_pipefail_hint(job: &JobDescription, sweep: Option<&Sweep>) {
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
    Ok(Some(SweepList { command: shell_command("{}", tasks.has_image), ..list }))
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
fn check_lists(job: &JobDescription) -> anyhow::Result<()> {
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
        job: &JobDescription,
        selected_rows: Option<Vec<Vec<String>>>,
    ) -> anyhow::Result<Option<Sweep>> {
        let command = &job.tasks.command;
        let mut templates = typed_templates(job);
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

    fn entries(&self, job: &JobDescription) -> anyhow::Result<Vec<SweepEntry>> {
        let mut entries = match (job.tasks.source, self.list.command.split_last()) {
            (CommandSource::ShellLine, Some((line, shell))) => {
                let text = self.line_with_values(line);
                let line = ShellLine::parse(&text);
                self.entries_in_shell(shell, |values, number| line.fill(values, number))
            }
            (CommandSource::InputLines, Some((_, shell))) => {
                let folder = job.place.cwd.as_deref().unwrap_or(Path::new("."));
                self.entries_in_shell(shell, |values, _| input_as_line(values, folder))
            }
            _ => self.list.entries().collect(),
        };

        self.templates.fill_variables(&mut entries, &self.list.entries);
        if self.templates.output.paths().any(|path| path.replace("{}", "").contains('{')) {
            for ((number, values), entry) in (1..).zip(&self.list.entries).zip(&mut entries) {
                entry.output = Some(Box::new(self.task_output(values, number)?));
            }
        }

        if job.is_stored || self.has_files_per_entry() {
            let source = match job.inputs.selection() {
                Some(selection) => RowSource::Container(selection.container),
                None if job.tasks.lists.table.is_some() => RowSource::Table,
                None => RowSource::List,
            };
            self.templates.files.fill(&mut entries, &self.list.entries, source);
        }
        Ok(entries)
    }

    /// Whether the files have placeholders that the cluster cannot fill. It knows only the `{}`
    /// after an input's container.
    fn has_files_per_entry(&self) -> bool {
        let has_placeholder = |text: &str| text.contains('{');
        let is_beyond_cluster = |input: &String| {
            let (container, prefix) = split_path(input);
            has_placeholder(container) || has_placeholder(&prefix.replace("{}", ""))
        };
        self.templates.files.inputs.iter().any(is_beyond_cluster)
            || self.templates.files.patterns.iter().any(|pattern| has_placeholder(pattern))
    }

    /// Moves each row of a table into the entry that was made from it.
    fn move_rows_into(
        &mut self,
        entries: &mut [SweepEntry],
        job: &JobDescription,
    ) -> anyhow::Result<()> {
        let Some(table) = self.table.take() else { return Ok(()) };
        let width = self.list.entries[0].len();

        // Fill in a marked row to see which columns the templates use.
        let rows = std::mem::replace(&mut self.list.entries, vec![table_rows::marked_row(width)]);
        let marked = self.entries(job)?;
        let mut used_columns = table_rows::marked_columns(&marked[0]);
        // The cluster fills the whole row into `--input`.
        if job.inputs.paths().any(|input| input.contains("{}")) {
            used_columns.extend(0..width);
        }

        table_rows::attach(entries, rows, table, used_columns);
        Ok(())
    }

    /// The line of `--shell`, with the `{}` that stands for appended values.
    fn line_with_values(&self, line: &str) -> String {
        let uses_values = ShellLine::parse(line).has_placeholder() || line.contains("LOTE_ENTRY");
        if uses_values || !self.list.appends_values {
            return line.to_owned();
        }
        format!("{} {{}}", line.trim_end())
    }

    /// Refuses placeholders without a value, and values that would not stay text.
    fn check_values(&self, job: &JobDescription) -> anyhow::Result<()> {
        let rules = match (job.tasks.source, self.list.command.last()) {
            (CommandSource::ShellLine, Some(line)) => {
                ValueRules::for_line(&self.line_with_values(line))
            }
            _ => ValueRules::for_words(&self.list.template()),
        };
        let are_files = job.inputs.has_selection();
        self.templates
            .check_rows(&self.list.entries, rules, are_files)
            .map_err(|reason| anyhow!(column_names::restore_names(&reason, &self.names)))
    }

    /// `line` returns the line of shell for the values and the number of a task.
    fn entries_in_shell(
        &self,
        shell: &[String],
        line: impl Fn(&[String], usize) -> String,
    ) -> Vec<SweepEntry> {
        let entry = |(number, values): (usize, &Vec<String>)| SweepEntry {
            command: [shell, &[line(values, number)]].concat(),
            name: values.join(" "),
            ..SweepEntry::default()
        };
        (1..).zip(&self.list.entries).map(entry).collect()
    }

    fn task_output(&self, values: &[String], number: usize) -> anyhow::Result<OutputTo> {
        let output = self.templates.output.clone().map(|path| fill_path(&path, values, number));

        // The cluster fills these later, and cannot tell that they were part of a value.
        for (template, path) in self.templates.output.paths().zip(output.paths()) {
            for pattern in ["{}", "%N"] {
                ensure!(
                    path.matches(pattern).count() <= template.matches(pattern).count(),
                    "a task cannot write to `{path}` with --stdout or --stderr, because of the \
                     `{pattern}` in its value; redirect the output with --shell instead"
                );
            }
        }
        Ok(output)
    }
}
