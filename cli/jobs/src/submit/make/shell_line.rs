//! Makes a stage's line fail when one of its commands fails, and handles the side effects of that.
//!
//! The prefixes are part of each task's fingerprint, and the manual gives them for `lote submit`.
//! After a change, every stage would run again.

use crate::follow::failures::lacks_only_results;
use crate::submit::command_source::is_empty_command;
use crate::submit::script_options::SCRIPT_BYTES_MAX;
use crate::submit::stored_job::local_digest::find_programs;
use crate::submit::{SubmitArguments, script_variables};
use anyhow::{Context, bail, ensure};
use lote_api::jobs::FailureSummary;
use lote_terminal::note;
use lote_types::model::EnvironmentSetting;
use lote_types::parse::script::ShellLine;
use lote_types::spec::folder_snapshot::is_sendable_folder;
use std::fs::File;
use std::io::Read;
use std::path::Path;

const BASH_PREFIX: &str = "set -eo pipefail; ";
/// A container runs `/bin/sh`, which may end at an option that it does not know.
const IMAGE_PREFIX: &str = "set -e; (set -o pipefail) 2>/dev/null && set -o pipefail; ";
/// The exit code of a command that wrote to a pipe without a reader.
const CLOSED_PIPE_EXIT_CODE: i32 = 141;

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

/// Refuses a line that needs Slurm's array variables, because only a script that is the whole line
/// gets them. Without them, all tasks would do the same work. `environment` is that of the tasks.
pub(super) fn check_array_variables(
    arguments: &SubmitArguments,
    environment: &[EnvironmentSetting],
) -> anyhow::Result<()> {
    let (None, Some(line)) = (&arguments.script, &arguments.shell) else { return Ok(()) };
    let value_of = |name: &str| {
        let setting = environment.iter().find(|setting| setting.name == name);
        setting.map(|setting| setting.value.as_str())
    };

    let mut sources = vec![("the line".to_owned(), line.clone())];
    for program in find_programs([line.as_str()].into_iter(), value_of("PATH")) {
        let is_users_own =
            program.is_relative() || (arguments.image.is_none() && is_sendable_folder(&program));
        if is_users_own && let Some(text) = read_script(&program)? {
            sources.push((format!("`{}`", program.display()), text));
        }
    }

    for (source, text) in &sources {
        let is_set = |name: &str| {
            let assignment = format!("{name}=");
            value_of(name).is_some() || line.contains(&assignment) || text.contains(&assignment)
        };
        if let Some(name) =
            script_variables::needed_array_variables(text).find(|name| !is_set(name))
        {
            bail!(
                "{source} reads {name}, but tasks get that only if the whole line is a script's \
                 name, such as `./fit.sh`; otherwise pass the task's value as an argument, with \
                 `{{}}`"
            );
        }
    }
    Ok(())
}

/// Returns `None` for a compiled program.
fn read_script(path: &Path) -> anyhow::Result<Option<String>> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(SCRIPT_BYTES_MAX).read_to_end(&mut bytes))
        .with_context(|| format!("could not read {}", path.display()))?;
    Ok((!bytes.contains(&0)).then(|| String::from_utf8_lossy(&bytes).into_owned()))
}

/// Hints for the failures that the same line would not have in a terminal.
pub(super) fn explain_failures(failures: &[FailureSummary]) -> Vec<&'static str> {
    let mut hints = Vec::new();
    if failures.iter().any(|failure| failure.exit_code == Some(CLOSED_PIPE_EXIT_CODE)) {
        hints.push(
            "exit code 141 means that a command such as `head` closed a pipe early; if that is \
             intended, begin the line with `set +o pipefail;`",
        );
    }
    if failures.iter().any(lacks_only_results) {
        hints.push(
            "only a stored file shows that a task has run; if a task may have no output, let it \
             create an empty one with `touch`",
        );
    }
    hints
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
    fn array_variables_must_be_set_or_have_a_default() {
        let folder = tempfile::tempdir().unwrap();
        let script = folder.path().join("fit.sh");
        std::fs::write(&script, "echo $SLURM_ARRAY_TASK_ID").unwrap();
        let script = script.to_str().unwrap();
        assert_eq!(with_error_checks(script, false).unwrap(), script);

        for (line, is_refused) in [
            ("echo $SLURM_ARRAY_TASK_COUNT".to_owned(), true),
            ("echo ${SLURM_ARRAY_TASK_COUNT:-1} $SLURM_JOB_ID".to_owned(), false),
            (format!("bash {script} >out"), true),
            (format!("SLURM_ARRAY_TASK_ID={{}} bash {script} >out"), false),
        ] {
            let arguments = SubmitArguments { shell: Some(line), ..SubmitArguments::default() };
            let checked = check_array_variables(&arguments, &[]);
            assert_eq!(checked.is_err(), is_refused, "{:?}", arguments.shell);
        }
    }
}
