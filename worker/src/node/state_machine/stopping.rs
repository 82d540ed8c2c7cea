//! Winds a node down when its worker stops or its machine shuts down.

use super::{NodeEffect, NodeMachine};
use crate::attempt::assigned_attempt::AssignedAttempt;
use crate::machine::clock::HostTime;
use lote_types::model::{AttemptOutcome, AttemptRef};
use lote_types::protocol::host::NodePhase;
use std::sync::Arc;

impl NodeMachine {
    /// Handles a worker shutdown: returns all attempts to the leader, without using up their
    /// retries.
    pub fn on_host_stopping(&mut self, now: HostTime) -> Vec<NodeEffect> {
        if std::mem::replace(&mut self.stopping, true) {
            return Vec::new();
        }

        let queued: Vec<Arc<AssignedAttempt>> = self.queue.drain(..).collect();
        for work in queued.iter().filter(|work| !work.is_chore()) {
            self.report_unstarted(
                now,
                work.launch.attempt,
                AttemptOutcome::Killed { exit_code: None },
            );
        }

        self.start_retry_ms = None;
        let stop = |attempt: &AttemptRef| NodeEffect::HostStopping { attempt: *attempt };
        let mut effects: Vec<NodeEffect> = self.running.keys().map(stop).collect();
        if self.start.is_some() {
            effects.push(NodeEffect::EndStartTask { grace_ms: None });
        }
        self.finish_step(now, effects)
    }

    /// Like [`NodeMachine::on_host_stopping`], for a node that will start again. It first tells the
    /// leader that it is not ready, so that the interrupted tasks are not assigned to it again.
    pub fn on_shutdown(&mut self, now: HostTime) -> Vec<NodeEffect> {
        self.phase = NodePhase::Starting;
        let mut effects = vec![self.phase_report()];
        effects.extend(self.on_host_stopping(now));
        effects
    }
}
