//! Tests of lending, and of taking idle GPUs back.

use super::lab::*;
use crate::state::testing::*;
use crate::state::{Action, ClusterVersion};
use lote_types::model::{IdleReport, IdleSpan};
use lote_types::spec::{JobPatch, PoolRulesPatch};

fn gpus(owner: &str, count: u32) -> Ask {
    Ask::of(owner, size(1, count)).runs(600)
}

fn lend(lab: &mut Lab, lends: bool) {
    lab.w.ok(Action::LimitEach { name: "gpus".to_owned(), each: Some(2) });
    lab.rules(PoolRulesPatch { lends: Some(lends), ..PoolRulesPatch::default() });
}

#[test]
fn borrowers_count_against_no_limit_once_the_pool_lends() {
    let mut lab = Lab::new(&[size(8, 4)]);
    lend(&mut lab, false);
    lab.submit("sweep", gpus("anna", 1).tasks(9).preemptible());
    lab.pass(1);
    lend(&mut lab, true);
    lab.pass(1);
    assert_eq!(lab.starts("sweep"), [0, 0, 1, 1]);

    lab.fail_over();
    lab.submit("other", gpus("ben", 1).preemptible());
    lab.submit("own", gpus("anna", 1).tasks(3));
    lab.pass(5);
    assert_eq!(
        (lab.starts("own").len(), lab.starts("other").len(), lab.preempted.len()),
        (2, 1, 3)
    );
}

#[test]
fn a_job_at_its_limit_beside_free_gpus_hears_of_borrowing() {
    let mut lab = Lab::new(&[size(8, 4)]);
    lend(&mut lab, true);
    lab.submit("sweep", gpus("anna", 1).tasks(3));
    assert!(lab.why("sweep").ends_with("with --preemptible it could borrow unused resources"));
    lab.submit("rest", gpus("ben", 2));
    assert!(!lab.why("sweep").contains("borrow"));
}

#[test]
fn priority_protects_only_the_borrowers_within_the_limit() {
    let mut lab = Lab::new(&[size(8, 3)]);
    lend(&mut lab, true);
    lab.submit("sweep", gpus("anna", 1).tasks(9).preemptible());
    lab.submit("nice", gpus("ben", 1).tasks(2).priority(-5));
    lab.pass(10);
    assert_eq!((lab.starts("nice"), lab.preempted.len()), (vec![1], 1));
}

#[test]
fn a_job_of_a_release_keeps_its_gpu_from_later_jobs() {
    let mut w = World::unsaid();
    w.ok(Action::VersionRaise { to: ClusterVersion::V11, witnesses: Vec::new() });
    let mut lab = Lab::on(w, &[size(8, 2)]);
    lab.submit("old", gpus("anna", 1).preemptible());
    lab.w.ok(Action::VersionRaise { to: ClusterVersion::V12, witnesses: Vec::new() });
    lab.submit("new", gpus("anna", 1).preemptible());
    lab.pass(1);
    lab.fail_over();
    lab.submit("later", gpus("ben", 1).tasks(2));
    lab.pass(5);
    assert_eq!(lab.preempted, ["new"]);
}

/// Reports that everything on a machine is idle from now on, in a pool that allows ten minutes.
fn go_idle(lab: &mut Lab, machine: usize) {
    lab.rules(PoolRulesPatch { reclaim_idle_s: Some(Some(600)), ..PoolRulesPatch::default() });
    let node = lab.w.nodes("main")[machine];
    let span = IdleSpan { since: lab.w.now, until: lab.w.now.plus_ms(10 * MINUTE_MS) };
    for attempt in lab.w.cluster.attempts_on(node).map(|run| run.attempt).collect::<Vec<_>>() {
        lab.idle.insert(attempt, span);
        lab.w.ok(Action::IdleReport {
            node,
            report: IdleReport { attempt, idle: Some(span), answers: None },
        });
    }
}

fn with_idle_notebook(machine_gpus: u32) -> Lab {
    let mut lab = Lab::new(&[size(8, machine_gpus)]);
    lab.submit("notebook", gpus("anna", 1));
    go_idle(&mut lab, 0);
    lab.fail_over();
    lab
}

#[test]
fn an_idle_task_ends_for_good_and_only_when_an_ordinary_job_can_then_start() {
    let mut lab = with_idle_notebook(3);
    lab.submit("busy", gpus("ben", 1).limit(600));
    lab.submit("borrower", gpus("ben", 1).tasks(2).preemptible());
    lab.submit("large", gpus("carl", 3));
    lab.pass(20);
    assert!(lab.preempted.is_empty());

    lab.submit("small", gpus("dora", 1).limit(5).runs(5));
    lab.pass(20);
    assert_eq!(lab.preempted, ["notebook"]);
    assert_eq!(lab.w.job_record("notebook").counts.failed, 1);
    lab.check();
}

#[test]
fn an_idle_task_stays_if_it_has_woken_is_exempt_or_is_not_needed() {
    let exempt = |lab: &mut Lab| {
        let patch = Box::new(JobPatch { may_idle: Some(true), ..JobPatch::default() });
        lab.w.ok(Action::JobPatch {
            job: job_id("notebook"),
            condition: Default::default(),
            patch,
        });
    };
    for (spare, needs) in [(exempt as fn(&mut Lab), 1), (|lab| lab.idle.clear(), 1), (|_| (), 2)] {
        let mut lab = with_idle_notebook(3);
        lab.submit("borrower", gpus("ben", 2).preemptible());
        lab.pass(20);
        spare(&mut lab);
        lab.submit("waiter", gpus("carl", needs));
        lab.pass(3);
        assert_eq!(lab.preempted, ["borrower"]);
    }
}

#[test]
fn a_task_on_several_machines_must_be_idle_on_all() {
    let mut lab = Lab::new(&[size(8, 1); 2]);
    lab.submit("wide", gpus("anna", 1).machines(2));
    lab.submit("waiter", gpus("ben", 1));
    go_idle(&mut lab, 0);
    lab.pass(20);
    go_idle(&mut lab, 1);
    lab.pass(20);
    assert_eq!(lab.starts("waiter"), [30]);
    lab.check();
}
