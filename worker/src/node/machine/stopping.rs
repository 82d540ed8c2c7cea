//! Winds a node down when its worker stops or its machine shuts down.

use super::{Effect, NodeMachine};
use crate::attempt::work::Work;
use crate::machine::clock::Now;
use lote_types::model::{AttemptOutcome, AttemptRef};
use lote_types::protocol::host::NodePhase;
use std::sync::Arc;

impl NodeMachine {
    /// Handles a worker shutdown: returns all attempts to the leader, without using up their
    /// retries.
    pub fn on_host_stopping(&mut self, now: Now) -> Vec<Effect> {
        if std::mem::replace(&mut self.stopping, true) {
            return Vec::new();
        }

        let queued: Vec<Arc<Work>> = self.queue.drain(..).collect();
        for work in queued.iter().filter(|work| !work.is_chore()) {
            self.report_unstarted(
                now,
                work.launch.attempt,
                AttemptOutcome::Killed { exit_code: None },
            );
        }

        self.start_again_ms = None;
        let stop = |attempt: &AttemptRef| Effect::HostStopping { attempt: *attempt };
        let mut effects: Vec<Effect> = self.running.keys().map(stop).collect();
        if self.start.is_some() {
            effects.push(Effect::EndStartTask { grace_ms: None });
        }
        self.out(now, effects)
    }

    /// Like [`NodeMachine::on_host_stopping`], for a node that will start again. It first tells the
    /// leader that it is not ready, so that the interrupted tasks are not assigned to it again.
    pub fn on_shutdown(&mut self, now: Now) -> Vec<Effect> {
        self.phase = NodePhase::Starting;
        let mut effects = vec![self.tell_phase()];
        effects.extend(self.on_host_stopping(now));
        effects
    }
}
