//! Corner cases where the rules of jobs, schedules and nodes interact
//! (`docs/development/decisions/0022-corners-of-jobs.md`).

use crate::state::command::{Action, Precondition, ScheduleOperation};
use crate::state::testing::*;
use crate::state::{StateEvent, TaskPlace};
use lote_types::model::*;
use lote_types::protocol::host::NodePhase;
use lote_types::spec::*;

fn reloads(w: &World) {
    assert_eq!(w.reload().digest(), w.cluster.digest());
}

fn schedule(w: &mut World, change: ScheduleOperation) {
    let schedule = ScheduleId::new("s").unwrap();
    w.ok(Action::ScheduleChange { schedule, condition: Precondition::default(), change });
}

/// Adds a schedule `s` with this recurrence and lets it create its first job.
fn scheduled(w: &mut World, recurrence: Recurrence, job: JobSpec) {
    let spec = ScheduleSpec::new(ScheduleId::new("s").unwrap(), recurrence, job);
    w.ok(Action::ScheduleAdd { spec: Box::new(spec) });
    w.obey();
}

/// A job `j` with a preparation and a release.
fn chores() -> JobSpec {
    let preparation = PreparationTask {
        spec: task_add("prepare").spec,
        constraints: TaskConstraints::default(),
        wait_for_success: true,
        rerun_on_reboot: true,
    };
    let span = Span::from_secs(60);
    let release =
        ReleaseTask { spec: task_add("release").spec, max_wall_clock: span, retention: span };
    JobSpec {
        preparation: Some(Box::new(preparation)),
        release: Some(Box::new(release)),
        ..job_spec("j", "p")
    }
}

/// Prepares a node for the job and runs one task on it to completion.
fn use_node(w: &mut World, job: &str, node: NodeKey) {
    let task = w.task(job, "a");
    w.assign(node, &[task]);
    let preparation = w.cluster.all_chores().next().unwrap().attempt_ref();
    for attempt in [preparation, w.record(task).attempt_ref()] {
        w.report(node, attempt, true, Some(exited(0)));
    }
}

fn report(w: &mut World, node: NodeKey, phase: NodePhase, code: &str) {
    let error = NodeError { code: code.to_owned(), message: String::new(), details: Vec::new() };
    let errors = if code.is_empty() { Vec::new() } else { vec![error] };
    w.ok(Action::NodeReport { node, phase, start_task: None, errors });
}

#[test]
fn the_end_of_a_schedule_does_not_undo_the_deletion_of_its_job() {
    let mut w = World::new();
    w.pool("p", 1, 1);
    let node = w.nodes("p")[0];
    let recurrence = Recurrence { interval: Some(Span::from_secs(3_600)), ..Recurrence::default() };
    scheduled(&mut w, recurrence, chores());
    use_node(&mut w, "s:job-1", node);
    w.delete("s:job-1").unwrap();
    w.obey();
    assert_eq!(w.job_record("s:job-1").state, JobState::Deleting, "its release is out");
    schedule(&mut w, ScheduleOperation::Terminate { force: false });
    w.obey();
    assert_eq!(w.job_record("s:job-1").state, JobState::Deleting);
    let release = w.cluster.all_chores().last().unwrap().attempt_ref();
    w.report(node, release, true, Some(exited(0)));
    w.obey();
    assert!(w.cluster.all_jobs().next().is_none(), "it is gone");
    let key = w.cluster.schedule_by_id(ACCOUNT, &ScheduleId::new("s").unwrap()).unwrap();
    assert_eq!(w.cluster.schedule(key).unwrap().state, ScheduleState::Completed);
    reloads(&w);
}

#[test]
fn a_schedule_that_began_in_the_past_makes_no_job_twice() {
    let mut w = World::new();
    w.pool("p", 1, 1);
    let yesterday = Timestamp(w.now.0 - 86_400_000);
    let day = Some(Span::from_secs(86_400));
    scheduled(
        &mut w,
        Recurrence { not_before: Some(yesterday), interval: day, ..Recurrence::default() },
        job_spec("j", "p"),
    );
    let patch =
        SchedulePatch { recurrence: Some(Recurrence::default()), ..SchedulePatch::default() };
    schedule(&mut w, ScheduleOperation::Patch(Box::new(patch)));
    w.terminate("s:job-1").unwrap();
    w.obey();
    assert_eq!(w.cluster.all_jobs().count(), 1);
    let key = w.cluster.schedule_by_id(ACCOUNT, &ScheduleId::new("s").unwrap()).unwrap();
    assert_eq!(w.cluster.schedule(key).unwrap().state, ScheduleState::Completed);
}

fn managed(w: &mut World, kill_job_on_completion: bool) -> TaskKey {
    let manager = ManagerTask { kill_job_on_completion, ..manager() };
    w.ok(Action::JobAdd {
        spec: Box::new(JobSpec { manager: Some(Box::new(manager)), ..job_spec("j", "p") }),
    });
    w.task_named("j", "manager").key
}

#[test]
fn a_manager_whose_time_is_over_ends_its_job_though_that_is_disabling() {
    for (tasks, state) in
        [(DisableTasks::Wait, JobState::Completed), (DisableTasks::Terminate, JobState::Disabled)]
    {
        let mut w = World::new();
        w.pool("p", 1, 1);
        let node = w.nodes("p")[0];
        let manager = managed(&mut w, true);
        let run = w.run(node, manager);
        w.disable("j", tasks).unwrap();
        if tasks == DisableTasks::Wait {
            w.end(node, run, AttemptOutcome::WallClock { exit_code: None });
        }
        w.obey();
        assert_eq!(w.job_record("j").state, state, "{tasks:?}");
        reloads(&w);
    }
}

#[test]
fn a_task_does_not_become_the_manager_by_its_id() {
    let mut w = World::new();
    w.pool("p", 1, 1);
    let node = w.nodes("p")[0];
    let manager = managed(&mut w, false);
    let run = w.run(node, manager);
    w.exit(node, run, 0);
    w.ok(Action::TaskDelete {
        job: job_id("j"),
        task: task_id("manager"),
        condition: Precondition::default(),
    });
    w.pass_ms(1);
    w.task("j", "manager");
    let a = w.task("j", "a");
    reloads(&w);
    w.run(node, a);
}

#[test]
fn a_lower_limit_takes_back_what_has_not_started() {
    let mut w = World::new();
    w.pool("p", 1, 2);
    w.job("j", "p");
    let node = w.nodes("p")[0];
    let tasks = w.tasks("j", 6);
    w.assign(node, &tasks);
    for task in &tasks[..2] {
        w.report(node, w.record(*task).attempt_ref(), true, None);
    }
    w.take_events();
    let patch = Box::new(JobPatch { max_parallel_tasks: Some(3), ..JobPatch::default() });
    w.ok(Action::JobPatch { job: job_id("j"), condition: Precondition::default(), patch });
    let recalled = w.take_events().into_iter().filter_map(|event| match event {
        StateEvent::Recall { attempt, .. } => Some(attempt.task),
        _ => None,
    });
    assert_eq!(recalled.collect::<Vec<_>>(), [tasks[5], tasks[4], tasks[3]]);
    reloads(&w);
}

#[test]
fn what_runs_on_a_full_or_faulty_disk_runs_on() {
    let mut w = World::new();
    w.pool("p", 1, 2);
    w.job("j", "p");
    let node = w.nodes("p")[0];
    let a = w.task("j", "a");
    w.run(node, a);
    report(&mut w, node, NodePhase::Unusable, NodeError::DISK_FULL);
    report(&mut w, node, NodePhase::Unusable, NodeError::DISK_FAULT);
    w.obey();
    assert_eq!(
        (w.node(node).state, w.record(a).place),
        (NodeState::Unusable, TaskPlace::Running { node })
    );
    // Any other node error requeues the task.
    report(&mut w, node, NodePhase::Unusable, "UnkillableProcess");
    w.obey();
    assert_eq!(w.record(a).place, TaskPlace::Ready);
}

#[test]
fn no_release_is_waited_for_where_nothing_can_run() {
    for fails_first in [true, false] {
        let mut w = World::new();
        w.pool("p", 1, 1);
        let node = w.nodes("p")[0];
        w.ok(Action::JobAdd { spec: Box::new(chores()) });
        use_node(&mut w, "j", node);
        if fails_first {
            report(&mut w, node, NodePhase::StartTaskFailed, "");
        }
        w.terminate("j").unwrap();
        w.obey();
        if !fails_first {
            assert_eq!(w.job_record("j").state, JobState::Terminating, "the release is out");
            report(&mut w, node, NodePhase::StartTaskFailed, "");
            w.obey();
        }
        assert_eq!(w.job_record("j").state, JobState::Completed);
        reloads(&w);
    }
}
