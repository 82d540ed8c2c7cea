//! Runs the operator's command when the first line of `lote status` changes.
//!
//! Each coordinator that has such a command runs it, leader or not: the loss of the leader is among
//! the things to report. The last reported status is kept on disk, so that a restart neither
//! repeats a report nor loses the one that all is well again.

use crate::api::native::cluster::health;
use crate::api::native::cluster::status::{StatusSources, StatusViewer};
use lote_api::cluster::status::ClusterHealth;
use lote_core::state::Cluster;
use lote_shared::hook;
use lote_types::format::printable;
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A status is reported once two polls in a row have found it, which skips an election.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_secs(60);
/// Keeps the variable well below the kernel's limit.
const STATUS_CHARACTERS_MAX: usize = 16_000;

/// `status_file` is the file with the fingerprint of the last reported status.
pub async fn watch(sources: StatusSources, command: String, status_file: PathBuf) {
    let mut reported = last_reported(&status_file);
    let mut previous = reported.clone();

    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let viewer =
            StatusViewer { account: sources.engine.read(Cluster::operator), is_operator: true };
        let health = health::render(&health::problems(&sources, viewer).await);

        let current = fingerprint(&health);
        let is_steady = current == std::mem::replace(&mut previous, current.clone());
        if !is_steady || current == reported {
            continue;
        }

        if let Err(failure) =
            hook::run(&command, &environment_variables(&health), COMMAND_TIMEOUT).await
        {
            tracing::error!("the status command {failure}; trying again in a minute");
            tokio::time::sleep(RETRY_DELAY).await;
            continue;
        }

        reported = current;
        if let Err(error) = tokio::fs::write(&status_file, &reported).await {
            tracing::warn!(
                %error,
                "could not save the status that was passed to the status command; the same status \
                 may be reported again after a restart"
            );
        }
    }
}

fn last_reported(status_file: &Path) -> String {
    match std::fs::read_to_string(status_file) {
        Ok(saved) => saved,
        Err(error) if error.kind() == ErrorKind::NotFound => fingerprint(&ClusterHealth::default()),
        Err(error) => {
            tracing::warn!(
                %error,
                "could not read which status was last passed to the status command; reporting the \
                 current status"
            );
            String::new()
        }
    }
}

/// Identifies a status apart from its figures, such as free space, which differ at each poll.
fn fingerprint(health: &ClusterHealth) -> String {
    let line = health.line();
    let is_figure = |word: &str| word.trim_start_matches('(').parse::<f64>().is_ok();
    let words: Vec<&str> = line.split(' ').filter(|word| !is_figure(word)).collect();
    blake3::hash(words.join(" ").as_bytes()).to_string()
}

fn environment_variables(health: &ClusterHealth) -> [(&'static str, String); 2] {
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
            fingerprint(&ClusterHealth {
                problems: vec![problem.to_owned()],
                ..ClusterHealth::default()
            })
        };
        assert_ne!(of("worker w1 is lost"), of("worker w2 is lost"));
        assert_eq!(of("the clock is 61 s ahead"), of("the clock is 62 s ahead"));
        assert_eq!(
            of("the disk is full (3 MiB are free)"),
            of("the disk is full (2 MiB are free)")
        );
    }
}
