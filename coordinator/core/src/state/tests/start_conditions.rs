//! Tests start conditions (hold, begin time and dependencies), separately and combined, and job
//! retries.

use crate::leader::due_commands;
use crate::state::command::{FirstTasks, JobWithTasks, SteppedRange, TaskArray};
use crate::state::invariants::InvariantChecker;
use crate::state::testing::*;
use crate::state::{Action, ClusterVersion, RefusalCode, Reply, TaskPlace};
use lote_types::model::*;
use lote_types::spec::*;

fn world() -> World {
    let mut w = World::new();
    w.pool("p", 1, 4);
    w
}

fn spec(id: &str, start: StartConditions) -> JobSpec {
    JobSpec {
        on_all_tasks_complete: AllTasksAction::TerminateJob,
        start: start.for_spec(),
        ..job_spec(id, "p")
    }
}

/// Makes a job whose tasks have the numbers `first..first + count`.
fn make_with(w: &mut World, spec: JobSpec, first: u32, count: u32) -> Reply {
    let array =
        TaskArray { numbers: SteppedRange { first, step: 1, count }, task: task_add("any") };
    let tasks = FirstTasks::Array(Box::new(array));
    w.act(Action::JobsMake { jobs: vec![JobWithTasks { spec, after: Vec::new(), tasks }] })
}

fn make(w: &mut World, id: &str, count: u32, start: StartConditions) {
    make_with(w, spec(id, start), 1, count).unwrap();
    check(w);
}

fn on(job: &str, until: DependencyEvent) -> JobDependency {
    JobDependency::new(DependencyTarget::Id(job_id(job)), until)
}

fn after<const N: usize>(after: [JobDependency; N]) -> StartConditions {
    StartConditions { after: after.to_vec(), ..StartConditions::default() }
}

fn free() -> StartConditions {
    StartConditions::default()
}

fn change(w: &mut World, job: &str, change: StartChange) -> Reply {
    let reply = w.act(Action::JobStart { job: job_id(job), change });
    check(w);
    reply
}

fn check(w: &World) {
    InvariantChecker::every_step().check(&w.cluster).unwrap();
    assert_eq!(w.reload().digest(), w.cluster.digest());
}

fn start(w: &mut World, job: &str, task: &str) -> AttemptRef {
    let task = w.task_named(job, task).key;
    w.run(w.nodes("p")[0], task)
}

fn end(w: &mut World, job: &str, task: &str, exit_code: i32) {
    let attempt = start(w, job, task);
    w.exit(w.nodes("p")[0], attempt, exit_code);
    check(w);
}

fn state(w: &World, job: &str) -> JobState {
    w.job_record(job).state
}

fn why(w: &World, job: &str, task: &str) -> String {
    w.cluster.explain_task(w.task_named(job, task).key).unwrap().to_string()
}

fn is_ready(w: &World, job: &str, task: &str) -> bool {
    state(w, job) == JobState::Active && w.task_named(job, task).place == TaskPlace::Ready
}

#[test]
fn the_three_conditions_are_lifted_one_by_one_in_any_order() {
    let lifts: [fn(&mut World); 3] = [
        |w| drop(change(w, "j", StartChange::Release(Vec::new())).unwrap()),
        |w| end(w, "first", "1", 0),
        |w| {
            assert_eq!(due_commands::commands(w.now, &w.cluster), []);
            w.pass_ms(60_000);
            due_commands::commands(w.now, &w.cluster)
                .into_iter()
                .for_each(|(_, action)| drop(w.ok(action)));
        },
    ];
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        let mut w = world();
        make(&mut w, "first", 1, free());
        let not_before = Some(w.now.plus_ms(60_000));
        let all = StartConditions {
            hold: UserHold::of_job(true),
            not_before,
            ..after([on("first", DependencyEvent::Succeeded)])
        };
        make(&mut w, "j", 1, all);
        for lift in order {
            assert_eq!(state(&w, "j"), JobState::Disabled, "{order:?}");
            lifts[lift](&mut w);
        }
        assert!(is_ready(&w, "j", "1"), "{order:?}");
        assert_eq!(w.job_record("j").spec.start, None);
    }
}

#[test]
fn azure_disables_by_a_hold_and_enables_by_lifting_everything() {
    let mut w = world();
    make(&mut w, "first", 1, free());
    for job in ["held", "enabled", "released"] {
        make(&mut w, job, 1, after([on("first", DependencyEvent::Ended)]));
        w.disable(job, DisableTasks::Wait).unwrap();
    }
    w.enable("enabled").unwrap();
    assert!(is_ready(&w, "enabled", "1"));
    change(&mut w, "released", StartChange::Proceed).unwrap();
    assert_eq!(why(&w, "released", "1"), "job `first` has not ended yet");
    change(&mut w, "released", StartChange::Proceed).unwrap();
    assert!(is_ready(&w, "released", "1"));
    end(&mut w, "first", "1", 0);
    assert_eq!(why(&w, "held", "1"), "its job is disabled");
}

#[test]
fn a_waiting_job_of_version_10_can_be_held_after_the_upgrade() {
    let mut w = World::unsaid();
    w.ok(Action::VersionRaise { to: ClusterVersion::V10, witnesses: Vec::new() });
    w.pool("p", 1, 4);
    make(&mut w, "first", 1, free());
    make(&mut w, "j", 1, free());
    w.ok(Action::JobFollow { job: job_id("j"), others: vec![(job_id("first"), JobEnd::Any)] });
    let too_early = RefusalCode::OperationInvalidForCurrentState;
    assert_eq!(code(change(&mut w, "j", StartChange::Hold(Vec::new()))), too_early);
    assert_eq!(
        code(make_with(&mut w, spec("new", after([on("first", DependencyEvent::Ended)])), 1, 1)),
        too_early
    );
    w.ok(Action::VersionRaise { to: ClusterVersion::V11, witnesses: Vec::new() });
    change(&mut w, "j", StartChange::Hold(Vec::new())).unwrap();
    change(&mut w, "j", StartChange::Release(Vec::new())).unwrap();
    assert_eq!(state(&w, "j"), JobState::Disabled);
    end(&mut w, "first", "1", 0);
    assert!(is_ready(&w, "j", "1"));
}

#[test]
fn a_job_waits_for_a_start_for_one_task_or_for_any() {
    let mut w = world();
    make(&mut w, "a", 2, free());
    make(&mut w, "b", 1, free());
    let of_task = |until| JobDependency { task: Some(task_id("1")), ..on("a", until) };
    let either = || StartConditions {
        after_any: true,
        ..after([of_task(DependencyEvent::Failed), on("b", DependencyEvent::Succeeded)])
    };
    make(&mut w, "started", 1, after([on("a", DependencyEvent::Started)]));
    make(&mut w, "task", 1, after([of_task(DependencyEvent::Succeeded)]));
    make(&mut w, "not", 1, after([of_task(DependencyEvent::Failed)]));
    make(&mut w, "either", 1, either());
    end(&mut w, "a", "1", 0);
    assert!(is_ready(&w, "task", "1") && w.job_record("not").is_skipped());
    assert_eq!(why(&w, "started", "1"), "job `a` has not started yet");
    assert_eq!(why(&w, "either", "1"), "job `b` has not ended yet");
    start(&mut w, "a", "2");
    end(&mut w, "b", "1", 0);
    assert!(is_ready(&w, "started", "1") && is_ready(&w, "either", "1"));
}

#[test]
fn a_job_that_can_never_start_is_skipped_or_refused_or_waits() {
    let mut w = world();
    make(&mut w, "bad", 1, free());
    end(&mut w, "bad", "1", 1);
    let wish =
        |if_never| StartConditions { if_never, ..after([on("bad", DependencyEvent::Succeeded)]) };
    assert_eq!(
        code(make_with(&mut w, spec("j", wish(IfNever::Refuse)), 1, 1)),
        RefusalCode::JobDependencyFailed
    );
    make(&mut w, "skipped", 2_500, wish(IfNever::Skip));
    w.obey();
    assert!(w.job_record("skipped").is_skipped());
    assert_eq!(w.job_record("skipped").counts.active, 2_500);
    make(&mut w, "waits", 1, wish(IfNever::Wait));
    assert!(
        why(&w, "waits", "1")
            .starts_with("its dependency cannot be met (bad: 0 succeeded, 1 failed)")
    );
    change(&mut w, "waits", StartChange::After { jobs: Vec::new(), any: false }).unwrap();
    assert!(is_ready(&w, "waits", "1"));
}

#[test]
fn wrong_conditions_are_refused_and_change_nothing() {
    let mut w = world();
    make(&mut w, "a", 1_500, free());
    w.obey();
    make(&mut w, "b", 1, after([on("a", DependencyEvent::Started)]));
    let before = w.job_record("a").clone();
    let all = |jobs: Vec<JobDependency>| StartChange::After { jobs, any: false };
    let invalid = RefusalCode::InvalidPropertyValue;
    for (wrong, expected) in [
        (all(vec![on("b", DependencyEvent::Ended)]), invalid),
        (all(vec![on("nobody", DependencyEvent::Ended)]), RefusalCode::JobNotFound),
        (
            all(vec![JobDependency::new(
                DependencyTarget::Number(JobKey(99)),
                DependencyEvent::Ended,
            )]),
            RefusalCode::JobNotFound,
        ),
        (
            all(vec![JobDependency {
                task: Some(task_id("7")),
                ..on("b", DependencyEvent::Ended)
            }]),
            RefusalCode::TaskNotFound,
        ),
        (all(vec![on("b", DependencyEvent::Ended); 101]), invalid),
        (StartChange::After { jobs: vec![on("b", DependencyEvent::Each); 2], any: true }, invalid),
        (StartChange::Hold(vec![task_id("0")]), RefusalCode::TaskNotFound),
        (StartChange::Hold((1..=1_001).map(TaskId::of_number).collect()), invalid),
    ] {
        assert_eq!(code(change(&mut w, "a", wrong)), expected);
        assert_eq!(*w.job_record("a"), before);
    }
}

#[test]
fn singletons_of_one_name_and_owner_run_one_after_the_other() {
    let mut w = world();
    for (id, owner) in [("one", "anna"), ("other", "ben"), ("two", "anna"), ("three", "anna")] {
        let spec = JobSpec {
            display_name: Some("fit".to_owned()),
            others: JobProperties::owned_by(owner),
            ..spec(
                id,
                after([JobDependency::new(DependencyTarget::Singleton, DependencyEvent::Ended)]),
            )
        };
        make_with(&mut w, spec, 1, 1).unwrap();
    }
    assert_eq!(
        ["one", "other", "two", "three"].map(|job| is_ready(&w, job, "1")),
        [true, true, false, false]
    );
    w.terminate("two").unwrap();
    assert_eq!(why(&w, "three", "1"), "job `one` has not ended yet");
    end(&mut w, "one", "1", 1);
    assert!(is_ready(&w, "three", "1"));
}

#[test]
fn one_task_of_a_large_held_array_is_released() {
    let mut w = world();
    make(&mut w, "j", 700, StartConditions { hold: UserHold::of_job(true), ..free() });
    change(&mut w, "j", StartChange::Release(vec![task_id("2")])).unwrap();
    assert_eq!(state(&w, "j"), JobState::Disabled, "until every other task is at its gate");
    w.obey();
    assert_eq!((is_ready(&w, "j", "2"), why(&w, "j", "700").as_str()), (true, "it is held"));
    // A task that is held while it runs keeps running, and does not start again.
    let attempt = start(&mut w, "j", "2");
    change(&mut w, "j", StartChange::Hold(vec![task_id("2")])).unwrap();
    change(&mut w, "j", StartChange::Release(vec![task_id("3")])).unwrap();
    w.obey();
    w.end(w.nodes("p")[0], attempt, killed());
    assert_eq!(why(&w, "j", "2"), "it is held");
    w.enable("j").unwrap();
    w.obey();
    check(&w);
    assert!(is_ready(&w, "j", "700") && w.job_record("j").spec.start.is_none());
}

#[test]
fn each_task_waits_for_its_counterpart() {
    let mut w = world();
    make(&mut w, "a", 3, free());
    end(&mut w, "a", "1", 0);
    make(&mut w, "b", 4, after([on("a", DependencyEvent::Each)]));
    assert!(is_ready(&w, "b", "1"));
    assert_eq!(why(&w, "b", "2"), "task `2` of job `a` has not succeeded yet");
    assert_eq!(why(&w, "b", "4"), "job `a` has not ended yet");
    end(&mut w, "a", "3", 1);
    let failure = w.task_named("b", "3").failure.as_deref().unwrap();
    assert_eq!(*failure, FailureInfo::skipped("a: task 3 failed"));
    end(&mut w, "a", "2", 0);
    assert!(
        w.task_named("b", "4").failure.is_some(),
        "it has no counterpart, and the job has failed"
    );
    w.delete("a").unwrap();
    end(&mut w, "b", "1", 0);
    end(&mut w, "b", "2", 0);
    assert_eq!(state(&w, "b"), JobState::Completed);
}

#[test]
fn a_large_array_follows_a_smaller_one_that_succeeds() {
    let mut w = world();
    make(&mut w, "a", 1, free());
    make(&mut w, "b", 1_300, after([on("a", DependencyEvent::Each)]));
    end(&mut w, "a", "1", 0);
    w.obey();
    check(&w);
    assert!(is_ready(&w, "b", "1") && is_ready(&w, "b", "1300"));
    assert_eq!(w.job_record("b").spec.start, None);
}

#[test]
fn a_retry_repairs_its_job_for_those_that_wait() {
    let mut w = world();
    make(&mut w, "a", 3, free());
    let needs_a =
        |if_never| StartConditions { if_never, ..after([on("a", DependencyEvent::Succeeded)]) };
    make(&mut w, "waits", 1, needs_a(IfNever::Wait));
    make(&mut w, "skipped", 1, needs_a(IfNever::Skip));
    for (task, exit_code) in [("1", 0), ("2", 1), ("3", 1)] {
        end(&mut w, "a", task, exit_code);
    }
    let a = w.job_record("a").key;
    let counts = |w: &World| {
        let counts = w.cluster.latest_counts(w.job_record("a"));
        (counts.active, counts.succeeded, counts.failed)
    };
    let followers = |w: &World| {
        w.cluster.skipped_followers(a).iter().map(|job| job.id.to_string()).collect::<Vec<_>>()
    };
    assert_eq!(followers(&w), ["skipped"]);
    make_with(&mut w, JobSpec { retry_of: Some(a), ..spec("a-1", free()) }, 2, 2).unwrap();
    assert_eq!((counts(&w), state(&w, "a")), ((2, 1, 0), JobState::Completed));
    assert_eq!(why(&w, "waits", "1"), "job `a` has not ended yet");
    end(&mut w, "a-1", "2", 0);
    end(&mut w, "a-1", "3", 1);
    assert_eq!(counts(&w), (0, 2, 1));
    // The retry of a retry belongs to the first job too.
    let retry_of = Some(w.job_record("a-1").key);
    make_with(&mut w, JobSpec { retry_of, ..spec("a-2", free()) }, 3, 1).unwrap();
    let retry_of = Some(w.job_record("skipped").key);
    make_with(&mut w, JobSpec { retry_of, ..spec("skipped-1", needs_a(IfNever::Refuse)) }, 1, 1)
        .unwrap();
    assert!(followers(&w).is_empty());
    end(&mut w, "a-2", "3", 0);
    assert_eq!(counts(&w), (0, 3, 0));
    assert!(is_ready(&w, "waits", "1") && is_ready(&w, "skipped-1", "1"));
    w.delete("a-2").unwrap();
    w.obey();
    check(&w);
    assert_eq!(counts(&w), (0, 2, 1));
}
