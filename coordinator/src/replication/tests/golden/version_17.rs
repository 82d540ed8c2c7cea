//! The history for the log `version-17/new`: the raise to version 17, and tasks that give up their
//! slots while they store their results.

use lote_core::state::cluster_version::{OLDEST, SupportedVersions, VersionSupportReport};
use lote_core::state::invariants::InvariantChecker;
use lote_core::state::testing::*;
use lote_core::state::{Action, ClusterVersion};
use lote_types::model::{AttemptRef, NodeKey};
use lote_types::spec::JobSpec;

/// Some commands are refused or ignored on purpose: a build that accepts one of them comes to
/// another state.
pub fn history() -> World {
    let mut w = World::unsaid();
    w.ok(Action::VersionRaise { to: ClusterVersion::V16, witnesses: Vec::new() });

    for part in [refused_report, raise, plain_job, overlap, unreported_start, ended_early] {
        w.pass_ms(1_000);
        w.take_events();
        part(&mut w);

        InvariantChecker::every_step().check(&w.cluster).unwrap();
        assert_eq!(w.reload().digest(), w.cluster.digest());
    }
    w
}

fn refused_report(w: &mut World) {
    let node = stored_job(w, "early");
    let attempt = start(w, node, "early", "a");
    assert!(w.act(Action::Storing { node, attempt, started: w.now }).is_err());
}

fn raise(w: &mut World) {
    let supported = SupportedVersions { oldest: OLDEST, newest: ClusterVersion::V17 };
    let peers = w.cluster.coordinators().map(|member| member.peer.clone());
    let witnesses = peers.map(|peer| VersionSupportReport { peer, supported }).collect();
    w.ok(Action::VersionRaise { to: ClusterVersion::V17, witnesses });
}

fn plain_job(w: &mut World) {
    w.pool("plain", 1, 1);
    w.job("plain", "plain");
    let node = w.nodes("plain")[0];
    let attempt = start(w, node, "plain", "a");
    assert!(!report_storing(w, node, attempt));
}

/// The first task ends after it was charged only for its command. The second one still stores at
/// the end of the log, so that the hash covers its row.
fn overlap(w: &mut World) {
    let node = stored_job(w, "overlap");
    let first = start(w, node, "overlap", "a");
    w.pass_ms(3_000);
    assert!(report_storing(w, node, first));

    let second = start(w, node, "overlap", "b");
    w.pass_ms(60_000);
    w.exit(node, first, 0);
    assert!(report_storing(w, node, second));
}

fn unreported_start(w: &mut World) {
    let node = stored_job(w, "quick");
    let task = w.task("quick", "a");
    let attempt = w.assign(node, &[task])[0];
    assert!(report_storing(w, node, attempt));
}

/// One storing task is cancelled, and the host of another is lost.
fn ended_early(w: &mut World) {
    let node = stored_job(w, "ended");
    let cancelled = start(w, node, "ended", "a");
    assert!(report_storing(w, node, cancelled));
    w.terminate_task("ended", "a").unwrap();
    w.end(node, cancelled, killed());

    let lost = start(w, node, "ended", "b");
    assert!(report_storing(w, node, lost));
    w.ok(Action::HostLost { host: w.node(node).host });
    assert!(!w.cluster.only_stores(w.record(lost.task)));
}

/// Creates a stored job and its pool of one slot. Returns the pool's node.
fn stored_job(w: &mut World, id: &str) -> NodeKey {
    w.pool(id, 1, 1);
    w.job_with(JobSpec { stored: Some(Box::default()), ..job_spec(id, id) });
    w.nodes(id)[0]
}

fn start(w: &mut World, node: NodeKey, job: &str, task: &str) -> AttemptRef {
    let task = w.task(job, task);
    w.run(node, task)
}

/// Returns whether the attempt has given up its slots.
fn report_storing(w: &mut World, node: NodeKey, attempt: AttemptRef) -> bool {
    w.ok(Action::Storing { node, attempt, started: w.now });
    w.cluster.is_storing(attempt.task)
}
