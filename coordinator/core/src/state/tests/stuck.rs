//! Detection of tasks that can never start.

use crate::state::command::{Action, TaskAdd};
use crate::state::testing::*;
use lote_types::model::*;
use lote_types::spec::*;

fn world() -> World {
    let mut w = World::new();
    w.pool("p", 1, 2);
    let release = ReleaseTask {
        spec: task_add("jobrelease").spec,
        max_wall_clock: Span::from_secs(900),
        retention: Span::from_secs(60),
    };
    let preparation = PreparationTask {
        spec: task_add("first").spec,
        constraints: TaskConstraints::default(),
        wait_for_success: false,
        rerun_on_reboot: true,
    };
    let preparation = Some(Box::new(preparation));
    let release = Some(Box::new(release));
    let spec = JobSpec { preparation, release, uses_task_dependencies: true, ..job_spec("j", "p") };
    w.ok(Action::JobAdd { spec: Box::new(spec) });
    w
}

/// Adds a task that needs `slots` slots and depends on the tasks in `on`.
fn add(w: &mut World, id: &str, slots: u16, on: &[&str]) -> TaskKey {
    let ids = on.iter().map(|id| task_id(id)).collect();
    let ties = TaskDependencyRules {
        depends_on: DependsOn { ids, ranges: Vec::new() },
        ..TaskDependencyRules::default()
    };
    let task = TaskAdd { slots, ..task_add(id) };
    w.ok(Action::TasksAdd { job: job_id("j"), tasks: vec![TaskAdd { ties, ..task }] });
    w.task_named("j", id).key
}

#[test]
fn what_waits_for_ever_and_what_does_not() {
    let mut w = world();
    let node = w.nodes("p")[0];
    let fails = add(&mut w, "fails", 1, &[]);
    let run = w.run(node, fails);
    w.exit(node, run, 1);
    add(&mut w, "a", 1, &["c"]);
    add(&mut w, "b", 1, &["a"]);
    add(&mut w, "c", 1, &["b"]);
    for (id, slots, on, expected) in [
        ("fits", 2, &[][..], None),
        ("large", 3, &[], Some("needs 3 slots, and nodes of pool `p` have only 2")),
        ("later", 1, &["to-come"], None),
        ("large-later", 3, &["to-come"], Some("needs 3 slots")),
        ("blocked", 1, &["fails"], Some("depends on task `fails`, which ended without")),
        (
            "never",
            1,
            &["first"],
            Some("depends on `first`, which is the id of the job's preparation"),
        ),
        // This task depends on a cycle but is not part of it.
        ("behind", 1, &["a"], None),
    ] {
        let task = add(&mut w, id, slots, on);
        let found = w.cluster.never_starts(task).map(|never| never.to_string());
        match expected {
            None => assert_eq!(found, None, "{id}"),
            Some(words) => {
                assert!(found.as_ref().is_some_and(|text| text.contains(words)), "{id}: {found:?}")
            }
        }
    }
    let circle = w.cluster.never_starts(w.task_named("j", "a").key).unwrap().to_string();
    assert!(circle.contains("through `c`, `b`, `a`"), "{circle}");
    let job = w.job_record("j").key;
    let waiting: Vec<_> = w.cluster.waiting(job).collect();
    let large = waiting.iter().find(|waiting| waiting.example == task_id("large")).unwrap();
    assert_eq!((large.tasks, large.never.is_some()), (1, true));
    assert!(
        waiting.iter().any(|waiting| waiting.tasks == 2),
        "two wait for `to-come`: {waiting:?}"
    );
}
