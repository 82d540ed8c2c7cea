//! Gives an ordinary user's worker the files that an attempt has made under that user's subordinate
//! ids, in a container or in its node's own system.

use super::{AttemptActor, AttemptSubject};
use crate::attempt::container::podman;
use crate::attempt::state_machine::AttemptEvent;
use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};

impl AttemptActor {
    /// Whether the attempt can make files that its worker may neither read nor delete.
    pub(super) fn has_subordinate_ids(&self) -> bool {
        match self.system() {
            Some(system) => system.first_id.is_none(),
            None => self.is_in_container() && podman::is_rootless(),
        }
    }

    /// A start task's files keep their owners until it runs again, as its services use them. So do
    /// those of a job's preparation in a container, which the image's user needs in later tasks.
    pub(super) fn reclaims_files_at_end(&self) -> bool {
        let AttemptSubject::Task(work) = &self.subject else { return false };
        self.has_subordinate_ids() && !(work.is_chore() && self.is_in_container())
    }

    /// Returns the blocking work that gives such files to the worker's user.
    pub(super) fn reclaim_files(&self) -> impl FnOnce() + Send + use<> {
        let directory = self.directories.directory.clone();
        move || {
            // The upload or the deletion that needs the files then fails, and tells the user.
            if let Err(error) = podman::reclaim_files(&directory) {
                let directory = directory.display();
                tracing::warn!(%directory, %error, "could not take over the files of a task");
            }
        }
    }

    /// Reclaims the files of an ended process, and then handles its `end`.
    pub(super) fn reclaim_files_before(&self, end: AttemptEvent, ctx: &mut Context<Self>) {
        let work = crate::spans::spawn_blocking(self.reclaim_files());
        ctx.spawn(work.into_actor(self).map(|_, actor, ctx| actor.on_input(end, ctx)));
    }
}
