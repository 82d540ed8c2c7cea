//! Finds the mistakes with which a sweep succeeds and gives wrong results, beyond those of
//! [`SweepTemplates`]. Pure, except for [`refuse_overwriting`].

mod placeholders;
mod redirections;

pub use redirections::refuse_overwriting;

use crate::submit::expansion::task_set::Sweep;
use crate::submit::local_job::command_source::CommandSource;
use crate::submit::options::slurm::parse_directives;
use crate::submit::{LocalJob, TaskTemplate};
use anyhow::bail;
use lote_sweeps::shell_line::ShellLine;
use lote_sweeps::templates::SweepTemplates;
use lote_types::model::OutputTo;
use lote_types::parse::parallel_placeholders::{fill, fill_path, has_placeholder};
use std::collections::BTreeSet;

#[derive(Debug, Default)]
pub struct SweepFindings {
    pub warnings: Vec<String>,
    /// A file that several tasks certainly replace if they run in one folder.
    pub overwritten_file: Option<String>,
}

impl SweepFindings {
    /// A dry run does not find out where the tasks run, so it can only warn.
    fn new(
        job: &LocalJob,
        mut warnings: Vec<String>,
        overwritten_file: Option<String>,
    ) -> SweepFindings {
        if job.settings.dry_run {
            warnings.extend(overwritten_file.as_deref().map(shared_redirection_warning));
        }
        SweepFindings { warnings, overwritten_file }
    }
}

pub fn check_list(job: &LocalJob, sweep: &Sweep) -> anyhow::Result<SweepFindings> {
    let tasks = &job.tasks;
    let rows = || (1..).zip(&sweep.list.entries);
    let mut outputs = replaced_outputs(&sweep.templates.output);
    refuse_shared_output(outputs.find_map(|path| {
        find_duplicate(rows().map(|(number, values)| fill_path(path, values, number)))
    }))?;

    let mut warnings = placeholders::check_list(tasks, sweep);
    warnings.extend(check_program_placeholder(tasks, sweep));
    warnings.extend(check_parallel_habits(tasks, sweep));
    warnings.extend(check_joined_values(tasks, sweep));
    warnings.extend(check_unused_values(tasks, sweep));
    warnings.extend(check_directives(tasks));
    Ok(SweepFindings::new(job, warnings, redirections::find_in_list(job, &sweep.list)))
}

/// Checks a range or a single task.
pub fn check_without_list(
    job: &LocalJob,
    templates: &SweepTemplates,
    is_input_piped: bool,
) -> anyhow::Result<SweepFindings> {
    let tasks = &job.tasks;
    let warnings = placeholders::check_without_list(tasks, is_input_piped);

    let mut shared = None;
    if tasks.array.as_ref().is_some_and(|numbers| numbers.count() > 1) {
        refuse_shared_output(replaced_outputs(&templates.output).next().map(str::to_owned))?;

        shared = redirections::find_in_array(job, &templates.command);
    }
    Ok(SweepFindings::new(job, warnings, shared))
}

/// The hint for a line of shell whose pipe would hide a crash.
pub fn pipefail_hint(tasks: &TaskTemplate, sweep: Option<&Sweep>) -> Option<String> {
    let hides_failure = |line: &str| {
        line.contains('|') && !line.contains("pipefail") && ShellLine::parse(line).has_pipe()
    };
    let is_needed = match tasks.source {
        CommandSource::ShellLine => tasks.shell_line.as_deref().is_some_and(hides_failure),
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

/// GNU parallel runs a value as shell code if its placeholder begins the command.
fn check_program_placeholder(tasks: &TaskTemplate, sweep: &Sweep) -> Option<String> {
    let program = match tasks.source {
        CommandSource::Words => sweep.list.command.first()?.clone(),
        CommandSource::ShellLine => {
            ShellLine::parse(sweep.list.command.last()?).commands().first()?[0].clone()
        }
        CommandSource::InputLines | CommandSource::Script => return None,
    };
    if !program.starts_with('{') || !has_placeholder(&program) {
        return None;
    }

    let mut values = sweep.list.entries.iter().flat_map(|values| fill(&program, values, 1));
    let value = values.find(|value| value.contains(char::is_whitespace))?;
    Some(format!(
        "`{value}` is treated as the name of a program; to run each input as a shell command, omit \
         the command, or begin the --shell argument with `eval`"
    ))
}

/// Finds arguments that Lote accepts, but reads differently from GNU parallel.
fn check_parallel_habits(tasks: &TaskTemplate, sweep: &Sweep) -> Option<String> {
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
fn check_joined_values(tasks: &TaskTemplate, sweep: &Sweep) -> Option<String> {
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
fn check_directives(tasks: &TaskTemplate) -> Option<String> {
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

/// `--each FILE` does not append its lines to the command.
fn check_unused_values(tasks: &TaskTemplate, sweep: &Sweep) -> Option<String> {
    let uses_line = |text: &str| has_placeholder(text) || text.contains("LOTE_ENTRY");
    let is_unused = tasks.source == CommandSource::Words
        && !sweep.list.appends_values
        && !sweep.templates.texts().any(uses_line);
    is_unused.then(|| {
        "the command has no `{}`, so every task runs the same command; a task's input line is \
         available only in the variable LOTE_ENTRY"
            .to_owned()
    })
}

fn is_device(path: &str) -> bool {
    path.starts_with("/dev/") && !path.starts_with("/dev/shm/")
}

/// The paths of `--stdout` and `--stderr` that each task replaces, and that lack the task's number.
fn replaced_outputs(output: &OutputTo) -> impl Iterator<Item = &str> {
    output.paths().filter(|path| !output.append && !path.contains("{}") && !is_device(path))
}

fn find_duplicate<T: Ord>(mut paths: impl Iterator<Item = T>) -> Option<T> {
    let mut seen = BTreeSet::new();
    paths.find_map(|path| seen.replace(path))
}

fn refuse_shared_output(path: Option<String>) -> anyhow::Result<()> {
    let Some(path) = path else { return Ok(()) };
    bail!(
        "several tasks would write to `{path}`, and overwrite each other's output; put `{{}}` into \
         the path of --stdout and --stderr, or add --append"
    )
}

fn shared_redirection_warning(path: &str) -> String {
    format!(
        "several tasks write to `{path}`, and overwrite each other's output if they run in one \
         folder"
    )
}
