//! Tests the prefetching of tasks on full nodes.

use super::lab::*;
use crate::state::Action;
use lote_types::model::Resources;

fn lab_with_short_tasks(ask: Ask) -> Lab {
    let mut lab = Lab::new(&[size(4, 1)]);
    lab.ask_ahead(6);
    lab.submit("sweep", ask.tasks(30));
    lab.check();
    lab
}

#[test]
fn successors_take_over_the_claims_of_tasks_that_end() {
    let mut lab = lab_with_short_tasks(Ask::of("anna", size(1, 0)));
    assert_eq!((lab.starts("sweep").len(), lab.successors()), (4, 6));
    lab.pass(8);
    let expected: Vec<u64> = (0..30).map(|task| task / 4).collect();
    assert_eq!((lab.starts("sweep"), lab.successors()), (expected, 0));
}

#[test]
fn successors_return_when_another_job_waits_also_after_a_failover() {
    for fails_over in [false, true] {
        let mut lab = lab_with_short_tasks(Ask::of("anna", size(1, 0)));
        if fails_over {
            lab.fail_over();
        }
        lab.submit("large", Ask::of("ben", size(4, 0)));
        assert_eq!(lab.successors(), 0);
        lab.pass(1);
        assert_eq!((lab.starts("large"), lab.starts("sweep")), (vec![1], vec![0; 4]));
    }
}

#[test]
fn successors_return_when_the_tasks_before_them_are_long() {
    let mut lab = lab_with_short_tasks(Ask::of("anna", size(1, 0)).runs(10));
    lab.ask_ahead(0);
    lab.pass(1);
    assert_eq!((lab.starts("sweep").len(), lab.successors()), (4, 0));
}

#[test]
fn no_task_is_sent_ahead_if_the_slots_of_its_node_would_let_too_many_start() {
    let much_memory = Resources { memory_mib: 16_384, ..size(1, 0) };
    for (resources, at_once) in [(size(2, 0), 2), (size(1, 1), 1), (much_memory, 2)] {
        let lab = lab_with_short_tasks(Ask::of("anna", resources));
        assert_eq!((lab.starts("sweep").len(), lab.successors()), (at_once, 0), "{resources}");
    }
}

#[test]
fn the_state_refuses_a_successor_behind_the_task_of_another_job() {
    let mut lab = Lab::new(&[size(4, 0)]);
    lab.ask_ahead(6);
    lab.submit("other", Ask::of("ben", size(2, 0)).runs(9));
    lab.submit("sweep", Ask::of("anna", size(1, 0)).tasks(30));
    assert_eq!((lab.starts("sweep").len(), lab.successors()), (2, 0));
    let (node, job) = (lab.w.nodes("main")[0], lab.w.job_record("sweep").key);
    let tasks = lab.w.cluster.tasks_ready(job, Default::default()).map(|task| task.key).collect();
    assert_eq!(lab.w.ok(Action::Assign { node, tasks }), crate::state::Outcome::Assigned(Vec::new()));
}
