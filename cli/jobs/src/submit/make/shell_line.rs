//! Makes a stage's line fail when one of its commands fails, and handles the side effects of that.
//!
//! The prefixes are part of each task's fingerprint, and the manual gives them for `lote submit`.
//! After a change, every stage would run again.

use crate::follow::failures::lacks_only_results;
use crate::snapshot::missing_program::is_executable;
use crate::submit::JobDescription;
use crate::submit::expansion::command_source::is_empty_command;
use crate::submit::expansion::task_command::note_windows_line_endings;
use crate::submit::options::script_options::SCRIPT_BYTES_MAX;
use crate::submit::options::slurm::parse_directives;
use crate::submit::placement::script_variables;
use crate::submit::stored_job::local_digest::find_programs;
use anyhow::{Context, ensure};
use lote_api::job_status::jobs::FailureSummary;
use lote_api::stored_jobs::BASH_PREFIX;
use lote_terminal::note;
use lote_types::model::EnvironmentSetting;
use lote_types::parse::script::{SHELLS, ShellLine};
use lote_types::spec::folder_snapshot::is_sendable_folder;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read;
use std::path::Path;

/// A container runs `/bin/sh`, which may end at an option that it does not know.
const IMAGE_PREFIX: &str = "set -e; (set -o pipefail) 2>/dev/null && set -o pipefail; ";
const SHELL_EXTENSIONS: [&str; 4] = ["bash", "sbatch", "sh", "slurm"];

/// Returns the value of `--shell` for a stage's line.
pub(super) fn with_error_checks(line: &str, has_image: bool) -> anyhow::Result<String> {
    ensure!(!is_empty_command(line), "there is nothing to run: the line contains no command");
    // A prefix would hide the script, which would lose its `#SBATCH` lines and Slurm's variables.
    if Path::new(line).is_file() {
        return Ok(line.to_owned());
    }
    if !has_image {
        return Ok(format!("{BASH_PREFIX}{line}"));
    }

    if ShellLine::parse(line).has_pipe() {
        note!(
            "warning: if the image's `sh` lacks `pipefail`, a task succeeds even if a command \
             before `|` fails; write the output to a file instead of a pipe"
        );
    }
    Ok(format!("{IMAGE_PREFIX}{line}"))
}

/// Checks the line, and the user's own scripts that it names. `environment` is that of the tasks.
pub(super) fn check_scripts(
    job: &JobDescription,
    environment: &[EnvironmentSetting],
) -> anyhow::Result<()> {
    let Some(line) = job.tasks.shell_line.as_deref() else { return Ok(()) };
    let search_path = environment.iter().find(|setting| setting.name == "PATH");

    let mut scripts = Vec::new();
    for path in find_programs([line].into_iter(), search_path.map(|path| &*path.value)) {
        let is_users_own =
            path.is_relative() || (!job.tasks.has_image && is_sendable_folder(&path));
        if is_users_own && let Some(text) = read_script(&path)? {
            if path.starts_with(".") && is_executable(&path) {
                note_windows_line_endings(&path);
            }
            let is_shell = is_shell_script(&path, &text);
            scripts.push(NamedCode { name: format!("`{}`", path.display()), text, is_shell });
        }
    }

    // A script that is the whole line gets Slurm's variables, and its `#SBATCH` lines count.
    if job.script.is_some() {
        return Ok(());
    }
    for warning in check_slurm_features(line, scripts, environment)? {
        note!("warning: {warning}");
    }
    Ok(())
}

/// The line, or a script that it names.
struct NamedCode {
    name: String,
    text: String,
    is_shell: bool,
}

fn is_shell_script(path: &Path, text: &str) -> bool {
    match text.lines().next().filter(|first| first.starts_with("#!")) {
        Some(shebang) => shebang.split([' ', '/']).any(|word| SHELLS.contains(&word)),
        None => {
            path.extension().is_none_or(|end| SHELL_EXTENSIONS.iter().any(|shell| end == *shell))
        }
    }
}

/// Refuses shell code that needs Slurm's array variables, because all tasks would do the same work.
/// Returns a warning for every other mention of them, and for `#SBATCH` lines.
fn check_slurm_features(
    line: &str,
    scripts: Vec<NamedCode>,
    environment: &[EnvironmentSetting],
) -> anyhow::Result<Vec<String>> {
    const CONDITION: &str = "only if the whole line is a script's name, such as `./fit.sh`";
    let is_passed = |name: &str| environment.iter().any(|setting| setting.name == name);
    let own = NamedCode { name: "the line".to_owned(), text: line.to_owned(), is_shell: true };

    let mut warnings = Vec::new();
    for NamedCode { name: source, text, is_shell } in [own].into_iter().chain(scripts) {
        let mut unset = BTreeSet::new();
        for (name, has_default) in script_variables::array_variables(&text) {
            let assignment = format!("{name}=");
            let may_be_set =
                is_passed(name) || line.contains(&assignment) || text.contains(&assignment);
            ensure!(
                !is_shell || has_default || may_be_set,
                "{source} reads {name}, but tasks get that {CONDITION}; otherwise pass the task's \
                 value as an argument, with `{{}}`"
            );
            if !is_passed(name) && !sets_variable(line, name) {
                unset.insert(name);
            }
        }

        if !unset.is_empty() {
            warnings.push(format!(
                "{source} mentions {}, which tasks get {CONDITION}; if they need such a variable, \
                 set it in the line, as in 'SLURM_ARRAY_TASK_ID={{}} COMMAND'",
                Vec::from_iter(unset).join(", ")
            ));
        }
        if !parse_directives(&text).is_empty() {
            warnings
                .push(format!("the #SBATCH lines of {source} are ignored; they count {CONDITION}"));
        }
    }
    Ok(warnings)
}

/// Whether a word of the line assigns the variable, and does not merely print its value.
fn sets_variable(line: &str, name: &str) -> bool {
    line.split([' ', '\t', '\n', ';', '(', '&', '|']).any(|word| {
        let value = word.strip_prefix(name).and_then(|rest| rest.strip_prefix('='));
        value.is_some_and(|value| !value.contains(name))
    })
}

/// Returns `None` for a compiled program. One that may only be executed is no script, because its
/// interpreter could not read it.
fn read_script(path: &Path) -> anyhow::Result<Option<String>> {
    let mut bytes = Vec::new();
    match File::open(path).and_then(|file| file.take(SCRIPT_BYTES_MAX).read_to_end(&mut bytes)) {
        Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => return Ok(None),
        read => read.with_context(|| format!("could not read {}", path.display()))?,
    };
    Ok((!bytes.contains(&0)).then(|| String::from_utf8_lossy(&bytes).into_owned()))
}

/// The hint for tasks that have succeeded without making a result.
pub(super) fn explain_missing_results(failures: &[FailureSummary]) -> Option<&'static str> {
    failures.iter().any(lacks_only_results).then_some(
        "only a stored file shows that a task has run; if a task may have no output, let it create \
         an empty one with `touch`",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn a_failed_command_fails_the_line() {
        for (shell, has_image, line, succeeds) in [
            ("bash", false, "false | sort", false),
            ("bash", false, "false; true", false),
            ("bash", false, "set +o pipefail; false | sort", true),
            ("bash", true, "false | sort", false),
            ("/bin/sh", true, "false; true", false),
            ("/bin/sh", true, "true", true),
        ] {
            let checked = with_error_checks(line, has_image).unwrap();
            let status = Command::new(shell).args(["-c", &checked]).output().unwrap().status;
            assert_eq!(status.success(), succeeds, "{checked}");
        }
    }

    #[test]
    fn no_mention_of_an_array_variable_passes_in_silence() {
        const REFUSED: Option<usize> = None;
        for (line, path, text, warnings) in [
            ("echo $SLURM_ARRAY_TASK_COUNT", "a", "", REFUSED),
            ("bash a.sh", "a.sh", "echo $SLURM_ARRAY_TASK_ID", REFUSED),
            ("./a", "a", "#!/usr/bin/env bash\necho $SLURM_ARRAY_TASK_ID", REFUSED),
            ("echo ${SLURM_ARRAY_TASK_COUNT:-1} $SLURM_JOB_ID", "a", "", Some(1)),
            ("echo SLURM_ARRAY_TASK_ID=$SLURM_ARRAY_TASK_ID", "a", "", Some(1)),
            ("bash a.sh", "a.sh", "echo $((SLURM_ARRAY_TASK_ID+1))", Some(1)),
            ("python3 a.py {}", "a.py", "os.environ.get('SLURM_ARRAY_TASK_ID')", Some(1)),
            ("./a -v", "a", "#!/bin/sh\n#SBATCH --mem=1G", Some(1)),
            ("SLURM_ARRAY_TASK_ID={} bash a.sh", "a.sh", "echo $SLURM_ARRAY_TASK_ID", Some(0)),
        ] {
            let is_shell = is_shell_script(Path::new(path), text);
            let script = NamedCode { name: path.to_owned(), text: text.to_owned(), is_shell };
            let found = check_slurm_features(line, vec![script], &[]);
            assert_eq!(found.ok().map(|found| found.len()), warnings, "{line}: {text}");
        }
    }
}
