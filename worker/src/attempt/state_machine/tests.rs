//! Table-driven tests of the attempt's state machine: each row has an input and the expected
//! effects.

mod steps;
mod successes;

use super::process_end::interrupted;
use super::*;
use lote_keeper::protocol::wire::{ExitCause, SpawnError};
use lote_types::model::{FailureInfo, RestartCause, UploadCondition};

const FETCH: AttemptEffect = AttemptEffect::Prepare(PreparationStep::Fetch);

fn plan() -> AttemptSettings {
    AttemptSettings {
        preparations: [PreparationStep::MakeDirectories, PreparationStep::Fetch].into(),
        uploads: vec![
            UploadCondition::TaskSuccess,
            UploadCondition::TaskFailure,
            UploadCondition::TaskCompletion,
        ],
        wall_clock_ms: Some(1000),
        ..simple()
    }
}

fn simple() -> AttemptSettings {
    AttemptSettings {
        preparations: [PreparationStep::MakeDirectories].into(),
        last_try: true,
        grace_ms: 5000,
        keeps_success: true,
        ..AttemptSettings::default()
    }
}

/// Passes on an event, for a driver whose examinations find nothing.
fn effects_of(
    machine: &mut AttemptMachine,
    now_ms: u64,
    event: AttemptEvent,
) -> Vec<AttemptEffect> {
    let effects = machine.on(now_ms, event);
    match &effects[..] {
        [AttemptEffect::Examine(end)] => machine.on(now_ms, AttemptEvent::Examined(end.clone())),
        _ => effects,
    }
}

fn exited(exit_code: i32, cause: ExitCause) -> AttemptEvent {
    AttemptEvent::Process(ProcessEnd::Exited { exit_code, cause, survivors: 0 })
}

fn failure() -> FailureInfo {
    FailureInfo::user("BlobNotFound", "no such blob")
}

fn finish(outcome: AttemptOutcome) -> Vec<AttemptEffect> {
    vec![AttemptEffect::Finish { outcome, survivors: 0 }]
}

fn exit(exit_code: i32) -> AttemptOutcome {
    AttemptOutcome::Exited { exit_code, upload: None }
}

/// Starts an attempt at 100 ms, then feeds each row's input and checks its effects.
fn check(plan: AttemptSettings, rows: &[(u64, AttemptEvent, Vec<AttemptEffect>)]) {
    let mut machine = AttemptMachine::start(plan, 100);
    machine.on(100, AttemptEvent::Begin);
    for (at, input, expected) in rows {
        assert_eq!(&effects_of(&mut machine, *at, input.clone()), expected, "{input:?} at {at}");
    }
}

fn to_running() -> [(u64, AttemptEvent, Vec<AttemptEffect>); 2] {
    [
        (110, AttemptEvent::Prepared(Ok(())), vec![FETCH]),
        (120, AttemptEvent::Prepared(Ok(())), vec![AttemptEffect::Launch]),
    ]
}

fn check_running(plan: AttemptSettings, rows: &[(u64, AttemptEvent, Vec<AttemptEffect>)]) {
    let mut all = to_running().to_vec();
    all.extend(rows.iter().cloned());
    check(plan, &all);
}

#[test]
fn the_time_limit_counts_from_the_end_of_the_prolog() {
    let mut settings = plan();
    settings.preparations.insert(PreparationStep::Admit);
    let mut machine = AttemptMachine::start(settings, 100);
    machine.on(100, AttemptEvent::Begin);
    assert_eq!(machine.on(5_000, AttemptEvent::Tick), []);

    machine.on(6_000, AttemptEvent::Prepared(Ok(())));
    assert_eq!(machine.next_tick_ms(), Some(7_000));
}

#[test]
fn a_plain_task_needs_two_steps() {
    check(
        simple(),
        &[
            (101, AttemptEvent::Prepared(Ok(())), vec![AttemptEffect::Launch]),
            (102, exited(3, ExitCause::Itself), finish(exit(3))),
            (103, AttemptEvent::Kill(KillReason::Ended), vec![]),
        ],
    );
}

#[test]
fn an_attempt_without_room_is_lost_unless_it_was_to_end() {
    let no_room =
        || AttemptEvent::DirectoryFreed(ProcessEnd::NoRoom { why: "full".into(), survivors: 0 });
    check(simple(), &[(101, no_room(), finish(lost("full")))]);
    let kill = (
        121,
        AttemptEvent::Kill(KillReason::Ended),
        vec![AttemptEffect::EndProcess { grace_ms: 5000 }],
    );
    check_running(
        plan(),
        &[kill, (122, no_room(), finish(AttemptOutcome::Killed { exit_code: None }))],
    );
}

#[test]
fn failures_before_the_command_are_final() {
    check(
        simple(),
        &[(
            101,
            AttemptEvent::Prepared(Err(failure())),
            finish(AttemptOutcome::NotStarted(failure().into())),
        )],
    );
    check(
        plan(),
        &[
            (101, AttemptEvent::Prepared(Ok(())), vec![FETCH]),
            (
                102,
                AttemptEvent::Prepared(Err(failure())),
                finish(AttemptOutcome::NotStarted(failure().into())),
            ),
        ],
    );
    for (error, outcome) in [
        (
            SpawnError::NotFound,
            AttemptOutcome::NotStarted(FailureInfo::user("CommandProgramNotFound", "why").into()),
        ),
        (
            SpawnError::Launch,
            AttemptOutcome::NotStarted(FailureInfo::user("CommandLaunchFailed", "why").into()),
        ),
        (SpawnError::Refused, lost("why")),
    ] {
        let end = ProcessEnd::NotSpawned { error, message: "why".into() };
        check_running(plan(), &[(130, AttemptEvent::Process(end), finish(outcome))]);
    }
}

#[test]
fn uploads_follow_their_condition_and_only_the_final_attempt() {
    let upload = |files: &[usize]| vec![AttemptEffect::Upload(files.to_vec())];
    check_running(
        plan(),
        &[
            (200, exited(0, ExitCause::Itself), upload(&[0, 2])),
            (300, AttemptEvent::Uploaded(None), finish(exit(0))),
        ],
    );
    let failed = AttemptOutcome::Exited { exit_code: 1, upload: Some(failure().into()) };
    check_running(
        plan(),
        &[
            (200, exited(1, ExitCause::Itself), upload(&[1, 2])),
            (300, AttemptEvent::Uploaded(Some(failure())), finish(failed)),
        ],
    );
    let retried = AttemptSettings { last_try: false, ..plan() };
    check_running(retried.clone(), &[(200, exited(1, ExitCause::Itself), finish(exit(1)))]);
    check_running(retried, &[(200, exited(0, ExitCause::Itself), upload(&[0, 2]))]);
}

#[test]
fn an_observed_command_that_fails_for_good_stores_its_reads() {
    let observed = AttemptSettings { stores_failed_reads: true, uploads: Vec::new(), ..plan() };
    let upload = vec![AttemptEffect::Upload(Vec::new())];
    check_running(observed.clone(), &[(200, exited(1, ExitCause::Itself), upload)]);

    let retried = AttemptSettings { last_try: false, ..observed };
    check_running(retried, &[(200, exited(1, ExitCause::Itself), finish(exit(1)))]);
}

#[test]
fn a_warning_comes_once_before_each_end() {
    let warned = |warn_before_ms| AttemptSettings {
        warn_before_ms: Some(warn_before_ms),
        uploads: vec![],
        ..plan()
    };
    let end = vec![AttemptEffect::EndProcess { grace_ms: 5000 }];
    let wall_clock = |ms| AttemptEvent::WallClock { wall_clock_ms: Some(ms) };
    check_running(
        warned(300),
        &[
            (799, AttemptEvent::Tick, vec![]),
            (800, AttemptEvent::Tick, vec![AttemptEffect::Warn]),
            (801, AttemptEvent::Tick, vec![]),
            (900, wall_clock(2000), vec![]),
            (1799, AttemptEvent::Tick, vec![]),
            (1801, AttemptEvent::Tick, vec![AttemptEffect::Warn]),
            (1900, wall_clock(1900), vec![]),
            (2000, AttemptEvent::Tick, end.clone()),
        ],
    );
    // No warning, because it would arrive as the task starts.
    check_running(
        warned(1000),
        &[(1099, AttemptEvent::Tick, vec![]), (1100, AttemptEvent::Tick, end)],
    );
}

#[test]
fn a_preemptible_task_is_warned_before_it_is_requeued() {
    let warned = AttemptSettings {
        warn_before_ms: Some(300),
        warns_of_requeue: true,
        uploads: vec![],
        ..plan()
    };
    let requeue = || AttemptEvent::Kill(KillReason::Requeued);
    let end = |grace_ms| vec![AttemptEffect::EndProcess { grace_ms }];
    check_running(
        warned.clone(),
        &[
            (200, requeue(), vec![AttemptEffect::Warn]),
            (300, requeue(), vec![]),
            (499, AttemptEvent::Tick, vec![]),
            (500, AttemptEvent::Tick, end(5000)),
            (600, requeue(), vec![]),
        ],
    );
    check_running(
        warned,
        &[
            (200, requeue(), vec![AttemptEffect::Warn]),
            (210, AttemptEvent::Kill(KillReason::Fenced), end(0)),
        ],
    );
}

#[test]
fn the_wall_clock_covers_downloads_and_not_uploads() {
    let out = |exit_code| AttemptOutcome::WallClock { exit_code };
    let cancelled = |outcome| [vec![AttemptEffect::Cancel], finish(outcome)].concat();
    check(
        plan(),
        &[
            (110, AttemptEvent::Prepared(Ok(())), vec![FETCH]),
            (1099, AttemptEvent::Tick, vec![]),
            (1100, AttemptEvent::Tick, cancelled(out(None))),
            (1101, AttemptEvent::Prepared(Ok(())), vec![]),
        ],
    );
    // A timeout triggers the on-failure uploads only if the process had started.
    check_running(
        AttemptSettings { last_try: false, ..plan() },
        &[
            (1100, AttemptEvent::Tick, vec![AttemptEffect::EndProcess { grace_ms: 5000 }]),
            (1101, AttemptEvent::Tick, vec![]),
            (1200, exited(143, ExitCause::Asked), vec![AttemptEffect::Upload(vec![1, 2])]),
            (9999, AttemptEvent::Tick, vec![]),
            (9999, AttemptEvent::Uploaded(Some(failure())), finish(out(Some(143)))),
        ],
    );
    // The process exited on its own at the same moment.
    check_running(
        AttemptSettings { uploads: vec![], ..plan() },
        &[
            (1100, AttemptEvent::Tick, vec![AttemptEffect::EndProcess { grace_ms: 5000 }]),
            (1101, exited(0, ExitCause::Itself), finish(exit(0))),
        ],
    );
    // The time limit does not cover the uploads.
    check_running(
        plan(),
        &[
            (200, exited(0, ExitCause::Itself), vec![AttemptEffect::Upload(vec![0, 2])]),
            (2_000, AttemptEvent::Tick, vec![]),
        ],
    );
}

#[test]
fn the_wall_clock_can_be_moved() {
    check_running(
        plan(),
        &[
            (200, AttemptEvent::WallClock { wall_clock_ms: None }, vec![]),
            (5000, AttemptEvent::Tick, vec![]),
            (5000, AttemptEvent::WallClock { wall_clock_ms: Some(10_000) }, vec![]),
            (
                5001,
                AttemptEvent::WallClock { wall_clock_ms: Some(4_000) },
                vec![AttemptEffect::EndProcess { grace_ms: 5000 }],
            ),
        ],
    );
}

#[test]
fn a_kill_works_in_every_step() {
    let killed = |exit_code| AttemptOutcome::Killed { exit_code };
    let cancelled = |outcome| [vec![AttemptEffect::Cancel], finish(outcome)].concat();
    let kill = AttemptEvent::Kill(KillReason::Ended);
    check(
        plan(),
        &[(101, kill.clone(), vec![]), (102, AttemptEvent::Prepared(Ok(())), finish(killed(None)))],
    );
    check(
        plan(),
        &[
            (101, kill.clone(), vec![]),
            (102, AttemptEvent::Prepared(Err(failure())), finish(killed(None))),
        ],
    );
    check(
        plan(),
        &[
            (101, AttemptEvent::Prepared(Ok(())), vec![FETCH]),
            (102, kill.clone(), cancelled(killed(None))),
        ],
    );
    check_running(
        plan(),
        &[
            (200, kill.clone(), vec![AttemptEffect::EndProcess { grace_ms: 5000 }]),
            (201, kill.clone(), vec![]),
            (5000, AttemptEvent::Tick, vec![]),
            (6000, exited(0, ExitCause::Asked), finish(killed(Some(0)))),
        ],
    );
    check_running(
        plan(),
        &[
            (200, exited(7, ExitCause::Itself), vec![AttemptEffect::Upload(vec![1, 2])]),
            (201, kill, cancelled(killed(Some(7)))),
        ],
    );
    let fence = AttemptEvent::Kill(KillReason::Fenced);
    check_running(plan(), &[(200, fence, vec![AttemptEffect::EndProcess { grace_ms: 0 }])]);
}

#[test]
fn a_try_that_became_the_last_uploads() {
    let plan = || AttemptSettings {
        last_try: false,
        uploads: vec![UploadCondition::TaskFailure],
        ..plan()
    };
    let failed = AttemptOutcome::Exited { exit_code: 1, upload: None };
    check_running(plan(), &[(200, exited(1, ExitCause::Itself), finish(failed))]);
    check_running(
        plan(),
        &[
            (190, AttemptEvent::LastTry(true), vec![]),
            (200, exited(1, ExitCause::Itself), vec![AttemptEffect::Upload(vec![0])]),
        ],
    );
}

#[test]
fn trouble_of_the_host_is_not_the_tasks_fault() {
    check_running(
        plan(),
        &[
            (
                200,
                AttemptEvent::HostStopping { grace_ms: 70 },
                vec![AttemptEffect::EndProcess { grace_ms: 70 }],
            ),
            (
                201,
                exited(143, ExitCause::Asked),
                finish(interrupted(Some(143), RestartCause::WorkerStopped)),
            ),
        ],
    );
    let deadline = finish(interrupted(Some(137), RestartCause::LeaseExpired));
    check_running(plan(), &[(200, exited(137, ExitCause::Deadline), deadline)]);
    let stopped = finish(lost("the task supervisor (keeper) on the task's machine was stopped"));
    check_running(plan(), &[(200, exited(137, ExitCause::Asked), stopped)]);
    let dead =
        finish(lost("the task supervisor (keeper) on the task's machine exited unexpectedly"));
    check_running(plan(), &[(200, AttemptEvent::Process(ProcessEnd::KeeperLost), dead)]);
}

#[test]
fn a_shutdown_interrupts_only_unfinished_work() {
    let shut_down =
        (200, AttemptEvent::ShutDown, vec![AttemptEffect::EndProcess { grace_ms: 5000 }]);
    let ended = |cause| AttemptEvent::Process(ProcessEnd::from_exit(0, cause, 0, true));

    let restarts = finish(interrupted(Some(0), RestartCause::HostRestarted));
    check_running(plan(), &[shut_down.clone(), (201, ended(ExitCause::Asked), restarts)]);

    let uploads = (201, ended(ExitCause::Itself), vec![AttemptEffect::Upload(vec![0, 2])]);
    check_running(plan(), &[shut_down, uploads.clone()]);
    check_running(plan(), &[uploads, (202, AttemptEvent::ShutDown, vec![])]);
}

#[test]
fn a_subtask_counts_as_killed_only_if_it_lived_until_the_request() {
    let cases = [
        (ExitCause::Asked, false, AttemptOutcome::Killed { exit_code: Some(143) }),
        (ExitCause::Asked, true, interrupted(Some(143), RestartCause::HostRestarted)),
        (ExitCause::Deadline, false, interrupted(Some(143), RestartCause::LeaseExpired)),
        (ExitCause::Itself, false, AttemptOutcome::Exited { exit_code: 143, upload: None }),
    ];
    for (cause, is_shutting_down, outcome) in cases {
        check_running(
            AttemptSettings { is_subtask: true, uploads: vec![], ..plan() },
            &[
                (
                    200,
                    AttemptEvent::Kill(KillReason::Ended),
                    vec![AttemptEffect::EndProcess { grace_ms: 5000 }],
                ),
                (
                    201,
                    AttemptEvent::Process(ProcessEnd::from_exit(143, cause, 0, is_shutting_down)),
                    finish(outcome),
                ),
            ],
        );
    }
}

#[test]
fn an_adopted_attempt_keeps_its_start() {
    let mut machine = AttemptMachine::adopt(plan(), 100, 4_000);
    assert_eq!(machine.next_tick_ms(), Some(14_000), "it may have got more time since");
    assert_eq!(*machine.on(5_000, AttemptEvent::Tick), []);
    let mut machine = AttemptMachine::adopt(plan(), 100, 500);
    machine.on(600, AttemptEvent::WallClock { wall_clock_ms: Some(20_000) });
    assert_eq!(machine.next_tick_ms(), Some(20_100));
    machine.on(601, AttemptEvent::WallClock { wall_clock_ms: Some(1_000) });
    assert_eq!(
        *machine.on(10_500, AttemptEvent::Tick),
        [AttemptEffect::EndProcess { grace_ms: 5000 }]
    );
    let end = ProcessEnd::Exited { exit_code: 137, cause: ExitCause::Asked, survivors: 2 };
    assert_eq!(
        *machine.on(10_501, AttemptEvent::Examined(end)),
        [AttemptEffect::Upload(vec![1, 2])]
    );
    let outcome = AttemptOutcome::WallClock { exit_code: Some(137) };
    assert_eq!(
        *machine.on(10_502, AttemptEvent::Uploaded(None)),
        [AttemptEffect::Finish { outcome, survivors: 2 }],
        "unkillable processes are not forgotten"
    );
}

#[test]
fn what_a_coordination_left_is_ended_by_nothing_but_its_task() {
    let coordinated = (200, AttemptEvent::Coordinated, vec![AttemptEffect::Coordinated]);
    check_running(
        AttemptSettings { uploads: vec![], ..plan() },
        &[
            coordinated.clone(),
            // The time limit applied only to the coordination command.
            (5_000, AttemptEvent::Tick, vec![]),
            (
                6_000,
                AttemptEvent::Kill(KillReason::Ended),
                vec![AttemptEffect::EndProcess { grace_ms: 5000 }],
            ),
            (
                6_100,
                exited(143, ExitCause::Asked),
                finish(AttemptOutcome::Killed { exit_code: Some(143) }),
            ),
        ],
    );
    // A coordination command that does not return times out.
    check_running(
        AttemptSettings { uploads: vec![], ..plan() },
        &[
            (1_100, AttemptEvent::Tick, vec![AttemptEffect::EndProcess { grace_ms: 5000 }]),
            (1_101, AttemptEvent::Coordinated, vec![]),
            (
                1_200,
                exited(143, ExitCause::Asked),
                finish(AttemptOutcome::WallClock { exit_code: Some(143) }),
            ),
        ],
    );
}

#[test]
fn a_task_that_the_previous_worker_ended_at_its_time_limit_has_timed_out() {
    for (now_ms, has_timed_out) in [(999, false), (1_000, true)] {
        let limited = AttemptSettings { wall_clock_ms: Some(1_000), ..simple() };
        let mut machine = AttemptMachine::adopt(limited, 0, now_ms);
        let end = ProcessEnd::Exited { exit_code: 143, cause: ExitCause::Asked, survivors: 0 };
        let effects = machine.on(now_ms, AttemptEvent::Examined(end));

        let outcome = AttemptOutcome::WallClock { exit_code: Some(143) };
        let timeout = AttemptEffect::Finish { outcome, survivors: 0 };
        assert_eq!(effects.contains(&timeout), has_timed_out, "{effects:?}");
    }
}
