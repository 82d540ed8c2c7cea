//! The texts of a sweep that may have placeholders, and the mistakes for which it is refused. The
//! commands and the console share these rules. Errors are messages for the user.

use crate::programs::program_name;
use crate::value_rules::ValueRules;
use lote_types::model::{EnvironmentSetting, OutputTo};
use lote_types::parse::array_ranges::TaskNumbers;
use lote_types::parse::braces::{Braced, find_braced, replace_braced};
use lote_types::parse::file_templates::FileTemplates;
use lote_types::parse::parallel_placeholders::{
    Placeholder, SweepEntry, column_index, fill_number, fill_text, fill_with, has_escape,
    has_placeholder, is_unsupported_form, placeholders,
};
use lote_types::spec::stored_job::InputPath;

/// Each task of a list may have this many placeholders, however long the list is.
pub const FREE_PLACEHOLDERS: usize = 100;
/// The further placeholders of all tasks of a list. Filling in this many takes a few seconds.
pub const FURTHER_PLACEHOLDERS_MAX: usize = 10_000_000;

/// A worker replaces this in the value of a variable by the task's id.
const TASK_ID_REFERENCE: &str = "${AZ_BATCH_TASK_ID}";
/// The variables of GNU parallel's jobs, each with the placeholder that has the same value.
const PARALLEL_VARIABLES: [(&str, &str); 2] =
    [("PARALLEL_JOBSLOT", "{%}"), ("PARALLEL_SEQ", "{#}")];

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SweepTemplates {
    pub command: Vec<String>,
    pub files: FileTemplates,
    pub output: OutputTo,
    pub variables: Vec<EnvironmentSetting>,
}

impl SweepTemplates {
    pub fn texts(&self) -> impl Iterator<Item = &str> {
        let files = self.files.inputs.iter().chain(&self.files.patterns);
        let values = self.variables.iter().map(|variable| &variable.value);
        self.command
            .iter()
            .chain(files)
            .chain(values)
            .map(String::as_str)
            .chain(self.output.paths())
    }

    pub fn texts_mut(&mut self) -> impl Iterator<Item = &mut String> {
        let files = self.files.inputs.iter_mut().chain(&mut self.files.patterns);
        let values = self.variables.iter_mut().map(|variable| &mut variable.value);
        let output = self.output.stdout.iter_mut().chain(&mut self.output.stderr);
        self.command.iter_mut().chain(files).chain(values).chain(output)
    }

    /// Checks the templates of an array, and gives them the form that the cluster fills: `{}` in
    /// the command and in paths, and a reference to the task's id in variables.
    pub fn prepare_for_numbers(&mut self, numbers: &TaskNumbers) -> Result<(), String> {
        self.check_placeholders(1)?;
        let files = self.files.inputs.iter().chain(&self.files.patterns);
        files.map(String::as_str).try_for_each(refuse_escapes)?;

        // If any number has a leading zero, then the smallest has.
        let smallest = numbers.ranges().iter().map(|range| range.first).min().unwrap_or(0);
        let padded = format!("{smallest:0width$}", width = numbers.width());
        ValueRules::for_words(&self.command).check_number(padded)?;

        for text in self.texts_mut() {
            *text = replace_braced(text, |braced| match Placeholder::of(braced)? {
                _ if braced.is_escaped() => None,
                Placeholder::Value(_, "//") => Some(braced.with_value(".")),
                _ => Some(braced.with_inside("")),
            });
        }
        for variable in &mut self.variables {
            variable.value = fill_number(&variable.value, TASK_ID_REFERENCE);
        }
        Ok(())
    }

    /// Checks the templates of a list against its rows. `rules` are those of the command, and
    /// `are_files` is as in [`ValueRules::check_list`].
    pub fn check_rows(
        &self,
        rows: &[Vec<String>],
        mut rules: ValueRules,
        are_files: bool,
    ) -> Result<(), String> {
        self.check_placeholder_count(rows.len())?;
        self.check_placeholders(rows.iter().map(Vec::len).min().unwrap_or(usize::MAX))?;
        for row in rows {
            self.check_paths(row)?;
            self.check_variables(row)?;
        }

        for variable in &self.variables {
            rules.add_text(&variable.value);
        }
        rules.check_list(rows, are_files)
    }

    /// Whether the tasks of a list get their values through variables.
    pub fn has_variables_per_entry(&self) -> bool {
        self.variables.iter().any(|variable| has_placeholder(&variable.value))
    }

    /// Gives each entry the variables for its row, if they differ from their templates.
    pub fn fill_variables(&self, entries: &mut [SweepEntry], rows: &[Vec<String>]) {
        for EnvironmentSetting { name, value } in &self.variables {
            if !has_placeholder(value) && !has_escape(value) {
                continue;
            }
            for ((number, row), entry) in (1..).zip(rows).zip(entries.iter_mut()) {
                let value = fill_text(value, row, number);
                entry.variables.push(EnvironmentSetting { name: name.clone(), value });
            }
        }
    }

    /// Refuses a job whose tasks are all filled in at its submission, if that would take long.
    pub fn check_placeholder_count(&self, tasks: usize) -> Result<(), String> {
        let per_task = self.texts().flat_map(placeholders).count();
        let further = per_task.saturating_sub(FREE_PLACEHOLDERS);
        if further.saturating_mul(tasks) <= FURTHER_PLACEHOLDERS_MAX {
            return Ok(());
        }

        let per_task_max = FREE_PLACEHOLDERS + FURTHER_PLACEHOLDERS_MAX / tasks;
        Err(format!(
            "the command has {per_task} placeholders, but a job of {tasks} tasks may have at most \
             {per_task_max}; assign a repeated value once, as in --shell 'x={{}}; COMMAND \"$x\"', \
             or split the job"
        ))
    }

    /// Every task has at least `width` values.
    fn check_placeholders(&self, width: usize) -> Result<(), String> {
        self.output.paths().try_for_each(refuse_escapes)?;
        self.refuse_parallel_forms()?;

        for (text, placeholder) in self.texts().flat_map(placeholders) {
            if placeholder.column().is_some_and(|column| column_index(column, width).is_none()) {
                return Err(explain_missing_column(text, width, ""));
            }
        }

        // With one value, `{}` says the same without doubt.
        if width == 1 && self.texts().flat_map(find_braced).any(|braced| repeats_once(&braced)) {
            return Err("`{1}` would be replaced, but seems to be part of a regular expression; \
                        write `{{1}}` to pass this text to the command, or `{}` for the value"
                .to_owned());
        }
        Ok(())
    }

    fn refuse_parallel_forms(&self) -> Result<(), String> {
        let remedy = |placeholder: &str| match placeholder {
            "{%}" => "--gpus 1 gives each task a GPU, and LOTE_SLOT contains its slot number",
            "{#}" => "use `{#}` for the task's number",
            _ => "compute the value with --shell, as in --shell 'f={}; COMMAND \"${f%.fastq.gz}\"'",
        };

        let text = Vec::from_iter(self.texts()).join(" ");
        let mut active =
            find_braced(&text).filter(|form| !form.is_escaped() && !form.is_after('$'));
        let form = active
            .find(|form| is_unsupported_form(form.inside) && !is_code(form.inside, &text))
            .map(|form| form.innermost());
        if let Some(form) = form.or(has_perl_expression(&text).then_some("{= … =}")) {
            return Err(format!(
                "Lote does not have GNU parallel's `{form}`; {}. To pass this text to the \
                 command, write `{{{form}}}`",
                remedy(form)
            ));
        }

        let runs_parallel = text.split_whitespace().any(|word| program_name(word) == "parallel");
        let is_read = |name: &str| text.contains(name) && !text.contains(&format!("{name}="));
        match PARALLEL_VARIABLES.into_iter().find(|(name, _)| !runs_parallel && is_read(name)) {
            Some((name, placeholder)) => Err(format!("{name} is not set; {}", remedy(placeholder))),
            None => Ok(()),
        }
    }

    /// Refuses an empty value that would widen a path, or leave it without a name.
    fn check_paths(&self, row: &[String]) -> Result<(), String> {
        const OMISSION: &str = ". To omit the input for such rows, begin it with `.=`, as in \
                                --input '.=lote:reads/{r2}' or --input '.=./{r2}'";
        let inputs = self.files.inputs.iter().filter(|input| !InputPath::parse(input).is_placed());
        let inputs = inputs.map(|input| ("--input", input.as_str(), OMISSION));
        let patterns = self.files.patterns.iter().map(|pattern| ("--store", pattern.as_str(), ""));
        // In these paths, `{}` is the task's number.
        let output: Vec<String> = self.output.paths().map(|path| path.replace("{}", "1")).collect();
        let output = output.iter().map(|path| ("--stdout or --stderr", path.as_str(), ""));

        for (option, path, remedy) in inputs.chain(patterns).chain(output) {
            if placeholders(path).any(|(_, used)| used.select(row, 1).concat().is_empty())
                && loses_name(path, row)
            {
                return Err(format!(
                    "the row `{}` has an empty value for a path of {option}; give it a value, or \
                     remove the row{remedy}",
                    row.join(",").replace(char::is_control, " ")
                ));
            }
        }
        Ok(())
    }

    fn check_variables(&self, row: &[String]) -> Result<(), String> {
        let is_expanded =
            |value: &String| value.contains("$AZ_BATCH_") || value.contains("${AZ_BATCH_");
        for EnvironmentSetting { name, value } in &self.variables {
            if placeholders(value).any(|(_, used)| used.select(row, 1).iter().any(is_expanded)) {
                return Err(format!(
                    "a worker would expand the `$AZ_BATCH_…` in a value for the variable {name}; \
                     set it in the command, as in --shell '{name}={{}} COMMAND'"
                ));
            }
        }
        Ok(())
    }
}

/// `suggestion` is empty, or begins with a semicolon.
pub fn explain_missing_column(placeholder: &str, width: usize, suggestion: &str) -> String {
    format!(
        "there is no value for `{placeholder}`: values are numbered from 1, and a task has only \
         {width}{suggestion}. To pass this text to the command, as in a regular expression, write \
         `{{{placeholder}}}`"
    )
}

/// The cluster fills the `{}` of such a path, and knows no doubled braces there.
fn refuse_escapes(path: &str) -> Result<(), String> {
    if has_escape(path) {
        return Err(format!(
            "the path `{path}` cannot have doubled braces; choose a name without braces"
        ));
    }
    Ok(())
}

/// Whether an empty value is a whole name in the path, or its stem, or stands beside a wildcard.
fn loses_name(path: &str, row: &[String]) -> bool {
    let mark_empty = |value: String| if value.trim().is_empty() { "\0".to_owned() } else { value };
    let filled = fill_with(path, row, 1, mark_empty);

    filled.split('/').filter(|name| name.contains('\0')).any(|name| {
        let stem = name.trim_start_matches('.').split('.').next().unwrap_or_default();
        stem.trim_matches('\0').is_empty() || name.contains(['*', '?'])
    })
}

/// Whether this is the `{1}` of a regular expression, as in `[0-9]{1}`.
fn repeats_once(braced: &Braced<'_>) -> bool {
    let before = braced.before;
    let follows_class = ["]", "\\d", "\\s", "\\w"].iter().any(|class| before.ends_with(*class));
    let follows_group = before.ends_with(')') && !before.contains("$(");
    braced.text == "{1}" && (follows_class || follows_group)
}

/// Whether what looks like a form of GNU parallel is code of a program in `command`: a block of
/// sed, as in `{/^#/d}`, or a field of Python's `format`, as in `{:10}`.
fn is_code(inside: &str, command: &str) -> bool {
    let Some((pattern, action)) = inside.strip_prefix('/').and_then(|rest| rest.split_once('/'))
    else {
        return inside.contains(':') && !inside.contains(":-") && command.contains(".format(");
    };

    let action = action.trim_start_matches('!');
    let is_action = action.starts_with(|letter: char| letter.is_ascii_alphabetic())
        && (action.len() == 1 || action[1..].starts_with([';', '/', '|']));
    let mut words = command.split([' ', '\t', '\n', '|', ';', '(']);
    !pattern.is_empty() && is_action && words.any(|word| program_name(word) == "sed")
}

/// An expression in Perl may have braces of its own.
fn has_perl_expression(text: &str) -> bool {
    let Some((before, _)) = text.split_once("=}") else { return false };
    before.match_indices('{').any(|(position, _)| {
        let rest = before[position + 1..].trim_start_matches(char::is_numeric);
        rest.starts_with('=') && !before[..position].ends_with(['{', '$'])
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The same text as the command, a pattern and a variable.
    fn templates(text: &str) -> SweepTemplates {
        SweepTemplates {
            command: vec![text.to_owned()],
            files: FileTemplates { inputs: Vec::new(), patterns: vec![text.to_owned()] },
            variables: vec![EnvironmentSetting { name: "A".to_owned(), value: text.to_owned() }],
            ..SweepTemplates::default()
        }
    }

    #[test]
    fn an_array_has_every_placeholder() {
        let mut array = templates("{//}/{1}-{/.}-{#}");
        array.prepare_for_numbers(&"1-3".parse().unwrap()).unwrap();

        assert_eq!([&array.command[0], &array.files.patterns[0]], ["./{}-{}-{}"; 2]);
        assert_eq!(array.variables[0].value, "./{}-{}-{}".replace("{}", TASK_ID_REFERENCE));
    }

    #[test]
    fn an_array_does_not_change_a_regular_expression() {
        for (text, is_refused) in [
            ("s/[0-9]{1}/X/", true),
            ("(a|b){1}", true),
            ("\\d{1}", true),
            ("[0-9]{{1}} [ab]{} $(pwd){1} part{1}", false),
        ] {
            let prepared = templates(text).prepare_for_numbers(&"1-3".parse().unwrap());
            assert_eq!(prepared.is_err_and(|why| why.contains("`{{1}}`")), is_refused, "{text}");
        }
    }

    #[test]
    fn only_many_placeholders_in_many_tasks_are_refused() {
        let check = |placeholders: usize, tasks| {
            let command = vec!["{} ".repeat(placeholders)];
            SweepTemplates { command, ..SweepTemplates::default() }.check_placeholder_count(tasks)
        };

        assert!(check(10_000, 3_000).unwrap_err().contains("may have at most 3433;"));
        assert_eq!(check(3_433, 3_000), Ok(()));
        assert_eq!(check(FREE_PLACEHOLDERS, usize::MAX), Ok(()));
    }

    #[test]
    fn a_doubtful_template_is_refused() {
        let rows = [vec!["a".to_owned(), String::new(), "$AZ_BATCH_JOB_ID".to_owned()]];
        for (text, reason) in [
            ("[0-9]{4}", "write `{{4}}`"),
            ("{0}", "no value for `{0}`"),
            ("{%}", "write `{{%}}`"),
            ("{= s/\\d{1}// =}", "GNU parallel's `{= … =}`"),
            ("$PARALLEL_SEQ", "use `{#}`"),
            ("in/{2}", "empty value for a path of --store"),
            ("{1}/{2/}.o", "empty value"),
            ("{1}{2}*", "empty value"),
            ("{1}{2}.o/all{2}", ""),
            ("sed 1,2{/^#/d} {/a/s/b/c/} | awk {++c[$1]}", ""),
            ("print('{:10}'.format(1))", ""),
            ("sed 1d {/_1/_2}", "GNU parallel's `{/_1/_2}`"),
            ("cat {/a/b}", "GNU parallel's `{/a/b}`"),
            ("{3}", "would expand"),
            ("{1} {{4}} {{%}} {{= a =}} ${4} ${#a} {word}", ""),
        ] {
            let checked = templates(text).check_rows(&rows, ValueRules::default(), false);
            let refusal = checked.err().unwrap_or_default();
            assert!(
                refusal.contains(reason) && refusal.is_empty() == reason.is_empty(),
                "{refusal}"
            );
        }
    }
}
