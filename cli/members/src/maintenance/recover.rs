//! `lote recover`: builds a single-coordinator cluster from the best state left in a folder that is
//! damaged or has lost its quorum.

use crate::maintenance::backup::name_files;
use anyhow::{Context, bail, ensure};
use lote_api::file_storage::storage::LostFile;
use lote_coordinator::chunks::lost_files;
use lote_coordinator::membership::replaced_coordinators::{OldCoordinator, find_running};
use lote_coordinator::replication::data_dir::recover::{Recovery, prepare};
use lote_core::state::Cluster;
use lote_shared::chunks::ChunkStore;
use lote_shared::network::PeerIdentity;
use lote_terminal::output::{OutputFormat, print_result};
use lote_terminal::{confirmation, note};
use serde_json::json;
use std::io::IsTerminal;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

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
             intact, recover that coordinator instead, or let this machine join again. One of \
             several coordinators does not hold every stored file, so first add those of a backup \
             (`lote docs cluster`). To continue, add --force-single",
            folder.display()
        );
    }

    let RecoveryOutcome { recovery, lost, warning } = recover(&folder, arguments.output)
        .with_context(|| format!("could not recover {}", folder.display()))?;
    let mut answer = render_json(&recovery, &lost);
    if let Some(warning) = warning {
        answer["warning"] = json!(warning);
    }

    print_result(arguments.output, &answer, &render_text(&recovery, &lost))?;
    Ok(ExitCode::SUCCESS)
}

struct RecoveryOutcome {
    recovery: Recovery,
    lost: Vec<LostFile>,
    /// Set if other coordinators of the cluster still run.
    warning: Option<String>,
}

fn recover(folder: &Path, output: OutputFormat) -> anyhow::Result<RecoveryOutcome> {
    // Even reading the state creates files, and the user may interrupt the question.
    let (prepared, lost) = keeping_owner(folder, || {
        let prepared = prepare(folder)?;
        let lost = find_lost_files(folder, &prepared.cluster);
        Ok((prepared, lost))
    })?;

    let warning =
        if prepared.recovery.unchanged { None } else { split_warning(folder, &prepared.cluster)? };
    if let Some(warning) = &warning {
        warn_and_confirm(warning, output)?;
    }
    if !lost.is_empty() && !prepared.recovery.unchanged {
        let warning = format!(
            "this coordinator lacks the content of {} of the stored files; to keep them, add the \
             files of a backup or of another coordinator (`lote docs cluster`)",
            lost.len()
        );
        warn_and_confirm(&warning, output)?;
    }

    let recovery = keeping_owner(folder, || Ok(prepared.commit()?))?;
    Ok(RecoveryOutcome { recovery, lost, warning })
}

/// Runs `work`, and then gives the files that root has created to the folder's owner. In a lab that
/// is the service's user.
fn keeping_owner<T>(folder: &Path, work: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let result = work();

    // A mistyped path, such as a home folder, must not change hands.
    let is_coordinators =
        ["raft", "recovering", "identity"].iter().any(|name| folder.join(name).exists());
    if !is_coordinators || !rustix::process::geteuid().is_root() {
        return result;
    }

    // The owner of a link could have pointed it anywhere, so the target's owner counts.
    let folder = folder.canonicalize()?;
    let metadata = folder.symlink_metadata()?;
    if metadata.uid() != 0 {
        let owner = format!("{}:{}", metadata.uid(), metadata.gid());
        let status = Command::new("chown").args(["-hR", &owner]).arg(&folder).status();
        ensure!(
            status.context("could not run `chown`")?.success(),
            "some files may now belong to root; run `chown -hR {owner} {}`",
            folder.display()
        );
    }
    result
}

/// A failure here must not keep the state from being recovered.
fn find_lost_files(folder: &Path, cluster: &Cluster) -> Vec<LostFile> {
    let store = ChunkStore::open(&folder.join("chunks"));
    store.and_then(|store| lost_files::missing_from(&store, cluster)).unwrap_or_else(|error| {
        note!(
            "warning: could not check the stored files: {error}; run `lote storage verify` \
             once the coordinator runs"
        );
        Vec::new()
    })
}

/// Returns a warning if the recovery would split a cluster.
fn split_warning(folder: &Path, cluster: &Cluster) -> anyhow::Result<Option<String>> {
    let identity = PeerIdentity::load(&folder.join("identity")).ok();
    let own_peer = identity.map(|identity| identity.peer().to_string());
    let others = cluster.coordinators().filter(|member| Some(&member.peer) != own_peer.as_ref());
    let running = crate::block_on(find_running(others.map(OldCoordinator::from).collect()))?
        .context("could not check whether the other coordinators still run")?;
    if running.is_empty() {
        return Ok(None);
    }

    let names: Vec<String> = running.iter().map(ToString::to_string).collect();
    Ok(Some(format!(
        "other coordinators of this cluster are still running: {}. A recovery \
         splits the cluster, and both parts may run the same jobs. If the others are a majority, \
         replace this coordinator instead (`lote docs cluster`); otherwise stop them first",
        names.join(", ")
    )))
}

/// Asks in a terminal whether to continue. A script that reads JSON finds the warning there,
/// because it may parse both streams together.
fn warn_and_confirm(warning: &str, output: OutputFormat) -> anyhow::Result<()> {
    let can_ask = std::io::stdin().is_terminal() && std::io::stderr().is_terminal();
    if can_ask || output == OutputFormat::Text {
        note!("warning: {warning}");
    }
    if can_ask {
        ensure!(confirmation::ask("Recover anyway?")?, "nothing was changed");
    }
    Ok(())
}

fn render_json(recovery: &Recovery, lost: &[LostFile]) -> serde_json::Value {
    json!({
        "member": recovery.member,
        "index": recovery.index,
        "stateHash": recovery.state_hash,
        "source": recovery.source,
        "knownUntil": recovery.known_until,
        "flaws": recovery.flaws,
        "unchanged": recovery.unchanged,
        "lostFiles": lost,
    })
}

fn render_text(recovery: &Recovery, lost: &[LostFile]) -> String {
    let mut lines: Vec<String> =
        recovery.flaws.iter().map(|flaw| format!("found: {flaw}")).collect();
    let index = recovery.index.map_or("nothing".to_owned(), |index| format!("entry {index}"));

    if !lost.is_empty() {
        lines.push(format!(
            "lost: the content of these stored files, which this coordinator does not have: {}",
            name_files(lost)
        ));
    }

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
        .assert_eq(&render_text(&recovery, &[]));
    }
}
