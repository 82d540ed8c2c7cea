//! The history for the log `version-16/new`: the raise to version 16, and the rows and rules that
//! this version added.

mod jobs;
mod nodes;

use lote_core::state::cluster_version::{OLDEST, SupportedVersions, VersionSupportReport};
use lote_core::state::invariants::InvariantChecker;
use lote_core::state::testing::*;
use lote_core::state::{Action, ClusterVersion};

/// These parts run before and after the raise, so that the log holds both sides of each rule.
const CHANGED_RULES: &[fn(&mut World)] =
    &[jobs::new_members, jobs::wrong_pattern, nodes::old_starts, nodes::faulty_disk];

/// Some commands are refused on purpose: a build that accepts one of them comes to another state.
pub fn history() -> World {
    let mut w = World::unsaid();
    w.ok(Action::VersionRaise { to: ClusterVersion::V15, witnesses: Vec::new() });

    for part in [CHANGED_RULES, &[raise], CHANGED_RULES].concat() {
        w.pass_ms(1_000);
        w.take_events();
        part(&mut w);
        check(&w);
    }
    w
}

/// Checks the invariants, and that the rows hold the whole state.
#[track_caller]
fn check(w: &World) {
    InvariantChecker::every_step().check(&w.cluster).unwrap();
    assert_eq!(w.reload().digest(), w.cluster.digest());
}

fn is_raised(w: &World) -> bool {
    w.cluster.version() >= ClusterVersion::V16
}

/// A name that no earlier command has used.
fn new_name(w: &World) -> String {
    format!("n{}", w.log.len())
}

fn raise(w: &mut World) {
    let supported = SupportedVersions { oldest: OLDEST, newest: ClusterVersion::V16 };
    let peers = w.cluster.coordinators().map(|member| member.peer.clone());
    let witnesses = peers.map(|peer| VersionSupportReport { peer, supported }).collect();
    w.ok(Action::VersionRaise { to: ClusterVersion::V16, witnesses });
}
