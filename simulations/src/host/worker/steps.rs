//! Drives the [`StepMachine`] of each task and start task that runs on this worker.
//!
//! In a workflow, each task needs a random choice of the optional steps, and the steps that wait
//! for a disk or a script take time. Kills and faults then arrive between these steps.

use super::{GRACE_MS, SimulatedWorker, StartRun, WorkerEnvironment, WorkerTimer};
use crate::oracle::finished_work_is_kept::STALL_LIMIT_MS;
use crate::planted_bugs::Sabotage;
use lote_types::model::AttemptRef;
use lote_types::protocol::host::TaskLaunch;
use lote_worker::attempt::state_machine::AttemptEvent;
use lote_worker::for_simulator::{AttemptStep, StallRules, StepInput, StepMachine, StepPlan};

/// A step takes up to the time of a task, divided by this number.
const STEPS_PER_RUN_TIME: u64 = 10;
/// One in this many tasks needs a given optional step.
const TASKS_PER_OPTIONAL_STEP: u64 = 4;
/// One in this many tasks has too little disk space to give up its slots.
const CHECKS_PER_REFUSED_OVERLAP: u64 = 8;

impl WorkerEnvironment<'_> {
    fn has_slow_steps(&self) -> bool {
        self.world.scenario.workflow.is_some()
    }

    /// A worker that adopts the attempt gets the same plan.
    pub(super) fn step_plan(&self, launch: &TaskLaunch) -> StepPlan {
        if !self.has_slow_steps() {
            return StepPlan::default();
        }

        let attempt = launch.attempt;
        let numbers = [attempt.task.0, u64::from(attempt.attempt.0)];
        let mut stream = self.world.random.short_stream("steps", &numbers);
        let mut is_needed = || stream.below(TASKS_PER_OPTIONAL_STEP) == 0;
        StepPlan {
            looks_up_user: is_needed(),
            needs_admission: is_needed(),
            starts_with_process: is_needed(),
            verifies_sent_files: is_needed(),
            mounts_snapshot: is_needed(),
            starts_azure_proxy: is_needed(),
            reclaims_files: is_needed(),
            checks_container: is_needed(),
            frees_slots: launch.spec.assignment.as_ref().is_some_and(|task| task.may_free_slots),
            stall_rules: StallRules {
                limit_ms: STALL_LIMIT_MS,
                may_run_again: true,
                waits_for_storage: launch.spec.outlives_lease(),
            },
        }
    }
}

impl SimulatedWorker {
    pub(super) fn on_attempt_input(
        &mut self,
        environment: &mut WorkerEnvironment,
        attempt: AttemptRef,
        event: AttemptEvent,
    ) {
        self.on_step_input(environment, attempt, StepInput::Event(event));
    }

    pub(super) fn on_step_input(
        &mut self,
        environment: &mut WorkerEnvironment,
        attempt: AttemptRef,
        input: StepInput,
    ) {
        let input = match input {
            StepInput::Event(event) => StepInput::Event(environment.apply_disk_fault(event)),
            input => input,
        };

        let Some(machine) = self.step_machine(attempt) else { return };
        for step in machine.on(environment.clock_ms(), input) {
            self.carry_out(environment, attempt, step);
        }
    }

    fn step_machine(&mut self, attempt: AttemptRef) -> Option<&mut StepMachine> {
        match StartRun::from_key(attempt) {
            Some(run) => self.start_tasks.get_mut(&run),
            None => self.attempts.get_mut(&attempt).map(|running| &mut running.steps),
        }
    }

    fn carry_out(
        &mut self,
        environment: &mut WorkerEnvironment,
        attempt: AttemptRef,
        step: AttemptStep,
    ) {
        match step {
            AttemptStep::CheckGpus => {
                self.on_step_input(environment, attempt, StepInput::GpusChecked(Ok(())));
            }
            AttemptStep::LookUpUser => {
                self.answer_later(environment, attempt, StepInput::UserKnown);
            }
            AttemptStep::Admit => {
                let admitted = StepInput::Event(AttemptEvent::Admitted(Ok(())));
                self.answer_later(environment, attempt, admitted);
            }
            AttemptStep::RecordAdmission => self.record_admission(environment, attempt),
            AttemptStep::ReportStart => self.report_start(environment, attempt),
            AttemptStep::VerifySentFiles
            | AttemptStep::MountSnapshot
            | AttemptStep::StartAzureProxy => {
                let fetched = StepInput::Event(AttemptEvent::Fetched(Ok(())));
                self.answer_later(environment, attempt, fetched);
            }
            AttemptStep::WatchProcess => self.watch_process(environment, attempt),
            AttemptStep::ReclaimFiles(end) => {
                self.answer_later(environment, attempt, StepInput::FilesReclaimed(end));
            }
            AttemptStep::StopDiskWatch(end) => {
                let stopped = StepInput::DiskWatchStopped { end, has_filled_disk: false };
                self.on_step_input(environment, attempt, stopped);
            }
            AttemptStep::CheckContainer(end) => {
                let examined = StepInput::Examined(AttemptEvent::Process(end));
                self.on_step_input(environment, attempt, examined);
            }
            AttemptStep::CheckOverlap => {
                self.set_attempt_timer(environment, attempt);
                let is_safe = environment.world.chance.below(CHECKS_PER_REFUSED_OVERLAP) > 0;
                self.answer_later(environment, attempt, StepInput::OverlapChecked { is_safe });
            }
            AttemptStep::FreeSlots => self.offer_slots(environment, attempt),
            AttemptStep::CheckTransfers => {
                self.check_transfers(environment, attempt);
                self.set_attempt_timer(environment, attempt);
            }
            AttemptStep::AwaitStopDeadline
                if environment.world.has_bug(Sabotage::StopCancelsUploads) =>
            {
                self.on_step_input(environment, attempt, StepInput::StopDeadlineReached);
            }
            AttemptStep::AwaitStopDeadline => {
                environment.set_timer_in(GRACE_MS, WorkerTimer::StopDeadline(attempt));
            }
            AttemptStep::Diagnose(failure) => {
                self.answer_later(environment, attempt, StepInput::Examined(failure));
            }
            AttemptStep::FreeDirectory(event) => {
                self.answer_later(environment, attempt, StepInput::DirectoryFreed(event));
            }
            AttemptStep::Effect(effect) => match StartRun::from_key(attempt) {
                Some(run) => self.apply_start_effect(environment, run, effect),
                None => self.apply_attempt_effect(environment, attempt, effect),
            },
            // A simulated worker has no log, and its tasks fill no disk.
            AttemptStep::LogRestart | AttemptStep::LogEvent(_) | AttemptStep::WatchDisk => {}
        }
    }

    /// Answers a step for which the real worker waits.
    ///
    /// On a broken disk the answer comes at once. The disk might otherwise heal before the probe
    /// that follows a failure, and no worker could then know that the task was not to blame.
    fn answer_later(
        &mut self,
        environment: &mut WorkerEnvironment,
        attempt: AttemptRef,
        answer: StepInput,
    ) {
        if !environment.has_slow_steps() || environment.is_disk_broken() {
            return self.on_step_input(environment, attempt, answer);
        }

        let step_ms_max = environment.world.scenario.job.run_time_ms.mean_ms() / STEPS_PER_RUN_TIME;
        let delay_ms = environment.world.chance.between(0, step_ms_max);
        environment.set_timer_in(delay_ms, WorkerTimer::StepDone(attempt, Box::new(answer)));
    }
}
