//! Says which options of `lote submit` the other submitting commands lack. Their help and their
//! refusals both come from this table.

use super::typed_options::TypedOptions;
use Absence::{Hidden, Refused};
use SubmittingCommand::{Make, Run, Schedule, Shell};
use anyhow::bail;

/// A command that shares the options of `lote submit`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SubmittingCommand {
    Run,
    Shell,
    Schedule,
    Make,
}

#[derive(Debug, Clone, Copy)]
enum Absence {
    /// The command implies or ignores the option, or a rule about the whole job refuses it. Such a
    /// rule, as that `lote run` has one task, also covers `#SBATCH` lines and `:::` lists.
    Hidden,
    Refused(&'static str),
}

/// The ids of options, the commands that lack them, and how. The first refusal that applies counts.
const ABSENT_OPTIONS: [(&[&str], &[SubmittingCommand], Absence); 15] = [
    (
        &["array", "each", "each_folder", "table", "null", "colsep", "header"],
        &[Run, Shell, Schedule],
        Hidden,
    ),
    (&["max_parallel", "max_failures", "prune"], &[Run, Shell, Schedule], Hidden),
    (&["resume", "wait"], &[Run, Shell, Schedule, Make], Hidden),
    (
        &["dry_run", "collect", "no_stdin", "as_is", "no_observe", "ignore"],
        &[Shell, Schedule],
        Hidden,
    ),
    (&["stdin", "retries"], &[Shell], Hidden),
    (
        &["image"],
        &[Shell],
        Refused(
            "`lote shell` cannot open a terminal in a container; use `lote run --image` to run a \
             command in a container",
        ),
    ),
    (
        &[
            "id",
            "after",
            "after_any",
            "hold",
            "begin",
            "preemptible",
            "bring",
            "with",
            "sync",
            "patterns",
            "store_in",
        ],
        &[Schedule],
        Hidden,
    ),
    (&["here", "cwd", "stdout", "stderr", "append"], &[Make], Hidden),
    (
        &["after", "after_any"],
        &[Make],
        Refused(
            "`lote make` has no --after, because it finds the earlier stages by their results; run \
             their commands first",
        ),
    ),
    (
        &["hold", "begin"],
        &[Make],
        Refused("`lote make` starts its job at once, so it has no --hold and no --begin"),
    ),
    (
        &["id", "name"],
        &[Make],
        Refused("`lote make` has no --id and no --name; its first argument names the job"),
    ),
    (&["shell"], &[Make], Refused("`lote make` has no --shell; write the line after the options")),
    (
        &["stdin"],
        &[Make],
        Refused("`lote make` does not send standard input; read a file in the line instead"),
    ),
    (
        &["collect"],
        &[Make],
        Refused("`lote make` has no --collect; `--store-in ./FOLDER` downloads the results"),
    ),
    (&["no_stdin"], &[Make], Hidden),
];

impl SubmittingCommand {
    fn absent_options(self) -> impl Iterator<Item = (&'static str, Absence)> {
        let rows =
            ABSENT_OPTIONS.into_iter().filter(move |(_, commands, _)| commands.contains(&self));
        rows.flat_map(|(ids, _, absence)| ids.iter().map(move |id| (*id, absence)))
    }

    /// Whether the command's help leaves out the option with this id.
    pub fn hides(self, id: &str) -> bool {
        self.absent_options().any(|(absent, _)| absent == id)
    }

    pub fn check(self, typed: &TypedOptions) -> anyhow::Result<()> {
        for (id, absence) in self.absent_options() {
            if let Refused(reason) = absence
                && typed.has(id)
            {
                bail!(reason);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_listed_option_exists() {
        let submit = crate::submit::option_definitions();
        for id in ABSENT_OPTIONS.iter().flat_map(|(ids, ..)| *ids) {
            assert!(submit.get_arguments().any(|option| option.get_id() == id), "{id}");
        }
    }
}
