//! Keeps a faulty disk from deciding an attempt's result.

use super::{AttemptActor, AttemptPlan};
use crate::attempt::directories;
use crate::attempt::disk_fault::{needs_probe, outcome_after_probe};
use crate::attempt::state_machine::{AttemptEvent, ProcessEnd};
use crate::disk::health::WorkerDisk;
use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use lote_types::model::{AttemptOutcome, FailureInfo, NodeError};
use lote_types::protocol::disk_health::DiskState;

/// Probes the disk after a failure, and returns the outcome to report.
pub(super) async fn review_outcome(disk: WorkerDisk, outcome: AttemptOutcome) -> AttemptOutcome {
    if !needs_probe(&outcome) {
        return outcome;
    }

    // If the task has filled the disk, its node must see that before it starts another task.
    let (state, ()) = futures::join!(disk.state_after_failure(), disk.measure());
    outcome_after_probe(outcome, state)
}

fn failure(state: DiskState) -> FailureInfo {
    FailureInfo::server(NodeError::DISK_FAULT, format!("the node's disk {state}"))
}

impl AttemptPlan {
    /// Checks that the disk is still mounted. Between two probes, a task would otherwise run on the
    /// disk underneath, or succeed because it has no files to upload. Blocks.
    pub(super) fn check_mounted(&self) -> Result<(), FailureInfo> {
        // Unlike a task's directories, this one is not created again by a download.
        if self.node.layout.root.join("volatile").exists() {
            return Ok(());
        }

        let state = futures::executor::block_on(self.host.disk.state_after_failure());
        if state.is_fault() { Err(failure(state)) } else { Ok(()) }
    }
}

impl AttemptActor {
    /// Abandons a download as soon as the disk has a fault, so that the task can start elsewhere.
    pub(super) fn until_disk_fault<F>(
        &self,
        download: F,
    ) -> impl Future<Output = F::Output> + use<F>
    where
        F: Future<Output = Result<Result<(), FailureInfo>, String>>,
    {
        let monitor = self.host.disk.monitor.clone();
        async move {
            tokio::select! {
                biased;
                state = monitor.wait_for(DiskState::is_fault) => Ok(Err(failure(state))),
                fetched = download => fetched,
            }
        }
    }

    /// Deletes the files of an attempt that has found no room. A disk with a fault may only seem
    /// full, so it keeps them.
    pub(super) fn free_directory(&self, end: ProcessEnd, ctx: &mut Context<Self>) {
        let disk = self.host.disk.clone();
        let directories = self.plan.directories.clone();
        let work = async move {
            if !disk.state_after_failure().await.is_fault() {
                let _ =
                    crate::spans::spawn_blocking(move || directories::clear(&directories)).await;
                disk.measure().await;
            }
        };

        let freed = AttemptEvent::DirectoryFreed(end);
        ctx.spawn(work.into_actor(self).map(|(), actor, ctx| actor.on_event(freed, ctx)));
    }
}
