//! What the tasks of the job `warm` learn about the jobs that wait.

use super::lab::*;
use crate::scheduling::{OtherWaitingJobs, RoomDemand};
use crate::state::Action;
use crate::state::pools::per_machine_pools::SLOTS_MAX;
use crate::state::testing::*;
use lote_types::spec::PoolSpec;

fn demand(lab: &Lab) -> RoomDemand {
    let cluster = &lab.w.cluster;
    let job = cluster.job(lab.job_key("warm")).unwrap();
    OtherWaitingJobs::beside(cluster, job, lab.w.now).demand_on(lab.held_tasks("warm")[0])
}

#[test]
fn a_task_is_awaited_only_by_a_job_that_lacks_what_it_holds() {
    for (other, is_awaited) in [
        (size(2, 0), true),
        (size(2, 1), true),
        // It lacks only the GPU, which another task holds.
        (size(1, 1), false),
        // It can never run on this machine.
        (size(4, 0), false),
    ] {
        let mut lab = Lab::new(&[size(3, 1)]);
        lab.submit("gpu", Ask::of("carl", size(1, 1)).runs(60));
        lab.submit("warm", Ask::of("anna", size(1, 0)).runs(60));
        lab.pass(1);

        lab.submit("other", Ask::of("ben", other));
        assert_eq!(demand(&lab), RoomDemand { is_awaited, gap_ms: None }, "{other}");
    }
}

#[test]
fn the_jobs_own_tasks_do_not_count_but_those_of_other_accounts_do() {
    let mut lab = Lab::new(&[size(1, 0)]);
    let account = lab.w.account("other");
    let pool = PoolSpec { follows_machines: true, ..pool_spec("main", 0, SLOTS_MAX) };
    lab.add_pool_in(account, pool);

    lab.submit("warm", Ask::of("anna", size(1, 0)).tasks(3).runs(60));
    assert!(!demand(&lab).is_awaited);
    lab.submit("other", Ask { account, ..Ask::of("ben", size(1, 0)) });
    assert!(demand(&lab).is_awaited);
}

#[test]
fn a_job_that_is_held_back_by_a_limit_awaits_only_the_tasks_that_count_against_it() {
    for (owner, is_awaited) in [("anna", true), ("ben", false)] {
        let mut lab = Lab::new(&[size(2, 0)]);
        lab.w.ok(Action::LimitEach { name: "cores".to_owned(), each: Some(1) });
        lab.submit("warm", Ask::of("anna", size(1, 0)).runs(60));
        lab.submit("bens", Ask::of("ben", size(1, 0)).runs(60));

        lab.submit("other", Ask::of(owner, size(1, 0)));
        assert_eq!(demand(&lab).is_awaited, is_awaited, "{owner}");
    }
}

#[test]
fn the_gap_of_a_backfilled_task_ends_when_only_that_task_is_in_the_way() {
    let mut lab = Lab::new(&[size(2, 0)]);
    lab.submit("in-the-way", Ask::of("carl", size(1, 0)).limit(300).runs(300));
    lab.submit("wide", Ask::of("ben", size(2, 0)));
    lab.submit("warm", Ask::of("carl", size(1, 0)).runs(1_000));

    for (minutes, gap_minutes) in [(0, 300), (290, 10), (10, 0)] {
        lab.pass(minutes);
        let gap_ms = Some(gap_minutes * MINUTE_MS);
        assert_eq!(demand(&lab), RoomDemand { is_awaited: true, gap_ms });
    }
}
