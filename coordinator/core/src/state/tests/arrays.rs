//! Task arrays: their tasks behave like ordinary tasks but take almost no rows in the store.

use crate::state::command::{Action, CursorKey, Precondition, SteppedRange, TaskArray};
use crate::state::invariants::InvariantChecker;
use crate::state::persistence::keys::StoreTable;
use crate::state::testing::*;
use crate::state::{RefusalCode, TaskPlace};
use lote_types::model::*;
use lote_types::spec::*;

fn array(first: u32, step: u32, count: u32) -> TaskArray {
    let mut task = task_add("any");
    task.spec.command_line = "/bin/echo {} 'of {}'".to_owned();
    task.spec.others = ExtraProperties::from(r#"{"outputTo":{"stdout":"/x/{}.out"},"x":{}}"#);
    TaskArray { numbers: SteppedRange { first, step, count }, task }
}

fn add(job: &str, array: &TaskArray) -> Action {
    Action::ArrayAdd { job: job_id(job), array: Box::new(array.clone()) }
}

fn rows(w: &World, tables: &[StoreTable]) -> usize {
    w.rows.keys().filter(|key| tables.iter().any(|table| key[4] == *table as u8)).count()
}

const ARRAYS: [StoreTable; 2] = [StoreTable::Array, StoreTable::Stretch];

/// Asserts that all invariants hold and that a reload from the rows gives the same state.
fn check(w: &World) {
    InvariantChecker::now_and_then().check(&w.cluster).unwrap();
    assert_eq!(w.reload().digest(), w.cluster.digest());
}

fn tied(mut array: TaskArray, ties: TaskDependencyRules) -> TaskArray {
    array.task.ties = ties;
    array
}

#[test]
fn tasks_of_an_array_are_tasks() {
    let mut w = World::new();
    w.pool("p", 1, 4);
    let node = w.nodes("p")[0];
    let job = w.job("j", "p");
    w.ok(add("j", &array(10, 5, 40)));
    check(&w);
    assert_eq!(w.job_record("j").counts.active, 40);
    assert_eq!(w.cluster.task_count(job), 40);
    assert_eq!((rows(&w, &[StoreTable::Task, StoreTable::TaskSpec]), rows(&w, &ARRAYS)), (0, 2));
    let listed: Vec<_> =
        w.cluster.tasks_of(job, Some(&task_id("15"))).map(|task| task.id.to_string()).collect();
    assert_eq!(listed[..2], ["150", "155"]);

    let task = w.task_named("j", "25").key;
    let spec = w.cluster.array_task_spec(task).unwrap();
    assert_eq!((spec.id.as_str(), spec.command_line.as_str()), ("25", "/bin/echo 25 'of 25'"));
    assert_eq!(
        spec.others.as_str(),
        r#"{"outputTo":{"append":false,"stdout":"/x/25.out"},"x":{}}"#
    );
    let index = EnvironmentSetting { name: "LOTE_ARRAY_INDEX".to_owned(), value: "25".to_owned() };
    assert_eq!(spec.environment, [index]);

    let given = w.assign(node, &[task, w.task_named("j", "30").key]);
    w.report(node, given[0], true, None);
    w.end(node, given[0], exited(0));
    check(&w);
    assert_eq!(rows(&w, &[StoreTable::Task]), 2, "those to which something happened");
    assert_eq!(w.record(task).place, TaskPlace::Completed { result: TaskResult::Success });
    assert!(w.cluster.array_task_spec(task).is_some(), "it is still known what it ran");

    let condition = Precondition::default;
    let named = |id: &str| (job_id("j"), task_id(id));
    let (job, task) = named("35");
    w.ok(Action::TaskTerminate { job, task, condition: condition() });
    let (job, task) = named("35");
    w.ok(Action::TaskReactivate { job, task, condition: condition() });
    for id in ["25", "30", "35", "40"] {
        let (job, task) = named(id);
        w.ok(Action::TaskDelete { job, task, condition: condition() });
        check(&w);
    }
    assert_eq!(rows(&w, &[StoreTable::Task]), 0);
    assert_eq!(w.job_record("j").counts.active, 36);
    // The id is free again.
    w.task("j", "40");
    check(&w);
    w.ok(Action::JobDelete { job: job_id("j"), condition: condition(), force: false });
    w.obey();
    check(&w);
    assert_eq!(
        rows(
            &w,
            &[
                StoreTable::Task,
                StoreTable::TaskSpec,
                StoreTable::Job,
                StoreTable::Array,
                StoreTable::Stretch
            ]
        ),
        0
    );
}

#[test]
fn a_large_array_comes_in_slices() {
    let mut w = World::new();
    w.pool("p", 1, 4);
    let spec =
        JobSpec { on_all_tasks_complete: AllTasksAction::TerminateJob, ..job_spec("j", "p") };
    let job = w.job_with(spec);
    w.ok(add("j", &array(1, 1, 2_500)));
    assert_eq!((w.cluster.task_count(job), w.cluster.array_left(job)), (1_000, 1_500));
    check(&w);
    // The ids of tasks not yet created are already reserved, and a second array is refused until
    // they exist.
    let taken = w.act(Action::TasksAdd {
        job: job_id("j"),
        tasks: vec![task_add("2500"), task_add("2501")],
    });
    let crate::state::CommandOutcome::TasksAdded(results) = taken.unwrap() else {
        panic!("tasks were added")
    };
    assert_eq!(results[0].1.clone().unwrap_err().code, RefusalCode::TaskExists);
    assert!(results[1].1.is_ok());
    assert_eq!(
        code(w.act(add("j", &array(5_000, 1, 1)))),
        RefusalCode::OperationInvalidForCurrentState
    );
    // The job stays active until the array's last task is created, even if all existing tasks have
    // completed.
    for task in w.cluster.tasks_of(job, None).map(|task| task.id.clone()).collect::<Vec<_>>() {
        w.ok(Action::TaskTerminate { job: job_id("j"), task, condition: Precondition::default() });
    }
    assert_eq!(w.job_record("j").state, JobState::Active);
    w.cluster = w.reload();
    while w.cluster.array_left(job) > 0 {
        w.ok(Action::Continue { cursor: CursorKey::Array(job) });
        check(&w);
    }
    assert_eq!(w.cluster.task_count(job), 2_501);
    assert_eq!(w.job_record("j").counts.active, 1_500);
    assert_eq!(rows(&w, &ARRAYS), 4);
}

#[test]
fn a_job_that_ends_gets_no_more_of_its_array() {
    for ends in [
        Action::JobTerminate {
            job: job_id("j"),
            condition: Precondition::default(),
            reason: None,
            force: false,
        },
        Action::JobDelete { job: job_id("j"), condition: Precondition::default(), force: false },
    ] {
        let mut w = World::new();
        let job = w.job("j", "p");
        w.ok(add("j", &array(1, 1, 3_000)));
        w.ok(ends);
        assert_eq!(w.cluster.array_left(job), 0);
        check(&w);
        w.obey();
        assert!(w.cluster.task_count(job) <= 1_000);
        check(&w);
    }
}

#[test]
fn arrays_depend_and_are_depended_on() {
    let mut w = World::new();
    w.pool("p", 1, 4);
    let node = w.nodes("p")[0];
    let job = w.job_with(JobSpec { uses_task_dependencies: true, ..job_spec("j", "p") });
    w.ok(add("j", &array(1, 1, 3)));
    let on = |ids: &[&str], ranges: &[(i32, i32)]| DependsOn {
        ids: ids.iter().map(|id| task_id(id)).collect(),
        ranges: ranges
            .iter()
            .map(|(start, end)| TaskIdRange { start: *start, end: *end })
            .collect(),
    };
    let after = |first, depends_on| {
        let ties = TaskDependencyRules { depends_on, exit_conditions: None };
        tied(array(first, 1, 5), ties)
    };
    w.ok(add("j", &after(11, on(&["2"], &[(1, 3)]))));
    check(&w);
    let places = |w: &World, first: u32| -> Vec<TaskPlace> {
        (first..first + 5).map(|n| w.task_named("j", &n.to_string()).place).collect()
    };
    assert_eq!(places(&w, 11), [TaskPlace::Dependent; 5]);
    let first: Vec<_> = (1..=3).map(|n| w.task_named("j", &n.to_string()).key).collect();
    for attempt in w.assign(node, &first) {
        w.report(node, attempt, true, None);
        w.end(node, attempt, exited(0));
        check(&w);
    }
    assert_eq!(places(&w, 11), [TaskPlace::Ready; 5]);
    // Dependencies that are already satisfied when the array is added do not make it wait.
    w.ok(add("j", &after(21, on(&["2"], &[(1, 3)]))));
    assert_eq!(places(&w, 21), [TaskPlace::Ready; 5]);
    check(&w);
    w.ok(Action::JobDelete { job: job_id("j"), condition: Precondition::default(), force: false });
    w.obey();
    assert!(w.cluster.job(job).is_none());
    assert_eq!(
        rows(
            &w,
            &[
                StoreTable::Task,
                StoreTable::TaskTies,
                StoreTable::Array,
                StoreTable::Stretch,
                StoreTable::Satisfied
            ]
        ),
        0
    );
}

#[test]
fn arrays_that_cannot_be_are_refused() {
    let mut w = World::new();
    w.job_with(JobSpec { uses_task_dependencies: true, ..job_spec("j", "p") });
    w.task("j", "7");
    let refused = |w: &mut World, array: &TaskArray, says: &str| {
        let refusal = w.act(add("j", array)).unwrap_err();
        assert!(refusal.detail.contains(says), "{refusal}");
        refusal.code
    };
    let invalid = RefusalCode::InvalidPropertyValue;
    assert_eq!(refused(&mut w, &array(1, 1, 0), "at least one number"), invalid);
    assert_eq!(refused(&mut w, &array(1, 0, 2), "the step must be at least 1"), invalid);
    assert_eq!(refused(&mut w, &array(u32::MAX, 1, 1), "at most 2147483647"), invalid);
    assert_eq!(refused(&mut w, &array(1, 1, 10_000_001), "at most 10000000"), invalid);
    assert_eq!(
        refused(&mut w, &array(1, 2, 10), "the job already has a task `7`"),
        RefusalCode::TaskExists
    );
    let ranges = vec![TaskIdRange { start: 20, end: 30 }];
    let ties = TaskDependencyRules {
        depends_on: DependsOn { ids: Vec::new(), ranges },
        exit_conditions: None,
    };
    assert_eq!(refused(&mut w, &tied(array(30, 1, 2), ties), "its own tasks"), invalid);
    let gang = MultiInstance {
        instances: 2,
        coordination_command: "true".to_owned(),
        common_files: Vec::new(),
    };
    let mut gangs = array(30, 1, 2);
    gangs.task.spec.multi_instance = Some(Box::new(gang));
    assert_eq!(refused(&mut w, &gangs, "one node each"), invalid);
    w.ok(add("j", &array(2, 2, 1_000)));
    assert_eq!(
        refused(&mut w, &array(1_999, 1, 100), "the job already has a task `2000`"),
        RefusalCode::TaskExists
    );
    w.ok(add("j", &array(10_001, 1, 1_000)));
    check(&w);
}

#[test]
fn numbers_that_are_taken_are_passed_over() {
    let mut w = World::new();
    let job = w.job("j", "p");
    w.ok(add("j", &array(1, 1, 1_000)));
    w.task("j", "5000");
    // The array is too large to check in advance: only its first thousand ids are checked, and
    // those are free.
    w.ok(add("j", &array(4_000, 1, 1_100)));
    check(&w);
    w.obey();
    check(&w);
    assert_eq!(w.cluster.task_count(job), 2_100);
    assert!(w.cluster.array_task_spec(w.task_named("j", "5000").key).is_none());
    assert!(w.cluster.array_task_spec(w.task_named("j", "5001").key).is_some());
}
