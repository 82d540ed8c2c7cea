//! Deletes old output of all nodes while the disk is short of room (`files-and-storage.md` §6).

use crate::disk::health::WorkerDisk;
use crate::node_files::ServedNodes;
use crate::node_files::output_requests::{DeleteOldestOutput, FindOldestOutput};
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) async fn delete_while_short_of_room(nodes: ServedNodes, disk: WorkerDisk) {
    // During a fault, the figures may be those of the disk underneath the mount point.
    let is_short_of_room =
        || !disk.has_fault() && disk.monitor.space().is_some_and(|space| space.is_short_of_room());

    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;

        // One directory may free enough, so the disk is measured after each.
        while is_short_of_room() && delete_oldest(&nodes).await {
            disk.measure().await;
        }
    }
}

/// Returns whether any node had old output.
async fn delete_oldest(nodes: &ServedNodes) -> bool {
    let mut candidates = Vec::new();
    for node in nodes.outputs() {
        if let Ok(Some(rank)) = node.find_oldest.send(FindOldestOutput).await {
            candidates.push((rank, node));
        }
    }

    match candidates.into_iter().min_by_key(|(rank, _)| *rank) {
        Some((_, node)) => node.delete_oldest.send(DeleteOldestOutput).await.is_ok(),
        None => false,
    }
}
