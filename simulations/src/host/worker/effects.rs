//! Drives the [`AttemptMachine`] of each task and start task that runs on this worker.
//!
//! In a workflow, the effects that wait for a disk or a script take time. Kills and faults then
//! arrive between them.

use super::{GRACE_MS, SimulatedWorker, StartRun, WorkerEnvironment, WorkerTimer, start_task};
use crate::planted_bugs::Sabotage;
use lote_types::model::AttemptRef;
use lote_worker::attempt::state_machine::{
    AttemptEffect, AttemptEvent, AttemptMachine, PreparationStep,
};

/// A step takes up to the time of a task, divided by this number.
const STEPS_PER_RUN_TIME: u64 = 10;
/// One in this many tasks has too little disk space to give up its slots.
const CHECKS_PER_REFUSED_OVERLAP: u64 = 8;

impl WorkerEnvironment<'_> {
    pub(super) fn has_slow_steps(&self) -> bool {
        self.world.scenario.workflow.is_some()
    }
}

impl SimulatedWorker {
    pub(super) fn on_attempt_input(
        &mut self,
        environment: &mut WorkerEnvironment,
        attempt: AttemptRef,
        event: AttemptEvent,
    ) {
        let event = environment.apply_disk_fault(event);
        let Some(machine) = self.attempt_machine(attempt) else { return };
        for effect in machine.on(environment.clock_ms(), event) {
            self.carry_out(environment, attempt, effect);
        }
    }

    fn attempt_machine(&mut self, attempt: AttemptRef) -> Option<&mut AttemptMachine> {
        match StartRun::from_key(attempt) {
            Some(run) => self.start_tasks.get_mut(&run),
            None => self.attempts.get_mut(&attempt).map(|running| &mut running.machine),
        }
    }

    fn carry_out(
        &mut self,
        environment: &mut WorkerEnvironment,
        attempt: AttemptRef,
        effect: AttemptEffect,
    ) {
        match effect {
            AttemptEffect::Prepare(step) => self.prepare(environment, attempt, step),
            AttemptEffect::RecordAdmission => self.record_admission(environment, attempt),
            AttemptEffect::ReportStart => self.report_start(environment, attempt),
            AttemptEffect::Launch => {
                if let Some(run) = StartRun::from_key(attempt) {
                    start_task::launch(environment, run);
                } else if let Some(running) = self.attempts.get(&attempt) {
                    environment.spawn(running.context.clone());
                }
                self.on_attempt_input(environment, attempt, AttemptEvent::Launched);
            }
            AttemptEffect::WatchProcess => self.watch_process(environment, attempt),
            AttemptEffect::Coordinated => self.report_coordinated(environment, attempt),
            // Simulated tasks receive no signals.
            AttemptEffect::Warn => {}
            AttemptEffect::EndProcess { grace_ms } => {
                environment.with_keeper(|keeper, clock_ms| keeper.end(clock_ms, attempt, grace_ms));
            }
            AttemptEffect::ReclaimFiles(end) => {
                self.answer_later(environment, attempt, AttemptEvent::FilesReclaimed(end));
            }
            AttemptEffect::Examine(end) if end.needs_diagnosis() => {
                self.answer_later(environment, attempt, AttemptEvent::Examined(end));
            }
            AttemptEffect::Examine(end) => {
                self.on_attempt_input(environment, attempt, AttemptEvent::Examined(end));
            }
            AttemptEffect::FreeDirectory(end) => {
                self.answer_later(environment, attempt, AttemptEvent::DirectoryFreed(end));
            }
            AttemptEffect::Upload(files) => {
                self.set_attempt_timer(environment, attempt);
                self.examine_results(environment, attempt);
                self.upload(environment, attempt, files);
            }
            AttemptEffect::CheckOverlap => {
                self.set_attempt_timer(environment, attempt);
                let is_safe = environment.world.chance.below(CHECKS_PER_REFUSED_OVERLAP) > 0;
                self.answer_later(environment, attempt, AttemptEvent::OverlapChecked { is_safe });
            }
            AttemptEffect::FreeSlots => self.offer_slots(environment, attempt),
            AttemptEffect::CheckTransfers => {
                self.check_transfers(environment, attempt);
                self.set_attempt_timer(environment, attempt);
            }
            AttemptEffect::AwaitStopDeadline
                if environment.world.has_bug(Sabotage::StopCancelsUploads) =>
            {
                self.on_attempt_input(environment, attempt, AttemptEvent::StopDeadlineReached);
            }
            AttemptEffect::AwaitStopDeadline => {
                environment.set_timer_in(GRACE_MS, WorkerTimer::StopDeadline(attempt));
            }
            AttemptEffect::Cancel => self.cancel_fetch(environment, attempt),
            AttemptEffect::Finish { outcome, survivors } => match StartRun::from_key(attempt) {
                Some(run) => self.on_start_task_finished(environment, run, outcome),
                None => self.on_attempt_finished(environment, attempt, outcome, survivors),
            },
        }
    }

    fn prepare(
        &mut self,
        environment: &mut WorkerEnvironment,
        attempt: AttemptRef,
        step: PreparationStep,
    ) {
        let prepared = AttemptEvent::Prepared(Ok(()));
        match step {
            PreparationStep::MakeDirectories => {
                let delay_ms = match self.preparation_of(attempt) {
                    Some(_) => 0,
                    None if StartRun::from_key(attempt).is_some() => 1,
                    None => environment.world.chance.between(0, 3),
                };
                environment.set_timer_in(delay_ms, WorkerTimer::Answer(attempt, prepared.into()));
            }
            PreparationStep::Fetch => {
                let Some(running) = self.attempts.get(&attempt) else { return };
                let has_inputs = self.preparation_of(attempt).is_some_and(|done| done.has_inputs);
                if has_inputs || running.context.work.launch.spec.resource_files.is_empty() {
                    self.on_attempt_input(environment, attempt, prepared);
                } else {
                    self.fetch(environment, attempt);
                }
            }
            _ => self.answer_later(environment, attempt, prepared),
        }
    }

    /// Answers an effect for which the real worker waits.
    ///
    /// On a broken disk the answer comes at once. The disk might otherwise heal before the probe
    /// that follows a failure, and no worker could then know that the task was not to blame.
    fn answer_later(
        &mut self,
        environment: &mut WorkerEnvironment,
        attempt: AttemptRef,
        answer: AttemptEvent,
    ) {
        if !environment.has_slow_steps() || environment.is_disk_broken() {
            return self.on_attempt_input(environment, attempt, answer);
        }

        let step_ms_max = environment.world.scenario.job.run_time_ms.mean_ms() / STEPS_PER_RUN_TIME;
        let delay_ms = environment.world.chance.between(0, step_ms_max);
        environment.set_timer_in(delay_ms, WorkerTimer::Answer(attempt, Box::new(answer)));
    }
}
