//! A worker's disk that fails and heals. While it is broken, every step of an attempt fails. As in
//! the real worker, a periodic probe finds that late, and the probe after a failure at once.

use super::{SimulatedWorker, StartRun, WorkerEnvironment, WorkerTimer};
use crate::oracle::disks_fail_no_task::{DISK_EXIT_CODE, disk_failure};
use crate::planted_bugs::Sabotage;
use lote_keeper::protocol::wire::ExitCause;
use lote_types::model::{AttemptOutcome, AttemptRef, NodeKey};
use lote_types::protocol::disk_health::DiskState;
use lote_worker::attempt::disk_fault::{needs_probe, outcome_after_probe};
use lote_worker::attempt::state_machine::{AttemptEvent, ProcessEnd};

const PROBE_DELAY_MAX_MS: u64 = 5_000;

impl WorkerEnvironment<'_> {
    pub(super) fn is_disk_broken(&self) -> bool {
        self.world.now_ms() < self.host.disk.broken_until_ms
    }

    pub(in crate::host) fn plan_disk_probe(&mut self) {
        let delay_ms = self.world.chance.between(1, PROBE_DELAY_MAX_MS);
        self.set_timer_in(delay_ms, WorkerTimer::ProbeDisk);
    }

    /// Turns the success of a step into a failure if the disk is broken.
    pub(super) fn apply_disk_fault(&self, input: AttemptEvent) -> AttemptEvent {
        if !self.is_disk_broken() {
            return input;
        }

        match input {
            AttemptEvent::Prepared(_) => AttemptEvent::Prepared(Err(disk_failure())),
            AttemptEvent::Process(ProcessEnd::Exited {
                cause: cause @ ExitCause::Itself,
                survivors,
                ..
            }) => AttemptEvent::Process(ProcessEnd::Exited {
                exit_code: DISK_EXIT_CODE,
                cause,
                survivors,
            }),
            input => input,
        }
    }
}

impl SimulatedWorker {
    pub(super) fn on_probe_due(&mut self, environment: &mut WorkerEnvironment) {
        self.disk_state = DiskState::Good;
        if environment.is_disk_broken() {
            self.disk_state = DiskState::Failed;
            environment.plan_disk_probe();
        }

        for node in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.tell_disk_state(environment, node);
        }
    }

    pub(super) fn tell_disk_state(&mut self, environment: &mut WorkerEnvironment, node: NodeKey) {
        let state = self.disk_state;
        self.with_node(environment, node, |machine, now| machine.on_disk_state(now, state));
    }

    /// Returns the outcome to report.
    pub(super) fn review_outcome(
        &mut self,
        environment: &mut WorkerEnvironment,
        attempt: AttemptRef,
        outcome: AttemptOutcome,
    ) -> AttemptOutcome {
        if !needs_probe(&outcome) {
            return outcome;
        }

        let is_unnoticed = environment.is_disk_broken() && !self.disk_state.is_fault();
        let is_task = StartRun::from_key(attempt).is_none();
        let skips_probe = is_task && environment.world.has_bug(Sabotage::SkipDiskProbe);
        if is_unnoticed && !skips_probe {
            self.on_probe_due(environment);
        }
        if self.disk_state.is_fault() {
            // Even a task that has reached its time limit may now run again.
            environment.world.oracle.restarts.record_exit(attempt);
        }
        outcome_after_probe(outcome, self.disk_state)
    }
}
