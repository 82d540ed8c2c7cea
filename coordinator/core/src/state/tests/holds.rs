//! Drains for failed hooks, and jobs that the cluster holds.

use super::faults::{TRIES, lab, task_of};
use crate::state::command::{CursorKey, NodeChange};
use crate::state::invariants::InvariantChecker;
use crate::state::testing::*;
use crate::state::{Action, TaskPlace};
use lote_types::model::*;
use lote_types::spec::{JobSpec, StartChange};

fn tell(w: &mut World, node: NodeKey, report: HookReport) {
    let _ = w.act(Action::HostHook { host: w.node(node).host, report });
}

fn fail_prolog(w: &mut World, node: NodeKey, task: TaskKey) {
    let attempt = w.assign(node, &[task])[0];
    tell(w, node, HookReport::PrologFailed { task, reason: "over quota".to_owned() });
    let outcome =
        AttemptOutcome::Interrupted { exit_code: None, cause: RestartCause::PrologFailed };
    w.report(node, attempt, false, Some(outcome));
}

/// A job with one task, of the owner of the job `like`.
fn another_job(w: &mut World, like: &str, id: &str) -> TaskKey {
    w.job_with(JobSpec { others: w.job_record(like).spec.others.clone(), ..job_spec(id, "p") });
    w.task(id, "t")
}

/// Compares the held jobs and the hosts: `.` in service, `d` drained for now, `D` drained until an
/// operator acts.
#[track_caller]
fn check(w: &World, hosts: &str, held: &[&str]) {
    let letter = |node: NodeKey| match w.node(node).host {
        host if w.cluster.has_lasting_drain(host) => 'D',
        host if w.cluster.is_draining(host) => 'd',
        _ => '.',
    };
    assert_eq!(w.nodes("p").into_iter().map(letter).collect::<String>(), hosts);
    assert_eq!(
        w.cluster.jobs_held_by_cluster().map(|job| job.id.as_str()).collect::<Vec<_>>(),
        held
    );
    assert_eq!(w.reload().digest(), w.cluster.digest());
    InvariantChecker::every_step().check(&w.cluster).unwrap();
}

/// Three hosts, of which the first two are on trial for the job of Bob.
fn on_trial() -> (World, Vec<NodeKey>) {
    let (mut w, nodes) = lab(3);
    let task = task_of(&mut w, "bob", TRIES);
    fail_prolog(&mut w, nodes[0], task);
    check(&w, "d..", &[]);
    fail_prolog(&mut w, nodes[1], task);
    check(&w, "...", &["bob"]);
    assert!(w.assign(nodes[2], &[task]).is_empty());
    (w, nodes)
}

#[test]
fn a_drain_lasts_if_the_task_starts_elsewhere() {
    let (mut w, nodes) = lab(3);
    let task = task_of(&mut w, "bob", TRIES);
    fail_prolog(&mut w, nodes[0], task);
    w.run(nodes[1], task);
    check(&w, "D..", &[]);
}

#[test]
fn a_prolog_that_passes_ends_the_trial() {
    let (mut w, nodes) = on_trial();
    let passes = task_of(&mut w, "ann", TRIES);
    w.run(nodes[0], passes);
    let fails = task_of(&mut w, "cleo", TRIES);
    fail_prolog(&mut w, nodes[1], fails);
    check(&w, ".d.", &["bob"]);
}

#[test]
fn another_users_failure_on_trial_drains_the_hosts_and_releases_any_number_of_jobs() {
    let (mut w, nodes) = on_trial();
    for number in 0..300 {
        let task = another_job(&mut w, "bob", &format!("more-{number}"));
        fail_prolog(&mut w, nodes[0], task);
    }
    assert_eq!(w.cluster.jobs_held_by_cluster().count(), 301);

    let task = task_of(&mut w, "ann", TRIES);
    fail_prolog(&mut w, nodes[0], task);
    for cursor in w.cluster.cursors().collect::<Vec<CursorKey>>() {
        w.ok(Action::Continue { cursor });
    }
    check(&w, "DD.", &[]);
    w.run(nodes[2], w.task_named("bob", "t").key);
}

#[test]
fn the_jobs_of_one_user_do_not_drain_one_host_each() {
    let (mut w, nodes) = lab(2);
    let first = task_of(&mut w, "bob", TRIES);
    let second = another_job(&mut w, "bob", "second");
    fail_prolog(&mut w, nodes[0], first);
    fail_prolog(&mut w, nodes[1], second);
    fail_prolog(&mut w, nodes[1], first);
    check(&w, "..", &["bob", "second"]);
}

#[test]
fn recovery_ends_only_the_drain_of_the_health_check() {
    let (mut w, nodes) = lab(6);
    let drain = |peer: &str| Action::HostMaintain { peer: peer.to_owned(), begins: true };
    let later = w.now.plus_ms(3_600_000);
    w.ok(drain("peer-1"));
    w.ok(Action::HostDrainAt {
        peer: "peer-4".to_owned(),
        at: later,
        reason: "new disks".to_owned(),
    });
    w.change_node(nodes[5], NodeChange::DisableScheduling(DeallocationOption::TaskCompletion))
        .unwrap();
    for node in &nodes {
        tell(&mut w, *node, HookReport::Unhealthy { reason: "no GPU".to_owned() });
    }
    check(&w, "dDdddd", &[]);

    w.ok(drain("peer-2"));
    w.ok(Action::HostFailed {
        host: w.node(nodes[3]).host,
        reason: "its epilog failed".to_owned(),
    });
    for node in &nodes {
        tell(&mut w, *node, HookReport::Healthy);
    }
    check(&w, ".DDD..", &[]);
    assert_eq!(w.cluster.planned_drain(w.node(nodes[4]).host).unwrap().at, later);
    assert_eq!([0, 5].map(|at| w.node(nodes[at]).state), [NodeState::Idle, NodeState::Offline]);
}

#[test]
fn a_restore_holds_the_open_jobs_of_lote_apart_from_the_holds_of_users() {
    let (mut w, nodes) = lab(1);
    let [waits, held, runs] = ["waits", "held", "runs"].map(|job| task_of(&mut w, job, TRIES));
    let of_azure = task_of(&mut w, "azure", FaultRules::default());
    w.ok(Action::JobStart { job: job_id("held"), change: StartChange::Hold(Vec::new()) });
    w.run(nodes[0], runs);

    let version = w.job_record("waits").version;
    let jobs: Vec<JobKey> = w.cluster.jobs_to_hold_after_restore().map(|job| job.key).collect();
    w.ok(Action::RestoredJobs { jobs: jobs.clone(), are_held: true });
    check(&w, ".", &["waits", "held", "runs"]);
    assert_eq!(
        (w.job_record("waits").state, w.job_record("waits").version),
        (JobState::Active, version)
    );
    assert_eq!(w.record(runs).place, TaskPlace::Running { node: nodes[0] });
    assert_eq!([waits, of_azure].map(|task| w.assign(nodes[0], &[task]).len()), [0, 1]);

    w.ok(Action::RestoredJobs { jobs, are_held: false });
    check(&w, ".", &[]);
    assert_eq!([waits, held].map(|task| w.assign(nodes[0], &[task]).len()), [1, 0]);
}

#[test]
fn releasing_one_task_leaves_the_rest_of_the_job_held() {
    let (mut w, nodes) = on_trial();
    let other = w.task("bob", "other");
    w.ok(Action::JobStart {
        job: job_id("bob"),
        change: StartChange::Release(vec![task_id("other")]),
    });
    let first = w.task_named("bob", "t").key;
    assert_eq!([first, other].map(|task| w.assign(nodes[2], &[task]).len()), [0, 1]);
}
