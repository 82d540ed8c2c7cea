//! The history for the log `version-14/new`: the raise to version 14, and the commands, rows and
//! rules that this version added.

mod clock;
mod node_systems;
mod remotes;
mod specs;

use lote_core::state::invariants::InvariantChecker;
use lote_core::state::testing::*;
use lote_core::state::{Action, ClusterVersion};

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// These parts run before and after the raise, so that the log holds both sides of each rule.
const CHANGED_RULES: &[fn(&mut World)] =
    &[specs::new_members, specs::pool_identity, remotes::worker_past_its_end, clock::leap];

const ADDITIONS: &[fn(&mut World)] = &[
    specs::auto_pool_patch,
    node_systems::placement_and_reimage,
    node_systems::preempted_node,
    clock::steps,
];

/// Some commands are refused on purpose: a build that accepts one of them comes to another state.
pub fn history() -> World {
    let mut w = World::unsaid();
    w.ok(Action::VersionRaise { to: ClusterVersion::V13, witnesses: Vec::new() });
    remotes::add_remote(&mut w);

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
    w.cluster.version() >= ClusterVersion::V14
}

/// A name that no earlier command has used.
fn new_name(w: &World) -> String {
    format!("n{}", w.log.len())
}

/// A remote's worker becomes unreachable before the raise, and is kept by the new rule.
fn raise(w: &mut World) {
    let host = remotes::unreachable_worker(w);
    w.act(Action::ClockStep { to: w.now.plus_ms(DAY_MS) }).unwrap_err();

    w.ok(Action::VersionRaise { to: ClusterVersion::V14, witnesses: Vec::new() });
    w.pass_ms(HOUR_MS);
    w.act(Action::HostForgetDue { host }).unwrap_err();
}
