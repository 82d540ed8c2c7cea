//! Stops an attempt that fills the disk.

use super::AttemptActor;
use crate::attempt::state_machine::AttemptEvent;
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
}
