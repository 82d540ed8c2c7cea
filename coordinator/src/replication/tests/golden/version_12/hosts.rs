//! Machines that grow, and drains for failed hooks.

use super::lab::{Lab, MACHINE, cores, rejoin};
use super::{check, count_rows, is_raised};
use lote_core::state::command::{CursorKey, NodeChange};
use lote_core::state::keys::StoreTable;
use lote_core::state::testing::*;
use lote_core::state::{Action, RefusalCode};
use lote_types::model::*;
use lote_types::spec::ClusterHold;

/// One letter for each host: `.` in service, `d` drained for now, `D` drained until an operator
/// acts.
fn drains(w: &World, nodes: &[NodeKey]) -> String {
    let letter = |node: &NodeKey| match w.node(*node).host {
        host if w.cluster.has_lasting_drain(host) => 'D',
        host if w.cluster.is_draining(host) => 'd',
        _ => '.',
    };
    nodes.iter().map(letter).collect()
}

fn fail_prolog(w: &mut World, node: NodeKey, task: TaskKey) {
    let attempt = w.assign(node, &[task])[0];
    let report = HookReport::PrologFailed { task, reason: "over quota".to_owned() };
    w.ok(Action::HostHook { host: w.node(node).host, report });
    w.end(
        node,
        attempt,
        AttemptOutcome::Interrupted { exit_code: None, cause: RestartCause::PrologFailed },
    );
}

pub fn gained_cores(w: &mut World) {
    let (_, [node]) = Lab::new(w, "grows");
    let slots = if is_raised(w) { 8 } else { 4 };
    for cores in [8, 2] {
        rejoin(w, w.node(node).host, Resources { cores, ..MACHINE });
        assert_eq!(w.node(node).slots, slots);
    }
}

/// A recovery ends the drain of the health check, and keeps what operators have decided.
pub fn health(w: &mut World) {
    let (_, nodes @ [_, disabled, _]) = Lab::new(w, "health");
    let hosts @ [planned, _, maintained] = nodes.map(|node| w.node(node).host);
    let peer = |w: &World, host| w.cluster.host(host).unwrap().peer.clone();
    let at = w.now.plus_ms(3_600_000);
    w.ok(Action::HostDrainAt { peer: peer(w, planned), at, reason: "new disks".to_owned() });
    w.change_node(disabled, NodeChange::DisableScheduling(DeallocationOption::TaskCompletion))
        .unwrap();

    for host in hosts {
        w.ok(Action::HostHook {
            host,
            report: HookReport::Unhealthy { reason: "no GPU".to_owned() },
        });
    }
    w.ok(Action::HostMaintain { peer: peer(w, maintained), begins: true });
    assert_eq!(drains(w, &nodes), "ddD");
    assert_eq!(count_rows(w, StoreTable::HookFaults), 2);
    check(w);

    let [.., refused] =
        hosts.map(|host| w.act(Action::HostHook { host, report: HookReport::Healthy }));
    assert_eq!(code(refused), RefusalCode::Fenced);
    assert_eq!(drains(w, &nodes), "..D");
    assert_eq!(w.cluster.planned_drain(planned).unwrap().at, at);
    assert_eq!(w.node(disabled).state, NodeState::Offline);
}

/// A drain lasts once the task has started elsewhere.
pub fn prolog_of_host(w: &mut World) {
    let (lab, nodes @ [bad, good]) = Lab::new(w, "suspect");
    let task = lab.task(w, "ann", cores(2));
    fail_prolog(w, bad, task);
    assert_eq!(drains(w, &nodes), "d.");
    w.run(good, task);
    assert_eq!(drains(w, &nodes), "D.");
}

/// Two hosts are on trial twice. Another person's prolog passes the first time, and fails the
/// second time.
pub fn prolog_of_owner(w: &mut World) {
    let (lab, nodes @ [first, second, spare]) = Lab::new(w, "trial");
    let host = w.node(second).host;
    let begin_trial = |w: &mut World, name| {
        let task = lab.task(w, name, cores(2));
        fail_prolog(w, first, task);
        fail_prolog(w, second, task);
        assert_eq!(drains(w, &nodes), "...");
        assert_eq!(
            w.job_record(&lab.job(name)).cluster_hold(),
            Some(ClusterHold::PrologFailed(host))
        );
        assert!(w.assign(spare, &[task]).is_empty());
        check(w);
        task
    };

    begin_trial(w, "ann");
    let passes = lab.task(w, "bob", cores(2));
    w.run(first, passes);
    assert_eq!(w.cluster.prolog_failure(host), None);

    let held = begin_trial(w, "cleo");
    let fails = lab.task(w, "dora", cores(2));
    fail_prolog(w, second, fails);
    assert_eq!(drains(w, &nodes), "DD.");
    w.run(spare, held);

    // No held job is left, so this command only records the cursor's encoding.
    let _ = w.act(Action::Continue { cursor: CursorKey::Holds(host) });
}
