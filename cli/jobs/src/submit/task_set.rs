//! Turns a command and its range, lists or table into the tasks of a job.

use super::lists::{self, List};
use super::table::Header;
use super::{Submit, column_names, sweep_checks};
use anyhow::{bail, ensure};
use clap::Args;
use lote_api::submission::Tasks;
use lote_terminal::output::one_line;
use lote_types::model::OutputTo;
use lote_types::typed::lists::{Entry, fill_path, placeholders};
use lote_types::typed::script::ShellLine;

/// The tasks of a job, and the command that they share.
pub(super) struct TaskSet {
    pub tasks: Tasks,
    /// The command without its `:::` lists.
    pub command: Vec<String>,
}

/// A command with the values of its tasks. Its templates refer to columns by number.
pub(super) struct Sweep {
    pub list: List,
    pub output: OutputTo,
    /// The header of `--table`.
    pub names: Vec<String>,
}

impl TaskSet {
    /// Reads the lists, and prints warnings about them.
    pub fn of(submit: &Submit) -> anyhow::Result<TaskSet> {
        check_lists(submit)?;

        if let Some(sweep) = Sweep::read(submit)? {
            warn(&sweep_checks::of_list(submit, &sweep)?);
            let entries = sweep.entries(submit.shell.is_some())?;
            return Ok(TaskSet {
                tasks: Tasks::List { first: 1, entries },
                command: sweep.list.command,
            });
        }

        warn(&sweep_checks::without_list(submit));
        let tasks = match &submit.array {
            Some(numbers) => {
                Tasks::Numbers { ranges: numbers.ranges().to_vec(), width: numbers.width() }
            }
            None => Tasks::One,
        };
        Ok(TaskSet { tasks, command: submit.command.clone() })
    }
}

fn warn(warnings: &[String]) {
    for warning in warnings {
        eprintln!("lote: warning: {}", one_line(warning));
    }
}

/// Refuses `:::` lists that would not be read as the user means them.
fn check_lists(submit: &Submit) -> anyhow::Result<()> {
    if !lists::has_lists(&submit.command) {
        return Ok(());
    }

    // With the options of earlier releases alone, such a `:::` is an ordinary argument.
    if submit.shell.is_some() || submit.table.is_some() || submit.null {
        ensure!(
            submit.array.is_none() && submit.list_file().is_none(),
            "`:::` cannot be combined with --array, --each or --table; several `:::` lists give \
             all combinations"
        );
    }

    if !std::env::args_os().any(|word| word == "--") {
        let own = Submit::augment_args(clap::Command::new("submit"));
        let values = submit.command.iter().skip_while(|word| !lists::is_mark(word));
        let mut options = values.filter_map(|value| value.strip_prefix("--")?.split('=').next());
        if let Some(option) =
            options.find(|long| own.get_arguments().any(|known| known.get_long() == Some(long)))
        {
            bail!(
                "--{option} stands in a list; put options before the command, or write `--` there \
                 if it is a value"
            );
        }
    }
    Ok(())
}

impl Sweep {
    /// Returns `None` for a range or a single task.
    fn read(submit: &Submit) -> anyhow::Result<Option<Sweep>> {
        let command = &submit.command;
        let output = submit.streams.templates();
        let separator = submit.colsep.as_deref();
        let header = submit.header.map(|lines| lines.map_or(Header::Present, Header::Lines));
        let with_values = |entries| List { command: command.clone(), entries, is_plain: false };

        if let Some(file) = &submit.table {
            let templates: Vec<&str> =
                command.iter().map(String::as_str).chain(output.paths()).collect();
            let sheet = lists::of_table(file, separator, header, &templates)?;
            let command =
                command.iter().map(|word| column_names::numbered(word, &sheet.names)).collect();
            let output = output.map(|path| column_names::numbered(&path, &sheet.names));
            return Ok(Some(Sweep {
                list: List { command, ..with_values(sheet.rows) },
                output,
                names: sheet.names,
            }));
        }

        let header = header.unwrap_or(Header::Absent);
        let list = match submit.list_file() {
            Some(file) if submit.null => Some(with_values(
                lists::null_terminated(file)?.into_iter().map(|value| vec![value]).collect(),
            )),
            // A line of shell has all placeholders, so the checks of --each do not apply to it.
            Some(file) if submit.shell.is_some() => {
                Some(with_values(lists::of_lines(file, separator, header, &[])?.entries))
            }
            Some(file) => Some(lists::of_lines(file, separator, header, command)?),
            None if submit.array.is_some() => None,
            None if submit.null => lists::of_words_with(command, lists::null_terminated)?,
            None => lists::of_words(command)?,
        };
        Ok(list.map(|list| Sweep { list, output, names: Vec::new() }))
    }

    fn entries(&self, is_shell: bool) -> anyhow::Result<Vec<Entry>> {
        let mut entries = match self.list.command.split_last() {
            Some((line, shell)) if is_shell => self.entries_of_line(shell, line)?,
            _ => self.list.entries().collect(),
        };

        if self.output.paths().flat_map(placeholders).any(|(placeholder, _)| placeholder != "{}") {
            for ((number, values), entry) in (1..).zip(&self.list.entries).zip(&mut entries) {
                entry.output = Some(Box::new(self.output_of(values, number)?));
            }
        }
        Ok(entries)
    }

    fn entries_of_line(&self, shell: &[String], typed: &str) -> anyhow::Result<Vec<Entry>> {
        let uses_values = ShellLine::parse(typed).has_placeholder() || typed.contains("LOTE_ENTRY");
        let text =
            if uses_values { typed.to_owned() } else { format!("{} {{}}", typed.trim_end()) };
        let line = ShellLine::parse(&text);
        ensure!(
            !line.has_placeholder_in_document(),
            "--shell cannot quote a value in or after a here-document; begin the line with \
             `value={{}};`, and write $value there"
        );

        let entry = |(number, values): (usize, &Vec<String>)| Entry {
            command: [shell, &[line.fill(values, number)]].concat(),
            name: values.join(" "),
            output: None,
        };
        Ok((1..).zip(&self.list.entries).map(entry).collect())
    }

    fn output_of(&self, values: &[String], number: usize) -> anyhow::Result<OutputTo> {
        let output = self.output.clone().map(|path| fill_path(&path, values, number));

        // The cluster fills these later, and cannot tell that they were part of a value.
        for (template, path) in self.output.paths().zip(output.paths()) {
            for pattern in ["{}", "%N"] {
                ensure!(
                    path.matches(pattern).count() <= template.matches(pattern).count(),
                    "--stdout and --stderr cannot name the file `{path}`, because of the \
                     `{pattern}` in its value; redirect with --shell"
                );
            }
        }
        Ok(output)
    }
}
