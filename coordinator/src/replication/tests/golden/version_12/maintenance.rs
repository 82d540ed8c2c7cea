//! Surveys, histories and reboots of machines, tokens that grant trust, and the time of the last
//! backup.

use super::lab::{Lab, MACHINE, cores, rejoin};
use super::{check, count_rows, is_raised};
use lote_core::state::keys::StoreTable;
use lote_core::state::members::worker_history::{HISTORY_MAX, HostEvent};
use lote_core::state::testing::*;
use lote_core::state::{
    Action, ClusterSettings, HostRecord, MembershipCode, Precondition, RefusalCode,
    ReplacementMode, TokenClaim,
};
use lote_types::model::*;

fn host_of(w: &World, node: NodeKey) -> HostRecord {
    w.cluster.host(w.node(node).host).unwrap().clone()
}

fn events(w: &World, host: HostKey) -> Vec<HostEvent> {
    w.cluster.host_history(host).map(|(_, event)| event.clone()).collect()
}

fn report_boot(w: &mut World, host: HostKey, id: u8, has_reboot_command: bool) {
    let boot = MachineBoot {
        id: KernelBootId([id; 16]),
        since: w.now,
        kernel: "6.1".to_owned(),
        has_reboot_command,
    };
    w.ok(Action::HostBoot { host, report: BootReport::Running(boot) });
}

pub fn host_history(w: &mut World) {
    let (_, [node]) = Lab::new(w, "history");
    let HostRecord { key: host, peer, name, capacity, .. } = host_of(w, node);

    w.ok(Action::HostLost { host });
    rejoin(w, host, MACHINE);
    w.ok(host_joined(&peer, &name, 2, capacity));
    w.ok(Action::HostCondition {
        host,
        condition: HostHealth { usable_gpus: 1, ..HostHealth::default() },
    });
    w.ok(Action::HostTrust { peer: peer.clone(), is_trusted: true });
    for begins in [true, false] {
        w.ok(Action::HostMaintain { peer: peer.clone(), begins });
    }
    w.ok(Action::MemberRemove { peer });

    let found = events(w, host);
    for event in [
        HostEvent::Joined,
        HostEvent::Software("0.1.0".to_owned()),
        HostEvent::Lost,
        HostEvent::Returned,
        HostEvent::StartedAfresh,
        HostEvent::Offers(Resources { gpus: 1, ..MACHINE }),
        HostEvent::Trusted(true),
        HostEvent::Resumed,
        HostEvent::Removed,
    ] {
        assert_eq!(found.contains(&event), is_raised(w), "{event:?} in {found:?}");
    }
}

pub fn full_history(w: &mut World) {
    let host = w.host("restless", 4);
    for begins in [true, false].repeat(HISTORY_MAX / 2) {
        w.ok(Action::HostMaintain { peer: "peer-restless".to_owned(), begins });
    }
    assert_eq!(events(w, host).len(), HISTORY_MAX);
}

pub fn departed_node(w: &mut World) {
    let (_, [node]) = Lab::new(w, "departed");
    let pool = w.cluster.pool(w.node(node).pool).unwrap().id.clone();
    w.ok(Action::PoolDelete { pool, condition: Precondition::default() });
    w.obey();
    assert!(w.cluster.node(node).is_none());
    assert_eq!(w.cluster.host_of_node(node).is_some(), is_raised(w));
}

/// A machine reboots once it is idle. If an operator drains it before the reboot ends, it stays
/// drained.
pub fn reboot(w: &mut World) {
    let (lab, [node]) = Lab::new(w, "reboot");
    let HostRecord { key: host, peer, .. } = host_of(w, node);
    let request = Action::HostReboot { peer: peer.clone(), reason: Some("new kernel".to_owned()) };
    let task = lab.task(w, "runs", cores(2));
    let attempt = w.run(node, task);

    for has_command in [false, true] {
        report_boot(w, host, 1, has_command);
        assert_eq!(w.act(request.clone()).is_ok(), has_command);
    }
    assert_eq!(code(w.act(Action::HostRebootDue { host })), RefusalCode::Fenced);
    w.exit(node, attempt, 0);
    w.ok(Action::HostRebootDue { host });
    check(w);
    report_boot(w, host, 2, true);
    assert!(w.cluster.node_accepts(node));

    w.ok(request);
    w.ok(Action::HostMaintain { peer, begins: true });
    report_boot(w, host, 3, true);
    assert!(w.cluster.has_lasting_drain(host));
    assert_eq!(count_rows(w, StoreTable::PendingReboot), 0);
}

/// A reboot is taken back, and the next one is repeated and then fails.
pub fn failed_reboot(w: &mut World) {
    let (_, [node]) = Lab::new(w, "stuck");
    let HostRecord { key: host, peer, .. } = host_of(w, node);
    let issue = |w: &mut World| {
        w.ok(Action::HostReboot { peer: peer.clone(), reason: None });
        w.ok(Action::HostRebootDue { host });
        w.cluster.pending_reboot(host).unwrap().order.unwrap()
    };
    report_boot(w, host, 1, true);

    issue(w);
    w.ok(Action::HostMaintain { peer: peer.clone(), begins: false });
    assert_eq!(w.cluster.pending_reboot(host), None);

    let overdue = issue(w);
    w.pass_ms(REBOOT_TIMEOUT_MS + 1);
    for (order, counts) in [(overdue, false), (issue(w), true)] {
        let report = BootReport::RebootFailed { order, reason: "access denied".to_owned() };
        assert_eq!(w.act(Action::HostBoot { host, report }).is_ok(), counts);
        assert_eq!(w.cluster.planned_drain(host).unwrap().is_fault, counts);
    }
}

/// A survey names the GPUs' model, and stays until the worker of a release joins.
pub fn survey(w: &mut World) {
    let (_, [node]) = Lab::new(w, "survey");
    let HostRecord { key: host, name, .. } = host_of(w, node);

    let survey = HostSurvey {
        faults: vec![
            MachineFault::warning(FaultSubject::Gpus, "the load is unknown"),
            MachineFault::warning(FaultSubject::Address, "the address is a guess"),
            MachineFault::fatal(FaultSubject::Memory, "the size is unknown"),
            MachineFault::fatal(FaultSubject::Users, "all ids are taken"),
        ],
        gpu_model: Some("NVIDIA A100".to_owned()),
        step_ports: "7000-7999".parse().unwrap(),
    };
    w.ok(Action::HostSurvey { host, survey: survey.clone() });
    assert_eq!(host_of(w, node).capacity.gpu_type(), Some("NVIDIA A100"));
    check(w);

    rejoin(w, host, MACHINE);
    assert_eq!(w.cluster.host_survey(host), Some(&survey));
    w.machine(&name, MACHINE);
    assert_eq!(count_rows(w, StoreTable::HostSurvey), 0);
}

pub fn backup(w: &mut World) {
    w.ok(Action::BackupTaken);
    assert_eq!(w.cluster.last_backup(), Some(w.now));
}

/// A token grants trust to one worker, and only once.
pub fn trust_token(w: &mut World) {
    let settings = ClusterSettings {
        cluster_id: "lab".to_owned(),
        lease_ms: 30_000,
        ca_certificate: String::new(),
    };
    w.ok(Action::ClusterInit { settings: Box::new(settings) });
    let token = TokenId(1);
    let secret_hash = [7; 32];
    let join = |peer| Action::MemberAdmit {
        token: Some(TokenClaim { token, secret_hash }),
        admission: Box::new(worker(peer)),
        replacing: ReplacementMode::AtOnce,
    };

    w.ok(Action::TrustTokenAdd {
        token,
        secret_hash,
        expires: w.now.plus_ms(3_600_000),
        note: "login".to_owned(),
    });
    w.ok(join("first"));
    w.ok(host_joined("first", "first", 1, capacity(4)));
    assert!(w.cluster.is_trusted("first"));
    assert_eq!(code(w.act(join("second"))), RefusalCode::Membership(MembershipCode::TokenUsedUp));

    w.ok(Action::HostTrust { peer: "first".to_owned(), is_trusted: false });
    w.ok(join("first"));
    assert!(!w.cluster.is_trusted("first"));
}

/// A failure outlasts a pending reboot, and a restore cancels such a reboot.
pub fn disturbed_reboots(w: &mut World) {
    let (_, nodes) = Lab::new(w, "disturbed");
    let hosts @ [failed, _] = nodes.map(|node| {
        let HostRecord { key, peer, .. } = host_of(w, node);
        report_boot(w, key, 1, true);
        w.ok(Action::HostReboot { peer, reason: None });
        key
    });

    w.ok(Action::HostFailed { host: failed, reason: "its epilog failed".to_owned() });
    report_boot(w, failed, 2, true);
    w.ok(Action::CoordinatorFounded { admission: Box::new(coordinator("restored")), member: 1 });
    assert_eq!(hosts.map(|host| w.cluster.planned_drain(host).unwrap().is_fault), [true; 2]);
    assert_eq!(count_rows(w, StoreTable::PendingReboot), 0);
}
