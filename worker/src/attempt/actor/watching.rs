//! Watches a running attempt: the marker file of its coordination command, the id file of its
//! container, and its terminal.

use super::{AttemptActor, AttemptName, AttemptProgress, AttemptSubject};
use crate::attempt::state_machine::{AttemptEvent, ProcessEnd};
use crate::attempt::{container, coordination_command};
use actix::{AsyncContext, Context};
use lote_keeper::protocol::wire::{ExitCause, KeeperRequest};
use lote_types::protocol::host::AttemptRole;
use std::path::PathBuf;
use std::time::Duration;

/// How often to poll for a container's id, and for the marker file that signals a coordination
/// command's success.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl AttemptActor {
    /// Begins to follow a process that has been started or adopted.
    pub(super) fn watch_process(&mut self, ctx: &mut Context<Self>) {
        self.watch_disk(ctx);
        self.watch_terminal();
        self.watch_idleness(ctx);
        self.record_usage(ctx);
        self.follow_output(ctx);
        self.watch_marker(ctx);
        self.watch_container(ctx);
    }

    /// Returns the path of the marker file that signals the coordination command's success; `None`
    /// for other attempts.
    pub(super) fn marker_path(&self) -> Option<PathBuf> {
        match (self.plan.role(), self.plan.name) {
            (AttemptRole::Coordination { .. }, AttemptName::Task(attempt)) => {
                Some(coordination_command::marker_path(&self.plan.node.layout, attempt))
            }
            _ => None,
        }
    }

    /// The path of the file with the container's id, which all commands of the task share.
    pub(super) fn container_id_path(&self) -> PathBuf {
        let task = match &self.plan.subject {
            AttemptSubject::Task(work) => work.owner().to_string(),
            AttemptSubject::Start { .. } => "start".to_owned(),
        };
        self.host
            .node_directory(&self.plan.node.grant.node_id)
            .join(container::IDS_FOLDER)
            .join(task)
    }

    /// Polls until the coordination command's marker file exists, then informs the state machine.
    fn watch_marker(&self, ctx: &mut Context<Self>) {
        let Some(marker) = self.marker_path() else { return };
        let user = self.plan.credentials().map(|credentials| credentials.user);
        ctx.run_later(POLL_INTERVAL, move |actor, ctx| {
            if coordination_command::is_marked(&marker, user) {
                actor.on_event(AttemptEvent::Coordinated, ctx);
            } else {
                actor.watch_marker(ctx);
            }
        });
    }

    /// Starts reading the attempt's terminal, if it has one.
    fn watch_terminal(&self) {
        if self.terminal().is_some() {
            let keeper = self.host.keeper.clone();
            let key = self.plan.key();
            let signal = move |signal| {
                // Ignore a lost keeper connection: the worker's actors then restart and install a
                // new callback.
                let _ = keeper.send(KeeperRequest::Signal { key: key.clone(), signal });
            };
            self.host.terminals.attach(self.plan.key(), signal);
        }
    }

    /// Polls until the container exists, which includes the time to pull its image.
    fn watch_container(&self, ctx: &mut Context<Self>) {
        if self.plan.is_in_container() {
            ctx.run_later(POLL_INTERVAL, |actor, ctx| {
                if !actor.report_container_id() {
                    actor.watch_container(ctx);
                }
            });
        }
    }

    /// Reports the container's id to the node, if the runtime has written it. Returns whether
    /// polling can stop.
    fn report_container_id(&self) -> bool {
        let AttemptName::Task(attempt) = self.plan.name else { return true };
        let id = container::id(&self.container_id_path());
        let is_reported = id.is_some();
        if let Some(id) = id {
            #[expect(clippy::disallowed_methods, reason = "at most two for each attempt")]
            self.parent.progress.do_send(AttemptProgress::Contained(attempt, id));
        }
        is_reported
    }

    /// Turns an exit into `NoContainer` if the runtime failed to create the container, because the
    /// exit code is then not the task's.
    pub(super) fn detect_container_failure(
        &self,
        end: ProcessEnd,
        stderr_tail: &str,
    ) -> ProcessEnd {
        match end {
            ProcessEnd::Exited { exit_code, cause: ExitCause::Itself, .. }
                if self.plan.is_in_container() =>
            {
                // Check for the id once more: the container may have ended between two polls.
                self.report_container_id();
                let failure = container::failure(exit_code, stderr_tail, &self.container_id_path());
                failure.map_or(end, ProcessEnd::NoContainer)
            }
            end => end,
        }
    }
}
