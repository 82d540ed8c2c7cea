//! Reboots of machines, and the history of hosts.

use crate::state::subjects::hosts::history::HISTORY_MAX;
use crate::state::testing::*;
use crate::state::{Action, Reply};
use lote_types::model::{
    BootReport, HostKey, KernelBootId, MachineBoot, REBOOT_TIMEOUT_MS, Timestamp,
};
use lote_types::protocol::host::{PROTOCOL, PROTOCOL_LABEL};

const HOST: HostKey = HostKey(1);

/// One host with a node, whose worker can reboot.
fn world() -> World {
    let mut w = World::new();
    w.pool("p", 1, 1);
    assert!(request(&mut w).unwrap_err().detail.contains("earlier release"));

    let mut host = w.cluster.host(HOST).unwrap().clone();
    host.capacity.labels.push((PROTOCOL_LABEL.to_owned(), PROTOCOL.to_string()));
    w.ok(host_joined(&host.peer, &host.name, 1, host.capacity));
    boot(&mut w, 1);
    w
}

fn peer(w: &World) -> String {
    w.cluster.host(HOST).unwrap().peer.clone()
}

fn request(w: &mut World) -> Reply {
    w.act(Action::HostReboot { peer: peer(w), reason: None })
}

fn is_issued(w: &mut World) -> bool {
    w.act(Action::HostRebootDue { host: HOST }).is_ok()
}

fn boot(w: &mut World, id: u8) {
    assert_eq!(w.reload().digest(), w.cluster.digest());
    let boot = MachineBoot {
        id: KernelBootId([id; 16]),
        since: Timestamp(0),
        kernel: "6.1".to_owned(),
        has_reboot_command: true,
    };
    w.ok(Action::HostBoot { host: HOST, report: BootReport::Running(boot) });
    assert_eq!(w.reload().digest(), w.cluster.digest());
}

#[test]
fn a_machine_reboots_once_and_only_when_idle() {
    let mut w = world();
    let node = w.nodes("p")[0];
    w.job("j", "p");
    let task = w.task("j", "t");
    let attempt = w.run(node, task);

    request(&mut w).unwrap();
    assert!(!is_issued(&mut w));
    w.exit(node, attempt, 0);
    assert!(is_issued(&mut w));
    request(&mut w).unwrap();
    assert!(!is_issued(&mut w) && !w.cluster.node_accepts(node));

    boot(&mut w, 2);
    assert!(!is_issued(&mut w) && w.cluster.node_accepts(node));
}

#[test]
fn resuming_removing_or_restoring_ends_the_request() {
    let peer = peer(&world());
    for action in [
        Action::HostMaintain { peer: peer.clone(), begins: false },
        Action::HostDrain { peer, forced: false },
        Action::CoordinatorFounded { admission: Box::new(coordinator("restored")), member: 9 },
    ] {
        let mut w = world();
        request(&mut w).unwrap();
        w.ok(action);
        assert_eq!(w.cluster.pending_reboot(HOST), None);
    }
}

#[test]
fn later_drains_outlast_the_reboot() {
    let mut w = world();
    w.ok(Action::HostDrainAt {
        peer: peer(&w),
        at: w.now.plus_ms(60_000),
        reason: "fans".to_owned(),
    });
    let planned = w.cluster.planned_drain(HOST).cloned();
    request(&mut w).unwrap();
    boot(&mut w, 2);
    assert_eq!(w.cluster.planned_drain(HOST), planned.as_ref());
    assert!(!w.cluster.is_draining(HOST));

    request(&mut w).unwrap();
    w.ok(Action::HostMaintain { peer: peer(&w), begins: true });
    assert!(is_issued(&mut w));
    boot(&mut w, 3);
    assert!(w.cluster.has_lasting_drain(HOST));

    request(&mut w).unwrap();
    w.ok(Action::HostFailed { host: HOST, reason: "its epilog failed".to_owned() });
    boot(&mut w, 4);
    assert!(w.cluster.planned_drain(HOST).unwrap().is_fault);
}

#[test]
fn an_overdue_reboot_can_be_repeated_and_its_late_failure_is_ignored() {
    let mut w = world();
    request(&mut w).unwrap();
    assert!(is_issued(&mut w));
    let order = w.cluster.pending_reboot(HOST).unwrap().order.unwrap();

    w.pass_ms(REBOOT_TIMEOUT_MS + 1);
    request(&mut w).unwrap();
    assert!(is_issued(&mut w));
    assert!(
        !w.cluster
            .is_new_boot_report(HOST, &BootReport::RebootFailed { order, reason: String::new() })
    );
}

#[test]
fn the_history_keeps_the_latest_events() {
    let mut w = world();
    for begins in [true, false].repeat(HISTORY_MAX) {
        w.ok(Action::HostMaintain { peer: peer(&w), begins });
    }
    boot(&mut w, 2);

    let texts: Vec<_> = w.cluster.host_history(HOST).map(|(_, event)| event.to_string()).collect();
    assert_eq!(
        texts[HISTORY_MAX - 2..],
        ["resumed", "rebooted into Linux 6.1; Lote did not request this reboot"]
    );
}
