//! A node's start-up: its directories, its start task, and then its first tasks.
//!
//! After a restart of the host, the pool's current start task runs, because URLs in the saved start
//! task may have expired. So such a node waits for the leader to resend its configuration (grant)
//! in the next session.

use super::{NodeEffect, NodeMachine, RemovalState};
use crate::machine::clock::HostTime;
use crate::node::start_task::{RootAccess, StartTaskProgress};
use lote_types::model::{NodeError, TaskResult};
use lote_types::protocol::host::{NodeGrant, NodePhase};

/// The prerequisites that a starting node still waits for.
#[derive(Debug)]
pub(super) struct MissingPrerequisites {
    pub directories: bool,
    pub grant: bool,
}

impl NodeMachine {
    /// Makes a node that predates the host's restart wait until the leader resends its
    /// configuration (grant).
    pub fn await_grant(&mut self) {
        self.missing.grant = true;
    }

    /// Whether the node waits for the leader to resend its configuration (grant), which names the
    /// start task to run.
    pub fn awaits_grant(&self) -> bool {
        self.missing.grant
    }

    pub fn on_directories(
        &mut self,
        now: HostTime,
        result: Result<(), NodeError>,
    ) -> Vec<NodeEffect> {
        self.missing.directories = false;
        if self.removal != RemovalState::No {
            return Vec::new();
        }

        match result {
            Ok(()) => self.continue_startup(now),
            Err(error) => {
                self.missing.grant = false;
                self.errors = vec![error];
                self.phase = NodePhase::Unusable;
                self.finish_step(now, vec![self.phase_report()])
            }
        }
    }

    /// Applies the leader's update of the node's slots, addresses or start task. Directories and
    /// tasks stay; a new start task takes effect at the node's next restart.
    pub fn on_grant(&mut self, now: HostTime, grant: NodeGrant) -> Vec<NodeEffect> {
        if std::mem::take(&mut self.missing.grant) {
            self.start = StartTaskProgress::after_restart(&grant, 0, now.time);
            self.grant = grant;
            return self.continue_startup(now);
        }

        let start_task = self.grant.start_task.take();
        self.grant = NodeGrant { start_task, ..grant };
        self.finish_step(now, Vec::new())
    }

    /// Notes how the start task's current run fared with root's rights. Call it before
    /// [`NodeMachine::on_start_task_ended`].
    pub(crate) fn note_root_access(&mut self, access: RootAccess) {
        if let Some(start) = &mut self.start {
            start.root_access = access;
        }
    }

    /// Whether the start task waits to run again without other start tasks.
    pub(crate) fn awaits_solo_run(&self) -> bool {
        self.removal == RemovalState::No
            && !self.is_ending()
            && self.start.as_ref().is_some_and(StartTaskProgress::awaits_solo_run)
    }

    /// Starts that run.
    pub(crate) fn on_solo_turn(&mut self, now: HostTime) -> Vec<NodeEffect> {
        self.start_retry_ms = Some(now.ms);
        self.on_time(now)
    }

    fn continue_startup(&mut self, now: HostTime) -> Vec<NodeEffect> {
        if self.missing.directories
            || self.missing.grant
            || self.stopping
            || self.removal != RemovalState::No
        {
            return self.finish_step(now, Vec::new());
        }

        let mut effects = Vec::new();
        self.phase = match &self.start {
            None => NodePhase::Ready,
            Some(start) if start.is_completed() => match start.info.result {
                Some(TaskResult::Failure) if start.bars_tasks() => NodePhase::StartTaskFailed,
                _ => NodePhase::Ready,
            },
            Some(start) if start.task.wait_for_success => NodePhase::WaitingForStartTask,
            Some(_) => NodePhase::Ready,
        };

        if let Some(start) = &mut self.start
            && !start.is_completed()
            && !start.active
        {
            let run = start.begin(now.time);
            effects.push(NodeEffect::RunStartTask { run });
        }

        effects.push(self.phase_report());
        self.finish_step(now, effects)
    }
}
