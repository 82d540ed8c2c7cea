//! Warns at submission about a program that this machine does not have, so that a typo is not found
//! only after a long wait in the queue.

use super::first_program;
use lote_api::job_control::submission::Submission;
use lote_terminal::output::plain;
use lote_types::spec::process::FUNCTION_PREFIX;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// The warning for a job that can only run in `folder` on this machine.
pub fn warning(submission: &Submission, folder: &Path) -> Option<String> {
    let program = first_program(submission)?;
    let variables = submission.environment.iter();
    let search_path = &variables.rev().find(|variable| variable.name == "PATH")?.value;

    // An earlier job may build the program, and a placeholder makes it differ between tasks.
    if !submission.start.after.is_empty() || program.contains('{') {
        return None;
    }
    // These two mistakes have notes of their own.
    let is_function = std::env::var_os(format!("{FUNCTION_PREFIX}{program}%%")).is_some();
    if is_function || program.contains(char::is_whitespace) {
        return None;
    }

    describe_problem(program, search_path, folder).map(|problem| plain(&problem).to_string())
}

pub fn is_executable(file: &Path) -> bool {
    file.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
}

pub fn is_in_search_path(program: &str, search_path: &str, folder: &Path) -> bool {
    which::which_in(program, Some(search_path), folder).is_ok()
}

fn describe_problem(program: &str, search_path: &str, folder: &Path) -> Option<String> {
    if is_in_search_path(program, search_path, folder) {
        return None;
    }

    let in_folder = folder.join(program);
    let problem = if in_folder.is_file() && !is_executable(&in_folder) {
        format!(
            "`{program}` is not executable; run it through its interpreter, or make it executable \
             with `chmod +x`"
        )
    } else if in_folder.is_file() {
        format!(
            "`{program}` is not in PATH; to run the file in the current folder, write `./{program}`"
        )
    } else if program.starts_with('$') {
        format!("only a shell replaces the variable in `{program}`; write --shell 'COMMAND'")
    } else if program.contains('=') {
        format!("`{program}` is not a program; to set a variable, write `--env {program}`")
    } else if program.contains('/') {
        format!("there is no program `{program}`")
    } else {
        format!("there is no program `{program}` in PATH")
    };
    Some(format!("the job is likely to fail, because {problem}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::{self, Permissions};

    #[test]
    fn each_mistake_has_its_advice() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("bin")).unwrap();
        for (name, mode) in [("bin/tool", 0o755), ("run.sh", 0o755), ("job.sh", 0o644)] {
            let file = folder.path().join(name);
            fs::write(&file, "").unwrap();
            fs::set_permissions(file, Permissions::from_mode(mode)).unwrap();
        }
        let problem = |program| describe_problem(program, "/nowhere:bin", folder.path());

        for program in ["tool", "./run.sh", "bin/tool"] {
            assert_eq!(problem(program), None, "{program}");
        }
        for (program, advice) in [
            ("pyhton", "no program `pyhton` in PATH"),
            ("./gone", "no program `./gone`"),
            ("./bin", "no program `./bin`"),
            ("run.sh", "write `./run.sh`"),
            ("job.sh", "chmod +x"),
            ("./job.sh", "chmod +x"),
            ("SEED=3", "--env SEED=3"),
        ] {
            assert!(problem(program).unwrap().contains(advice), "{program}");
        }
    }
}
