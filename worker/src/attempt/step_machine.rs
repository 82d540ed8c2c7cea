//! The order of an attempt's preparations and checks, as a pure state machine.
//!
//! [`AttemptMachine`] knows the phases of an attempt and decides its outcome. [`StepMachine`]
//! contains that machine, and adds the finer steps around its inputs and effects. A step in
//! parentheses is taken only if the attempt needs it:
//!
//! ```text
//! at first           CheckGpus, LogRestart, (LookUpUser), (Admit), then Prepare
//! after Fetch        (VerifySentFiles), (MountSnapshot), (StartAzureProxy), WatchDisk, then Launch
//! after Launch       WatchProcess
//! after the process  (ReclaimFiles), StopDiskWatch, (CheckContainer or Diagnose)
//! during a transfer  CheckTransfers, again and again
//! during an upload   (CheckOverlap, FreeSlots), (AwaitStopDeadline)
//! after a failure    Diagnose, (FreeDirectory)
//! ```
//!
//! The driver carries out the steps in order, and passes on their answers and all other events.
//!
//! The public enums of [`AttemptMachine`] are released and may not grow, so a new step belongs
//! here.

use super::stall::{StallClock, StallRules};
use super::state_machine::{
    AttemptEffect, AttemptEffects, AttemptEvent, AttemptMachine, AttemptSettings, ProcessEnd,
};
use super::transfer_timer::TransferPhase;
use crate::transfer::progress::TransferReport;
use lote_keeper::protocol::wire::ExitCause;
use lote_types::model::AttemptOutcome;
use lote_types::protocol::host::KillReason;
use std::mem::take;

/// A shorter upload keeps its slots, because freeing them costs the cluster a command.
const FREE_SLOTS_AFTER_MS: u64 = 100;

/// The optional steps that an attempt needs.
#[derive(Debug, Clone, Copy, Default)]
pub struct StepPlan {
    pub looks_up_user: bool,
    pub needs_admission: bool,
    /// Whether the start is reported only with the process. A task that must not run twice needs
    /// that, because its downloads are lost when the worker restarts.
    pub starts_with_process: bool,
    pub verifies_sent_files: bool,
    pub mounts_snapshot: bool,
    pub starts_azure_proxy: bool,
    pub reclaims_files: bool,
    pub checks_container: bool,
    /// Whether the attempt may give up its slots while it uploads.
    pub frees_slots: bool,
    pub stall_rules: StallRules,
}

/// What the driver has to do. A step that holds an event returns it in its answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AttemptStep {
    /// Check that the attempt has got its GPUs; answered by [`StepInput::GpusChecked`].
    CheckGpus,
    /// Log why the task runs again, if it does.
    LogRestart,
    /// Find the task's user on this machine; answered by [`StepInput::UserKnown`].
    LookUpUser,
    /// Check the machine's health, run the prolog, and check the task's folder; answered by
    /// [`AttemptEvent::Admitted`].
    Admit,
    /// Note that the attempt's time counts from now, and that its epilog has to run.
    RecordAdmission,
    /// Send the start report that was deferred ([`StepMachine::defers_start`]).
    ReportStart,
    /// Compare the fetched files with their hashes; answered by [`AttemptEvent::Fetched`].
    VerifySentFiles,
    /// Unpack the folder's snapshot and plan its mounts; answered by [`AttemptEvent::Fetched`], or
    /// by [`AttemptEvent::Admitted`] if this machine cannot run the snapshot.
    MountSnapshot,
    /// Find or start the proxy for Azure's host names; answered by [`AttemptEvent::Fetched`].
    StartAzureProxy,
    /// Begin to watch whether the attempt fills the disk.
    WatchDisk,
    /// Begin to follow the output, the usage and the progress of the process.
    WatchProcess,
    /// Take over the files that the process has made under subordinate ids; answered by
    /// [`StepInput::FilesReclaimed`].
    ReclaimFiles(ProcessEnd),
    /// Answered by [`StepInput::DiskWatchStopped`].
    StopDiskWatch(ProcessEnd),
    /// Check that the container existed; answered by [`StepInput::Examined`].
    CheckContainer(ProcessEnd),
    /// Check that another task may run while this one uploads; answered by
    /// [`StepInput::OverlapChecked`].
    CheckOverlap,
    /// Release the attempt's cores, memory and GPUs, and offer its slots to the node.
    FreeSlots,
    /// Answered by [`StepInput::TransfersChecked`].
    CheckTransfers,
    /// Wait until the stopping worker has no time left for uploads; answered by
    /// [`StepInput::StopDeadlineReached`].
    AwaitStopDeadline,
    /// Look for the cause of this failure; answered by [`StepInput::Examined`].
    Diagnose(AttemptEvent),
    /// Delete the attempt's files; answered by [`StepInput::DirectoryFreed`].
    FreeDirectory(AttemptEvent),
    /// Log an event in the form in which it has reached the [`AttemptMachine`].
    LogEvent(AttemptEvent),
    /// Carry out an effect of the [`AttemptMachine`]. [`AttemptEffect::Launch`] is answered by
    /// [`StepInput::Launched`], unless the process cannot be described.
    Effect(AttemptEffect),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StepInput {
    /// The first input of every attempt.
    Begin,
    /// An event for the [`AttemptMachine`]. Further steps may come before it gets there.
    Event(AttemptEvent),
    /// The attempt has its GPUs, or it ends with this outcome.
    GpusChecked(Result<(), AttemptOutcome>),
    UserKnown,
    /// The keeper has been asked to start the process.
    Launched,
    FilesReclaimed(ProcessEnd),
    DiskWatchStopped {
        end: ProcessEnd,
        has_filled_disk: bool,
    },
    /// The event of the step, corrected by what was found.
    Examined(AttemptEvent),
    DirectoryFreed(AttemptEvent),
    OverlapChecked {
        is_safe: bool,
    },
    /// The results are small and have passed the checks of [`AttemptStep::CheckOverlap`], and the
    /// next task is waiting. So the attempt need not see first how long its upload takes.
    SmallResultsFound,
    TransfersChecked {
        report: TransferReport,
        has_session: bool,
    },
    StopDeadlineReached,
}

#[derive(Debug)]
enum StepPhase {
    /// A new attempt holds back its first effects until its user is known.
    New(AttemptEffects),
    /// The attempt's process has survived a restart of the worker.
    Adopted,
    Active,
    Finished,
}

#[derive(Debug)]
pub struct StepMachine {
    attempt: AttemptMachine,
    phase: StepPhase,
    /// A step that must not be repeated is removed from this plan when it is taken.
    plan: StepPlan,
    is_start_deferred: bool,
    has_launched: bool,
    kill_reason: Option<KillReason>,
    /// When [`AttemptStep::CheckOverlap`] is due.
    overlap_check_ms: Option<u64>,
    /// Set while the attempt downloads or uploads.
    stall_clock: Option<StallClock>,
}

impl StepMachine {
    pub fn start(settings: AttemptSettings, plan: StepPlan, now_ms: u64) -> StepMachine {
        let (mut attempt, first_effects) = AttemptMachine::start(settings, now_ms);
        if plan.needs_admission {
            attempt.await_admission();
        }
        StepMachine::new(attempt, StepPhase::New(first_effects), plan)
    }

    /// Adopts a running attempt. Only the steps after the end of its process remain.
    pub fn adopt(
        settings: AttemptSettings,
        plan: StepPlan,
        started_ms: u64,
        now_ms: u64,
    ) -> StepMachine {
        let attempt = AttemptMachine::adopt(settings, started_ms, now_ms);
        let remaining = StepPlan {
            reclaims_files: plan.reclaims_files,
            checks_container: plan.checks_container,
            frees_slots: plan.frees_slots,
            stall_rules: plan.stall_rules,
            ..StepPlan::default()
        };
        StepMachine::new(attempt, StepPhase::Adopted, remaining)
    }

    fn new(attempt: AttemptMachine, phase: StepPhase, plan: StepPlan) -> StepMachine {
        StepMachine {
            attempt,
            phase,
            plan,
            is_start_deferred: plan.needs_admission || plan.starts_with_process,
            has_launched: false,
            kill_reason: None,
            overlap_check_ms: None,
            stall_clock: None,
        }
    }

    pub fn attempt(&self) -> &AttemptMachine {
        &self.attempt
    }

    /// Whether the node must wait for [`AttemptStep::ReportStart`] before it reports the start.
    pub fn defers_start(&self) -> bool {
        self.is_start_deferred
    }

    /// Whether the attempt needs admission and has not got it. An attempt may end in this state.
    pub fn lacks_admission(&self) -> bool {
        self.plan.needs_admission
    }

    /// Whether the keeper has been asked to start the attempt's process.
    pub fn has_launched(&self) -> bool {
        self.has_launched
    }

    /// The reason of the latest request to kill the attempt.
    pub fn kill_reason(&self) -> Option<KillReason> {
        self.kill_reason
    }

    /// Returns when the next [`AttemptEvent::Tick`] is due.
    pub fn next_tick_ms(&self) -> Option<u64> {
        match self.phase {
            StepPhase::Active => {
                let due =
                    [self.attempt.next_tick_ms(), self.overlap_check_ms, self.stall_check_ms()];
                due.into_iter().flatten().min()
            }
            StepPhase::New(_) | StepPhase::Adopted | StepPhase::Finished => None,
        }
    }

    fn stall_check_ms(&self) -> Option<u64> {
        self.stall_clock.as_ref().map(StallClock::next_check_ms)
    }

    pub fn on(&mut self, now_ms: u64, input: StepInput) -> Vec<AttemptStep> {
        if matches!(self.phase, StepPhase::Finished) {
            return Vec::new();
        }

        match input {
            StepInput::Begin => vec![AttemptStep::CheckGpus],
            StepInput::GpusChecked(Ok(())) => self.on_gpus_found(now_ms),
            StepInput::GpusChecked(Err(outcome)) => {
                self.steps_for(now_ms, [AttemptEffect::Finish { outcome, survivors: 0 }])
            }
            StepInput::UserKnown => self.activate(now_ms),
            StepInput::Event(event) => self.on_event(now_ms, event),
            StepInput::Launched => self.on_launched(),
            StepInput::FilesReclaimed(end) => vec![AttemptStep::StopDiskWatch(end)],
            // The watch has already explained the failure.
            StepInput::DiskWatchStopped { end, has_filled_disk: true } => {
                self.deliver(now_ms, AttemptEvent::Process(end))
            }
            StepInput::DiskWatchStopped { end, has_filled_disk: false } => {
                self.examine_end(now_ms, end)
            }
            // The task will run again elsewhere or later, and other tasks need the space.
            StepInput::Examined(event @ AttemptEvent::NoRoom { .. }) => {
                vec![AttemptStep::FreeDirectory(event)]
            }
            StepInput::Examined(event) | StepInput::DirectoryFreed(event) => {
                self.deliver(now_ms, event)
            }
            StepInput::OverlapChecked { is_safe: true } => vec![AttemptStep::FreeSlots],
            StepInput::OverlapChecked { is_safe: false } => Vec::new(),
            StepInput::SmallResultsFound => {
                Vec::from_iter(self.overlap_check_ms.take().map(|_| AttemptStep::FreeSlots))
            }
            StepInput::TransfersChecked { report, has_session } => {
                let clock = self.stall_clock.as_mut();
                let stall = clock.and_then(|clock| clock.check(now_ms, &report, has_session));
                let effects = stall.map(|stall| self.attempt.abandon_transfer(stall));
                self.steps_for(now_ms, effects.unwrap_or_default())
            }
            StepInput::StopDeadlineReached => {
                let effects = self.attempt.interrupt_upload();
                self.steps_for(now_ms, effects)
            }
        }
    }

    fn on_gpus_found(&mut self, now_ms: u64) -> Vec<AttemptStep> {
        if matches!(self.phase, StepPhase::Adopted) {
            return self.activate(now_ms);
        }

        let mut steps = vec![AttemptStep::LogRestart];
        if self.plan.looks_up_user {
            steps.push(AttemptStep::LookUpUser);
        } else {
            steps.extend(self.activate(now_ms));
        }
        steps
    }

    /// Lets the [`AttemptMachine`] begin or continue its work.
    fn activate(&mut self, now_ms: u64) -> Vec<AttemptStep> {
        match std::mem::replace(&mut self.phase, StepPhase::Active) {
            // The machine repeats its first effects when the attempt is admitted.
            StepPhase::New(_) if self.plan.needs_admission => vec![AttemptStep::Admit],
            StepPhase::New(first_effects) => self.steps_for(now_ms, first_effects),
            StepPhase::Adopted => {
                self.has_launched = true;
                vec![AttemptStep::WatchDisk, AttemptStep::WatchProcess]
            }
            StepPhase::Active | StepPhase::Finished => unreachable!("an attempt begins only once"),
        }
    }

    fn on_event(&mut self, now_ms: u64, event: AttemptEvent) -> Vec<AttemptStep> {
        match event {
            AttemptEvent::Kill(reason) => {
                self.kill_reason = Some(reason);
                self.deliver(now_ms, event)
            }
            AttemptEvent::Tick if self.overlap_check_ms.is_some_and(|due_ms| due_ms <= now_ms) => {
                self.overlap_check_ms = None;
                vec![AttemptStep::CheckOverlap]
            }
            AttemptEvent::Tick if self.stall_check_ms().is_some_and(|due_ms| due_ms <= now_ms) => {
                vec![AttemptStep::CheckTransfers]
            }
            AttemptEvent::HostStopping { .. } if self.attempt.is_uploading() => {
                let mut steps = self.deliver(now_ms, event);
                steps.push(AttemptStep::AwaitStopDeadline);
                steps
            }
            AttemptEvent::Fetched(Ok(())) => match self.take_next_preparation() {
                Some(step) => vec![step],
                None => self.deliver(now_ms, event),
            },
            AttemptEvent::Prepared(Err(_)) | AttemptEvent::Fetched(Err(_)) => {
                vec![AttemptStep::Diagnose(event)]
            }
            // Until the files are reclaimed, the worker can neither examine nor upload them.
            AttemptEvent::Process(end) if self.plan.reclaims_files => {
                self.plan.reclaims_files = false;
                vec![AttemptStep::ReclaimFiles(end)]
            }
            AttemptEvent::Process(end) => vec![AttemptStep::StopDiskWatch(end)],
            _ => self.deliver(now_ms, event),
        }
    }

    /// For the [`AttemptMachine`] these steps are a part of fetching, so it cancels them like a
    /// download.
    fn take_next_preparation(&mut self) -> Option<AttemptStep> {
        if take(&mut self.plan.verifies_sent_files) {
            Some(AttemptStep::VerifySentFiles)
        } else if take(&mut self.plan.mounts_snapshot) {
            Some(AttemptStep::MountSnapshot)
        } else if take(&mut self.plan.starts_azure_proxy) {
            Some(AttemptStep::StartAzureProxy)
        } else {
            None
        }
    }

    fn on_launched(&mut self) -> Vec<AttemptStep> {
        self.has_launched = true;

        let mut steps = Vec::new();
        if take(&mut self.is_start_deferred) {
            steps.push(AttemptStep::ReportStart);
        }
        steps.push(AttemptStep::WatchProcess);
        steps
    }

    fn examine_end(&mut self, now_ms: u64, end: ProcessEnd) -> Vec<AttemptStep> {
        let has_succeeded =
            matches!(end, ProcessEnd::Exited { exit_code: 0, cause: ExitCause::Itself, .. });

        if has_succeeded && self.plan.checks_container {
            vec![AttemptStep::CheckContainer(end)]
        } else if has_succeeded || end == ProcessEnd::KeeperLost {
            self.deliver(now_ms, AttemptEvent::Process(end))
        } else {
            vec![AttemptStep::Diagnose(AttemptEvent::Process(end))]
        }
    }

    /// Passes an event to the [`AttemptMachine`].
    fn deliver(&mut self, now_ms: u64, event: AttemptEvent) -> Vec<AttemptStep> {
        let mut steps = vec![AttemptStep::LogEvent(event.clone())];
        let effects = self.attempt.on(now_ms, event);
        steps.extend(self.steps_for(now_ms, effects));

        // A process that has survived may still hold a GPU.
        if self.attempt.only_uploads() && take(&mut self.plan.frees_slots) {
            self.overlap_check_ms = Some(now_ms + FREE_SLOTS_AFTER_MS);
        }
        steps
    }

    /// Returns the effects, each after the steps that have to precede it.
    fn steps_for(
        &mut self,
        now_ms: u64,
        effects: impl IntoIterator<Item = AttemptEffect>,
    ) -> Vec<AttemptStep> {
        let mut steps = Vec::new();
        for effect in effects {
            match effect {
                AttemptEffect::Prepare => {
                    if take(&mut self.plan.needs_admission) {
                        steps.push(AttemptStep::RecordAdmission);
                    }
                    if !self.plan.starts_with_process && take(&mut self.is_start_deferred) {
                        steps.push(AttemptStep::ReportStart);
                    }
                }
                AttemptEffect::Fetch => self.start_stall_clock(now_ms, TransferPhase::Inputs),
                AttemptEffect::Launch => {
                    self.stall_clock = None;
                    steps.push(AttemptStep::WatchDisk);
                }
                AttemptEffect::Upload(_) => self.start_stall_clock(now_ms, TransferPhase::Results),
                AttemptEffect::Finish { .. } => self.phase = StepPhase::Finished,
                _ => {}
            }
            steps.push(AttemptStep::Effect(effect));
        }
        steps
    }

    fn start_stall_clock(&mut self, now_ms: u64, phase: TransferPhase) {
        self.stall_clock = Some(StallClock::start(self.plan.stall_rules, phase, now_ms));
    }
}

#[cfg(test)]
mod tests;
