//! Tests the order of an attempt's steps.

use super::AttemptEffect::{CancelTransfer, Fetch, Launch, Prepare};
use super::AttemptStep::*;
use super::StepInput::*;
use super::*;
use lote_types::model::{FailureCategory, FailureInfo, RestartCause, UploadCondition};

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
    stall_rules: STALL_RULES,
};
const STALL_RULES: StallRules =
    StallRules { limit_ms: 900_000, may_run_again: true, waits_for_storage: false };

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
fn an_upload_that_lasts_frees_its_slots_if_that_is_safe() {
    for (is_safe, expected) in [(true, vec![FreeSlots]), (false, Vec::new())] {
        let machine = &mut uploading(true, 0);
        assert_eq!(machine.next_tick_ms(), Some(200));
        check(machine, Event(AttemptEvent::Tick), &[]);
        assert_eq!(machine.on(200, Event(AttemptEvent::Tick)), [CheckOverlap]);
        check(machine, OverlapChecked { is_safe }, &expected);
        assert_eq!(machine.next_tick_ms(), machine.stall_check_ms());
    }
}

#[test]
fn small_results_free_their_slots_at_once_and_only_once() {
    let machine = &mut uploading(true, 0);
    check(machine, SmallResultsFound, &[FreeSlots]);
    assert_eq!(machine.on(200, Event(AttemptEvent::Tick)), [LogEvent(AttemptEvent::Tick)]);
}

#[test]
fn slots_are_kept_without_permission_or_if_a_process_has_survived() {
    for mut machine in [uploading(false, 0), uploading(true, 1)] {
        check(&mut machine, SmallResultsFound, &[]);
        assert_eq!(machine.next_tick_ms(), machine.stall_check_ms());
    }
}

#[test]
fn an_attempt_that_ends_during_the_check_frees_nothing_more() {
    let machine = &mut uploading(true, 0);
    machine.on(200, Event(AttemptEvent::Tick));
    check(machine, Event(AttemptEvent::Uploaded(None)), &[finish_with_code(0)]);
    check(machine, OverlapChecked { is_safe: true }, &[]);
}

/// Lets a transfer fail until the machine gives it up, and returns the outcome.
fn outcome_of_stall(machine: &mut StepMachine) -> AttemptOutcome {
    let report = TransferReport { running: 1, ..TransferReport::default() };
    loop {
        let now_ms = machine.stall_check_ms().unwrap();
        assert_eq!(machine.on(now_ms, Event(AttemptEvent::Tick)), [CheckTransfers]);

        let checked = TransfersChecked { report: report.clone(), has_session: true };
        match &machine.on(now_ms, checked)[..] {
            [] => {}
            [Effect(CancelTransfer), Effect(AttemptEffect::Finish { outcome, .. })] => {
                return outcome.clone();
            }
            steps => panic!("unexpected steps {steps:?}"),
        }
    }
}

#[test]
fn a_stall_loses_only_an_attempt_that_may_run_again_and_has_not_failed() {
    let plan = |may_run_again| StepPlan {
        stall_rules: StallRules { may_run_again, ..STALL_RULES },
        ..StepPlan::default()
    };
    let after_exit = |plan, exit_code| {
        let uploads = vec![UploadCondition::TaskCompletion];
        let mut machine = StepMachine::adopt(AttemptSettings { uploads, ..settings() }, plan, 0, 0);
        machine.on(0, GpusChecked(Ok(())));
        machine.on(0, Examined(AttemptEvent::Process(exit(exit_code))));
        outcome_of_stall(&mut machine)
    };

    assert!(matches!(after_exit(plan(true), 0), AttemptOutcome::Lost { .. }));
    for (plan, code) in [(plan(false), 0), (plan(true), 3)] {
        let outcome = after_exit(plan, code);
        let AttemptOutcome::Exited { exit_code, upload: Some(failure) } = &outcome else {
            panic!("unexpected outcome {outcome:?}");
        };
        assert_eq!((*exit_code, failure.category), (code, FailureCategory::ServerError));
    }

    let of_inputs = |may_run_again| outcome_of_stall(&mut fetching(plan(may_run_again)));
    assert!(matches!(of_inputs(true), AttemptOutcome::Lost { .. }));
    assert!(matches!(of_inputs(false), AttemptOutcome::NotStarted(_)));
}

#[test]
fn a_stopping_worker_interrupts_an_upload_only_at_its_deadline() {
    let stopping = || {
        let mut machine = uploading(false, 0);
        let event = Event(AttemptEvent::HostStopping { grace_ms: 0 });
        check(&mut machine, event, &[AwaitStopDeadline]);
        machine
    };
    check(&mut stopping(), Event(AttemptEvent::Uploaded(None)), &[finish_with_code(0)]);

    let cause = RestartCause::WorkerStopped;
    let interrupted = finish(AttemptOutcome::Interrupted { exit_code: Some(0), cause });
    check(&mut stopping(), StopDeadlineReached, &[Effect(CancelTransfer), interrupted]);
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
    let plan = StepPlan { mounts_snapshot: true, starts_azure_proxy: true, ..StepPlan::default() };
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
