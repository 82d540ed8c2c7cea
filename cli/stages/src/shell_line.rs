//! Makes a stage's line fail when one of its commands fails, and handles the side effects of that.
//!
//! The prefixes are part of each task's fingerprint, and the manual gives them for `lote submit`.
//! After a change, every stage would run again.

use anyhow::{Context, ensure};
use lote_api::job_status::failure_kinds::FailureKind;
use lote_api::job_status::jobs::FailureSummary;
use lote_api::stored_jobs::{BASH_PREFIX, IMAGE_PREFIX};
use lote_files::snapshot::missing_program::is_executable;
use lote_jobs::submit::LocalJob;
use lote_jobs::submit::expansion::task_command::note_windows_line_endings;
use lote_jobs::submit::local_digest::find_programs;
use lote_jobs::submit::local_job::command_source::is_empty_command;
use lote_jobs::submit::options::script::SCRIPT_BYTES_MAX;
use lote_jobs::submit::options::slurm::parse_directives;
use lote_sweeps::shell_line::ShellLine;
use lote_terminal::note;
use lote_types::model::EnvironmentSetting;
use lote_types::spec::folder_snapshot::is_sendable_folder;
use std::fs::File;
use std::io::Read;
use std::path::Path;

pub(crate) const SKIPS_NOTHING: &str = "--skip-failed skips nothing, unless some task succeeds and \
                                        all others fail in their own command";
/// How shells and common languages report a file or module that they cannot find.
const MISSING_FILE_MESSAGES: [&str; 4] =
    ["No such file or directory", "No module named", "Cannot find module", "cannot open"];

/// Returns the value of `--shell` for a stage's line.
pub(crate) fn with_error_checks(line: &str, has_image: bool) -> anyhow::Result<String> {
    ensure!(!is_empty_command(line), "there is nothing to run: the line contains no command");
    // A prefix would hide the script, which would lose its `#SBATCH` lines and Slurm's variables.
    if Path::new(line).is_file() {
        return Ok(line.to_owned());
    }

    let parsed = ShellLine::parse(line);
    if line.contains('|') && !parsed.has_known_structure() {
        note!(
            "warning: Lote cannot parse the line, so a reader that stops early, such as `head` or \
             `grep -q`, fails its pipeline, even in the condition of `if`; check the syntax, or \
             move the commands into a script"
        );
    }
    if !has_image {
        return Ok(format!("{BASH_PREFIX}{line}"));
    }

    if parsed.has_pipe() {
        note!(
            "warning: if the image's `sh` lacks `pipefail`, a task succeeds even if a command \
             before `|` fails; write the output to a file instead of a pipe"
        );
    }
    Ok(format!("{IMAGE_PREFIX}{line}"))
}

/// Checks the user's own scripts that the line names. `environment` is that of the tasks.
pub(crate) fn check_scripts(
    job: &LocalJob,
    environment: &[EnvironmentSetting],
) -> anyhow::Result<()> {
    let Some(line) = job.tasks.shell_line.as_deref() else { return Ok(()) };
    let search_path = environment.iter().find(|setting| setting.name == "PATH");

    for path in find_programs([line].into_iter(), search_path.map(|path| &*path.value)) {
        let is_users_own =
            path.is_relative() || (!job.tasks.has_image && is_sendable_folder(&path));
        if is_users_own && let Some(text) = read_script(&path)? {
            if path.starts_with(".") && is_executable(&path) {
                note_windows_line_endings(&path);
            }
            if job.script.is_none() && !parse_directives(&text).is_empty() {
                note!(
                    "warning: the #SBATCH lines of `{}` are ignored; they count only if the whole \
                     line is a script's name, such as `./fit.sh`",
                    path.display()
                );
            }
        }
    }
    Ok(())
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
pub(crate) fn explain_missing_results(failures: &[FailureSummary]) -> Option<&'static str> {
    failures.iter().any(|row| row.kind() == FailureKind::MissingResults).then_some(
        "only a stored file shows that a task has run; if a task may have no output, let it create \
         an empty one with `touch`",
    )
}

/// The hint for tasks without a project that may have failed for want of one, and were not
/// observed.
pub(crate) fn explain_missing_files(failures: &[FailureSummary]) -> Option<&'static str> {
    let lacks_file =
        |row: &FailureSummary| MISSING_FILE_MESSAGES.iter().any(|text| row.said.contains(text));
    failures.iter().any(lacks_file).then_some(
        "a task has only its inputs and the scripts that the line names; `--with .` sends your \
         whole folder, and without --store the stage runs in it",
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
}
