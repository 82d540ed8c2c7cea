//! Tasks of the job `outer` that wait for other jobs.

use super::lab::*;
use crate::scheduling::TaskWaits;
use crate::state::Action;
use lote_types::model::*;

/// Reports each wait of a task, given as its job, its position there and the awaited job, for a
/// minute. Returns the indices of the waits that had to give up, and so ended.
fn give_ups(lab: &Lab, waits: &[(&str, usize, &str)]) -> Vec<usize> {
    let mut board = TaskWaits::default();
    let mut ended = Vec::new();
    for now_ms in (0..MINUTE_MS).step_by(3_000) {
        for (index, (job, position, awaited)) in waits.iter().enumerate() {
            let waiter = lab.held_tasks(job)[*position].attempt_ref();
            let awaited = [lab.job_key(awaited)];
            if !ended.contains(&index) && board.report(&lab.w.cluster, waiter, &awaited, now_ms) {
                ended.push(index);
            }
        }
    }
    ended
}

fn cores(count: u32) -> Ask {
    Ask::of("anna", size(count, 0)).runs(60)
}

#[test]
fn a_task_gives_up_only_if_its_own_room_keeps_the_job_from_starting() {
    for (machines, needed, gives_up) in [
        (vec![size(2, 0)], 2, true),
        (vec![size(2, 0)], 1, false),
        (vec![size(2, 0); 2], 2, false),
        // The job waits for a larger machine, as it would outside a task.
        (vec![size(2, 0)], 3, false),
    ] {
        let mut lab = Lab::new(&machines);
        lab.submit("outer", cores(1));
        lab.submit("other-work", cores(1).tasks(3));
        lab.submit("inner", cores(needed));
        assert_eq!(
            give_ups(&lab, &[("outer", 0, "inner")]).len(),
            usize::from(gives_up),
            "{needed}"
        );
    }
}

#[test]
fn of_the_tasks_that_fill_a_machine_one_gives_up_once_all_of_them_wait() {
    let mut lab = Lab::new(&[size(2, 0)]);
    lab.submit("outer", cores(1).tasks(2));
    lab.submit("first", cores(1));
    lab.submit("second", cores(1));

    assert_eq!(give_ups(&lab, &[("outer", 0, "first")]), [0; 0]);
    assert_eq!(give_ups(&lab, &[("outer", 0, "first"), ("outer", 1, "second")]).len(), 1);
}

#[test]
fn of_nested_waits_the_innermost_gives_up() {
    let mut lab = Lab::new(&[size(2, 0)]);
    lab.submit("outer", cores(1));
    lab.submit("middle", cores(1));
    lab.submit("inner", cores(1));
    assert_eq!(give_ups(&lab, &[("outer", 0, "middle"), ("middle", 0, "inner")]), [1]);
}

#[test]
fn a_task_gives_up_if_it_uses_up_its_owners_limit() {
    let mut lab = Lab::new(&[size(8, 0)]);
    lab.w.ok(Action::LimitEach { name: "cores".to_owned(), each: Some(2) });
    lab.submit("outer", cores(1));
    lab.submit("inner", cores(2));
    assert_eq!(give_ups(&lab, &[("outer", 0, "inner")]), [0]);
}

#[test]
fn a_wait_that_is_no_longer_reported_makes_no_other_task_give_up() {
    let mut lab = Lab::new(&[size(2, 0)]);
    lab.submit("outer", cores(1).tasks(2));
    lab.submit("inner", cores(1));
    let waiters: Vec<AttemptRef> =
        lab.held_tasks("outer").iter().map(|task| task.attempt_ref()).collect();
    let inner = [lab.job_key("inner")];

    let mut board = TaskWaits::default();
    board.report(&lab.w.cluster, waiters[0], &inner, 0);
    for now_ms in (0..MINUTE_MS).step_by(1_000) {
        assert!(!board.report(&lab.w.cluster, waiters[1], &inner, now_ms), "{now_ms}");
    }
}
