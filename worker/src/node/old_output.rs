//! Deletes old output of all nodes while that helps the disk (`files-and-storage.md` §6).
//! [`OutputBudget`] decides.

use crate::disk::health::WorkerDisk;
use crate::disk::space::{DiskSpace, DiskStatus, disk_usage_up_to};
use crate::node_files::ServedNodes;
use crate::node_files::output_requests::{DeleteOldestOutput, FindOldestOutput, NodeOutput};
use lote_shared::disk_monitor::{MeasuredSpace, OutputBudget, Share};
use lote_types::model::OldOutput;
use std::time::Duration;
use tokio::time::Instant;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Measuring the output reads all its directories, so the pause is this many times as long.
const PAUSE_FACTOR: u32 = 20;

/// With less than `reserved_bytes` free, the worker takes no tasks.
pub(crate) async fn delete_while_it_helps(
    nodes: ServedNodes,
    disk: WorkerDisk,
    reserved_bytes: u64,
) {
    let mut pause = CHECK_INTERVAL;
    loop {
        tokio::time::sleep(pause).await;
        pause = CHECK_INTERVAL;

        let Some(space) = usable_space(&disk) else { continue };
        let Some((oldest, _)) = find_oldest(&nodes).await else { continue };
        let reserve = DiskStatus::new(space, reserved_bytes).kept;
        if !budget(space, reserve, DiskSpace::default()).could_delete(oldest) {
            continue;
        }

        let started = Instant::now();
        let output = measure_output(&nodes).await;
        pause = pause.max(started.elapsed() * PAUSE_FACTOR);

        let Some(space) = usable_space(&disk) else { continue };
        delete_beyond(budget(space, reserve, output), &nodes, &disk).await;
    }
}

async fn delete_beyond(mut budget: OutputBudget, nodes: &ServedNodes, disk: &WorkerDisk) {
    while let Some((oldest, node)) = find_oldest(nodes).await
        && budget.should_delete(oldest)
        && node.delete_oldest.send(DeleteOldestOutput).await.is_ok()
    {
        // One directory may free enough, so the disk is measured after each.
        disk.measure().await;
        let Some(space) = usable_space(disk) else { return };
        budget.on_deleted(space);
    }
}

fn budget(space: MeasuredSpace, reserve: DiskSpace, output: DiskSpace) -> OutputBudget {
    OutputBudget {
        space,
        bytes: Share { output: output.bytes, reserve: reserve.bytes },
        files: Share { output: output.files, reserve: reserve.files },
    }
}

/// During a fault, the figures may be those of the disk underneath the mount point.
fn usable_space(disk: &WorkerDisk) -> Option<MeasuredSpace> {
    if disk.has_fault() { None } else { disk.monitor.space() }
}

async fn measure_output(nodes: &ServedNodes) -> DiskSpace {
    let directories = nodes.job_directories();
    let measure = move || {
        let usages = directories.iter().map(|directory| disk_usage_up_to(directory, u64::MAX));
        usages.fold(DiskSpace::default(), |total, usage| total + usage)
    };

    tokio::task::spawn_blocking(measure).await.unwrap_or_else(|error| {
        tracing::error!(%error, "could not measure the output of tasks, so none is deleted");
        DiskSpace::default()
    })
}

async fn find_oldest(nodes: &ServedNodes) -> Option<(OldOutput, NodeOutput)> {
    let mut candidates = Vec::new();
    for node in nodes.outputs() {
        if let Ok(Some(rank)) = node.find_oldest.send(FindOldestOutput).await {
            candidates.push((rank, node));
        }
    }
    candidates.into_iter().min_by_key(|(rank, _)| *rank)
}
