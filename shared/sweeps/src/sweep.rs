//! Makes a task of each row of a list, from the templates that all tasks share. Errors are messages
//! for the user.

use crate::shell_line::ShellLine;
use crate::templates::SweepTemplates;
use crate::value_rules::ValueRules;
use lote_types::model::OutputTo;
use lote_types::parse::file_templates::RowSource;
use lote_types::parse::parallel_placeholders::{SweepEntry, SweepList, fill, fill_path};
use lote_types::spec::stored_job::split_path;

/// How the values of a row get into the command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommandForm<'a> {
    /// They replace the placeholders in the arguments as they are.
    Words,
    /// The last word is a line of shell, in which they are quoted.
    Line,
    /// Each row has its own line of shell, which replaces the last word.
    OwnLines(&'a [String]),
}

#[derive(Debug, Clone, Copy)]
pub struct Sweep<'a> {
    pub templates: &'a SweepTemplates,
    pub form: CommandForm<'a>,
    /// Whether a command without a placeholder gets the values as its last arguments.
    pub appends_values: bool,
    pub source: RowSource<'a>,
    /// Whether each task needs its own list of files, even if the cluster could fill it.
    pub identifies_rows: bool,
}

/// Whether a line of shell gets its task's values without any being appended.
pub fn uses_values(line: &str) -> bool {
    ShellLine::parse(line).has_placeholder() || line.contains("LOTE_ENTRY")
}

impl Sweep<'_> {
    /// Refuses placeholders without a value, and values that would not stay text.
    pub fn check(&self, rows: &[Vec<String>]) -> Result<(), String> {
        let rules = match (self.form, self.templates.command.last()) {
            (CommandForm::Line, Some(line)) => ValueRules::for_line(&self.line_with_values(line)),
            _ => ValueRules::for_words(&self.words_with_values()),
        };
        let are_files = matches!(self.source, RowSource::Container(_));
        self.templates.check_rows(rows, rules, are_files)
    }

    /// The rows must have passed [`Sweep::check`], or their values may run as commands.
    pub fn entries(&self, rows: &[Vec<String>]) -> Result<Vec<SweepEntry>, String> {
        let mut entries = self.commands(rows);
        self.templates.fill_variables(&mut entries, rows);

        if self.templates.output.paths().any(|path| path.replace("{}", "").contains('{')) {
            for ((number, values), entry) in (1..).zip(rows).zip(&mut entries) {
                entry.output = Some(Box::new(self.task_output(values, number)?));
            }
        }

        if self.identifies_rows || self.has_files_per_entry() {
            self.templates.files.fill(&mut entries, rows, self.source);
        }
        Ok(entries)
    }

    fn commands(&self, rows: &[Vec<String>]) -> Vec<SweepEntry> {
        match (self.form, self.templates.command.split_last()) {
            (CommandForm::Line, Some((line, shell))) => {
                let text = self.line_with_values(line);
                let line = ShellLine::parse(&text);
                entries_of(rows, |values, number| [shell, &[line.fill(values, number)]].concat())
            }
            (CommandForm::OwnLines(lines), Some((_, shell))) => entries_of(rows, |_, number| {
                shell.iter().chain(lines.get(number - 1)).cloned().collect()
            }),
            _ => {
                let words = self.words_with_values();
                entries_of(rows, |values, number| {
                    words.iter().flat_map(|word| fill(word, values, number)).collect()
                })
            }
        }
    }

    fn is_appending(&self) -> bool {
        self.appends_values && !self.templates.has_variables_per_entry()
    }

    /// The command, with the `{}` that stands for appended values.
    fn words_with_values(&self) -> Vec<String> {
        let command = self.templates.command.clone();
        SweepList { command, entries: Vec::new(), appends_values: self.is_appending() }.template()
    }

    /// The line of shell, with the `{}` that stands for appended values.
    fn line_with_values(&self, line: &str) -> String {
        if !self.is_appending() || uses_values(line) {
            return line.to_owned();
        }
        format!("{} {{}}", line.trim_end())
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

    fn task_output(&self, values: &[String], number: usize) -> Result<OutputTo, String> {
        let output = self.templates.output.clone().map(|path| fill_path(&path, values, number));

        // The cluster fills these later, and cannot tell that they were part of a value.
        for (template, path) in self.templates.output.paths().zip(output.paths()) {
            for pattern in ["{}", "%N"] {
                if path.matches(pattern).count() > template.matches(pattern).count() {
                    return Err(format!(
                        "a task cannot write to `{path}` with --stdout or --stderr, because of \
                         the `{pattern}` in its value; redirect the output with --shell instead"
                    ));
                }
            }
        }
        Ok(output)
    }
}

/// `command` returns the words for the values and the number of a task.
fn entries_of(
    rows: &[Vec<String>],
    command: impl Fn(&[String], usize) -> Vec<String>,
) -> Vec<SweepEntry> {
    let entry = |(number, values): (usize, &Vec<String>)| SweepEntry {
        command: command(values, number),
        name: values.join(" "),
        ..SweepEntry::default()
    };
    (1..).zip(rows).map(entry).collect()
}
