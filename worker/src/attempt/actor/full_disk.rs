//! Stops an attempt that fills the disk.

use super::{AttemptActor, AttemptSubject};
use crate::attempt::diagnose::FULL_DURING_OVERLAP;
use crate::attempt::state_machine::{AttemptEvent, ProcessEnd};
use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use lote_keeper::protocol::wire::ExitCause;
use lote_types::model::OutputTo;
use std::sync::Arc;

impl AttemptActor {
    pub(super) fn watch_disk(&mut self, ctx: &mut Context<Self>) {
        let directories = self.plan.directories.clone();
        let task = self.host.disk_watch.add(directories, self.stage().0, self.redirected_logs());
        self.watched = Some(Arc::clone(&task));

        let blamed = async move { task.blamed.notified().await };
        let stop = |(), actor: &mut Self, ctx: &mut Context<Self>| {
            actor.on_event(AttemptEvent::FillsDisk, ctx);
        };
        ctx.spawn(blamed.into_actor(self).map(stop));
    }

    /// Stops the watch. If it has blamed the attempt, returns the corrected end, and its verdict
    /// becomes the reason for the failure.
    pub(super) fn stop_disk_watch(&mut self, end: &ProcessEnd) -> Option<ProcessEnd> {
        let verdict = self.watched.take()?.verdict.get()?.clone();
        if let ProcessEnd::Exited { cause: ExitCause::Asked, survivors, .. } = *end
            && self.is_excused_by_overlap()
        {
            return Some(ProcessEnd::NoRoom { why: FULL_DURING_OVERLAP.to_owned(), survivors });
        }

        self.failure_line = verdict;
        Some(end.clone())
    }

    /// Whether the task may have filled the disk only because an earlier one still stores.
    pub(super) fn is_excused_by_overlap(&self) -> bool {
        matches!(&self.plan.subject, AttemptSubject::Task(work) if work.tolerates_overlap())
            && self.host.reclaimer.has_overlap()
    }

    /// The worker touches no path that another user has named. In a snapshot, the output counts as
    /// a part of the stage.
    fn redirected_logs(&self) -> OutputTo {
        if !matches!(self.plan.user, Ok(None)) || self.plan.mounted().is_some() {
            return OutputTo::default();
        }

        self.plan.output_to().unwrap_or_default()
    }
}
