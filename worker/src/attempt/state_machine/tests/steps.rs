//! Tests the steps around an attempt's process: preparations, examinations and transfers.

use super::AttemptEffect::{
    AwaitStopDeadline, Cancel, CheckOverlap, CheckTransfers, Examine, Finish, FreeDirectory,
    FreeSlots, Launch, Prepare, ReclaimFiles, RecordAdmission, ReportStart, Upload, WatchProcess,
};
use super::AttemptEvent::{
    Begin, DirectoryFreed, Examined, FilesReclaimed, HostStopping, Kill, Launched, OverlapChecked,
    Prepared, Process, Refused, StopDeadlineReached, Tick, TransfersChecked, Uploaded,
};
use super::PreparationStep::*;
use super::*;
use crate::attempt::stall::StallRules;
use crate::transfer::progress::TransferReport;
use lote_types::model::FailureCategory;

const PREPARED: AttemptEvent = Prepared(Ok(()));

fn with_every_step() -> AttemptSettings {
    let mut settings = AttemptSettings { reclaims_files: true, uploads: Vec::new(), ..plan() };
    settings.preparations.extend([
        StartAzureProxy,
        MountSnapshot,
        VerifySentFiles,
        Admit,
        LookUpUser,
    ]);
    settings
}

#[track_caller]
fn step(machine: &mut AttemptMachine, event: AttemptEvent, expected: &[AttemptEffect]) {
    assert_eq!(machine.on(100, event), expected);
}

fn fetching(settings: AttemptSettings) -> AttemptMachine {
    let mut machine = AttemptMachine::start(settings, 100);
    step(&mut machine, Begin, &[Prepare(MakeDirectories)]);
    step(&mut machine, PREPARED, &[Prepare(Fetch)]);
    machine
}

fn own_exit(exit_code: i32, survivors: u32) -> ProcessEnd {
    ProcessEnd::Exited { exit_code, cause: ExitCause::Itself, survivors }
}

/// An attempt whose upload has begun at 100 ms.
fn uploading(settings: AttemptSettings, end: ProcessEnd) -> AttemptMachine {
    let uploads = vec![UploadCondition::TaskCompletion];
    let mut machine = AttemptMachine::adopt(AttemptSettings { uploads, ..settings }, 0, 0);
    step(&mut machine, Examined(end), &[Upload(vec![0])]);
    machine
}

fn freeing_slots() -> AttemptSettings {
    AttemptSettings { frees_slots: true, ..simple() }
}

fn cancelled(outcome: AttemptOutcome) -> [AttemptEffect; 2] {
    [Cancel, Finish { outcome, survivors: 0 }]
}

#[test]
fn an_attempt_that_needs_every_step_takes_them_in_order() {
    let machine = &mut AttemptMachine::start(with_every_step(), 100);
    assert!(machine.defers_start());
    step(machine, Begin, &[Prepare(LookUpUser)]);
    step(machine, PREPARED, &[Prepare(Admit)]);
    step(machine, PREPARED, &[RecordAdmission, ReportStart, Prepare(MakeDirectories)]);
    for next in [Fetch, VerifySentFiles, MountSnapshot, StartAzureProxy] {
        step(machine, PREPARED, &[Prepare(next)]);
    }

    step(machine, PREPARED, &[Launch]);
    assert!(!machine.has_launched());
    step(machine, Launched, &[WatchProcess]);
    assert!(machine.has_launched());

    step(machine, Process(own_exit(0, 0)), &[ReclaimFiles(own_exit(0, 0))]);
    step(machine, FilesReclaimed(own_exit(0, 0)), &[Examine(own_exit(0, 0))]);
    step(machine, Examined(own_exit(0, 0)), &finish(exit(0)));
}

#[test]
fn a_task_that_runs_once_reports_its_start_with_its_process() {
    let machine = &mut fetching(AttemptSettings { starts_with_process: true, ..plan() });
    step(machine, PREPARED, &[Launch]);
    assert!(machine.defers_start());
    step(machine, Launched, &[ReportStart, WatchProcess]);
}

#[test]
fn an_adopted_attempt_keeps_only_the_steps_after_its_process() {
    let machine = &mut AttemptMachine::adopt(with_every_step(), 0, 100);
    assert!(machine.has_launched() && !machine.defers_start() && !machine.lacks_admission());
    step(machine, Begin, &[WatchProcess]);
    step(machine, Process(own_exit(0, 0)), &[ReclaimFiles(own_exit(0, 0))]);
}

#[test]
fn an_upload_that_lasts_frees_its_slots_if_that_is_safe() {
    for (is_safe, expected) in [(true, vec![FreeSlots]), (false, Vec::new())] {
        let machine = &mut uploading(freeing_slots(), own_exit(0, 0));
        assert_eq!(machine.next_tick_ms(), Some(200));
        step(machine, Tick, &[]);
        assert_eq!(machine.on(200, Tick), [CheckOverlap]);
        step(machine, OverlapChecked { is_safe }, &expected);
        assert_eq!(machine.next_tick_ms(), machine.stall_check_ms());
    }
}

#[test]
fn small_results_free_their_slots_at_once_and_only_once() {
    let machine = &mut uploading(freeing_slots(), own_exit(0, 0));
    step(machine, OverlapChecked { is_safe: true }, &[FreeSlots]);
    assert_eq!(machine.on(200, Tick), []);
    step(machine, OverlapChecked { is_safe: true }, &[]);
}

#[test]
fn slots_are_kept_without_permission_or_if_a_process_has_survived() {
    for (settings, survivors) in [(simple(), 0), (freeing_slots(), 1)] {
        let machine = &mut uploading(settings, own_exit(0, survivors));
        assert_eq!(machine.next_tick_ms(), machine.stall_check_ms());
        step(machine, OverlapChecked { is_safe: true }, &[]);
    }
}

#[test]
fn an_attempt_that_ends_during_the_check_frees_nothing_more() {
    let machine = &mut uploading(freeing_slots(), own_exit(0, 0));
    machine.on(200, Tick);
    step(machine, Uploaded(None), &finish(exit(0)));
    step(machine, OverlapChecked { is_safe: true }, &[]);
}

/// Lets a transfer fail until the machine gives it up, and returns the outcome.
fn outcome_of_stall(mut machine: AttemptMachine) -> AttemptOutcome {
    let report = TransferReport { running: 1, ..TransferReport::default() };
    loop {
        let now_ms = machine.stall_check_ms().unwrap();
        assert_eq!(machine.on(now_ms, Tick), [CheckTransfers]);

        let checked = TransfersChecked { report: report.clone(), has_session: true };
        match &machine.on(now_ms, checked)[..] {
            [] => {}
            [Cancel, Finish { outcome, .. }] => return outcome.clone(),
            effects => panic!("unexpected effects {effects:?}"),
        }
    }
}

#[test]
fn a_stall_loses_only_an_attempt_that_may_run_again_and_has_not_failed() {
    let settings = |may_run_again| AttemptSettings {
        stall_rules: StallRules { may_run_again, ..StallRules::default() },
        ..plan()
    };
    let after_exit = |settings, code| outcome_of_stall(uploading(settings, own_exit(code, 0)));

    assert!(matches!(after_exit(settings(true), 0), AttemptOutcome::Lost { .. }));
    for (settings, code) in [(settings(false), 0), (settings(true), 3)] {
        let outcome = after_exit(settings, code);
        let AttemptOutcome::Exited { exit_code, upload: Some(failure) } = &outcome else {
            panic!("unexpected outcome {outcome:?}");
        };
        assert_eq!((*exit_code, failure.category), (code, FailureCategory::ServerError));
    }

    let of_inputs = |may_run_again| outcome_of_stall(fetching(settings(may_run_again)));
    assert!(matches!(of_inputs(true), AttemptOutcome::Lost { .. }));
    assert!(matches!(of_inputs(false), AttemptOutcome::NotStarted(_)));
}

#[test]
fn a_stopping_worker_interrupts_an_upload_only_at_its_deadline() {
    let stopping = || {
        let mut machine = uploading(simple(), own_exit(0, 0));
        step(&mut machine, HostStopping { grace_ms: 0 }, &[AwaitStopDeadline]);
        machine
    };
    step(&mut stopping(), Uploaded(None), &finish(exit(0)));

    let outcome = interrupted(Some(0), RestartCause::WorkerStopped);
    step(&mut stopping(), StopDeadlineReached, &cancelled(outcome));
}

#[test]
fn a_refused_attempt_ends_at_once() {
    let machine = &mut AttemptMachine::start(plan(), 100);
    step(machine, Refused(lost("no GPU")), &finish(lost("no GPU")));
    assert_eq!(machine.next_tick_ms(), None);
}

#[test]
fn a_worker_that_stops_during_the_lookup_runs_no_prolog() {
    let machine = &mut AttemptMachine::start(with_every_step(), 100);
    step(machine, Begin, &[Prepare(LookUpUser)]);

    let outcome = interrupted(None, RestartCause::WorkerStopped);
    step(machine, HostStopping { grace_ms: 0 }, &cancelled(outcome));
    step(machine, PREPARED, &[]);
    assert!(machine.lacks_admission());
}

#[test]
fn a_kill_cancels_the_current_preparation_and_skips_the_others() {
    let preparations = [MakeDirectories, Fetch, MountSnapshot, StartAzureProxy].into();
    let machine = &mut fetching(AttemptSettings { preparations, ..plan() });
    step(machine, PREPARED, &[Prepare(MountSnapshot)]);

    step(machine, Kill(KillReason::Fenced), &cancelled(AttemptOutcome::Killed { exit_code: None }));
    step(machine, PREPARED, &[]);
    assert_eq!(machine.kill_reason(), Some(KillReason::Fenced));
}

#[test]
fn an_attempt_that_found_no_room_frees_its_directory_before_it_ends() {
    let machine = &mut fetching(plan());
    step(machine, Prepared(Err(failure())), &[Examine(ProcessEnd::NotPrepared(failure()))]);

    let no_room = ProcessEnd::NoRoom { why: "full".to_owned(), survivors: 0 };
    step(machine, Examined(no_room.clone()), &[FreeDirectory(no_room.clone())]);
    step(machine, DirectoryFreed(no_room), &finish(lost("full")));
}
