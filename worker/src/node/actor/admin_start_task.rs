//! Start tasks that ask for an administrator and run directly on the machine. Depending on the
//! worker, they either do not get root, or share it with the start tasks of other nodes.

use super::NodeActor;
use crate::node::root_runs::ROOT_RUNS;
use crate::node::start_task::RootAccess;
use crate::node::state_machine::NodeMachine;
use crate::users::TaskUsers;
use actix::{AsyncContext, Context};
use std::time::Duration;
use tokio::time::Instant;

const TURN_POLL_INTERVAL: Duration = Duration::from_millis(200);

impl NodeActor {
    /// Registers the run of the start task that begins now, if it runs as the machine's root.
    pub(super) fn begin_root_run(&mut self) {
        if self.asks_for_root() && self.grants_root() {
            self.root_run.get_or_insert_with(|| ROOT_RUNS.begin(Instant::now()));
        }
    }

    pub(super) fn end_root_run(&mut self) {
        let access = match self.root_run.take() {
            Some(run) if run.had_company() => RootAccess::Contended,
            None if self.asks_for_root() && !self.grants_root() => RootAccess::Withheld,
            _ => RootAccess::Unremarkable,
        };
        self.machine.note_root_access(access);
    }

    /// Runs a start task that has collided with others as soon as it can be alone.
    pub(super) fn poll_solo_turn(&mut self, ctx: &mut Context<Self>) {
        if !self.machine.awaits_solo_run() {
            return;
        }

        self.root_run = ROOT_RUNS.begin_alone(Instant::now());
        if self.root_run.is_some() {
            self.step(ctx, NodeMachine::on_solo_turn);
        } else {
            ctx.run_later(TURN_POLL_INTERVAL, Self::poll_solo_turn);
        }
    }

    fn asks_for_root(&self) -> bool {
        let Some(task) = &self.context.grant.start_task else { return false };
        task.user_identity.is_admin() && task.container.is_none() && self.context.system.is_none()
    }

    fn grants_root(&self) -> bool {
        matches!(self.host.task_users, TaskUsers::Machine | TaskUsers::Worker)
            && rustix::process::geteuid().is_root()
    }
}
