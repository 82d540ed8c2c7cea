//! The new members of the specs of jobs and tasks, and the rows of a deleted task's attempts.

use super::{is_raised, new_name, row_count};
use lote_core::state::Action;
use lote_core::state::command::{FirstTasks, JobWithTasks, SteppedRange, TaskAdd, TaskArray};
use lote_core::state::keys::StoreTable;
use lote_core::state::testing::*;
use lote_types::model::TaskState;
use lote_types::model::result_stamp::Digest;
use lote_types::spec::JobSpec;
use lote_types::spec::process::ImpliedVariables;
use lote_types::spec::stored_job::{StoredFolder, StoredJob};

/// Each command that carries a stored job is refused before the raise.
pub fn stored_jobs(w: &mut World) {
    let pool = new_name(w);
    w.pool(&pool, 0, 1);

    let spec = Box::new(stored_job("empty", &pool));
    assert_eq!(w.act(Action::JobAdd { spec }).is_ok(), is_raised(w));

    let mut entry = task_with_implied_variables();
    entry.spec.value = Some(Digest(3));
    let numbers = SteppedRange { first: 1, step: 1, count: 4 };
    let array = Box::new(TaskArray { numbers, task: task_with_implied_variables() });

    for (id, tasks) in [("list", FirstTasks::Few(vec![entry])), ("array", FirstTasks::Array(array))]
    {
        let jobs = vec![JobWithTasks { spec: stored_job(id, &pool), after: Vec::new(), tasks }];
        assert_eq!(w.act(Action::JobsCheck { jobs: jobs.clone() }).is_ok(), is_raised(w));
        assert_eq!(w.act(Action::JobsMake { jobs }).is_ok(), is_raised(w));
    }
    w.obey();
    assert_eq!(w.cluster.all_tasks().count(), if is_raised(w) { 5 } else { 0 });

    // A task with a new member is refused in an ordinary job too.
    w.job(&pool, &pool);
    let addition =
        Action::TasksAdd { job: job_id(&pool), tasks: vec![task_with_implied_variables()] };
    assert_eq!(w.act(addition).is_ok(), is_raised(w));
}

/// An attempt completes its task after its host was lost. Before the raise, its two rows outlive
/// the task.
pub fn late_result(w: &mut World) {
    let rows_before = row_count(w, StoreTable::PastAttempt);
    let id = new_name(w);
    w.pool(&id, 1, 1);
    w.job(&id, &id);
    let task = w.task(&id, "a");
    let node = w.nodes(&id)[0];
    let host = w.node(node).host;

    let attempt = w.run(node, task);
    w.ok(Action::HostLost { host });
    w.exit(node, attempt, 0);
    assert_eq!(w.record(task).state(), TaskState::Completed);

    w.delete(&id).unwrap();
    w.obey();
    let rows_left = row_count(w, StoreTable::PastAttempt) - rows_before;
    assert_eq!(rows_left, if is_raised(w) { 0 } else { 2 });
}

/// Every member of version 15 is set, so that the log holds its name.
fn stored_job(id: &str, pool: &str) -> JobSpec {
    let stored = StoredJob {
        id: id.to_owned(),
        command: vec!["convert".to_owned(), "{}".to_owned()],
        each: Some("photos/*.jpg".to_owned()),
        inputs: vec!["tools/profiles/".to_owned()],
        patterns: vec!["{.}.png".to_owned()],
        results: Some(StoredFolder::parse("thumbs/small")),
        digest: Digest(1),
        values: 4,
        dropped: vec![Digest(2)],
        ..StoredJob::default()
    };
    JobSpec { stored: Some(Box::new(stored)), ..job_spec(id, pool) }
}

fn task_with_implied_variables() -> TaskAdd {
    let mut task = task_add("1");
    task.spec.implied_variables =
        ImpliedVariables { home: true, user: true, logname: true, path: true };
    task
}
