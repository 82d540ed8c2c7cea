//! Reboots a node: its processes end, its files stay, and the pool's current start task runs.
//!
//! The leader requests a reboot once it has no task to wait for, and repeats an unconfirmed request
//! in its next session. The worker ignores repeats that it recognises. A second reboot is harmless,
//! since the leader assigns no tasks before the confirmation.

use super::setting_out::Missing;
use super::{Effect, Leaving, NodeMachine, Note};
use crate::machine::clock::Now;
use crate::node::start::StartTaskProgress;
use lote_types::model::{AttemptOutcome, Timestamp};
use lote_types::protocol::host::{HostMessage, KillReason, NodeGrant, NodePhase};

/// The grace period for the start task's background processes.
const SERVICES_GRACE_MS: u64 = 2_000;
/// The delay before the start task runs again, so that the previous run's background processes have
/// released their ports.
const SERVICES_END_MS: u64 = 2_500;

/// A reboot in progress.
#[derive(Debug)]
struct Reboot {
    grant: NodeGrant,
    asked: Timestamp,
    /// The earliest time at which the node starts again.
    from_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct Reboots {
    current: Option<Box<Reboot>>,
    /// The last reboot request that was carried out.
    last: Option<Timestamp>,
    /// Counts the start task's runs, so that their keys stay unique even if the pool had no start
    /// task for a while.
    runs: u32,
}

impl Reboots {
    pub fn is_under_way(&self) -> bool {
        self.current.is_some()
    }

    pub fn due_ms(&self) -> Option<u64> {
        self.current.as_ref().map(|reboot| reboot.from_ms)
    }
}

impl NodeMachine {
    pub fn on_reboot(&mut self, now: Now, grant: NodeGrant, asked: Timestamp) -> Vec<Effect> {
        if self.leaving != Leaving::No || self.stopping {
            return Vec::new();
        }
        if self.reboots.last == Some(asked) {
            return vec![self.tell_rebooted(asked), self.tell_phase()];
        }
        if let Some(reboot) = &mut self.reboots.current {
            (reboot.grant, reboot.asked) = (grant, asked);
            return Vec::new();
        }

        let services = self.start.as_ref().is_some_and(|start| start.run > 0 && !start.active);
        let from_ms = now.ms + if services { SERVICES_END_MS } else { 0 };
        self.reboots.current = Some(Reboot { grant, asked, from_ms }.into());

        for work in std::mem::take(&mut self.queue).iter().filter(|work| !work.is_chore()) {
            self.report_unstarted(
                now,
                work.launch.attempt,
                AttemptOutcome::Killed { exit_code: None },
            );
        }

        self.start_again_ms = None;
        // Clear the earlier errors, which the reboot may fix. Later errors are kept.
        self.errors.clear();

        let kill = |attempt| Effect::Kill { attempt, reason: KillReason::Requeued };
        let mut effects: Vec<Effect> = self.running.keys().copied().map(kill).collect();
        if self.start.is_some() {
            effects.push(Effect::EndStartTask { grace_ms: Some(SERVICES_GRACE_MS) });
        }
        self.out(now, effects)
    }

    fn tell_rebooted(&self, asked: Timestamp) -> Effect {
        Effect::Tell(HostMessage::Rebooted { node: self.grant.node, asked })
    }

    /// Starts the node again once everything from before the reboot has ended.
    pub(super) fn come_back(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let is_quiet =
            self.running.is_empty() && self.start.as_ref().is_none_or(|start| !start.active);
        let is_due = self.reboots.due_ms().is_some_and(|from_ms| from_ms <= now.ms);
        if !is_quiet || !is_due || self.stopping || self.leaving != Leaving::No {
            return;
        }

        let Some(reboot) = self.reboots.current.take() else { return };
        let Reboot { grant, asked, .. } = *reboot;
        self.reboots.last = Some(asked);

        self.reboots.runs = self.start.as_ref().map_or(self.reboots.runs, |start| start.run);
        self.start = grant.start_task.clone().map(|task| {
            let run = self.reboots.runs;
            StartTaskProgress { run, ..StartTaskProgress::new(task, now.time) }
        });
        if let Some(start) = &self.start {
            // Overwrite the previous run's record, so that a worker that restarts now runs the
            // start task.
            self.notes.push(Note::StartTask { run: start.run, info: start.info.clone().into() });
        }

        self.grant = grant.clone();
        let is_broken = !self.errors.is_empty();
        self.phase = if is_broken { NodePhase::Unusable } else { NodePhase::Starting };
        self.missing = Missing { directories: !is_broken, grant: false };

        effects.push(Effect::Regrant(grant.into()));
        effects.push(Effect::Remember(std::mem::take(&mut self.notes)));
        effects.push(self.tell_rebooted(asked));
        effects.push(self.tell_phase());
        if !is_broken {
            effects.push(Effect::MakeDirectories);
        }
    }
}
