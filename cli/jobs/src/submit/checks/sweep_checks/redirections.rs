//! Finds a file that several tasks of a sweep replace with `>`.

use super::{find_duplicate, is_device};
use crate::submit::JobDescription;
use crate::submit::expansion::command_source::CommandSource;
use anyhow::bail;
use lote_types::parse::parallel_placeholders::{SweepList, fill_text, has_placeholder};
use lote_types::parse::script::{ShellLine, find_shell_script};
use lote_types::parse::shell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// After one of these words, a `>` may not run in each task, may lead to another folder, or may be
/// guarded by a lock.
const CONDITIONAL_WORDS: [&str; 13] =
    ["if", "case", "test", "[", "[[", "||", "exit", "pushd", "#", "until", "!", "-C", "noclobber"];
/// Without a value or a variable, these commands only mark that something has happened.
const MARKER_COMMANDS: [&str; 5] = [":", "true", "echo", "printf", "date"];
/// These commands may change the shell's folder and variables.
const SOURCING_COMMANDS: [&str; 2] = [".", "source"];
const COMMAND_ENDS: [char; 6] = [';', '&', '|', '(', ')', '\n'];
const QUOTES: [char; 2] = ['"', '\''];
/// What a pool with `--private-tmp` gives each task for itself.
const PRIVATE_FOLDERS: [&str; 2] = ["/tmp", "/dev/shm"];

/// A file that the `>` of several tasks names.
pub struct SharedRedirection {
    pub path: String,
    pub is_certain: bool,
}

pub fn find_in_array(job: &JobDescription, command: &[String]) -> Option<SharedRedirection> {
    let script = expand_constants(find_shell_script(command)?, &job.place.common_variables());
    let files = replaced_files(job, &script).into_iter().filter(|path| !path.contains("{}"));
    let redirections = files
        .map(|path| SharedRedirection { is_certain: always_collides(job, &script, &path), path });
    redirections.min_by_key(|redirection| !redirection.is_certain)
}

pub fn find_in_list(job: &JobDescription, list: &SweepList) -> Option<SharedRedirection> {
    if job.tasks.source == CommandSource::InputLines {
        return find_in_lines(job, &list.entries);
    }

    let script = expand_constants(find_shell_script(&list.command)?, &job.place.common_variables());
    let redirections = replaced_files(job, &script).into_iter().filter_map(|template| {
        let rows = || (1..).zip(&list.entries);
        let path_of =
            |(number, values): (usize, &Vec<String>)| fill_text(&template, values, number);
        let path = find_duplicate(rows().map(path_of))?;

        // A repeated input may well write the same output again.
        let writers = rows().filter(|row| path_of(*row) == path).map(|(_, values)| values);
        let is_certain =
            always_collides(job, &script, &template) && BTreeSet::from_iter(writers).len() > 1;
        Some(SharedRedirection { path, is_certain })
    });
    redirections.min_by_key(|redirection| !redirection.is_certain)
}

/// Searches a list in which each entry is a line of shell.
fn find_in_lines(job: &JobDescription, entries: &[Vec<String>]) -> Option<SharedRedirection> {
    let variables = job.place.common_variables();
    let lines = || entries.iter().map(|values| expand_constants(&values.join(" "), &variables));
    // Lines share a file only if they enter the same folders.
    let files_of = |line: &str| {
        let folders = Vec::from_iter(folder_arguments(line).map(str::to_owned));
        BTreeSet::from_iter(
            replaced_files(job, line).into_iter().map(|path| (folders.clone(), path)),
        )
    };
    let file = find_duplicate(lines().flat_map(|line| files_of(&line)))?;
    let (_, path) = &file;

    let writers =
        lines().filter(|line| files_of(line).contains(&file) && always_collides(job, line, path));
    let is_certain = BTreeSet::from_iter(writers).len() > 1;
    Some(SharedRedirection { path: path.clone(), is_certain })
}

/// Refuses a certain [`SharedRedirection`] of tasks that all run in the real `folder`.
pub fn refuse_overwriting(path: &str, folder: &Path, has_private_tmp: bool) -> anyhow::Result<()> {
    let file = folder.join(path);
    let is_per_task = has_private_tmp && is_in_private_folder(&file);
    if is_per_task || file.metadata().is_ok_and(|metadata| !metadata.is_file()) {
        return Ok(());
    }
    bail!(
        "several tasks would replace `{path}` with `>`, and overwrite each other's output; give \
         each task its own file. With --shell, you can put `{{#}}` into its name. To collect all \
         output in one file, append with `>>`"
    )
}

/// Replaces the `variables` that the script only reads. A value that would need quotes stays in its
/// variable, so that the script keeps its structure.
fn expand_constants(script: &str, variables: &BTreeMap<String, String>) -> String {
    // If each task may have its own home, `~` is as unknown as that variable.
    let has_own_home =
        script.contains("HOME=") || variables.get("HOME").is_some_and(|home| has_placeholder(home));
    let script = &if has_own_home { script.replace("~/", "$HOME/") } else { script.to_owned() };

    let is_only_read = |name: &str| {
        let is_in_name = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
        script.match_indices(name).all(|(at, _)| {
            let (before, after) = (&script[..at], &script[at + name.len()..]);
            let is_other_name = before.ends_with(is_in_name) || after.starts_with(is_in_name);
            is_other_name || before.ends_with(['$', '-', '/']) || before.ends_with("${")
        })
    };

    let may_set_any = sources_own_file(script);
    shell::expand_variables(script, |name| {
        let value = if name == "PWD" { "." } else { variables.get(name)? };
        (is_fixed_word(value) && !may_set_any && is_only_read(name)).then_some(value)
    })
}

/// The files that a script replaces, except those that are likely in a folder of the task's own.
fn replaced_files(job: &JobDescription, script: &str) -> Vec<String> {
    if job.wants_scratch_folder() && !job.place.is_shared() {
        return Vec::new();
    }

    let has_own_folder = may_enter_own_folder(script, job.tasks.has_image);
    let is_shared =
        |path: &String| !is_device(path) && (path.starts_with(['/', '~']) || !has_own_folder);
    ShellLine::parse(script).replaced_files().into_iter().filter(is_shared).collect()
}

/// Whether the script may lead each task to a different folder.
fn may_enter_own_folder(script: &str, has_image: bool) -> bool {
    let is_own = |folder: &str| {
        let is_in_image = has_image && folder.starts_with(['/', '~']);
        !is_fixed_word(folder) || is_in_image || is_in_private_folder(Path::new(folder))
    };
    folder_arguments(script).any(is_own) || sources_own_file(script)
}

/// The arguments of each `cd`, without their quotes.
fn folder_arguments(script: &str) -> impl Iterator<Item = &str> {
    let arguments = |command| words(command).skip_while(|word| *word != "cd").skip(1);
    script.split(COMMAND_ENDS).flat_map(arguments).map(|word| word.trim_matches(QUOTES))
}

/// Whether the script sources code that depends on the task.
fn sources_own_file(script: &str) -> bool {
    script.split(COMMAND_ENDS).any(|command| {
        words(command).next().is_some_and(|program| SOURCING_COMMANDS.contains(&program))
            && ShellLine::parse(command).has_placeholder()
    })
}

/// Whether the text is one word without placeholders, variables or patterns.
fn is_fixed_word(text: &str) -> bool {
    let is_fixed = |letter: char| letter.is_alphanumeric() || "-_./,:@+%=~".contains(letter);
    !text.is_empty() && text.chars().all(is_fixed)
}

fn is_in_private_folder(path: &Path) -> bool {
    PRIVATE_FOLDERS.iter().any(|top| path.starts_with(top))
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
        let after = after.strip_prefix('|').unwrap_or(after);
        let target = after.trim_start().split([' ', '\t', ';', '&', '|', ')', '>', '\n']).next();
        target.is_some_and(|target| target.replace(QUOTES, "") == path)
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
            ("fit {} >| 'a'll", FileUse::Output),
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
    fn only_variables_that_stay_the_same_are_expanded() {
        let variables = [("OUT", "/x"), ("SPACED", "a b"), ("OWN", "{}.txt")];
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into();

        let script = "fit --OUTPUT >$OUT/a 2>\"${OUT}\"/b >$PWD/c";
        assert_eq!(expand_constants(script, &variables), "fit --OUTPUT >/x/a 2>\"/x\"/b >./c");
        let script = ". env/activate; find . --OUT >$OUT";
        assert_eq!(expand_constants(script, &variables), script.replace("$OUT", "/x"));
        assert_eq!(expand_constants("fit >~/all", &variables), "fit >~/all");
        assert_eq!(expand_constants("HOME={}; fit >~/own", &variables), "HOME={}; fit >$HOME/own");
        for script in [
            "fit >$SPACED >$OWN >$OTHER >$$ >${OUT%x}",
            "OUT={}; fit >$OUT",
            "read OUT <{}; fit >$OUT",
            ". {}; fit >$OUT",
        ] {
            assert_eq!(expand_constants(script, &variables), script);
        }
    }

    #[test]
    fn a_fixed_folder_is_common_to_all_tasks() {
        for script in [
            "cd work && fit {}",
            "(cd '/data'; fit {})",
            "cd ~/work; fit {}",
            "cd; . ${ENV}/activate",
        ] {
            assert!(!may_enter_own_folder(script, false), "{script}");
        }
        for script in [
            "cd {}",
            "cd a; cd -- \"{/}\"",
            "cd $(mktemp -d)",
            "cd `x`",
            ". ./enter {}",
            "cd /tmp/a",
        ] {
            assert!(may_enter_own_folder(script, false), "{script}");
        }
        assert!(may_enter_own_folder("cd /app", true) && !may_enter_own_folder("cd work", true));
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
