//! Fault rules, drains and the leases of hosts.

use super::{count_rows, owned};
use crate::state::keys::Table;
use crate::state::testing::*;
use crate::state::{Action, TaskPlace};
use lote_shared::model::*;
use lote_shared::protocol::host::PROTOCOL_LABEL;
use lote_shared::spec::JobSpec;

/// Joins a host again, as a worker that knows fault rules.
fn rejoin(w: &mut World, host: HostKey) {
    let (name, mut capacity) = (w.cluster.host(host).unwrap().name.clone(), capacity(4));
    capacity.labels.push((PROTOCOL_LABEL.to_owned(), FAULTS_PROTOCOL.to_string()));
    w.ok(host_joined(&format!("peer-{name}"), &name, 1, capacity));
}

/// Adds a job with one task. The job's owner has the job's name.
fn task_of(w: &mut World, name: &str, faults: FaultRules) -> TaskKey {
    w.job_with(JobSpec { faults, ..owned(name, job_spec(name, "faults")) });
    w.task(name, "t")
}

pub fn faults(w: &mut World) {
    w.pool("faults", 3, 4);
    let nodes = w.nodes("faults");
    for node in &nodes {
        rejoin(w, w.node(*node).host);
    }
    runs_once(w, nodes[0]);
    unfit_host(w, nodes[0], nodes[1]);
    outlives_lease(w, nodes[2]);
}

fn runs_once(w: &mut World, node: NodeKey) {
    let task = task_of(w, "once", FaultRules { runs_once: true, ..FaultRules::default() });
    for (exit_code, state) in [(None, TaskState::Active), (Some(143), TaskState::Completed)] {
        let attempt = w.run(node, task);
        w.end(node, attempt, AttemptOutcome::Interrupted { exit_code, cause: RestartCause::WorkerStopped });
        assert_eq!(w.record(task).state(), state);
    }
}

/// A host is drained once the tasks of two people have failed to start there and have run elsewhere.
fn unfit_host(w: &mut World, bad: NodeKey, good: NodeKey) {
    let host = w.node(bad).host;
    for (name, is_drained) in [("dora", false), ("emil", true)] {
        let task = task_of(w, name, FaultRules { tries_other_hosts: true, ..FaultRules::default() });
        let (attempt, lack) = (w.run(bad, task), SetupLack::KnownFolder);
        let failure = SetupFailure { exit_code: 126, upload: None, reason: "no /home".to_owned(), lack };
        w.end(bad, attempt, AttemptOutcome::SetupFailed(Box::new(failure)));
        assert!(w.assign(bad, &[task]).is_empty() && count_rows(w, Table::UnfitHosts) > 0);
        let attempt = w.run(good, task);
        w.exit(good, attempt, 0);
        assert_eq!(w.cluster.is_draining(host), is_drained);
    }
    w.ok(Action::HostMaintain { peer: w.cluster.host(host).unwrap().peer.clone(), begins: false });
    assert_eq!(w.cluster.planned_drain(host), None);
    assert_eq!(w.cluster.proven_start_failures(w.now).count(), 0);
}

fn outlives_lease(w: &mut World, node: NodeKey) {
    let stays = task_of(w, "stays", FaultRules { outlives_lease: true, ..FaultRules::default() });
    let (host, tasks) = (w.node(node).host, [stays, task_of(w, "stops", FaultRules::default())]);
    let attempts = tasks.map(|task| w.run(node, task));
    let places = [TaskPlace::Running { node }, TaskPlace::Ready];
    w.pass_ms(30_000);
    w.ok(Action::LeaseExpired { host });
    assert_eq!(tasks.map(|task| w.record(task).place), places);
    w.pass_ms(300_000);
    w.ok(Action::HostLost { host });
    assert_eq!(w.cluster.restart_cause(stays), Some(RestartCause::HostLost));
    rejoin(w, host);
    w.ok(Action::Resume { node, boot: BootId(1), attempts: attempts.to_vec() });
    assert_eq!(tasks.map(|task| w.record(task).place), places);
    assert_eq!(tasks.map(|task| w.cluster.restart_count(w.record(task))), [0, 1]);
    w.pass_ms(10_000);
    w.exit(node, attempts[0], 0);
}

pub fn drains(w: &mut World) {
    let hosts @ [planned, failed, _] = ["planned", "failed", "maintained"].map(|name| w.host(name, 4));
    let (at, reason) = (w.now.plus_ms(60_000), "new disk".to_owned());
    w.ok(Action::HostDrainAt { peer: "peer-planned".to_owned(), at, reason });
    for is_due in [false, true] {
        w.pass_ms(30_000);
        assert_eq!(w.act(Action::HostDrainDue { host: planned }).is_ok(), is_due);
        assert_eq!(w.cluster.is_draining(planned), is_due);
    }
    w.ok(Action::HostFailed { host: failed, reason: "the prolog failed".to_owned() });
    w.ok(Action::HostMaintain { peer: "peer-maintained".to_owned(), begins: true });
    assert_eq!(hosts.map(|host| w.cluster.planned_drain(host).unwrap().is_fault), [false, true, false]);
    assert_eq!(count_rows(w, Table::PlannedDrain), 3);
}

pub fn settings(w: &mut World) {
    for lease_ms in [60_000, 5_000] {
        w.ok(Action::LeaseSet { lease_ms });
    }
    for (revision, longest_ms) in [(1, 60_000), (2, 5_000)] {
        assert_eq!(w.act(Action::LeaseSettled { revision }).is_ok(), revision == 2);
        assert_eq!(w.cluster.lease_terms(30_000).longest_ms, longest_ms);
    }
    let troubles = [GpuTrouble::Lost, GpuTrouble::Foreign, GpuTrouble::Idle(TaskKey(1))];
    let condition = HostCondition {
        has_kernel_limits: true,
        has_gpu_filter: true,
        has_old_keeper: true,
        usable_gpus: 1,
        gpu_troubles: (0..).map(|number| format!("GPU-{number}")).zip(troubles).collect(),
    };
    let host = w.node(w.nodes("all")[0]).host;
    w.ok(Action::HostCondition { host, condition: condition.clone() });
    assert_eq!(w.cluster.host_condition(host), Some(&condition));
    assert_eq!([Table::Lease, Table::HostCondition].map(|table| count_rows(w, table)), [1, 1]);
}
