//! Tests which tasks are preempted in a pool that lends, and for whom.

use super::lab::*;
use crate::state::testing::*;
use crate::state::{Action, ClusterVersion};
use lote_types::model::Resources;
use lote_types::spec::{JobSpec, PoolRulesPatch};

fn ordinary(owner: &str, gpus: u32) -> Ask {
    Ask::of(owner, size(1, gpus)).runs(600)
}

fn borrower(owner: &str, gpus: u32) -> Ask {
    ordinary(owner, gpus).preemptible()
}

/// A pool that lends, in which each user has a limit of four GPUs.
fn lending(world: World, machines: &[Resources]) -> Lab {
    let mut lab = Lab::on(world, machines);
    lab.w.ok(Action::LimitEach { name: "gpus".to_owned(), each: Some(4) });
    lab.rules(PoolRulesPatch { lends: Some(true), ..PoolRulesPatch::default() });
    lab
}

fn eight_gpus() -> Lab {
    lending(World::new(), &[size(16, 8)])
}

#[test]
fn a_second_sweep_gets_its_limit_and_no_more_whatever_its_priority() {
    for priority in [-5, 0, 5] {
        let mut lab = lending(World::new(), &[size(16, 12)]);
        lab.submit("first", borrower("anna", 1).tasks(20));
        lab.pass(1);
        lab.submit("second", borrower("ben", 1).tasks(20).priority(priority));
        lab.pass(10);

        // Beyond both limits, priority decides.
        let expected = if priority > 0 { [4, 8] } else { [8, 4] };
        assert_eq!(["first", "second"].map(|id| lab.running(id)), expected, "priority {priority}");
        assert_eq!(lab.preempted.len(), expected[1], "priority {priority}");
    }
}

#[test]
fn a_borrower_of_the_lowest_priority_uses_only_idle_resources() {
    let mut lab = eight_gpus();
    lab.submit("sweep", borrower("anna", 1).tasks(20));
    lab.submit("probe", borrower("ben", 1).priority(JobSpec::LOWEST_PRIORITY));
    assert!(lab.reserved().is_empty());
    lab.pass(5);
    assert!(lab.preempted.is_empty());
}

#[test]
fn a_borrower_preempts_no_equal_before_version_13() {
    let mut world = World::unsaid();
    world.ok(Action::VersionRaise { to: ClusterVersion::V12, witnesses: Vec::new() });
    let mut lab = lending(world, &[size(16, 8)]);
    lab.submit("first", borrower("anna", 1).tasks(20));
    lab.submit("second", borrower("ben", 1).tasks(20));
    lab.pass(5);
    assert_eq!(lab.running("second"), 0);

    lab.w.ok(Action::VersionRaise { to: ClusterVersion::V13, witnesses: Vec::new() });
    lab.pass(5);
    assert_eq!(lab.running("second"), 4);
}

#[test]
fn a_borrower_without_gpus_takes_no_cores_from_tasks_beyond_a_gpu_limit() {
    let mut lab = lending(World::new(), &[size(8, 8)]);
    lab.submit("gpus", borrower("anna", 1).tasks(8));
    lab.submit("cores", borrower("ben", 0).tasks(8));
    lab.pass(5);
    assert!(lab.preempted.is_empty());

    lab.w.ok(Action::LimitEach { name: "cores".to_owned(), each: Some(6) });
    lab.pass(5);
    assert_eq!(lab.running("cores"), 4);
}

#[test]
fn a_job_beyond_its_limit_leaves_lower_priorities_within_theirs_alone() {
    let mut lab = eight_gpus();
    lab.submit("modest", borrower("ben", 1).tasks(2).priority(-1));
    lab.submit("greedy", borrower("anna", 1).tasks(20));
    lab.pass(10);
    assert_eq!((lab.running("greedy"), lab.preempted.len()), (6, 0));
}

#[test]
fn an_urgent_job_takes_its_owner_s_limit_from_her_own_sweep() {
    let mut lab = eight_gpus();
    lab.submit("other", ordinary("ben", 2));
    lab.submit("sweep", borrower("anna", 1).tasks(20).priority(-1));
    lab.pass(1);
    lab.submit("urgent", borrower("anna", 4));
    lab.pass(10);
    assert_eq!((lab.running("urgent"), lab.running("sweep"), lab.preempted.len()), (1, 2, 4));
}

#[test]
fn a_task_beyond_its_limit_goes_before_a_younger_one_within() {
    let mut lab = eight_gpus();
    lab.submit("sweep", borrower("anna", 1).tasks(7));
    lab.pass(1);
    lab.submit("only", borrower("ben", 1).priority(-1));
    lab.pass(1);
    lab.submit("shell", ordinary("carl", 1));
    lab.pass(1);
    assert_eq!(lab.preempted, ["sweep"]);
}

#[test]
fn a_new_job_waits_for_the_protection_of_a_task_beyond_a_limit_to_end() {
    let mut lab = eight_gpus();
    lab.submit("only", borrower("ben", 3));
    lab.submit("own", ordinary("anna", 4));
    lab.pass(1);
    lab.submit("extra", borrower("anna", 1));
    lab.w.pass_ms(10_000);
    lab.submit("shell", ordinary("carl", 1));
    assert!(lab.preempted.is_empty());

    lab.w.pass_ms(20_000);
    lab.pass(0);
    assert_eq!((lab.preempted.clone(), lab.running("shell")), (vec!["extra".to_owned()], 1));
}

#[test]
fn the_youngest_of_an_owner_s_borrowers_are_beyond_the_limit() {
    let mut lab = eight_gpus();
    lab.submit("blocker", ordinary("ben", 4).runs(5));
    lab.submit("other", ordinary("carl", 2));
    lab.submit("submitted-first", borrower("anna", 4));
    lab.submit("started-first", borrower("anna", 2));
    lab.pass(6);

    let is_beyond = |id| lab.w.cluster.is_beyond_limit(lab.w.task_named(id, "0"));
    assert_eq!(["submitted-first", "started-first"].map(is_beyond), [true, false]);
}

/// The machine on which `ask` starts. The borrowers on the machine with two GPUs have run `minutes`
/// longer than those on the machine with four.
fn machine_taken_from_borrowers(ask: Ask, minutes: u64) -> String {
    let mut lab = Lab::new(&[size(8, 4), size(8, 2)]);
    lab.submit("older", borrower("anna", 1).tasks(2));
    lab.pass(minutes);
    lab.submit("younger", borrower("anna", 1).tasks(4));
    lab.pass(1);

    lab.submit("new", ask);
    lab.hosts("new").concat()
}

#[test]
fn an_ordinary_job_preempts_on_the_smaller_machine_unless_much_more_work_is_lost_there() {
    assert_eq!(machine_taken_from_borrowers(ordinary("ben", 1), 110), "m1");
    assert_eq!(machine_taken_from_borrowers(ordinary("ben", 1), 130), "m0");
}

#[test]
fn a_shell_or_a_borrower_preempts_where_the_least_work_is_lost() {
    assert_eq!(machine_taken_from_borrowers(ordinary("ben", 1).interactive(), 1), "m0");
    assert_eq!(machine_taken_from_borrowers(borrower("ben", 1).priority(1), 1), "m0");
}

#[test]
fn no_task_is_preempted_if_the_other_victims_are_enough() {
    let mut lab = Lab::new(&[size(16, 7)]);
    lab.submit("large", borrower("anna", 4));
    lab.pass(1);
    lab.submit("small", borrower("ben", 1).tasks(3));
    lab.pass(1);
    lab.submit("waiter", ordinary("carl", 4));
    lab.pass(1);
    assert_eq!(lab.preempted, ["large"]);
}

#[test]
fn of_two_victims_that_suffice_the_one_within_its_limit_is_spared() {
    let mut lab = lending(World::new(), &[size(16, 9)]);
    lab.submit("training", borrower("ben", 3));
    lab.submit("own", ordinary("anna", 4));
    lab.pass(1);
    lab.submit("extra", borrower("anna", 1));
    lab.submit("newcomer", borrower("dora", 1));
    lab.pass(1);
    lab.submit("waiter", ordinary("carl", 4));
    lab.pass(1);
    assert_eq!(lab.preempted, ["extra", "training"]);
}

#[test]
fn victims_that_exit_one_by_one_do_not_take_their_room_back() {
    let mut lab = eight_gpus();
    lab.submit("long", ordinary("dora", 4).limit(600));
    lab.submit("sweep", borrower("anna", 1).tasks(20).priority(-1));
    lab.pass(1);
    lab.w.ok(Action::LimitEach { name: "gpus".to_owned(), each: Some(8) });
    lab.submit("whole", ordinary("ben", 8).priority(1));
    lab.exit_minutes.extend([1, 2, 3, 4]);
    lab.submit("half", ordinary("carl", 4).limit(60).runs(60));
    assert_eq!(lab.reserved(), ["whole on m0"]);

    lab.pass(10);
    assert_eq!((lab.starts("half").len(), lab.preempted.len()), (1, 4));
}
