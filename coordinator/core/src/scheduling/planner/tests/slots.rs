//! Tests reservations in a pool of slots, where plain tasks run beside those that claim resources.

use super::lab::*;
use crate::state::testing::*;

fn ask(owner: &str, cores: u32, gpus: u32) -> Ask {
    Ask::of(owner, size(cores, gpus)).pool("slots")
}

fn plain(owner: &str) -> Ask {
    ask(owner, 0, 0)
}

fn two_slots() -> Lab {
    let mut lab = Lab::new(&[size(8, 1)]);
    lab.add_pool(pool_spec("slots", 1, 2));
    lab
}

#[test]
fn a_task_that_needs_all_slots_gets_past_plain_tasks() {
    for wide in [ask("ben", 1, 0).exclusive(), Ask { slots: 2, ..ask("ben", 0, 1) }] {
        for (limit, prefetched) in [(Some(4), 0), (None, 0), (Some(4), 6)] {
            let mut lab = two_slots();
            lab.ask_ahead(prefetched);
            lab.submit("offset", plain("anna").limit(2).runs(2));
            lab.submit("sweep", Ask { limit, ..plain("anna").tasks(50).runs(4) });
            lab.pass(5);
            lab.submit("wide", wide.clone());
            assert_eq!(lab.reserved(), ["wide on m0"]);

            lab.pass(1);
            assert!(
                lab.why("sweep").contains("m0 is reserved for ben's job `wide`"),
                "{}",
                lab.why("sweep")
            );
            lab.pass(3);
            assert_eq!(lab.starts("wide"), [8], "{limit:?}, {prefetched}");
            assert_eq!(lab.starts("sweep"), [0, 2, 4, 9, 9]);
            assert_eq!(lab.successors(), prefetched as usize);
        }
    }
}

#[test]
fn plain_tasks_backfill_reserved_slots() {
    let mut lab = two_slots();
    lab.submit("running", plain("anna").limit(10).runs(10));
    lab.submit("whole", ask("ben", 1, 0).exclusive().priority(1));
    lab.submit("sweep", plain("carl").tasks(9).runs(3).limit(3));
    lab.pass(10);
    assert_eq!((lab.starts("sweep"), lab.starts("whole")), (vec![0, 3, 6], vec![10]));
}

#[test]
fn plain_tasks_are_still_prefetched_beside_a_later_job_or_one_that_waits_for_a_gpu() {
    let mut lab = two_slots();
    lab.ask_ahead(6);
    lab.submit("train", ask("ben", 0, 1).tasks(2).runs(60).priority(1));
    lab.submit("sweep", plain("anna").tasks(50));
    lab.submit("whole", ask("carl", 1, 0).exclusive().priority(-1));
    lab.pass(3);
    assert_eq!((lab.starts("sweep").len(), lab.successors()), (4, 6));
}

#[test]
fn preemptible_tasks_give_their_slots_back() {
    let mut lab = two_slots();
    lab.submit("filler", ask("anna", 1, 0).tasks(2).runs(600).preemptible());
    lab.submit("urgent", ask("ben", 1, 0).priority(1).runs(9));
    lab.pass(3);
    assert_eq!((lab.starts("urgent"), lab.preempted.len()), (vec![1], 1));
}
