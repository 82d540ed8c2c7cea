//! Tests that no job starves beside sweeps, reservations and long queues.

use super::lab::*;
use crate::scheduling::planner::{PlanPurpose, ResourcePlanner};
use crate::scheduling::{explain_queue_position, queue_positions};
use crate::state::testing::*;
use crate::state::{Action, ClusterVersion};
use lote_types::model::Resources;
use lote_types::spec::PoolRulesPatch;

/// Starts a sweep on room for two tasks, so that its tasks never end together: one ends every two
/// minutes.
fn start_sweep(lab: &mut Lab, ask: Ask) {
    lab.submit("offset", ask.clone().limit(2).runs(2));
    lab.submit("sweep", ask.tasks(200).limit(4).runs(4));
}

#[test]
fn a_second_large_job_reserves_among_the_remaining_machines() {
    let mut lab = Lab::new(&[size(16, 2), size(8, 2)]);
    lab.overdue_after(5);
    lab.submit("long", Ask::of("carl", size(16, 2)).limit(9_000).runs(9_000));
    lab.submit("next", Ask::of("carl", size(16, 2)).priority(1));
    start_sweep(&mut lab, Ask::of("anna", size(1, 1)));
    lab.submit("large", Ask::of("ben", size(1, 2)));
    lab.pass(12);
    assert_eq!(lab.hosts("large"), ["m1"]);
}

#[test]
fn an_overdue_job_reserves_the_cores_of_a_machine_whose_gpu_is_reserved() {
    let mut lab = Lab::new(&[size(3, 1)]);
    lab.overdue_after(5);
    lab.submit("train", Ask::of("carl", size(1, 1)).tasks(2).limit(600).runs(600).priority(1));
    start_sweep(&mut lab, Ask::of("anna", size(1, 0)));
    lab.pass(1);
    lab.submit("large", Ask::of("ben", size(2, 0)));
    lab.pass(12);
    assert_eq!(lab.starts("large").len(), 1);
}

#[test]
fn fair_share_holds_on_a_reserved_machine() {
    let mut lab = Lab::new(&[size(3, 1)]);
    lab.submit("train", Ask::of("carl", size(1, 1)).tasks(2).limit(600).runs(600).priority(1));
    start_sweep(&mut lab, Ask::of("anna", size(1, 0)));
    lab.submit("longer", Ask::of("ben", size(1, 0)).limit(11));
    lab.pass(2);
    assert_eq!(lab.starts("longer"), [2]);
}

#[test]
fn a_job_gets_past_the_older_sweep_of_its_owner_under_a_limit() {
    let mut lab = Lab::new(&[size(8, 8)]);
    lab.overdue_after(5);
    lab.w.ok(Action::LimitEach { name: "gpus".to_owned(), each: Some(2) });
    start_sweep(&mut lab, Ask::of("anna", size(1, 1)).priority(-1));
    lab.pass(1);
    lab.submit("large", Ask::of("anna", size(1, 2)));
    lab.pass(8);
    assert_eq!(lab.starts("large"), [8]);
}

#[test]
fn a_running_sweep_is_overdue_only_at_version_11() {
    let mut w = World::unsaid();
    w.ok(Action::VersionRaise { to: ClusterVersion::V11, witnesses: Vec::new() });
    let mut lab = Lab::on(w, &[size(8, 1)]);
    lab.submit("sweep", Ask::of("anna", size(1, 1)).tasks(2).runs(9_000));
    lab.w.pass_ms(1_440 * MINUTE_MS);
    assert!(lab.forecast().reservations()[0].is_overdue);

    lab.w.ok(Action::VersionRaise { to: ClusterVersion::V12, witnesses: Vec::new() });
    lab.fail_over();
    assert!(!lab.forecast().reservations()[0].is_overdue);
}

#[test]
fn an_older_sweep_of_long_tasks_passes_an_overdue_job_only_once() {
    let mut lab = Lab::new(&[size(8, 2)]);
    lab.overdue_after(5);
    lab.submit("sweep", Ask::of("anna", size(1, 1)).tasks(50).limit(90).runs(90));
    lab.pass(1);
    lab.submit("large", Ask::of("ben", size(1, 2)));
    lab.pass(180);
    assert_eq!(lab.starts("large"), [180]);
}

#[test]
fn a_shell_goes_first_among_the_jobs_of_its_owner() {
    let mut lab = Lab::new(&[size(8, 1)]);
    for id in ["a", "b", "c"] {
        lab.submit(id, Ask::of("anna", size(1, 1)));
    }
    lab.submit("shell", Ask::of("anna", size(1, 1)).interactive());
    lab.submit("newcomer", Ask::of("ben", size(1, 1)));
    lab.pass(3);
    assert_eq!(["newcomer", "shell", "b"].map(|id| lab.starts(id)), [[1], [2], [3]]);
}

#[test]
fn explanations_follow_the_order_of_the_planner() {
    let mut lab = Lab::new(&[size(8, 2)]);
    lab.submit("running", Ask::of("anna", size(1, 1)).tasks(2).runs(9_000));
    lab.submit("overdue", Ask::of("anna", size(1, 2)));
    lab.w.pass_ms(1_440 * MINUTE_MS);
    lab.submit("new", Ask::of("ben", size(1, 1)));

    let new = lab.w.job_record("new").key;
    let told = explain_queue_position(&lab.w.cluster, new, lab.w.now, Some("ben")).unwrap();
    assert!(told.ends_with("you used 0; anna is first in the queue"), "{told}");
    assert_eq!(queue_positions(&lab.w.cluster, lab.w.pool_key("main"), lab.w.now, 9)[&new], 2);
}

#[test]
fn a_pool_keeps_cores_for_free_gpus() {
    let mut lab = Lab::new(&[size(8, 2)]);
    lab.rules(PoolRulesPatch { keep_cores_per_gpu: Some(Some(2)), ..PoolRulesPatch::default() });
    lab.submit("wide", Ask::of("carl", size(5, 0)));
    assert!(
        lab.why("wide").ends_with("will ever have enough cores for this job; ask for fewer cores")
    );

    lab.submit("cpu", Ask::of("anna", size(1, 0)).tasks(20).runs(60).priority(1));
    assert_eq!(lab.starts("cpu").len(), 4);
    assert!(lab.why("cpu").starts_with("pool `main` keeps 2 cores for each free GPU"));

    lab.submit("gpu", Ask::of("ben", size(1, 1)).tasks(2).runs(60));
    assert_eq!(["gpu", "cpu"].map(|id| lab.starts(id).len()), [2, 6]);
}

#[test]
fn a_plan_tries_no_more_tasks_when_the_queue_is_longer() {
    let tries = |jobs: u64| {
        let mut lab = Lab::new(&[size(8, 4), size(8, 4)]);
        lab.submit("running", Ask::of("anna", size(5, 1)).tasks(2).limit(5).runs(5));
        lab.submit("large", Ask::of("ben", size(8, 4)).machines(2).priority(1));
        let small = Ask::of("carl", size(1, 1));
        for n in 0..jobs {
            let kinds = [small.clone(), small.clone().limit(9_000 - n), small.clone().machines(2)];
            lab.add(&format!("j{n}"), kinds[n as usize % 3].clone());
        }
        lab.submit("short", small.limit(5));
        lab.submit("other", Ask::of("carl", Resources { memory_mib: 1, ..size(1, 0) }).limit(5));
        assert_eq!(["short", "other"].map(|id| lab.starts(id)), [[0], [0]], "behind {jobs} jobs");
        ResourcePlanner::new(lab.w.now, &lab.w.cluster, None, PlanPurpose::Forecast).run().misses
    };
    assert_eq!(tries(12), tries(1_200));
}
