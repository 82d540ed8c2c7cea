//! Gives an ordinary user's worker the files that an attempt has made under that user's subordinate
//! ids, in a container or in its node's own system.

use super::{AttemptActor, AttemptPlan, AttemptSubject};
use crate::attempt::state_machine::{AttemptEvent, ProcessEnd};
use crate::context::NodeContext;
use crate::machine::podman;
use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};

/// Whether the attempt can make files that its worker may neither read nor delete.
pub(super) fn has_subordinate_ids(node: &NodeContext, subject: &AttemptSubject) -> bool {
    match subject.container() {
        Some(_) => podman::is_rootless(),
        None => node.system.as_ref().is_some_and(|system| system.first_id.is_none()),
    }
}

/// A start task's files keep their owners until it runs again, as its services use them. So do
/// those of a job's preparation in a container, which the image's user needs in later tasks.
pub(super) fn reclaims_files_at_end(node: &NodeContext, subject: &AttemptSubject) -> bool {
    let AttemptSubject::Task(work) = subject else { return false };
    has_subordinate_ids(node, subject) && !(work.is_chore() && subject.container().is_some())
}

impl AttemptPlan {
    /// Gives such files to the worker's user. Blocks.
    pub(super) fn reclaim_files(&self) {
        let directory = &self.directories.directory;
        // The upload or the deletion that needs the files then fails, and tells the user.
        if let Err(error) = podman::reclaim_files(directory) {
            let directory = directory.display();
            tracing::warn!(%directory, %error, "could not take over the files of a task");
        }
    }
}

impl AttemptActor {
    pub(super) fn reclaim_files_after(&self, end: ProcessEnd, ctx: &mut Context<Self>) {
        let plan = self.plan.clone();
        let work = crate::spans::spawn_blocking(move || plan.reclaim_files());
        let reclaimed = AttemptEvent::FilesReclaimed(end);
        ctx.spawn(work.into_actor(self).map(|_, actor, ctx| actor.on_event(reclaimed, ctx)));
    }
}
