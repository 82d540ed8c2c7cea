//! Rewrites a line of shell for which Lote has chosen `pipefail`, so that a reader which stops
//! early fails no pipeline. This happens at the launch, so the job shows the line as it was typed,
//! and no fingerprint covers the change.

use lote_api::stored_jobs::{BASH_PREFIX, IMAGE_PREFIX};
use lote_sweeps::pipefail::forgive_early_readers;
use lote_types::parse::shell;
use lote_types::spec::TaskSpec;
use lote_types::spec::stored_job::StoredJob;

/// Changes a command of the form `SHELL -c LINE …`. `stored` is the task's job, if that is a stored
/// one. A task of neither such a job nor a stage keeps the `pipefail` that its user has written.
pub(super) fn prepare(task: &mut TaskSpec, stored: Option<&StoredJob>) {
    let has_journal = task.process.as_ref().is_some_and(|process| process.journal.is_some());
    if stored.is_some() || has_journal {
        rewrite(&mut task.command_line, stored.is_some_and(|job| job.has_pipefail));
    }
}

/// With `needs_option`, the line does not set `pipefail` itself.
fn rewrite(command_line: &mut String, needs_option: bool) {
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
            rewrite(&mut command_line, needs_option);
            assert_eq!(command_line.contains("trap"), is_rewritten, "{command_line}");
        }
    }
}
