//! Finds the mistakes with which a sweep succeeds and gives wrong results: placeholders that stay,
//! values that become shell code, and tasks that overwrite each other's output. Pure.
//!
//! Most findings are warnings, because braces also occur in code, and because the command lines of
//! earlier releases must still run.

use super::Submit;
use super::column_names::{braced, is_built_in, looks_like_name, used_columns};
use super::task_set::Sweep;
use anyhow::ensure;
use lote_types::model::OutputTo;
use lote_types::typed::lists::{fill, fill_path, fill_plain};
use lote_types::typed::script::ShellLine;
use std::collections::BTreeSet;

const SHELLS: [&str; 5] = ["bash", "dash", "ksh", "sh", "zsh"];

pub fn of_list(submit: &Submit, sweep: &Sweep) -> anyhow::Result<Vec<String>> {
    let mut warnings = Vec::from_iter(unknown_placeholder(submit, sweep)?);
    warnings.extend(missing_column(submit, sweep)?);

    let tasks = || (1..).zip(&sweep.list.entries);
    let mut outputs = replaced_outputs(&sweep.output);
    let shared = outputs.find_map(|path| {
        duplicate(tasks().map(|(number, values)| fill_path(path, values, number)))
    });
    warnings.extend(shared.map(|path| shared_output(&path)));

    let Some(script) = script_of(&sweep.list.command) else { return Ok(warnings) };
    let line = ShellLine::parse(script);
    // With `sh -c {}`, the values are meant as commands.
    if submit.shell.is_none()
        && script != "{}"
        && let Some(value) = tasks().find_map(|(_, values)| line.unsafe_value(values))
    {
        warnings.push(format!(
            "the shell will split or interpret the value `{value}`; use --shell 'LINE' in place \
             of `sh -c`, which quotes each value"
        ));
    }

    let file_of = |path: &str, number, values: &[String]| {
        if sweep.list.is_plain {
            fill_plain(path, &values.join(" "))
        } else {
            fill(path, values, number).join(" ")
        }
    };
    let mut files = replaced_files(submit, script).into_iter();
    let shared = files
        .find_map(|path| duplicate(tasks().map(|(number, values)| file_of(&path, number, values))));
    warnings.extend(shared.map(|path| shared_redirection(&path)));
    Ok(warnings)
}

/// Checks a range or a single task.
pub fn without_list(submit: &Submit) -> Vec<String> {
    let output = submit.streams.templates();
    let command = if submit.array.is_some() { &submit.command[..] } else { &[] };

    let in_command = in_braces(command.iter().map(String::as_str))
        .filter(|text| is_built_in(text) || is_of_parallel(text));
    let literal = in_command.chain(in_braces(output.paths())).find(|text| *text != "{}");
    let mut warnings = Vec::from_iter(literal.map(|text| {
        format!(
            "`{text}` is not replaced; without a list of inputs, the only placeholder is `{{}}`"
        )
    }));

    if submit.array.as_ref().is_some_and(|numbers| numbers.count() > 1) {
        warnings.extend(replaced_outputs(&output).next().map(shared_output));
        let files =
            script_of(command).map(|script| replaced_files(submit, script)).unwrap_or_default();
        warnings.extend(
            files.iter().find(|path| !path.contains("{}")).map(|path| shared_redirection(path)),
        );
    }
    warnings
}

fn in_braces<'a>(texts: impl Iterator<Item = &'a str>) -> impl Iterator<Item = &'a str> {
    texts.flat_map(braced).map(|(_, text)| text)
}

/// Whether this is a placeholder of GNU parallel that Lote lacks.
fn is_of_parallel(text: &str) -> bool {
    ["{%}", "{##}", "{..}", "{/..}"].contains(&text) || text.ends_with("=}")
}

fn unknown_placeholder(submit: &Submit, sweep: &Sweep) -> anyhow::Result<Option<String>> {
    let in_command = || in_braces(sweep.list.command.iter().map(String::as_str));
    if let Some(text) =
        in_command().chain(in_braces(sweep.output.paths())).find(|text| is_of_parallel(text))
    {
        let instead = if text == "{%}" {
            "--gpus 1 gives each task a GPU, and LOTE_SLOT has its slot"
        } else {
            "compute it with --shell"
        };
        return Ok(Some(format!("`{text}` is not replaced; {instead}")));
    }

    let has_columns = submit.table.is_some() || submit.colsep.is_some() || submit.header.is_some();
    let in_path = in_braces(sweep.output.paths()).find(|text| !is_built_in(text));
    let Some(text) =
        in_path.or_else(|| in_command().find(|text| has_columns && looks_like_name(text)))
    else {
        return Ok(None);
    };

    if submit.table.is_none() {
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

fn missing_column(submit: &Submit, sweep: &Sweep) -> anyhow::Result<Option<String>> {
    let width = sweep.list.entries.iter().map(Vec::len).max().unwrap_or(0);
    let command = if sweep.list.is_plain { &[] } else { &sweep.list.command[..] };

    for template in command.iter().map(String::as_str).chain(sweep.output.paths()) {
        if let Some((text, _)) =
            used_columns(template, &[], width)?.into_iter().find(|(_, column)| column.is_none())
        {
            let why = format!(
                "a task has {width} value(s); in a regular expression, write `{{3,3}}` for `{{3}}`"
            );
            ensure!(submit.shell.is_none(), "there is no value for `{text}`: {why}");
            return Ok(Some(format!("`{text}` becomes empty: {why}")));
        }
    }
    Ok(None)
}

/// The script of a command such as `sh -c SCRIPT` or `nice bash -ec SCRIPT`.
fn script_of(command: &[String]) -> Option<&str> {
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
fn replaced_files(submit: &Submit, script: &str) -> Vec<String> {
    let has_scratch_folder =
        !submit.place.is_shared() && (!submit.carried.is_nothing() || submit.image.is_some());
    if has_scratch_folder || script.split([' ', ';', '&', '(', '\n']).any(|word| word == "cd") {
        return Vec::new();
    }
    ShellLine::parse(script).replaced_files().into_iter().filter(|path| !is_device(path)).collect()
}

fn duplicate(mut paths: impl Iterator<Item = String>) -> Option<String> {
    let mut seen = BTreeSet::new();
    paths.find_map(|path| seen.replace(path))
}

fn shared_output(path: &str) -> String {
    format!(
        "several tasks write to `{path}`, and overwrite each other's output; put `{{}}` into the \
         path of --stdout and --stderr, or add --append"
    )
}

fn shared_redirection(path: &str) -> String {
    format!(
        "several tasks write to `{path}`, and overwrite each other's output if they run in one \
         folder"
    )
}
