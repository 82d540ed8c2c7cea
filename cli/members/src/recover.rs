//! `lote recover`: builds a single-coordinator cluster from the best state left in a folder that is
//! damaged or has lost its quorum.

use anyhow::{Context, bail};
use lote_coordinator::replication::recover::{Recovery, force_single};
use lote_terminal::output::{OutputFormat, print_result};
use serde_json::json;
use std::path::PathBuf;
use std::process::ExitCode;

#[doc(hidden)]
pub use crate::released_paths::recover::*;

#[derive(Debug, clap::Args)]
pub struct RecoverArguments {
    /// Data folder of the stopped coordinator.
    #[arg(long, env = "LOTE_DATA_DIR", default_value = ".lote")]
    data_dir: PathBuf,
    /// Confirm rebuilding the cluster from this data folder alone. Any changes that were stored
    /// only on other coordinators will be lost.
    #[arg(long)]
    force_single: bool,
    #[arg(long, value_enum, default_value_t)]
    output: OutputFormat,
}

pub fn main(arguments: RecoverArguments) -> anyhow::Result<ExitCode> {
    // `lote up` keeps the coordinator's data in a subfolder.
    let coordinator_dir = arguments.data_dir.join("coordinator");
    let folder = if coordinator_dir.is_dir() { coordinator_dir } else { arguments.data_dir };

    if !arguments.force_single {
        bail!(
            "recovering {} turns it into a cluster with a single coordinator, using only the data \
             in that folder. Any changes that are missing or damaged in that folder will be lost, \
             and the other coordinators must never run again. If another coordinator's data is \
             intact, recover that coordinator instead, or let this machine join again. To \
             continue, add --force-single",
            folder.display()
        );
    }

    let recovery =
        force_single(&folder).with_context(|| format!("could not recover {}", folder.display()))?;
    print_result(arguments.output, &render_json(&recovery), &render_text(&recovery))?;
    Ok(ExitCode::SUCCESS)
}

fn render_json(recovery: &Recovery) -> serde_json::Value {
    json!({
        "member": recovery.member,
        "index": recovery.index,
        "stateHash": recovery.state_hash,
        "source": recovery.source,
        "knownUntil": recovery.known_until,
        "flaws": recovery.flaws,
        "unchanged": recovery.unchanged,
    })
}

fn render_text(recovery: &Recovery) -> String {
    let mut lines: Vec<String> =
        recovery.flaws.iter().map(|flaw| format!("found: {flaw}")).collect();
    let index = recovery.index.map_or("nothing".to_owned(), |index| format!("entry {index}"));

    if recovery.unchanged {
        lines.push(format!(
            "the data is intact up to {index}, and this is already the only coordinator; nothing \
             was changed"
        ));
        return lines.join("\n");
    }

    lines.push(format!("recovered the state up to {index} from {} and the log", recovery.source));
    lines.push(format!("state hash {}", recovery.state_hash));
    lines.push(match (recovery.known_until, recovery.index) {
        (Some(known), index) => {
            let first = index.map_or(0, |index| index + 1);
            format!(
                "lost: entries {first} to {known}, and any later entries that were stored only in \
                 the damaged files"
            )
        }
        (None, _) if recovery.flaws.is_empty() => {
            "no changes that this coordinator had received were lost".to_owned()
        }
        (None, _) => "no loss was detected, but any changes that were stored only in the damaged \
                      files are lost"
            .to_owned(),
    });

    lines.push(format!(
        "this is now the only coordinator (member {}); start it as usual",
        recovery.member
    ));
    lines.push(
        "the previous files are kept in the subfolder `replaced` until the next recovery"
            .to_owned(),
    );
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn says_what_is_there_and_what_may_be_lost() {
        let recovery = Recovery {
            member: 4,
            index: Some(70),
            state_hash: "ab".to_owned(),
            source: "snapshot s".to_owned(),
            known_until: Some(90),
            flaws: vec!["log file `1.log` is damaged at offset 7: why".to_owned()],
            unchanged: false,
        };
        expect_test::expect![[r"
            found: log file `1.log` is damaged at offset 7: why
            recovered the state up to entry 70 from snapshot s and the log
            state hash ab
            lost: entries 71 to 90, and any later entries that were stored only in the damaged files
            this is now the only coordinator (member 4); start it as usual
            the previous files are kept in the subfolder `replaced` until the next recovery"]]
        .assert_eq(&render_text(&recovery));
    }
}
