//! Watches a running attempt: the marker file of its coordination command, the id file of its
//! container, and its terminal.

use super::{AttemptActor, AttemptName, AttemptSubject, Progress};
use crate::attempt::machine::{Input, ProcessEnd};
use crate::attempt::{container, coordination};
use actix::{AsyncContext, Context};
use lote_keeper::wire::{Cause, Request};
use lote_types::protocol::host::Part;
use std::path::PathBuf;
use std::time::Duration;

/// How often to poll for a container's id, and for the marker file that signals a coordination
/// command's success.
const LOOK_FOR_MARK: Duration = Duration::from_millis(50);

impl AttemptActor {
    /// Returns the path of the marker file that signals the coordination command's success; `None`
    /// for other attempts.
    pub(super) fn mark(&self) -> Option<PathBuf> {
        match (self.part(), self.name) {
            (Part::Coordination { .. }, AttemptName::Task(attempt)) => {
                Some(coordination::mark(&self.node.layout, attempt))
            }
            _ => None,
        }
    }

    /// The path of the file with the container's id, which all commands of the task share.
    pub(super) fn container_id(&self) -> PathBuf {
        let task = match &self.subject {
            AttemptSubject::Task(work) => work.owner().to_string(),
            AttemptSubject::Start { .. } => "start".to_owned(),
        };
        self.host.node_directory(&self.node.grant.node_id).join("containers").join(task)
    }

    /// Polls until the coordination command's marker file exists, then informs the state machine.
    pub(super) fn watch_mark(&self, ctx: &mut Context<Self>) {
        let Some(mark) = self.mark() else { return };
        let user = self.credentials().map(|credentials| credentials.user);
        ctx.run_later(LOOK_FOR_MARK, move |actor, ctx| {
            if coordination::is_marked(&mark, user) {
                actor.step(Input::Coordinated, ctx);
            } else {
                actor.watch_mark(ctx);
            }
        });
    }

    /// Starts reading the attempt's terminal, if it has one.
    pub(super) fn watch_terminal(&self) {
        if self.terminal().is_some() {
            let keeper = self.host.keeper.clone();
            let key = self.key();
            let signal = move |signal| {
                // Ignore a lost keeper connection: the worker's actors then restart and install a
                // new callback.
                let _ = keeper.send(Request::Signal { key: key.clone(), signal });
            };
            self.host.terminals.look_after(self.key(), signal);
        }
    }

    /// Polls until the container exists, which includes the time to pull its image.
    pub(super) fn watch_container(&self, ctx: &mut Context<Self>) {
        if self.is_in_container() {
            ctx.run_later(LOOK_FOR_MARK, |actor, ctx| {
                if !actor.tell_container() {
                    actor.watch_container(ctx);
                }
            });
        }
    }

    /// Reports the container's id to the node, if the runtime has written it. Returns whether
    /// polling can stop.
    fn tell_container(&self) -> bool {
        let AttemptName::Task(attempt) = self.name else { return true };
        let id = container::id(&self.container_id());
        let is_told = id.is_some();
        if let Some(id) = id {
            self.parent.progress.do_send(Progress::Contained(attempt, id));
        }
        is_told
    }

    /// Turns an exit into `NoContainer` if the runtime failed to create the container, because the
    /// exit code is then not the task's.
    pub(super) fn look_for_container(&self, input: Input, said: &str) -> Input {
        match input {
            Input::Process(ProcessEnd::Exited { exit_code, cause: Cause::Itself, .. })
                if self.is_in_container() =>
            {
                // Check for the id once more: the container may have ended between two polls.
                self.tell_container();
                let failure = container::failure(exit_code, said, &self.container_id());
                failure.map_or(input, |failure| Input::Process(ProcessEnd::NoContainer(failure)))
            }
            input => input,
        }
    }
}
