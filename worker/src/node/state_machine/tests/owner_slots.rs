//! Tests that a node keeps each user within the slots that the leader has stated.

use super::*;
use lote_types::model::Assignment;

fn launch_of(owner: &str, task: u64, owner_slots: Option<u16>) -> TaskLaunch {
    let assignment =
        Assignment { owner: Some(Owner::named(owner)), owner_slots, ..Assignment::default() };
    let mut launch = launch(task, 1);
    launch.spec.assignment = Some(Box::new(assignment));
    launch
}

/// A node of two slots, on which Anna has one task running and two queued, and Ben has none left.
fn with_a_slot_kept_for_ben() -> Bench {
    let mut bench = Bench::ready(2);
    let tasks = [("anna", 1), ("anna", 2), ("anna", 3), ("ben", 4)];
    let launches = tasks.map(|(owner, task)| launch_of(owner, task, Some(1)));
    bench.chunk(10, launches.to_vec(), &["start 1", "start 4"]);

    // The node asks for its two slots, and for as many tasks as it holds back.
    bench.ends(500, 4, exited(0), &["remember 1", "report 4=0 1+", "ask 4"]);
    bench
}

#[test]
fn a_free_slot_goes_to_the_first_task_whose_owner_has_slots_left() {
    let mut bench = with_a_slot_kept_for_ben();
    bench.chunk(510, vec![launch_of("ben", 5, Some(1))], &["start 5", "ask 2"]);
    bench.ends(700, 1, exited(0), &["start 2", "remember 1", "report 1=0 5+"]);
}

#[test]
fn an_owner_s_latest_launch_decides() {
    for owner_slots in [Some(2), None] {
        let mut bench = with_a_slot_kept_for_ben();
        bench.chunk(510, vec![launch_of("anna", 5, owner_slots)], &["start 2", "ask 2"]);
    }
}

#[test]
fn a_number_expires_only_once_it_is_old_and_all_attempts_fit_the_slots() {
    let mut bench = with_a_slot_kept_for_ben();
    bench.check(510, |m, now| m.on_acknowledged(now, &[attempt(4)]), &["forget 1"]);
    bench.tick(6_000, &[]);

    let mut bench = with_a_slot_kept_for_ben();
    bench.check(510, |m, now| m.on_recall(now, vec![attempt(3)]), &["recalled [3]", "ask 3"]);
    bench.check(520, |m, now| m.on_acknowledged(now, &[attempt(4)]), &["forget 1"]);
    assert_eq!(bench.next_tick(), Some(640));
    bench.tick(5_009, &[]);
    bench.tick(5_010, &["start 2", "ask 2"]);
}
