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
//! during an upload   (CheckOverlap, FreeSlots)
//! after a failure    Diagnose, (FreeDirectory)
//! ```
//!
//! The driver carries out the steps in order, and passes on their answers and all other events.
//!
//! The public enums of [`AttemptMachine`] are released and may not grow, so a new step belongs
//! here. To keep this module private, the simulator compiles this file as a module of its own. The
//! file must therefore use nothing of this crate but [`state_machine`](super::state_machine).

use super::state_machine::{
    AttemptEffect, AttemptEffects, AttemptEvent, AttemptMachine, AttemptSettings, ProcessEnd,
};
use lote_keeper::wire::ExitCause;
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
                self.attempt.next_tick_ms().into_iter().chain(self.overlap_check_ms).min()
            }
            StepPhase::New(_) | StepPhase::Adopted | StepPhase::Finished => None,
        }
    }

    pub fn on(&mut self, now_ms: u64, input: StepInput) -> Vec<AttemptStep> {
        if matches!(self.phase, StepPhase::Finished) {
            return Vec::new();
        }

        match input {
            StepInput::Begin => vec![AttemptStep::CheckGpus],
            StepInput::GpusChecked(Ok(())) => self.on_gpus_found(),
            StepInput::GpusChecked(Err(outcome)) => {
                self.steps_for([AttemptEffect::Finish { outcome, survivors: 0 }])
            }
            StepInput::UserKnown => self.activate(),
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
        }
    }

    fn on_gpus_found(&mut self) -> Vec<AttemptStep> {
        if matches!(self.phase, StepPhase::Adopted) {
            return self.activate();
        }

        let mut steps = vec![AttemptStep::LogRestart];
        if self.plan.looks_up_user {
            steps.push(AttemptStep::LookUpUser);
        } else {
            steps.extend(self.activate());
        }
        steps
    }

    /// Lets the [`AttemptMachine`] begin or continue its work.
    fn activate(&mut self) -> Vec<AttemptStep> {
        match std::mem::replace(&mut self.phase, StepPhase::Active) {
            // The machine repeats its first effects when the attempt is admitted.
            StepPhase::New(_) if self.plan.needs_admission => vec![AttemptStep::Admit],
            StepPhase::New(first_effects) => self.steps_for(first_effects),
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
        steps.extend(self.steps_for(effects));

        // A process that has survived may still hold a GPU.
        if self.attempt.only_uploads() && take(&mut self.plan.frees_slots) {
            self.overlap_check_ms = Some(now_ms + FREE_SLOTS_AFTER_MS);
            // This upload may share the link with that of the attempt before or after it.
            self.attempt.double_upload_limit();
        }
        steps
    }

    /// Returns the effects, each after the steps that have to precede it.
    fn steps_for(&mut self, effects: impl IntoIterator<Item = AttemptEffect>) -> Vec<AttemptStep> {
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
                AttemptEffect::Launch => steps.push(AttemptStep::WatchDisk),
                AttemptEffect::Finish { .. } => self.phase = StepPhase::Finished,
                _ => {}
            }
            steps.push(AttemptStep::Effect(effect));
        }
        steps
    }
}

#[cfg(test)]
mod tests {
    use super::AttemptEffect::{CancelTransfer, Fetch, Launch, Prepare};
    use super::AttemptStep::*;
    use super::StepInput::*;
    use super::*;
    use lote_types::model::{FailureInfo, RestartCause, UploadCondition};

    const PREPARED: StepInput = Event(AttemptEvent::Prepared(Ok(())));
    const FETCHED: StepInput = Event(AttemptEvent::Fetched(Ok(())));
    const EVERY_STEP: StepPlan = StepPlan {
        looks_up_user: true,
        needs_admission: true,
        starts_with_process: false,
        verifies_sent_files: true,
        mounts_snapshot: true,
        starts_azure_proxy: true,
        reclaims_files: true,
        checks_container: true,
        frees_slots: true,
    };

    fn settings() -> AttemptSettings {
        AttemptSettings {
            has_resource_files: true,
            uploads: Vec::new(),
            wall_clock_ms: Some(60_000),
            last_try: true,
            has_more_memory_to_come: false,
            grace_ms: 5_000,
            warn_before_ms: None,
            warns_of_requeue: false,
            outlives_lease: false,
            is_subtask: false,
        }
    }

    /// Checks the steps that follow an input, apart from those that only log.
    #[track_caller]
    fn check(machine: &mut StepMachine, input: StepInput, expected: &[AttemptStep]) {
        let mut steps = machine.on(100, input);
        steps.retain(|step| !matches!(step, LogRestart | LogEvent(_)));
        assert_eq!(steps, expected);
    }

    fn fetching(plan: StepPlan) -> StepMachine {
        let mut machine = StepMachine::start(settings(), plan, 100);
        check(&mut machine, GpusChecked(Ok(())), &[Effect(Prepare)]);
        check(&mut machine, PREPARED, &[Effect(Fetch)]);
        machine
    }

    fn adopted(plan: StepPlan) -> StepMachine {
        let mut machine = StepMachine::adopt(settings(), plan, 0, 100);
        check(&mut machine, GpusChecked(Ok(())), &[WatchDisk, WatchProcess]);
        machine
    }

    fn exit(exit_code: i32) -> ProcessEnd {
        ProcessEnd::Exited { exit_code, cause: ExitCause::Itself, survivors: 0 }
    }

    fn unblamed(end: ProcessEnd) -> StepInput {
        DiskWatchStopped { end, has_filled_disk: false }
    }

    fn finish(outcome: AttemptOutcome) -> AttemptStep {
        Effect(AttemptEffect::Finish { outcome, survivors: 0 })
    }

    fn finish_with_code(exit_code: i32) -> AttemptStep {
        finish(AttemptOutcome::Exited { exit_code, upload: None })
    }

    #[test]
    fn an_attempt_that_needs_every_step_takes_them_in_order() {
        let machine = &mut StepMachine::start(settings(), EVERY_STEP, 100);
        assert!(machine.defers_start());
        check(machine, Begin, &[CheckGpus]);
        check(machine, GpusChecked(Ok(())), &[LookUpUser]);
        check(machine, UserKnown, &[Admit]);

        let admitted = Event(AttemptEvent::Admitted(Ok(())));
        check(machine, admitted, &[RecordAdmission, ReportStart, Effect(Prepare)]);
        check(machine, PREPARED, &[Effect(Fetch)]);
        check(machine, FETCHED, &[VerifySentFiles]);
        check(machine, FETCHED, &[MountSnapshot]);
        check(machine, FETCHED, &[StartAzureProxy]);
        check(machine, FETCHED, &[WatchDisk, Effect(Launch)]);
        assert!(!machine.has_launched());
        check(machine, Launched, &[WatchProcess]);
        assert!(machine.has_launched());

        let ended = AttemptEvent::Process(exit(0));
        check(machine, Event(ended.clone()), &[ReclaimFiles(exit(0))]);
        check(machine, FilesReclaimed(exit(0)), &[StopDiskWatch(exit(0))]);
        check(machine, unblamed(exit(0)), &[CheckContainer(exit(0))]);
        check(machine, Examined(ended), &[finish_with_code(0)]);
    }

    #[test]
    fn a_plain_attempt_takes_no_optional_step() {
        let machine = &mut fetching(StepPlan::default());
        check(machine, FETCHED, &[WatchDisk, Effect(Launch)]);
        check(machine, Launched, &[WatchProcess]);
        check(machine, Event(AttemptEvent::Process(exit(0))), &[StopDiskWatch(exit(0))]);
        check(machine, unblamed(exit(0)), &[finish_with_code(0)]);
    }

    #[test]
    fn a_task_that_runs_once_reports_its_start_with_its_process() {
        let machine = &mut fetching(StepPlan { starts_with_process: true, ..StepPlan::default() });
        check(machine, FETCHED, &[WatchDisk, Effect(Launch)]);
        assert!(machine.defers_start());
        check(machine, Launched, &[ReportStart, WatchProcess]);
    }

    #[test]
    fn an_adopted_attempt_keeps_only_the_steps_after_its_process() {
        let machine = &mut adopted(EVERY_STEP);
        assert!(machine.has_launched());
        assert!(!machine.defers_start());
        assert!(!machine.lacks_admission());
        check(machine, Event(AttemptEvent::Process(exit(0))), &[ReclaimFiles(exit(0))]);
    }

    /// An attempt whose upload has begun at 100 ms.
    fn uploading(frees_slots: bool, survivors: u32) -> StepMachine {
        let uploads = vec![UploadCondition::TaskSuccess];
        let plan = StepPlan { frees_slots, ..StepPlan::default() };
        let mut machine = StepMachine::adopt(AttemptSettings { uploads, ..settings() }, plan, 0, 0);
        machine.on(0, GpusChecked(Ok(())));

        let end = ProcessEnd::Exited { exit_code: 0, cause: ExitCause::Itself, survivors };
        check(&mut machine, unblamed(end), &[Effect(AttemptEffect::Upload(vec![0]))]);
        machine
    }

    #[test]
    fn an_upload_that_lasts_frees_its_slots_if_that_is_safe_and_gets_twice_the_time() {
        for (is_safe, expected) in [(true, vec![FreeSlots]), (false, Vec::new())] {
            let machine = &mut uploading(true, 0);
            assert_eq!(machine.next_tick_ms(), Some(200));
            check(machine, Event(AttemptEvent::Tick), &[]);
            assert_eq!(machine.on(200, Event(AttemptEvent::Tick)), [CheckOverlap]);
            check(machine, OverlapChecked { is_safe }, &expected);
            assert_eq!(machine.next_tick_ms(), Some(7_200_100));
        }
    }

    #[test]
    fn slots_are_kept_without_permission_or_if_a_process_has_survived() {
        for machine in [uploading(false, 0), uploading(true, 1)] {
            assert_eq!(machine.next_tick_ms(), Some(3_600_100));
        }
    }

    #[test]
    fn an_attempt_that_ends_during_the_check_frees_nothing_more() {
        let machine = &mut uploading(true, 0);
        machine.on(200, Event(AttemptEvent::Tick));
        check(machine, Event(AttemptEvent::Uploaded(None)), &[finish_with_code(0)]);
        check(machine, OverlapChecked { is_safe: true }, &[]);
    }

    #[test]
    fn an_attempt_without_its_gpus_ends_at_once() {
        let machine = &mut StepMachine::start(settings(), StepPlan::default(), 100);
        let lost = AttemptOutcome::Lost { reason: "no GPU".to_owned() };
        check(machine, GpusChecked(Err(lost.clone())), &[finish(lost)]);
        assert_eq!(machine.next_tick_ms(), None);
    }

    #[test]
    fn a_worker_that_stops_during_the_lookup_runs_no_prolog() {
        let machine = &mut StepMachine::start(settings(), EVERY_STEP, 100);
        check(machine, GpusChecked(Ok(())), &[LookUpUser]);

        let cause = RestartCause::WorkerStopped;
        let interrupted = finish(AttemptOutcome::Interrupted { exit_code: None, cause });
        let stopping = Event(AttemptEvent::HostStopping { grace_ms: 0 });
        check(machine, stopping, &[Effect(CancelTransfer), interrupted]);
        check(machine, UserKnown, &[]);
        assert!(machine.lacks_admission());
    }

    #[test]
    fn a_kill_cancels_the_current_preparation_and_skips_the_others() {
        let plan =
            StepPlan { mounts_snapshot: true, starts_azure_proxy: true, ..StepPlan::default() };
        let machine = &mut fetching(plan);
        check(machine, FETCHED, &[MountSnapshot]);

        let killed = finish(AttemptOutcome::Killed { exit_code: None });
        let kill = Event(AttemptEvent::Kill(KillReason::Fenced));
        check(machine, kill, &[Effect(CancelTransfer), killed]);
        check(machine, FETCHED, &[]);
        assert_eq!(machine.kill_reason(), Some(KillReason::Fenced));
    }

    #[test]
    fn an_attempt_that_found_no_room_frees_its_directory_before_it_ends() {
        let machine = &mut fetching(StepPlan { mounts_snapshot: true, ..StepPlan::default() });
        let failed = AttemptEvent::Fetched(Err(FailureInfo::server("DiskFull", "no space")));
        check(machine, Event(failed.clone()), &[Diagnose(failed)]);

        let no_room = AttemptEvent::NoRoom { why: "full".to_owned(), survivors: 0 };
        let lost = finish(AttemptOutcome::Lost { reason: "full".to_owned() });
        check(machine, Examined(no_room.clone()), &[FreeDirectory(no_room.clone())]);
        check(machine, DirectoryFreed(no_room), &[lost]);
    }

    #[test]
    fn a_failed_process_is_diagnosed_unless_the_cause_is_known() {
        let diagnose = Diagnose(AttemptEvent::Process(exit(1)));
        check(&mut adopted(EVERY_STEP), unblamed(exit(1)), &[diagnose]);

        let blamed = DiskWatchStopped { end: exit(1), has_filled_disk: true };
        check(&mut adopted(EVERY_STEP), blamed, &[finish_with_code(1)]);

        let steps = adopted(EVERY_STEP).on(100, unblamed(ProcessEnd::KeeperLost));
        assert!(matches!(steps[..], [LogEvent(_), Effect(AttemptEffect::Finish { .. })]));
    }
}
