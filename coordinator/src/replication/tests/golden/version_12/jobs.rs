//! Waiting times, failure groups, holds after a restore, and the notifications of schedules.

use super::folders::{DISK_FULL, not_stored};
use super::lab::{Lab, cores, failure_line, submit};
use super::{check, count_rows, is_raised};
use lote_core::state::command::ScheduleOperation;
use lote_core::state::keys::StoreTable;
use lote_core::state::testing::*;
use lote_core::state::{Action, INTERNAL_FAULTS_MAX, Precondition, keys};
use lote_types::model::*;
use lote_types::spec::*;

pub fn eligible(w: &mut World) {
    let (lab, []) = Lab::new(w, "eligible");
    let id = lab.job("held");
    let start =
        StartConditions { hold: UserHold::of_job(true), ..StartConditions::default() }.for_spec();
    let task = submit(w, JobSpec { start, ..lab.spec("held", cores(2)) });
    let rows = count_rows(w, StoreTable::Eligible);

    w.pass_ms(10_000);
    w.ok(Action::JobStart { job: job_id(&id), change: StartChange::Release(Vec::new()) });
    assert_eq!(w.cluster.eligible_since(w.record(task).job), is_raised(w).then_some(w.now));
    check(w);

    w.delete(&id).unwrap();
    w.obey();
    assert_eq!(count_rows(w, StoreTable::Eligible), rows);
}

/// A job's waiting time starts again when the job asks for more resources or more time.
pub fn growth(w: &mut World) {
    let (lab, []) = Lab::new(w, "growth");
    let [wider, longer] = ["wider", "longer"].map(|name| lab.task(w, name, cores(3)));

    for (count, seconds, restarts) in [(2, 60, false), (4, 90, is_raised(w))] {
        w.pass_ms(1_000);
        lab.patch(
            w,
            "wider",
            JobPatch { request: Some(Box::new(cores(count))), ..JobPatch::default() },
        );
        w.ok(Action::TaskPut {
            job: job_id(&lab.job("longer")),
            task: task_id("t"),
            condition: Precondition::default(),
            max_wall_clock: Span::from_secs(seconds),
            retention: Span::UNLIMITED,
            max_retry_count: None,
        });

        for task in [wider, longer] {
            assert_eq!(
                w.rows.contains_key(&keys::ready_since(ACCOUNT, w.record(task).job)[..]),
                restarts
            );
        }
    }
}

pub fn failures_without_line(w: &mut World) {
    let (lab, [node]) = Lab::new(w, "failures");
    let unsaved = lab.task(w, "unsaved", cores(2));
    let attempt = w.run(node, unsaved);
    w.end(node, attempt, not_stored());
    assert_eq!(failure_line(w, unsaved), is_raised(w).then_some(DISK_FULL));

    let lost = lab.task(w, "lost", cores(2));
    for _ in 0..INTERNAL_FAULTS_MAX {
        let attempt = w.assign(node, &[lost])[0];
        w.end(node, attempt, AttemptOutcome::Lost { reason: "the keeper died".to_owned() });
    }
    assert_eq!(w.record(lost).state(), TaskState::Completed);
    assert_eq!(failure_line(w, lost).is_some(), is_raised(w));
}

/// The hold of a restore keeps a job's ETag, and its end leaves the owner's hold in place.
pub fn restore(w: &mut World) {
    let (lab, [node]) = Lab::new(w, "restore");
    let tasks @ [waits, held, released] =
        ["waits", "held", "released"].map(|name| lab.task(w, name, cores(2)));
    let jobs = tasks.map(|task| w.record(task).job).to_vec();
    w.ok(Action::JobStart { job: job_id(&lab.job("held")), change: StartChange::Hold(Vec::new()) });

    let version = w.job_record(&lab.job("waits")).version;
    w.ok(Action::RestoredJobs { jobs: jobs.clone(), are_held: true });
    assert_eq!(w.job_record(&lab.job("waits")).version, version);
    assert!(w.assign(node, &tasks).is_empty());
    check(w);

    w.ok(Action::JobStart {
        job: job_id(&lab.job("released")),
        change: StartChange::Release(Vec::new()),
    });
    w.run(node, released);
    w.ok(Action::RestoredJobs { jobs, are_held: false });
    assert_eq!([held, waits].map(|task| w.assign(node, &[task]).len()), [0, 1]);
}

pub fn schedules(w: &mut World) {
    let (lab, []) = Lab::new(w, "schedules");
    let template = |priority| {
        let notification =
            JobSpec { priority, manager: Some(Box::new(manager())), ..job_spec("any", "any") };
        JobSpec { notification: Some(Box::new(notification)), ..lab.spec("any", cores(2)) }
    };
    let id = ScheduleId::new("often").unwrap();
    let change = |change| Action::ScheduleChange {
        schedule: id.clone(),
        condition: Precondition::default(),
        change,
    };

    let recurrence = Recurrence { interval: Some(Span::from_secs(600)), ..Recurrence::default() };
    let spec = ScheduleSpec {
        id: id.clone(),
        recurrence,
        display_name: None,
        metadata: Vec::new(),
        job: template(1),
    };
    w.ok(Action::ScheduleAdd { spec: Box::new(spec) });
    let schedule = w.cluster.schedule_by_id(ACCOUNT, &id).unwrap();
    assert_eq!(w.job_record("often:job-1-notify").state, JobState::Disabled);

    w.terminate("often:job-1").unwrap();
    w.obey();
    assert_eq!(w.job_record("often:job-1-notify").state, JobState::Active);

    let patch = SchedulePatch { recurrence: None, job: Some(template(2)), metadata: None };
    w.ok(change(ScheduleOperation::Patch(Box::new(patch))));
    w.pass_ms(600_000);
    w.ok(Action::ScheduleCheck { schedule });
    assert_eq!(w.job_record("often:job-2-notify").spec.priority, 2);
    check(w);

    w.ok(change(ScheduleOperation::Delete));
    w.obey();
    assert!(w.cluster.job_by_id(ACCOUNT, &job_id("often:job-2-notify")).is_none());
}

/// A running job gives up its right to start again.
pub fn changed_fault_rules(w: &mut World) {
    let (lab, [node]) = Lab::new(w, "requeue");
    let task = lab.task(w, "once", cores(2));
    let attempt = w.run(node, task);

    let faults = FaultRules { runs_once: true, ..w.job_record(&lab.job("once")).spec.faults };
    lab.patch(w, "once", JobPatch { faults: Some(faults), ..JobPatch::default() });
    w.end(
        node,
        attempt,
        AttemptOutcome::Interrupted { exit_code: Some(143), cause: RestartCause::WorkerStopped },
    );
    assert_eq!(w.record(task).state(), TaskState::Completed);
}
