//! Tests the prefetching of tasks on full nodes.

use super::lab::*;
use crate::scheduling::LaunchBatch;
use crate::state::Action;
use crate::state::testing::task_add;
use lote_types::model::Resources;
use lote_types::protocol::host::{AttemptRole, LeaderMessage};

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
fn the_state_refuses_a_successor_behind_a_task_of_several_cores() {
    let mut lab = Lab::new(&[size(4, 0)]);
    lab.ask_ahead(6);
    lab.submit("other", Ask::of("ben", size(2, 0)).runs(9));
    lab.submit("sweep", Ask::of("anna", size(1, 0)).tasks(30));
    assert_eq!((lab.starts("sweep").len(), lab.successors()), (2, 0));
    let node = lab.w.nodes("main")[0];
    let job = lab.w.job_record("sweep").key;
    let tasks = lab.w.cluster.tasks_ready(job, Default::default()).map(|task| task.key).collect();
    assert_eq!(
        lab.w.ok(Action::Assign { node, tasks }),
        crate::state::CommandOutcome::Assigned(Vec::new())
    );
}

/// Anna's and Ben's sweeps, after a first round of tasks that took `ms`.
fn lab_with_two_sweeps(of_ben: Resources, ms: u64) -> Lab {
    let mut lab = Lab::new(&[size(4, 1)]).upgraded(1);
    lab.ask_ahead(6);
    lab.add("anna", Ask::of("anna", size(1, 0)).tasks(200));
    lab.submit("ben", Ask::of("ben", of_ben).tasks(200));
    assert_eq!(lab.successors(), 0, "the tasks' lengths are not known yet");

    lab.end_all_after(ms);
    lab.check();
    lab
}

#[test]
fn two_people_with_short_tasks_share_the_queue_of_a_node_evenly() {
    let mut lab = lab_with_two_sweeps(Resources { memory_mib: 100, ..size(1, 0) }, 5);
    for _ in 0..48 {
        assert_eq!(lab.successors(), 6);
        lab.end_all_after(5);
    }
    lab.check();

    let of_anna = lab.starts("anna").len();
    let of_ben = lab.starts("ben").len();
    assert!(of_anna + of_ben == 200 && of_anna.abs_diff(of_ben) <= 4, "{of_anna} and {of_ben}");
}

#[test]
fn no_job_gets_successors_while_one_waits_with_long_or_large_tasks() {
    let much_memory = Resources { memory_mib: 9_000, ..size(1, 0) };
    for (of_ben, ms) in [(size(1, 0), 5_000), (size(2, 0), 5), (size(1, 1), 5), (much_memory, 5)] {
        assert_eq!(lab_with_two_sweeps(of_ben, ms).successors(), 0, "{of_ben}, {ms} ms");
    }
}

#[test]
fn the_successors_of_two_jobs_return_when_a_third_waits() {
    for fails_over in [false, true] {
        let mut lab = lab_with_two_sweeps(size(1, 0), 5);
        if fails_over {
            lab.fail_over();
        }
        lab.submit("large", Ask::of("cleo", size(4, 0)));
        assert_eq!(lab.successors(), 0);

        lab.end_all_after(5);
        assert_eq!(lab.starts("large").len(), 1);
    }
}

/// The number of slots that the launch of each successor states for its owner.
fn stated_slots(lab: &Lab) -> Vec<Option<u16>> {
    let node = lab.w.nodes("main")[0];
    let attempts: Vec<_> = lab.w.cluster.attempts_on(node).map(|run| run.attempt).collect();
    let message = LaunchBatch::for_attempts(&lab.w.cluster, &attempts)
        .into_message(node, |_| Some((task_add("t").spec, AttemptRole::Whole)));

    let Some(LeaderMessage::Run(chunk)) = message else { panic!("{message:?}") };
    chunk.tasks.into_iter().map(|task| task.spec.assignment.unwrap().owner_slots).collect()
}

#[test]
fn a_node_learns_each_user_s_slots_only_while_several_users_have_successors() {
    assert_eq!(stated_slots(&lab_with_two_sweeps(size(1, 0), 5)), [Some(2); 6]);

    let mut lab = Lab::new(&[size(4, 0)]).upgraded(1);
    lab.ask_ahead(6);
    lab.submit("alone", Ask::of("anna", size(1, 0)).tasks(30));
    assert_eq!(stated_slots(&lab), [None; 6]);
}

#[test]
fn a_waiting_user_keeps_his_slots_although_all_his_tasks_on_the_node_have_started() {
    let mut lab = lab_with_two_sweeps(size(1, 0), 5);
    lab.ask_ahead(0);
    lab.end_all_after(5);
    lab.end_all_after(5);
    lab.ask_ahead(1);
    lab.pass(0);
    assert_eq!(stated_slots(&lab), [Some(2)]);
}

#[test]
fn tasks_that_a_node_holds_back_return_although_they_fit_its_slots() {
    let mut lab = lab_with_two_sweeps(size(1, 0), 5);
    lab.ask_ahead(4);
    lab.end_all_after(5);
    assert_eq!(lab.successors(), 4);

    lab.ask_ahead(0);
    lab.end_all_and_hold_back(5);
    assert_eq!((lab.successors(), lab.running("anna"), lab.running("ben")), (0, 2, 2));
}
