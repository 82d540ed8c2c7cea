//! Stops an attempt that fills the disk.

use super::AttemptActor;
use crate::attempt::state_machine::{AttemptEvent, ProcessEnd};
use crate::attempt::step_machine::StepInput;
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
            actor.on_event(AttemptEvent::FillsDisk, ctx);
        };
        ctx.spawn(blamed.into_actor(self).map(stop));
    }

    /// If the watch has blamed the attempt, its verdict becomes the reason for the failure.
    pub(super) fn stop_disk_watch(&mut self, end: ProcessEnd, ctx: &mut Context<Self>) {
        let verdict = self.watched.take().and_then(|task| task.verdict.get().cloned());
        let has_filled_disk = verdict.is_some();
        if let Some(verdict) = verdict {
            self.failure_line = verdict;
        }
        self.on_input(StepInput::DiskWatchStopped { end, has_filled_disk }, ctx);
    }

    /// The worker touches no path that another user has named. In a snapshot, the output counts as
    /// a part of the stage.
    fn redirected_logs(&self) -> OutputTo {
        if !matches!(self.user, Ok(None)) || self.mounted().is_some() {
            return OutputTo::default();
        }

        self.output_to().unwrap_or_default()
    }
}
