//! The descriptions of sweeps, dependencies on resumed jobs, and the limit on failed tasks.

use super::lab::{Lab, cores};
use super::{check, is_raised};
use lote_core::state::Action;
use lote_core::state::command::{SteppedRange, TaskArray};
use lote_core::state::testing::*;
use lote_types::model::*;
use lote_types::spec::table_row::{TableRow, TableVersion};
use lote_types::spec::{
    DependencyEvent, DependencyTarget, FailureLimit, JobDependency, JobSpec, StartConditions,
};
use std::sync::Arc;

fn run_to_exit(w: &mut World, node: NodeKey, task: TaskKey, exit_code: i32) {
    let attempt = w.run(node, task);
    w.exit(node, attempt, exit_code);
}

/// `apply` only stores these fields, and refuses them before the raise.
pub fn sweep_descriptions(w: &mut World) {
    let (lab, []) = Lab::new(w, "sweep");
    let id = lab.job("described");
    w.job_with(lab.spec("described", cores(2)));

    let mut row = task_add("row");
    row.spec.table_row = Some(Box::new(TableRow {
        table: Arc::new(TableVersion { path: "/samples.csv".to_owned(), digest: "0f".to_owned() }),
        cells: vec!["a".to_owned(), "1".to_owned()],
        used_columns: Arc::from([1_usize]),
        shares_first_cell: true,
    }));
    let mut task = task_add("any");
    task.spec.command_template = Some("fit {}".to_owned());
    let array = TaskArray { numbers: SteppedRange { first: 1, step: 1, count: 2 }, task };

    for action in [
        Action::TasksAdd { job: job_id(&id), tasks: vec![row] },
        Action::ArrayAdd { job: job_id(&id), array: Box::new(array) },
    ] {
        assert_eq!(w.act(action).is_ok(), is_raised(w));
    }
    w.obey();
    assert_eq!(w.job_record(&id).counts.active, if is_raised(w) { 3 } else { 0 });
}

/// After the raise, a job can wait for a task that exists only in a later run of another job.
pub fn dependency_on_resumed_task(w: &mut World) {
    let (lab, [node]) = Lab::new(w, "resume");
    let first = lab.task(w, "first", cores(2));
    run_to_exit(w, node, first, 0);
    w.terminate(&lab.job("first")).unwrap();
    w.obey();

    let retry_of = Some(w.record(first).job);
    w.job_with(JobSpec { retry_of, ..lab.spec_of("first", "resumed", cores(2)) });
    let added = w.task(&lab.job("resumed"), "added");

    let target = DependencyTarget::Id(job_id(&lab.job("first")));
    let dependency = JobDependency {
        task: Some(task_id("added")),
        ..JobDependency::new(target, DependencyEvent::Succeeded)
    };
    let start = StartConditions { after: vec![dependency], ..StartConditions::default() };
    let spec = JobSpec { start: start.for_spec(), ..lab.spec("follows", cores(2)) };
    assert_eq!(w.act(Action::JobAdd { spec: Box::new(spec) }).is_ok(), is_raised(w));
    check(w);

    run_to_exit(w, node, added, 0);
}

/// A restarted task counts once. A cancelled task does not count, nor does one that failed in an
/// earlier run.
pub fn failure_limit(w: &mut World) {
    let (lab, [node]) = Lab::new(w, "limit");
    let limited = |name: &str, max: u32| JobSpec {
        failure_limit: Some(FailureLimit::new(max.try_into().unwrap())),
        ..lab.spec_of("first", name, cores(2))
    };
    let has_stopped = |w: &World, job: &str| {
        w.job_record(job).terminate_reason.as_deref() == Some(FailureLimit::TERMINATE_REASON)
    };

    let job = lab.job("first");
    let first_run = w.job_with(limited("first", 2));
    let tasks = w.tasks(&job, 4);
    run_to_exit(w, node, tasks[0], 1);
    w.reactivate(&job, "t0").unwrap();
    run_to_exit(w, node, tasks[0], 1);
    w.terminate_task(&job, "t1").unwrap();
    assert!(!has_stopped(w, &job));
    check(w);

    run_to_exit(w, node, tasks[2], 1);
    w.obey();
    assert!(has_stopped(w, &job));

    let retry = lab.job("retry");
    w.job_with(JobSpec { retry_of: Some(first_run), ..limited("retry", 1) });
    let tasks = w.tasks(&retry, 4);
    run_to_exit(w, node, tasks[0], 1);
    assert!(!has_stopped(w, &retry));

    run_to_exit(w, node, tasks[3], 1);
    w.obey();
    assert!(has_stopped(w, &retry));
}
