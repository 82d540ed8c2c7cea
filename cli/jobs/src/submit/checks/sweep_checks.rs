//! Finds the mistakes with which a sweep succeeds and gives wrong results, beyond those of
//! [`SweepTemplates`]. Pure, except for [`refuse_overwriting`].
//!
//! A finding is a warning if it rests on a guess about another program's arguments.

mod placeholders;
mod shell_syntax;

use crate::submit::expansion::command_source::CommandSource;
use crate::submit::expansion::task_set::Sweep;
use crate::submit::options::slurm::parse_directives;
use crate::submit::{JobDescription, TaskTemplate};
use anyhow::bail;
use lote_types::model::OutputTo;
use lote_types::parse::parallel_placeholders::{fill_path, fill_text, has_placeholder};
use lote_types::parse::script::{ShellLine, find_shell_script};
use lote_types::parse::sweep_templates::SweepTemplates;
use std::collections::BTreeSet;
use std::path::Path;

/// After one of these words, a `>` may not run in each task, may lead to another folder, or may be
/// guarded by a lock.
const CONDITIONAL_WORDS: [&str; 13] =
    ["if", "case", "test", "[", "[[", "||", "exit", "pushd", "#", "until", "!", "-C", "noclobber"];
/// Without a value or a variable, these commands only mark that something has happened.
const MARKER_COMMANDS: [&str; 5] = [":", "true", "echo", "printf", "date"];
/// What a pool with `--private-tmp` gives each task for itself.
const PRIVATE_FOLDERS: [&str; 2] = ["/tmp", "/dev/shm"];

#[derive(Debug, Default)]
pub struct SweepFindings {
    pub warnings: Vec<String>,
    /// A file that several tasks certainly replace if they run in one folder.
    pub overwritten_file: Option<String>,
}

/// A file that the `>` of several tasks names.
struct SharedRedirection {
    path: String,
    is_certain: bool,
}

impl SweepFindings {
    /// A dry run does not find out where the tasks run, so it can only warn.
    fn new(
        job: &JobDescription,
        mut warnings: Vec<String>,
        shared: Option<SharedRedirection>,
    ) -> SweepFindings {
        let Some(SharedRedirection { path, is_certain }) = shared else {
            return SweepFindings { warnings, overwritten_file: None };
        };
        if !is_certain || job.settings.dry_run {
            warnings.push(shared_redirection_warning(&path));
        }
        SweepFindings { warnings, overwritten_file: is_certain.then_some(path) }
    }
}

pub fn check_list(job: &JobDescription, sweep: &Sweep) -> anyhow::Result<SweepFindings> {
    let tasks = &job.tasks;
    let rows = || (1..).zip(&sweep.list.entries);
    let mut outputs = replaced_outputs(&sweep.templates.output);
    refuse_shared_output(outputs.find_map(|path| {
        find_duplicate(rows().map(|(number, values)| fill_path(path, values, number)))
    }))?;

    let mut warnings = placeholders::check_list(tasks, sweep);
    warnings.extend(shell_syntax::check_list(tasks, &sweep.list));
    warnings.extend(check_parallel_habits(tasks, sweep));
    warnings.extend(check_joined_values(tasks, sweep));
    warnings.extend(check_unused_values(tasks, sweep));
    warnings.extend(check_directives(tasks));
    Ok(SweepFindings::new(job, warnings, find_shared_redirection(job, sweep)))
}

/// Checks a range or a single task.
pub fn check_without_list(
    job: &JobDescription,
    templates: &SweepTemplates,
    is_input_piped: bool,
) -> anyhow::Result<SweepFindings> {
    let tasks = &job.tasks;
    let mut warnings = placeholders::check_without_list(tasks, is_input_piped);
    warnings.extend(shell_syntax::check_range(tasks));

    let mut shared = None;
    if tasks.array.as_ref().is_some_and(|numbers| numbers.count() > 1) {
        refuse_shared_output(replaced_outputs(&templates.output).next().map(str::to_owned))?;

        let script = find_shell_script(&templates.command).unwrap_or_default();
        let files = replaced_files(job, script).into_iter().filter(|path| !path.contains("{}"));
        let redirections = files.map(|path| SharedRedirection {
            is_certain: always_collides(job, script, &path),
            path,
        });
        shared = redirections.min_by_key(|redirection| !redirection.is_certain);
    }
    Ok(SweepFindings::new(job, warnings, shared))
}

/// Refuses the [`SweepFindings::overwritten_file`] of tasks that all run in the real `folder`.
pub fn refuse_overwriting(path: &str, folder: &Path, has_private_tmp: bool) -> anyhow::Result<()> {
    let file = folder.join(path);
    let is_per_task = has_private_tmp && PRIVATE_FOLDERS.iter().any(|top| file.starts_with(top));
    if is_per_task || file.metadata().is_ok_and(|metadata| !metadata.is_file()) {
        return Ok(());
    }
    bail!(
        "several tasks would replace `{path}` with `>`, and overwrite each other's output; give \
         each task its own file, for example with `{{#}}` in its name. To collect all \
         output in one file, append with `>>`"
    )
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

/// Finds a file that the `>` of several tasks replaces.
fn find_shared_redirection(job: &JobDescription, sweep: &Sweep) -> Option<SharedRedirection> {
    let entries = &sweep.list.entries;
    if job.tasks.source == CommandSource::InputLines {
        let lines = || entries.iter().map(|values| values.join(" "));
        let files_of = |line: &str| BTreeSet::from_iter(replaced_files(job, line));
        let path = find_duplicate(lines().flat_map(|line| files_of(&line)))?;

        let writers = lines()
            .filter(|line| files_of(line).contains(&path) && always_collides(job, line, &path));
        let is_certain = BTreeSet::from_iter(writers).len() > 1;
        return Some(SharedRedirection { path, is_certain });
    }

    let script = find_shell_script(&sweep.list.command)?;
    let redirections = replaced_files(job, script).into_iter().filter_map(|template| {
        let rows = || (1..).zip(entries);
        let path_of =
            |(number, values): (usize, &Vec<String>)| fill_text(&template, values, number);
        let path = find_duplicate(rows().map(path_of))?;

        // A repeated input may well write the same output again.
        let writers = rows().filter(|row| path_of(*row) == path).map(|(_, values)| values);
        let is_certain =
            always_collides(job, script, &template) && BTreeSet::from_iter(writers).len() > 1;
        Some(SharedRedirection { path, is_certain })
    });
    redirections.min_by_key(|redirection| !redirection.is_certain)
}

/// Whether two tasks that both run the script spoil each other's content of this file.
fn always_collides(job: &JobDescription, script: &str, path: &str) -> bool {
    match find_file_use(script, path) {
        FileUse::Output => true,
        FileUse::Temporary => job.settings.max_parallel != Some(1),
        FileUse::Unknown => false,
    }
}

/// What each run of a script does with a file that its `>` names.
#[derive(Debug, PartialEq, Eq)]
enum FileUse {
    /// It leaves its output there.
    Output,
    /// Further commands follow, which may use the file.
    Temporary,
    Unknown,
}

fn find_file_use(script: &str, path: &str) -> FileUse {
    let splits = script.match_indices('>').map(|(at, _)| (&script[..at], &script[at + 1..]));
    let mut redirections = splits.filter(|(_, after)| {
        let target = after.trim_start().split([' ', '\t', ';', '&', '|', ')', '>', '\n']).next();
        target.is_some_and(|target| target.trim_matches(['"', '\'']) == path)
    });
    let Some((before, after)) = redirections.next() else { return FileUse::Unknown };

    // A guard that fails its task lets all successful tasks through.
    let statements = before.split([';', '\n']).filter(|text| !text.ends_with("|| exit 1"));
    let is_conditional = statements.flat_map(words).any(|word| CONDITIONAL_WORDS.contains(&word));
    let has_lock = words(script).any(|word| word == "flock");
    if is_conditional || has_lock || before.contains("<<") || ends_with_marker(before) {
        return FileUse::Unknown;
    }

    let after = after.trim_end_matches([' ', ';', '\n']);
    let has_later_command = after.contains([';', '\n']) || after.contains("&&");
    if has_later_command { FileUse::Temporary } else { FileUse::Output }
}

fn words(script: &str) -> impl Iterator<Item = &str> {
    script.split([' ', '\t', ';', '&', '(', ')', '\n']).filter(|word| !word.is_empty())
}

/// Whether the last command of this text, which a `>` follows, prints nothing about its task.
fn ends_with_marker(text: &str) -> bool {
    // The `&` of `&>` ends no command.
    let mut commands = text.strip_suffix('&').unwrap_or(text).rsplit([';', '&', '\n']);
    let command = commands.next().unwrap_or_default();
    !command.contains(['{', '$', '`', '|'])
        && words(command).next().is_none_or(|program| MARKER_COMMANDS.contains(&program))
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

/// The files that a script replaces, unless each task is likely to have a folder of its own.
fn replaced_files(job: &JobDescription, script: &str) -> Vec<String> {
    let has_scratch_folder = job.wants_scratch_folder() && !job.place.is_shared();
    if has_scratch_folder || script.split([' ', ';', '&', '(', '\n']).any(|word| word == "cd") {
        return Vec::new();
    }
    ShellLine::parse(script).replaced_files().into_iter().filter(|path| !is_device(path)).collect()
}

fn find_duplicate(mut paths: impl Iterator<Item = String>) -> Option<String> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unconditional_redirection_certainly_replaces_a_file() {
        for (script, expected) in [
            ("echo {} >all", FileUse::Output),
            ("fit {} && report {} > all", FileUse::Output),
            ("fit {} >all 2>&1 || exit 1", FileUse::Output),
            ("fit {} &>all", FileUse::Output),
            ("while read x; do fit $x; done <{} >all", FileUse::Output),
            ("fit {} >all; mv all {}.out", FileUse::Temporary),
            ("sort {} >'all' && uniq all >{}.out", FileUse::Temporary),
            ("cat {} >all; ./fit", FileUse::Temporary),
            ("test -s {} || exit 1; cat {} >all", FileUse::Output),
            ("test -s {} || exit 0; cat {} >all", FileUse::Unknown),
            ("fit {}; echo ok >all", FileUse::Unknown),
            ("until mkdir lock; do :; done; fit {} >all; rmdir lock", FileUse::Unknown),
            ("[ {} = 1 ] && head -1 in >all", FileUse::Unknown),
            ("fit {} || echo {} >all", FileUse::Unknown),
            ("fit {}; : >all", FileUse::Unknown),
            ("fit {} && >all", FileUse::Unknown),
            ("exec 9>all; flock 9; fit {}", FileUse::Unknown),
        ] {
            assert_eq!(find_file_use(script, "all"), expected, "{script}");
        }
    }

    #[test]
    fn only_a_regular_file_that_the_tasks_share_is_refused() {
        let is_refused = |path, has_private_tmp| {
            refuse_overwriting(path, Path::new("/no/such/folder"), has_private_tmp).is_err()
        };
        assert!(is_refused("all", true) && is_refused("/tmp/no/such/file", false));
        assert!(!is_refused("/dev/null", false) && !is_refused("/tmp/no/such/file", true));
    }
}
