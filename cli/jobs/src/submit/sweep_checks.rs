//! Finds the mistakes with which a sweep succeeds and gives wrong results: placeholders that stay,
//! values that become shell code, and tasks that overwrite each other's output. Pure.
//!
//! Most findings are warnings, because braces also occur in code, and because the command lines of
//! earlier releases must still run.

use super::SubmitArguments;
use super::column_names::{find_braced, is_built_in, looks_like_name, used_columns};
use super::task_set::Sweep;
use anyhow::ensure;
use lote_types::model::OutputTo;
use lote_types::parse::parallel_placeholders::{fill, fill_path, fill_plain};
use lote_types::parse::script::ShellLine;
use std::collections::BTreeSet;

const SHELLS: [&str; 5] = ["bash", "dash", "ksh", "sh", "zsh"];

pub fn check_list(arguments: &SubmitArguments, sweep: &Sweep) -> anyhow::Result<Vec<String>> {
    let mut warnings = Vec::from_iter(check_placeholders(arguments, sweep)?);
    warnings.extend(check_columns(arguments, sweep)?);

    let tasks = || (1..).zip(&sweep.list.entries);
    let mut outputs = replaced_outputs(&sweep.output);
    let shared = outputs.find_map(|path| {
        find_duplicate(tasks().map(|(number, values)| fill_path(path, values, number)))
    });
    warnings.extend(shared.map(|path| shared_output_warning(&path)));

    let Some(script) = find_shell_script(&sweep.list.command) else { return Ok(warnings) };
    let line = ShellLine::parse(script);
    // With `sh -c {}`, the values are meant as commands.
    if arguments.shell.is_none()
        && script != "{}"
        && let Some(value) = tasks().find_map(|(_, values)| line.unsafe_value(values))
    {
        warnings.push(format!(
            "the shell will split or interpret the value `{value}`; use --shell 'LINE' in place \
             of `sh -c`, which quotes each value"
        ));
    }

    let fill_file_name = |path: &str, number, values: &[String]| {
        if sweep.list.is_plain {
            fill_plain(path, &values.join(" "))
        } else {
            fill(path, values, number).join(" ")
        }
    };
    let mut files = replaced_files(arguments, script).into_iter();
    let shared = files.find_map(|path| {
        find_duplicate(tasks().map(|(number, values)| fill_file_name(&path, number, values)))
    });
    warnings.extend(shared.map(|path| shared_redirection_warning(&path)));
    Ok(warnings)
}

/// Checks a range or a single task.
pub fn check_without_list(arguments: &SubmitArguments) -> Vec<String> {
    let output = arguments.output.templates();
    let command = if arguments.array.is_some() { &arguments.command[..] } else { &[] };

    let in_command = in_braces(command.iter().map(String::as_str))
        .filter(|text| is_built_in(text) || is_parallel_placeholder(text));
    let literal = in_command.chain(in_braces(output.paths())).find(|text| *text != "{}");
    let mut warnings = Vec::from_iter(literal.map(|text| {
        format!(
            "`{text}` is not replaced; without a list of inputs, the only placeholder is `{{}}`"
        )
    }));

    if arguments.array.as_ref().is_some_and(|numbers| numbers.count() > 1) {
        warnings.extend(replaced_outputs(&output).next().map(shared_output_warning));
        let files = find_shell_script(command)
            .map(|script| replaced_files(arguments, script))
            .unwrap_or_default();
        warnings.extend(
            files
                .iter()
                .find(|path| !path.contains("{}"))
                .map(|path| shared_redirection_warning(path)),
        );
    }
    warnings
}

fn in_braces<'a>(texts: impl Iterator<Item = &'a str>) -> impl Iterator<Item = &'a str> {
    texts.flat_map(find_braced).map(|(_, text)| text)
}

/// Whether this is a placeholder of GNU parallel that Lote lacks.
fn is_parallel_placeholder(text: &str) -> bool {
    ["{%}", "{##}", "{..}", "{/..}"].contains(&text) || text.ends_with("=}")
}

fn check_placeholders(
    arguments: &SubmitArguments,
    sweep: &Sweep,
) -> anyhow::Result<Option<String>> {
    let in_command = || in_braces(sweep.list.command.iter().map(String::as_str));
    if let Some(text) = in_command()
        .chain(in_braces(sweep.output.paths()))
        .find(|text| is_parallel_placeholder(text))
    {
        let alternative = if text == "{%}" {
            "--gpus 1 gives each task a GPU, and LOTE_SLOT has its slot"
        } else {
            "compute it with --shell"
        };
        return Ok(Some(format!("`{text}` is not replaced; {alternative}")));
    }

    let has_columns =
        arguments.table.is_some() || arguments.colsep.is_some() || arguments.header.is_some();
    let in_path = in_braces(sweep.output.paths()).find(|text| !is_built_in(text));
    let Some(text) =
        in_path.or_else(|| in_command().find(|text| has_columns && looks_like_name(text)))
    else {
        return Ok(None);
    };

    if arguments.table.is_none() {
        return Ok(Some(format!(
            "`{text}` is not replaced; --table FILE fills in columns by their names"
        )));
    }

    let columns = if sweep.names.is_empty() {
        "no header".to_owned()
    } else {
        format!("`{}`", sweep.names.join("`, `"))
    };
    ensure!(
        in_path.is_none() && in_command().any(is_built_in),
        "there is no column `{text}`; the table has {columns}"
    );
    Ok(Some(format!("`{text}` is not replaced; the table has {columns}")))
}

fn check_columns(arguments: &SubmitArguments, sweep: &Sweep) -> anyhow::Result<Option<String>> {
    let width = sweep.list.entries.iter().map(Vec::len).max().unwrap_or(0);
    let command = if sweep.list.is_plain { &[] } else { &sweep.list.command[..] };

    for template in command.iter().map(String::as_str).chain(sweep.output.paths()) {
        if let Some((text, _)) =
            used_columns(template, &[], width)?.into_iter().find(|(_, column)| column.is_none())
        {
            let reason = format!(
                "a task has {width} value(s); in a regular expression, write `{{3,3}}` for `{{3}}`"
            );
            ensure!(arguments.shell.is_none(), "there is no value for `{text}`: {reason}");
            return Ok(Some(format!("`{text}` becomes empty: {reason}")));
        }
    }
    Ok(None)
}

/// The script of a command such as `sh -c SCRIPT` or `nice bash -ec SCRIPT`.
fn find_shell_script(command: &[String]) -> Option<&str> {
    let is_shell = |word: &str| SHELLS.contains(&word.rsplit('/').next().unwrap_or(word));
    let takes_script =
        |word: &str| word.starts_with('-') && !word.starts_with("--") && word.contains('c');
    let words = command.iter().map(String::as_str);
    words.skip_while(|word| !is_shell(word)).skip_while(|word| !takes_script(word)).nth(1)
}

fn is_device(path: &str) -> bool {
    path.starts_with("/dev/") && !path.starts_with("/dev/shm/")
}

/// The paths of `--stdout` and `--stderr` that each task replaces, and that lack the task's number.
fn replaced_outputs(output: &OutputTo) -> impl Iterator<Item = &str> {
    output.paths().filter(|path| !output.append && !path.contains("{}") && !is_device(path))
}

/// The files that a script replaces, unless each task is likely to have a folder of its own.
fn replaced_files(arguments: &SubmitArguments, script: &str) -> Vec<String> {
    let has_scratch_folder = !arguments.place.is_shared()
        && (!arguments.files.is_nothing() || arguments.image.is_some());
    if has_scratch_folder || script.split([' ', ';', '&', '(', '\n']).any(|word| word == "cd") {
        return Vec::new();
    }
    ShellLine::parse(script).replaced_files().into_iter().filter(|path| !is_device(path)).collect()
}

fn find_duplicate(mut paths: impl Iterator<Item = String>) -> Option<String> {
    let mut seen = BTreeSet::new();
    paths.find_map(|path| seen.replace(path))
}

fn shared_output_warning(path: &str) -> String {
    format!(
        "several tasks write to `{path}`, and overwrite each other's output; put `{{}}` into the \
         path of --stdout and --stderr, or add --append"
    )
}

fn shared_redirection_warning(path: &str) -> String {
    format!(
        "several tasks write to `{path}`, and overwrite each other's output if they run in one \
         folder"
    )
}
