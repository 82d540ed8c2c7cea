//! Stops an attempt that fills the disk, and has its logs cut once its process has ended.

use super::{AttemptActor, DIAGNOSIS_TIMEOUT};
use crate::attempt::state_machine::AttemptEvent;
use crate::disk::runaway::WatchedTask;
use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use lote_types::model::OutputTo;
use std::sync::Arc;

impl AttemptActor {
    pub(super) fn watch_disk(&mut self, ctx: &mut Context<Self>) {
        let directories = self.directories.clone();
        let task = self.host.disk_watch.add(directories, self.stage().0, self.redirected_logs());
        self.watched = Some(Arc::clone(&task));

        let blamed = async move { task.blamed.notified().await };
        let stop = |(), actor: &mut Self, ctx: &mut Context<Self>| {
            actor.step(AttemptEvent::FillsDisk, ctx);
        };
        ctx.spawn(blamed.into_actor(self).map(stop));
    }

    /// The worker touches no path that another user has named. In a snapshot, the output counts as
    /// a part of the stage.
    fn redirected_logs(&self) -> OutputTo {
        if !matches!(self.user, Ok(None)) || self.mounted().is_some() {
            return OutputTo::default();
        }

        self.output_to().unwrap_or_default()
    }

    /// Handles the end of a process that may have filled the disk.
    pub(super) fn settle_disk(
        &self,
        task: Arc<WatchedTask>,
        end: AttemptEvent,
        ctx: &mut Context<Self>,
    ) {
        let watch = Arc::clone(&self.host.disk_watch);
        let settled_task = Arc::clone(&task);
        let settling = tokio::task::spawn_blocking(move || watch.settle(&settled_task));
        let settling = tokio::time::timeout(DIAGNOSIS_TIMEOUT, settling);

        ctx.spawn(settling.into_actor(self).map(move |_, actor, ctx| match task.verdict.get() {
            Some(verdict) => {
                actor.failure_line.clone_from(verdict);
                actor.step(end, ctx);
            }
            None => actor.on_input(end, ctx),
        }));
    }
}
