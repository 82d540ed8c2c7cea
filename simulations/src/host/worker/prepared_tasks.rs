//! Prepares a workflow's queued tasks in advance, and lets them free their slots at once.

use super::{SimulatedWorker, WorkerEnvironment, WorkerTimer};
use crate::world::TraceSource;
use lote_types::model::{AttemptRef, NodeKey};
use lote_worker::attempt::assigned_attempt::{AssignedAttempt, Preparation};
use lote_worker::attempt::state_machine::AttemptEvent;
use std::sync::Arc;

const BATCH_MS_MAX: u64 = 10;
/// A batch that waits for a silent coordinator takes this long, and its preparations expire.
const SLOW_BATCH_MS: u64 = 1_100;
/// One in this many batches is slow, and one in this many tasks misses a given shortcut.
const TRIES_PER_FAILURE: u64 = 12;

impl WorkerEnvironment<'_> {
    fn succeeds(&mut self) -> bool {
        self.world.chance.below(TRIES_PER_FAILURE) > 0
    }
}

impl SimulatedWorker {
    pub(super) fn prepare_queued_tasks(
        &mut self,
        environment: &mut WorkerEnvironment,
        node: NodeKey,
        tasks: Vec<Arc<AssignedAttempt>>,
    ) {
        let mut prepared = Vec::new();
        for work in tasks {
            let may_fetch = self.is_welcomed && environment.may_free_slots(&work.launch);
            let has_inputs = may_fetch && environment.succeeds();
            if environment.succeeds() && !environment.is_disk_broken() {
                prepared.push((work.launch.attempt, Preparation { has_inputs, lacks_home: false }));
            }
        }

        let delay_ms = if environment.succeeds() {
            environment.world.chance.between(0, BATCH_MS_MAX)
        } else {
            SLOW_BATCH_MS
        };
        environment.set_timer_in(delay_ms, WorkerTimer::TasksPrepared(node, prepared.into()));
    }

    pub(super) fn preparation_of(&self, attempt: AttemptRef) -> Option<Preparation> {
        let node = self.attempts.get(&attempt)?.context.node;
        self.nodes.get(&node)?.state_machine.preparation_of(attempt)
    }

    /// Lets a prepared attempt find that its results are small.
    pub(super) fn examine_results(
        &mut self,
        environment: &mut WorkerEnvironment,
        attempt: AttemptRef,
    ) {
        if self.preparation_of(attempt).is_none() || !environment.succeeds() {
            return;
        }
        let Some(running) = self.attempts.get_mut(&attempt) else { return };
        if !environment.may_free_slots(&running.context.work.launch) {
            return;
        }

        running.has_small_results = true;
        let host = TraceSource::Host(environment.host.number);
        environment.world.note(host, "small-results", &[], || attempt.to_string());

        let found = Box::new(AttemptEvent::OverlapChecked { is_safe: true });
        environment.set_timer_in(0, WorkerTimer::Answer(attempt, found));
    }
}
