//! Attempts that hold their slots for a while before they count as started, for example during a
//! prolog.

use super::{NodeEffect, NodeMachine, SHORT_TASK_MS};
use crate::machine::clock::HostTime;
use lote_types::model::AttemptRef;

impl NodeMachine {
    /// Holds back the start report of a new attempt until [`NodeMachine::on_began`].
    pub fn defer_start(&mut self, attempt: AttemptRef) {
        if let Some(running) = self.running.get_mut(&attempt) {
            running.is_start_deferred = true;
            self.starts_due.remove(&(running.started.ms + SHORT_TASK_MS, attempt));
        }
    }

    pub fn on_began(
        &mut self,
        now: HostTime,
        attempt: AttemptRef,
        started: HostTime,
    ) -> Vec<NodeEffect> {
        if let Some(running) = self.running.get_mut(&attempt) {
            running.is_start_deferred = false;
            running.started = started;
            self.starts_due.insert((started.ms + SHORT_TASK_MS, attempt));
        }
        self.finish_step(now, Vec::new())
    }
}
