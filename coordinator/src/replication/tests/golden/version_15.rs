//! The history for the log `version-15/new`: the raise to version 15, and the commands, rows and
//! rules that this version added.

mod accounts;
mod jobs;
mod pools;
mod url_history;

use lote_core::state::cluster_version::{OLDEST, SupportedVersions, VersionSupportReport};
use lote_core::state::invariants::InvariantChecker;
use lote_core::state::keys::{self, StoreTable};
use lote_core::state::testing::*;
use lote_core::state::{Action, ClusterVersion};

/// These parts run before and after the raise, so that the log holds both sides of each rule.
const CHANGED_RULES: &[fn(&mut World)] = &[
    accounts::operator_in_audit_log,
    accounts::removal,
    jobs::stored_jobs,
    jobs::late_result,
    pools::waking,
    url_history::removed_keys,
    url_history::former_endpoints,
];

const ADDITIONS: &[fn(&mut World)] = &[pools::growth_under_quota];

/// Some commands are refused on purpose: a build that accepts one of them comes to another state.
pub fn history() -> World {
    let mut w = World::unsaid();
    w.ok(Action::VersionRaise { to: ClusterVersion::V14, witnesses: Vec::new() });

    for part in [CHANGED_RULES, &[raise], CHANGED_RULES, ADDITIONS].concat() {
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
    w.cluster.version() >= ClusterVersion::V15
}

/// A name that no earlier command has used.
fn new_name(w: &World) -> String {
    format!("n{}", w.log.len())
}

fn row_count(w: &World, table: StoreTable) -> usize {
    w.rows.keys().filter_map(|key| keys::split(key)).filter(|(_, found, _)| *found == table).count()
}

fn raise(w: &mut World) {
    let supported = SupportedVersions { oldest: OLDEST, newest: ClusterVersion::V15 };
    let peers = w.cluster.coordinators().map(|member| member.peer.clone());
    let witnesses = peers.map(|peer| VersionSupportReport { peer, supported }).collect();
    w.ok(Action::VersionRaise { to: ClusterVersion::V15, witnesses });
}
