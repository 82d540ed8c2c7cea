//! Tests which requests discard the result of a command that has succeeded.

use super::AttemptEffect::{AwaitStopDeadline, Cancel, Upload};
use super::AttemptEvent::{HostStopping, Kill, ShutDown, Tick, TransfersChecked, Uploaded};
use super::*;
use crate::transfer::progress::TransferReport;

const KILLED: AttemptOutcome = AttemptOutcome::Killed { exit_code: Some(0) };

/// Returns a running attempt after these events, and all their effects.
fn after(
    settings: AttemptSettings,
    events: &[AttemptEvent],
) -> (AttemptMachine, Vec<AttemptEffect>) {
    let mut machine = AttemptMachine::adopt(settings, 0, 0);
    let effects = events.iter().flat_map(|event| effects_of(&mut machine, 0, event.clone()));
    let effects = effects.collect();
    (machine, effects)
}

fn success() -> AttemptEvent {
    exited(0, ExitCause::Itself)
}

#[test]
fn only_a_cancellation_or_a_later_attempt_discards_a_success() {
    for (request, outcome) in [
        (Kill(KillReason::Requeued), exit(0)),
        (Kill(KillReason::Idle), exit(0)),
        (HostStopping { grace_ms: 0 }, exit(0)),
        (ShutDown, exit(0)),
        (Kill(KillReason::Ended), KILLED),
        (Kill(KillReason::Fenced), KILLED),
    ] {
        // The request may also overtake the keeper's report of the exit.
        for order in [[success(), request.clone()], [request.clone(), success()]] {
            let (machine, effects) = after(plan(), &[&order[..], &[Uploaded(None)]].concat());
            assert!(effects.ends_with(&finish(outcome.clone())), "{order:?}: {effects:?}");
            assert_eq!(machine.kill_reason().is_some(), outcome == KILLED);
            assert!(!machine.has_unstored_results());
        }
    }
}

#[test]
fn a_process_that_was_warned_of_its_requeue_has_only_saved_its_work() {
    let warned = AttemptSettings { warn_before_ms: Some(300), warns_of_requeue: true, ..plan() };
    let (_, effects) = after(warned, &[Kill(KillReason::Requeued), success()]);
    assert_eq!(effects, [vec![AttemptEffect::Warn], finish(KILLED)].concat());
}

#[test]
fn a_stop_that_overtakes_the_exit_still_limits_the_upload() {
    let (_, effects) = after(plan(), &[HostStopping { grace_ms: 0 }, success()]);
    assert!(effects.ends_with(&[Upload(vec![0, 2]), AwaitStopDeadline]));
}

#[test]
fn a_requeue_waits_for_an_upload_with_progress_only_for_a_while() {
    let requeue = Kill(KillReason::Requeued);
    for order in [[success(), requeue.clone()], [requeue, success()]] {
        let (mut machine, _) = after(plan(), &order);
        let limit_ms = machine.settings().stall_rules.limit_ms;
        let report = TransferReport { gains: 1, ..TransferReport::default() };
        machine.on(limit_ms - 1, TransfersChecked { report, has_session: true });

        assert_eq!(machine.on(limit_ms - 1, Tick), []);
        assert_eq!(machine.on(limit_ms, Tick), [vec![Cancel], finish(KILLED)].concat());
        assert!(machine.has_unstored_results());
    }
}

#[test]
fn unfinished_background_work_is_not_stored_and_fails_the_task_unless_a_stop_has_cut_it() {
    let end = ProcessEnd::Unfinished { failure: failure(), survivors: 0 };
    let failed = AttemptOutcome::Exited { exit_code: 0, upload: Some(failure().into()) };
    assert_eq!(after(plan(), &[AttemptEvent::Examined(end.clone())]).1, finish(failed));

    let (_, effects) = after(plan(), &[HostStopping { grace_ms: 0 }, AttemptEvent::Examined(end)]);
    assert!(effects.ends_with(&finish(interrupted(Some(0), RestartCause::WorkerStopped))));
}
