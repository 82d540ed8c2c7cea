//! Finds the mistakes with which a sweep succeeds and gives wrong results: placeholders that stay,
//! values that become shell code, and tasks that overwrite each other's output. Pure.
//!
//! Most findings are warnings, because braces also occur in code, and because the command lines of
//! earlier releases must still run.

mod placeholders;
mod shell_syntax;

use crate::submit::TaskTemplate;
use crate::submit::expansion::column_names::used_columns;
use crate::submit::expansion::command_source::CommandSource;
use crate::submit::expansion::task_set::Sweep;
use crate::submit::options::slurm::parse_directives;
use anyhow::ensure;
use lote_types::model::OutputTo;
use lote_types::parse::parallel_placeholders::{fill, fill_path, fill_plain};
use lote_types::parse::script::ShellLine;
pub(in crate::submit) use shell_syntax::SHELLS;
use shell_syntax::find_shell_script;
use std::collections::BTreeSet;

pub fn check_list(tasks: &TaskTemplate<'_>, sweep: &Sweep) -> anyhow::Result<Vec<String>> {
    let mut warnings = placeholders::check_list(tasks, sweep)?;
    warnings.extend(check_columns(tasks, sweep)?);
    warnings.extend(shell_syntax::check_list(tasks, &sweep.list));
    warnings.extend(check_parallel_habits(tasks, sweep));
    warnings.extend(check_joined_values(tasks, sweep));
    warnings.extend(check_directives(tasks));

    let rows = || (1..).zip(&sweep.list.entries);
    let mut outputs = replaced_outputs(&sweep.output);
    let shared = outputs.find_map(|path| {
        find_duplicate(rows().map(|(number, values)| fill_path(path, values, number)))
    });
    warnings.extend(shared.map(|path| shared_output_warning(&path)));

    let shared = find_shared_redirection(tasks, sweep);
    warnings.extend(shared.map(|path| shared_redirection_warning(&path)));
    Ok(warnings)
}

/// Checks a range or a single task.
pub fn check_without_list(tasks: &TaskTemplate<'_>, is_input_piped: bool) -> Vec<String> {
    let mut warnings = placeholders::check_without_list(tasks, is_input_piped);
    warnings.extend(shell_syntax::check_range(tasks));

    if tasks.array.is_some_and(|numbers| numbers.count() > 1) {
        let output = tasks.output.templates();
        warnings.extend(replaced_outputs(&output).next().map(shared_output_warning));
        let files = find_shell_script(tasks.command)
            .map(|script| replaced_files(tasks, script))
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

/// The hint for a line of shell whose pipe would hide a crash.
pub fn pipefail_hint(tasks: &TaskTemplate<'_>, sweep: Option<&Sweep>) -> Option<String> {
    let hides_failure = |line: &str| {
        line.contains('|') && !line.contains("pipefail") && ShellLine::parse(line).has_pipe()
    };
    let is_needed = match tasks.source {
        CommandSource::ShellLine => tasks.shell_line.is_some_and(hides_failure),
        CommandSource::InputLines => {
            sweep?.list.entries.iter().flatten().any(|line| hides_failure(line))
        }
        CommandSource::Words | CommandSource::Script => false,
    };

    let condition = if tasks.has_image { ", if the image's `sh` supports that" } else { "" };
    is_needed.then(|| {
        format!(
            "a task succeeds even if a command before `|` fails; to detect such a failure, begin \
             the line with `set -o pipefail;`{condition}"
        )
    })
}

/// Finds arguments that Lote accepts, but reads differently from GNU parallel.
fn check_parallel_habits(tasks: &TaskTemplate<'_>, sweep: &Sweep) -> Option<String> {
    if tasks.source == CommandSource::Words {
        let program = tasks.command.first()?;
        if tasks.typed.has("no_stdin") && program.parse::<u32>().is_ok() {
            return Some(format!(
                "`{program}` is treated as the name of a program, because -n takes no number in \
                 Lote; each task gets one value from each list"
            ));
        }
        if tasks.lists.header.is_some() && program == ":" {
            return Some(
                "`:` is treated as the name of a program; remove it, and use --table FILE for \
                 named columns"
                    .to_owned(),
            );
        }
    }

    // Among several values, one with a line break is more likely a file's name.
    let is_from_arguments = !tasks.lists.null && tasks.list_file().is_none();
    let is_one_text = matches!(&sweep.list.entries[..], [only] if only.concat().contains('\n'));
    (is_from_arguments && is_one_text).then(|| {
        "the value after `:::` has several lines, but creates only one task; use `:::: FILE` to \
         create a task for each line"
            .to_owned()
    })
}

/// With several lists, GNU parallel makes two arguments of `{}.out`, where Lote makes one.
fn check_joined_values(tasks: &TaskTemplate<'_>, sweep: &Sweep) -> Option<String> {
    let has_several_lists = tasks.list_file().is_none() && sweep.list.entries.first()?.len() > 1;
    if tasks.source != CommandSource::Words || !has_several_lists {
        return None;
    }

    // In code, such as that of `sh -c`, a space between the values is what the user expects.
    let joins_values = |word: &&String| word.contains("{}") && *word != "{}" && !word.contains(' ');
    let word = sweep.list.command.iter().find(joins_values)?;
    Some(format!(
        "`{word}` gets the values of all lists as one argument, with spaces between them; `{{1}}` \
         and `{{2}}` are the values of the first and the second list"
    ))
}

/// The directives of a script are read only if nothing follows the options.
fn check_directives(tasks: &TaskTemplate<'_>) -> Option<String> {
    if tasks.source != CommandSource::Script || tasks.command.is_empty() {
        return None;
    }

    let script = String::from_utf8_lossy(tasks.input.as_ref()?);
    (!parse_directives(&script).is_empty()).then(|| {
        "the #SBATCH lines are ignored in a script that is read with --stdin; give the script's \
         file name as the command instead"
            .to_owned()
    })
}

/// Finds a file that the `>` of several tasks replaces.
fn find_shared_redirection(tasks: &TaskTemplate<'_>, sweep: &Sweep) -> Option<String> {
    let entries = &sweep.list.entries;
    if tasks.source == CommandSource::InputLines {
        let lines = entries.iter().map(|values| values.join(" "));
        let files = lines.flat_map(|line| BTreeSet::from_iter(replaced_files(tasks, &line)));
        return find_duplicate(files);
    }

    let fill_file_name = |path: &str, number, values: &[String]| {
        if sweep.list.is_plain {
            fill_plain(path, &values.join(" "))
        } else {
            fill(path, values, number).join(" ")
        }
    };
    let script = find_shell_script(&sweep.list.command)?;
    replaced_files(tasks, script).into_iter().find_map(|path| {
        let rows = (1..).zip(entries);
        find_duplicate(rows.map(|(number, values)| fill_file_name(&path, number, values)))
    })
}

fn check_columns(tasks: &TaskTemplate<'_>, sweep: &Sweep) -> anyhow::Result<Option<String>> {
    let width = sweep.list.entries.iter().map(Vec::len).max().unwrap_or(0);
    let command = if sweep.list.is_plain { &[] } else { &sweep.list.command[..] };

    let words = command.iter().chain(&sweep.files.inputs).chain(&sweep.files.patterns);
    for template in words.map(String::as_str).chain(sweep.output.paths()) {
        if let Some((text, _)) =
            used_columns(template, &[], width)?.into_iter().find(|(_, column)| column.is_none())
        {
            let reason = format!(
                "the highest numbered placeholder is `{{{width}}}`. If you meant a repeat count in \
                 a regular expression, write `{{3,3}}` instead of `{{3}}`"
            );
            ensure!(tasks.shell_line.is_none(), "there is no value for `{text}`: {reason}");
            return Ok(Some(format!("`{text}` becomes empty: {reason}")));
        }
    }
    Ok(None)
}

fn is_device(path: &str) -> bool {
    path.starts_with("/dev/") && !path.starts_with("/dev/shm/")
}

/// The paths of `--stdout` and `--stderr` that each task replaces, and that lack the task's number.
fn replaced_outputs(output: &OutputTo) -> impl Iterator<Item = &str> {
    output.paths().filter(|path| !output.append && !path.contains("{}") && !is_device(path))
}

/// The files that a script replaces, unless each task is likely to have a folder of its own.
fn replaced_files(tasks: &TaskTemplate<'_>, script: &str) -> Vec<String> {
    let has_scratch_folder = tasks.wants_scratch_folder && !tasks.is_in_shared_folder;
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
