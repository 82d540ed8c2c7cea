//! Tests the order between accounts when tasks reserve more cores than a quota.

use super::lab::*;
use crate::state::Action;
use crate::state::testing::pool_spec;
use lote_types::model::AccountId;

/// A machine of four cores, on which a team with a quota of two has a node with four slots.
fn lab_with_team() -> (Lab, AccountId) {
    let mut lab = Lab::new(&[size(4, 0)]);
    let team = lab.w.account("team");
    lab.w.act_as(team, Action::CoreQuotaSet { cores: Some(2) }).unwrap();
    lab.add_pool_in(team, pool_spec("main", 1, 4));
    (lab, team)
}

fn cores(count: u32) -> Ask {
    Ask::of("anna", size(count, 0)).limit(10).runs(10)
}

#[test]
fn a_team_uses_idle_cores_above_its_quota_and_keeps_its_quota_when_others_wait() {
    let (mut lab, account) = lab_with_team();
    lab.submit("team", Ask { account, ..cores(1).tasks(12) });
    assert_eq!(lab.w.cluster.reserved_cores(account), 4);

    lab.pass(1);
    lab.submit("other", cores(1).tasks(4));
    lab.fail_over();
    lab.pass(9);
    assert_eq!(lab.w.cluster.reserved_cores(account), 2);

    lab.pass(20);
    assert_eq!(lab.starts("other"), [10, 10, 20, 20]);
    assert_eq!(lab.running("team"), 4);
}

#[test]
fn running_tasks_count_towards_the_quota() {
    let (mut lab, account) = lab_with_team();
    lab.submit("long", Ask { account, ..cores(2).limit(60).runs(60) });
    lab.submit("team", Ask { account, ..cores(2).tasks(2) });
    lab.pass(1);
    lab.submit("other", cores(2));
    lab.pass(19);
    assert_eq!(lab.starts("team"), [0, 20]);
}

#[test]
fn a_task_that_is_larger_than_the_quota_goes_last_until_it_is_overdue() {
    let (mut lab, account) = lab_with_team();
    lab.submit("team", Ask { account, ..cores(4).tasks(2) });
    lab.pass(1);
    lab.submit("other", cores(4).tasks(9).limit(500).runs(500));
    lab.pass(1_510);
    assert_eq!(lab.starts("team"), [0, 1_510]);
}

#[test]
fn the_quota_does_not_change_the_order_within_an_account() {
    let (mut lab, account) = lab_with_team();
    lab.add("small", Ask { account, ..cores(1) });
    lab.submit("urgent", Ask { account, ..cores(4).priority(1) });
    assert_eq!(["urgent", "small"].map(|id| lab.running(id)), [1, 0]);
}

#[test]
fn a_preempted_task_does_not_take_its_room_back_from_work_above_a_quota() {
    let (mut lab, account) = lab_with_team();
    lab.submit("filler", cores(4).preemptible());
    lab.pass(1);
    lab.submit("team", Ask { account, ..cores(4) });
    lab.pass(5);
    assert_eq!(lab.preempted, ["filler"]);
    assert_eq!(lab.running("team"), 1);
}
