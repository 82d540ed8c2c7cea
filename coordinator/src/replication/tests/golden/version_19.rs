//! The history for the log `version-19/new`: the raise to version 19, workers with one owner, tasks
//! that wait for a lost machine, and warm tasks.

use lote_core::state::accounts::access_tokens::{AccessChange, AccessToken, Rights};
use lote_core::state::cluster_version::{OLDEST, SupportedVersions, VersionSupportReport};
use lote_core::state::command::{ReplacementMode, TokenClaim};
use lote_core::state::invariants::InvariantChecker;
use lote_core::state::members::worker_owners::{OwnedToken, WorkerOwner};
use lote_core::state::tasks::warm_tasks::{LoanChange, RETURN_DELAY_MS};
use lote_core::state::testing::*;
use lote_core::state::{Action, ClusterVersion};
use lote_types::model::{AttemptRef, FaultRules, NodeKey, TaskKey, Timestamp, TokenId};
use lote_types::protocol::host::PROTOCOL_LABEL;
use lote_types::spec::JobSpec;

pub fn history() -> World {
    let mut w = World::unsaid();
    w.ok(Action::VersionRaise { to: ClusterVersion::V18, witnesses: Vec::new() });

    let parts = [before_the_raise, raise, removed_keys, tokens, owners, lost_machine, warm_task];
    for part in parts {
        w.pass_ms(1_000);
        w.take_events();
        part(&mut w);

        InvariantChecker::every_step().check(&w.cluster).unwrap();
        assert_eq!(w.reload().digest(), w.cluster.digest());
    }
    w
}

/// Version 18 forgets old keys, and starts a lost task again at once.
fn before_the_raise(w: &mut World) {
    (0..20).for_each(|number| w.rotate_key(&[number]));
    assert!(w.cluster.removed_keys(ACCOUNT).len() < 20);

    let (node, attempt, _) = run_in_real_folder(w, "early", 0);
    w.ok(Action::HostLost { host: w.node(node).host });
    assert!(w.record(attempt.task).held_by().is_none());
}

fn raise(w: &mut World) {
    let supported = SupportedVersions { oldest: OLDEST, newest: ClusterVersion::V19 };
    let peers = w.cluster.coordinators().map(|member| member.peer.clone());
    let witnesses = peers.map(|peer| VersionSupportReport { peer, supported }).collect();
    w.ok(Action::VersionRaise { to: ClusterVersion::V19, witnesses });
}

fn removed_keys(w: &mut World) {
    (20..40).for_each(|number| w.rotate_key(&[number]));
    assert!(w.cluster.removed_keys(ACCOUNT).len() > 20);
}

/// A restore suspends both access tokens, and the operator enables one.
fn tokens(w: &mut World) {
    for number in [1, 2] {
        let name = format!("t{number}");
        let token = AccessToken { number, name, rights: Rights::All, expires: Timestamp(u64::MAX) };
        w.ok(Action::AccessChange { change: AccessChange::Issue(token) });
    }
    w.ok(Action::AccessChange { change: AccessChange::SuspendAll { restored: w.now } });
    w.ok(Action::AccessChange { change: AccessChange::Enable("t2".to_owned()) });

    let is_valid = |number| w.cluster.access_token(ACCOUNT, number, w.now).is_some();
    assert_eq!([1, 2].map(is_valid), [false, true]);
}

fn owners(w: &mut World) {
    let id = TokenId(19);
    let secret_hash = [7; 32];
    let owner = WorkerOwner::User("ann".to_owned());
    let expires = w.now.plus_ms(60_000);
    let token = OwnedToken { id, secret_hash, expires, uses: 1, note: String::new(), owner };
    w.ok(Action::OwnedTokenAdd { token: Box::new(token) });
    w.ok(Action::MemberAdmit {
        token: Some(TokenClaim { token: id, secret_hash }),
        admission: Box::new(worker("peer-anns")),
        replacing: ReplacementMode::AtOnce,
    });
    let host = w.host("anns", 1);
    assert!(!w.cluster.serves(host, ACCOUNT, None));

    let team = w.account("team");
    w.act_as(team, Action::OwnAccountSet { is_own: true }).unwrap();
    assert!(w.cluster.is_own_account(team));
}

/// The task waits for its machine, even for one that is being removed, until its owner says that
/// the machine is off.
fn lost_machine(w: &mut World) {
    let (node, attempt, _) = run_in_real_folder(w, "lost", 0);
    let host = w.node(node).host;
    let peer = w.cluster.host(host).unwrap().peer.clone();
    w.ok(Action::HostDrain { peer, forced: false });
    w.ok(Action::HostLost { host });
    assert!(w.record(attempt.task).held_by().is_some());

    w.ok(Action::GiveUp { attempts: vec![attempt] });
    assert!(w.record(attempt.task).held_by().is_none());
}

/// Of five loans, one succeeds, one fails, one is given back, one is cancelled, and one returns
/// when the warm task ends.
fn warm_task(w: &mut World) {
    let (node, borrower, loans) = run_in_real_folder(w, "warm", 5);
    let end = |index: usize, exit_code| LoanChange::End {
        tasks: vec![loans[index]],
        exit_code,
        awaits_files: false,
    };
    let take = LoanChange::Take { count: 5, except: Vec::new() };
    for change in [take, end(0, 0), end(1, 3), LoanChange::GiveBack { tasks: vec![loans[2]] }] {
        w.ok(Action::Loans { borrower, change });
    }
    w.ok(Action::TasksTerminate { job: job_id("warm"), tasks: vec![task_id("t4")] });
    assert_eq!(w.cluster.open_loans(borrower).count(), 1);

    w.exit(node, borrower, 0);
    w.pass_ms(RETURN_DELAY_MS);
    w.ok(Action::RetryDue { tasks: vec![loans[4]] });
    let counts = w.job_record("warm").counts;
    assert_eq!((counts.active, counts.succeeded, counts.failed), (2, 2, 2));
}

/// Creates a pool and a job of this name. Returns its node, the attempt of its first task, and the
/// tasks that wait.
fn run_in_real_folder(
    w: &mut World,
    name: &str,
    waiting: usize,
) -> (NodeKey, AttemptRef, Vec<TaskKey>) {
    w.pool(name, 1, 2);
    let node = w.nodes(name)[0];
    let mut host = w.cluster.host(w.node(node).host).unwrap().clone();
    host.capacity.labels.push((PROTOCOL_LABEL.to_owned(), "19".to_owned()));
    w.ok(host_joined(&host.peer, &host.name, host.boot.0, host.capacity));

    let faults = FaultRules { outlives_lease: true, ..FaultRules::default() };
    w.job_with(JobSpec { faults, ..job_spec(name, name) });
    let mut tasks = w.tasks(name, waiting + 1);
    let attempt = w.run(node, tasks.remove(0));
    (node, attempt, tasks)
}
