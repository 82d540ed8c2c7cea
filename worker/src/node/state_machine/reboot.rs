//! Reboots a node: its processes end, its files stay, and the pool's current start task runs.
//!
//! The leader requests a reboot once it has no task to wait for, and repeats an unconfirmed request
//! in its next session. The worker ignores repeats that it recognises. A second reboot is harmless,
//! since the leader assigns no tasks before the confirmation.

use super::startup::MissingPrerequisites;
use super::{JournalRecord, NodeEffect, NodeMachine, RemovalState, lost};
use crate::machine::clock::HostTime;
use crate::node::start_task::StartTaskProgress;
use lote_keeper::isolation::system::SYSTEM_LOST;
use lote_types::model::{AttemptOutcome, Timestamp};
use lote_types::protocol::host::{HostMessage, KillReason, NodeGrant, NodePhase};

/// The grace period for the start task's background processes.
const SERVICES_GRACE_MS: u64 = 2_000;
/// The delay before the start task runs again, so that the previous run's background processes have
/// released their ports.
const RESTART_DELAY_MS: u64 = 2_500;

/// A reboot in progress.
#[derive(Debug)]
struct RebootInProgress {
    grant: NodeGrant,
    /// `None` if the node restarts by itself, because its system's container has died.
    requested_at: Option<Timestamp>,
    /// The earliest time at which the node starts again.
    restart_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct RebootState {
    current: Option<Box<RebootInProgress>>,
    /// The last reboot request that was carried out.
    last_request: Option<Timestamp>,
    /// Counts the start task's runs, so that their keys stay unique even if the pool had no start
    /// task for a while.
    start_task_runs: u32,
}

impl RebootState {
    pub fn is_in_progress(&self) -> bool {
        self.current.is_some()
    }

    /// Tells the leader why an attempt was killed, if the leader has not asked for the reboot.
    pub fn explain(&self, outcome: AttemptOutcome) -> AttemptOutcome {
        let is_unasked = self.current.as_ref().is_some_and(|reboot| reboot.requested_at.is_none());
        match outcome {
            AttemptOutcome::Killed { .. } if is_unasked => lost(SYSTEM_LOST),
            outcome => outcome,
        }
    }

    pub fn due_ms(&self) -> Option<u64> {
        self.current.as_ref().map(|reboot| reboot.restart_ms)
    }
}

impl NodeMachine {
    pub fn on_reboot(
        &mut self,
        now: HostTime,
        grant: NodeGrant,
        requested_at: Timestamp,
    ) -> Vec<NodeEffect> {
        if self.removal != RemovalState::No || self.stopping {
            return Vec::new();
        }
        if self.reboots.last_request == Some(requested_at) {
            return vec![self.rebooted_report(requested_at), self.phase_report()];
        }
        if let Some(reboot) = &mut self.reboots.current {
            (reboot.grant, reboot.requested_at) = (grant, Some(requested_at));
            return Vec::new();
        }

        self.begin_reboot(now, grant, Some(requested_at))
    }

    /// Restarts a node because the container with its operating system has died.
    pub(crate) fn on_system_lost(&mut self, now: HostTime, grant: NodeGrant) -> Vec<NodeEffect> {
        if self.removal != RemovalState::No || self.is_ending() || self.missing.directories {
            return Vec::new();
        }

        self.phase = NodePhase::Starting;
        let mut effects = vec![self.phase_report()];
        effects.extend(self.begin_reboot(now, grant, None));
        effects
    }

    fn begin_reboot(
        &mut self,
        now: HostTime,
        grant: NodeGrant,
        requested_at: Option<Timestamp>,
    ) -> Vec<NodeEffect> {
        let may_have_services =
            self.start.as_ref().is_some_and(|start| start.run > 0 && !start.active);
        let restart_ms = now.ms + if may_have_services { RESTART_DELAY_MS } else { 0 };
        self.reboots.current = Some(RebootInProgress { grant, requested_at, restart_ms }.into());

        for work in std::mem::take(&mut self.queue).iter().filter(|work| !work.is_chore()) {
            self.report_unstarted(
                now,
                work.launch.attempt,
                AttemptOutcome::Killed { exit_code: None },
            );
        }

        self.start_retry_ms = None;
        // Clear the earlier errors, which the reboot may fix. Later errors are kept.
        self.errors.clear();

        let kill = |attempt| NodeEffect::Kill { attempt, reason: KillReason::Requeued };
        let mut effects: Vec<NodeEffect> = self.running.keys().copied().map(kill).collect();
        if self.start.is_some() {
            effects.push(NodeEffect::EndStartTask { grace_ms: Some(SERVICES_GRACE_MS) });
        }
        self.finish_step(now, effects)
    }

    fn rebooted_report(&self, requested_at: Timestamp) -> NodeEffect {
        NodeEffect::Tell(HostMessage::Rebooted { node: self.grant.node, asked: requested_at })
    }

    /// Starts the node again once everything from before the reboot has ended.
    pub(super) fn finish_reboot(&mut self, now: HostTime, effects: &mut Vec<NodeEffect>) {
        let is_quiet =
            self.running.is_empty() && self.start.as_ref().is_none_or(|start| !start.active);
        let is_due = self.reboots.due_ms().is_some_and(|restart_ms| restart_ms <= now.ms);
        if !is_quiet || !is_due || self.stopping || self.removal != RemovalState::No {
            return;
        }

        let Some(reboot) = self.reboots.current.take() else { return };
        let RebootInProgress { grant, requested_at, .. } = *reboot;
        self.reboots.last_request = requested_at.or(self.reboots.last_request);

        self.reboots.start_task_runs =
            self.start.as_ref().map_or(self.reboots.start_task_runs, |start| start.run);
        self.start =
            StartTaskProgress::after_restart(&grant, self.reboots.start_task_runs, now.time);
        if let Some(start) = &self.start {
            // Overwrite the previous run's record, so that a worker that restarts now runs the
            // start task.
            self.notes
                .push(JournalRecord::StartTask { run: start.run, info: start.info.clone().into() });
        }

        self.grant = grant.clone();
        let is_broken = !self.errors.is_empty();
        self.phase = if is_broken { NodePhase::Unusable } else { NodePhase::Starting };
        self.missing = MissingPrerequisites { directories: !is_broken, grant: false };

        effects.push(NodeEffect::Regrant(grant.into()));
        effects.push(NodeEffect::Remember(std::mem::take(&mut self.notes)));
        effects.extend(requested_at.map(|requested_at| self.rebooted_report(requested_at)));
        effects.push(self.phase_report());
        if !is_broken {
            effects.push(NodeEffect::MakeDirectories);
        }
    }
}
