//! Detaches a worker's data folder from the coordinators that it served before a join.
//!
//! A restored cluster has the id and the keys of the cluster that it replaces, and only the peer
//! ids of their coordinators differ. A worker must never serve both.

use anyhow::{Context, anyhow};
use lote_keeper::protocol::client;
use lote_keeper::protocol::client::KeeperConfig;
use lote_keeper::protocol::wire::KeeperRequest;
use lote_terminal::outln;
use lote_worker::Coordinator;
use lote_worker::session::{coordinators, saved_ends};
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

/// How long the keeper may take to exit, beyond its tasks' grace period.
const KEEPER_EXIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Prepares the folder of a stopped worker for the coordinators that a join has named. Call this
/// before saving them, so that an interrupted join is repeated in full.
pub async fn leave_for(
    joined: &[Coordinator],
    data_dir: &Path,
    previously_joined: Vec<Coordinator>,
    grace: Duration,
) -> anyhow::Result<()> {
    let served = coordinators::to_serve(data_dir, previously_joined);
    if is_another_cluster(&served, joined) {
        // A restored cluster gives the keys of these tasks to other tasks.
        end_tasks(data_dir, grace)
            .await
            .context("could not stop the tasks of the previous cluster")?;
        saved_ends::forget_all(data_dir)
            .context("could not delete the previous cluster's task reports")?;
    }

    coordinators::forget(data_dir).with_context(|| {
        format!("could not delete the list of coordinators in {}", data_dir.display())
    })
}

fn is_another_cluster(served: &[Coordinator], joined: &[Coordinator]) -> bool {
    let was_served = |(peer, _): &Coordinator| served.iter().any(|(other, _)| other == peer);
    !served.is_empty() && !joined.iter().any(was_served)
}

/// Stops the folder's keeper with all its tasks, and waits for its exit.
async fn end_tasks(data_dir: &Path, grace: Duration) -> anyhow::Result<()> {
    // No keeper is started, so only the directory matters.
    let config = KeeperConfig {
        directory: data_dir.join("keeper"),
        command: Vec::new(),
        environment: Vec::new(),
        wants_scope: false,
        longest_grace: grace,
    };
    let mut keeper = match client::find(&config).await {
        Err(client::Error::Io(error))
            if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) =>
        {
            return Ok(());
        }
        found => found?,
    };

    if !keeper.running.is_empty() {
        outln!(
            "stopping the running tasks ({}), because this worker's previous coordinators are not \
             part of the cluster that it is joining ...",
            keeper.running.len()
        );
    }
    keeper.link.send(KeeperRequest::Shutdown { grace_ms: u64::try_from(grace.as_millis())? })?;

    let exit = async { while keeper.events.recv().await.is_some() {} };
    tokio::time::timeout(grace + KEEPER_EXIT_TIMEOUT, exit)
        .await
        .map_err(|_| anyhow!("the tasks did not stop in time; reboot this machine, and join again"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_shared::network::PeerId;

    #[test]
    fn one_shared_coordinator_means_the_same_cluster() {
        let [a, b, c] = [(); 3].map(|()| (PeerId::random(), Vec::new()));
        let served = [a, b.clone()];
        let joined = [b, c];

        assert!(!is_another_cluster(&served, &joined));
        assert!(is_another_cluster(&served, &joined[1..]));
        assert!(!is_another_cluster(&[], &joined), "a first join leaves no cluster");
    }
}
