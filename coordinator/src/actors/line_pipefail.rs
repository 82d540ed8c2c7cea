//! Rewrites a line of shell for which Lote has chosen `pipefail`, so that a reader which stops
//! early fails no pipeline. This happens at the launch, so the job shows the line as it was typed,
//! and no fingerprint covers the change.

use lote_api::stored_jobs::{BASH_PREFIX, IMAGE_PREFIX};
use lote_sweeps::pipefail::{forgive_early_readers, redefine_function};
use lote_types::model::{EnvironmentSetting, UserIdentity};
use lote_types::parse::shell;
use lote_types::spec::stored_job::StoredJob;
use lote_types::spec::{JobSpec, TaskSpec};
use std::sync::Arc;

/// Changes a command of the form `SHELL -c LINE …`. `stored` is the task's job, if that is a stored
/// one. A task of neither such a job nor a stage keeps the `pipefail` that its user has written.
pub(super) fn prepare(
    task: &mut TaskSpec,
    stored: Option<&StoredJob>,
    read_job: impl FnOnce() -> Option<Arc<JobSpec>>,
) {
    let has_journal = task.process.as_ref().is_some_and(|process| process.journal.is_some());
    if stored.is_none() && !has_journal {
        return;
    }

    // A task that runs as a person has the job's trusted variables among its own.
    let is_person = matches!(task.user_identity, UserIdentity::Person(_));
    let job = if is_person { None } else { read_job() };
    let inherited = job.iter().flat_map(|job| &job.inherited_variables);
    let functions = task.process.iter().flat_map(|process| &process.functions);
    let variables =
        inherited.flat_map(|it| &it.variables).chain(&task.environment).chain(functions);

    rewrite(&mut task.command_line, variables, stored.is_some_and(|job| job.has_pipefail));
}

/// With `needs_option`, the line does not set `pipefail` itself.
fn rewrite<'a>(
    command_line: &mut String,
    variables: impl Iterator<Item = &'a EnvironmentSetting>,
    needs_option: bool,
) {
    // The assignments of a task's values may precede the prefix.
    let is_stage = command_line.contains(BASH_PREFIX) || command_line.contains(IMAGE_PREFIX);
    if !needs_option && !is_stage {
        return;
    }

    let mut words = shell::split(command_line).unwrap_or_default();
    if let [program, option, line, ..] = &mut words[..]
        && option == "-c"
    {
        *line = forgive_early_readers(line);
        if program == "bash" {
            let definitions = variables.filter_map(|it| redefine_function(&it.name, &it.value));
            line.insert_str(0, &String::from_iter(definitions));
        }
        if needs_option {
            // A `sh` may end at an option that it does not know.
            let test = if program == "bash" { "" } else { "(set -o pipefail) 2>/dev/null && " };
            *line = format!("{test}set -o pipefail; {line}");
        }
        *command_line = shell::join(&words);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_line_with_lotes_own_pipefail_is_rewritten() {
        for (prefix, needs_option, is_rewritten) in [
            ("", true, true),
            (BASH_PREFIX, false, true),
            (IMAGE_PREFIX, false, true),
            ("", false, false),
        ] {
            let mut command_line = format!("bash -c '{prefix}yes | head'");
            rewrite(&mut command_line, [].iter(), needs_option);
            assert_eq!(command_line.contains("trap"), is_rewritten, "{command_line}");
        }
    }
}
