//! The history for the log `version-13/new`: the raise to version 13, and the commands, rows and
//! rules that this version added.

mod attempts;
mod backups;
mod borrowers;
mod jobs;
mod lab;
mod workers;

use lab::{Lab, cores};
use lote_core::state::invariants::InvariantChecker;
use lote_core::state::keys::StoreTable;
use lote_core::state::testing::*;
use lote_core::state::{Action, ClusterVersion, RefusalCode, keys};

/// These parts run before and after the raise, so that the log holds both sides of each rule.
const CHANGED_RULES: &[fn(&mut World)] = &[
    attempts::restarted_task,
    attempts::deleted_while_waiting,
    borrowers::order_within_limit,
    borrowers::waiting_borrower,
    jobs::sweep_descriptions,
    jobs::dependency_on_resumed_task,
    workers::temporary_worker,
    stored_messages,
];

const ADDITIONS: &[fn(&mut World)] =
    &[jobs::failure_limit, workers::remote, workers::remote_token, backups::schedule];

/// Some commands are refused on purpose: a build that accepts one of them comes to another state.
pub fn history() -> World {
    let mut w = World::unsaid();
    w.ok(Action::VersionRaise { to: ClusterVersion::V12, witnesses: Vec::new() });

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
    w.cluster.version() >= ClusterVersion::V13
}

fn count_rows(w: &World, table: StoreTable) -> usize {
    w.rows.keys().filter(|key| keys::split(key).is_some_and(|(_, found, _)| found == table)).count()
}

/// A task fails before the raise, and is restarted by the new rules.
fn raise(w: &mut World) {
    let (lab, [node]) = Lab::new(w, "raise");
    let task = lab.task(w, "across", cores(2));
    let attempt = w.run(node, task);
    w.exit(node, attempt, 1);

    let leave = Action::HostLeft { host: w.node(node).host };
    assert_eq!(code(w.act(leave.clone())), RefusalCode::OperationInvalidForCurrentState);
    w.ok(Action::VersionRaise { to: ClusterVersion::V13, witnesses: Vec::new() });
    assert_eq!(code(w.act(leave)), RefusalCode::Fenced, "the worker is not temporary");

    w.reactivate(&lab.job("across"), "t").unwrap();
    assert!(w.rows.contains_key(&keys::first_attempt(ACCOUNT, task)[..]));
}

/// The reply to a refused command is stored, in the wording of the cluster's version.
fn stored_messages(w: &mut World) {
    let name = || "a b".to_owned();
    for (action, new_words) in [
        (Action::AccountRemove { name: "lote".to_owned() }, "cannot be removed"),
        (Action::LimitSet { name: name(), most: Some(1) }, "is not a valid name"),
        (Action::LimitEach { name: "unknown".to_owned(), each: Some(1) }, "built-in limits"),
        (host_joined(&name(), &name(), 1, capacity(1)), "is not a worker"),
    ] {
        let refusal = w.act(action).unwrap_err();
        assert_eq!(refusal.detail.contains(new_words), is_raised(w), "{refusal}");
    }
}
