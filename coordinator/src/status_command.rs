//! Runs the operator's command when the first line of `lote status` changes.
//!
//! Each coordinator that has such a command runs it, leader or not: the loss of the leader is among
//! the things to report. The last reported status is kept on disk, so that a restart neither
//! repeats a report nor loses the one that all is well again.

use crate::api::native::health;
use crate::api::native::status::{StatusSources, Viewer};
use lote_api::status::Health;
use lote_core::state::Cluster;
use lote_shared::hook;
use lote_types::words::printable;
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A status is reported once two looks in a row have found it, which skips an election.
const LOOK_EVERY: Duration = Duration::from_secs(5);
const COMMAND_LIMIT: Duration = Duration::from_secs(60);
const AFTER_FAILURE: Duration = Duration::from_secs(60);
/// Keeps the variable well below the kernel's limit.
const STATUS_CHARACTERS_MAX: usize = 16_000;

/// `memory` is the file with the fingerprint of the last reported status.
pub async fn watch(sources: StatusSources, command: String, memory: PathBuf) {
    let mut reported = last_reported(&memory);
    let mut previous = reported.clone();

    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let viewer = Viewer { account: sources.engine.read(Cluster::operator), is_operator: true };
        let health = health::shown(&health::problems(&sources, viewer).await);

        let current = fingerprint(&health);
        let is_steady = current == std::mem::replace(&mut previous, current.clone());
        if !is_steady || current == reported {
            continue;
        }

        if let Err(how) = hook::run(&command, &variables(&health), COMMAND_LIMIT).await {
            tracing::error!("the status command {how}; trying again in a minute");
            tokio::time::sleep(AFTER_FAILURE).await;
            continue;
        }

        reported = current;
        if let Err(error) = tokio::fs::write(&memory, &reported).await {
            tracing::warn!(%error, "could not save the reported status; a restart may report it again");
        }
    }
}

fn last_reported(memory: &Path) -> String {
    match std::fs::read_to_string(memory) {
        Ok(known) => known,
        Err(error) if error.kind() == ErrorKind::NotFound => fingerprint(&Health::default()),
        Err(error) => {
            tracing::warn!(%error, "could not read the last reported status; reporting the current one");
            String::new()
        }
    }
}

/// Identifies a status apart from its figures, such as free space, which differ at each look.
fn fingerprint(health: &Health) -> String {
    let line = health.line();
    let is_figure = |word: &str| word.trim_start_matches('(').parse::<f64>().is_ok();
    let words: Vec<&str> = line.split(' ').filter(|word| !is_figure(word)).collect();
    blake3::hash(words.join(" ").as_bytes()).to_string()
}

fn variables(health: &Health) -> [(&'static str, String); 2] {
    let kinds: BTreeSet<&str> = health.kinds.iter().map(String::as_str).collect();
    [
        ("LOTE_STATUS", printable(&health.line(), STATUS_CHARACTERS_MAX)),
        ("LOTE_STATUS_KINDS", Vec::from_iter(kinds).join(" ")),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_machine_is_a_change_and_another_figure_is_none() {
        let of = |problem: &str| {
            fingerprint(&Health { problems: vec![problem.to_owned()], ..Health::default() })
        };
        assert_ne!(of("worker w1 is lost"), of("worker w2 is lost"));
        assert_eq!(of("the clock is 61 s ahead"), of("the clock is 62 s ahead"));
        assert_eq!(
            of("the disk is full (3 MiB are free)"),
            of("the disk is full (2 MiB are free)")
        );
    }
}
