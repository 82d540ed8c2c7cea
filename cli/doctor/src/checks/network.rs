//! Whether the machines reach each other as the parts of a job must.

use super::{CheckTarget, probe_all};
use crate::probe_jobs::{ProbeError, ProbeJob};
use crate::probe_programs::Probe;
use crate::probe_programs::network::{
    AddressProbeResult, ConnectionResult, ConnectionTest, Endpoint, START_SIGNAL,
};
use crate::report::{CheckOutcome, DoctorCheck};
use futures::future::join_all;
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

const NO_SECOND_MACHINE: &str = "no second machine runs the check";
const READY_TIMEOUT: Duration = Duration::from_secs(16);

/// A machine that takes part in the connection test.
struct Peer<'a> {
    target: &'a CheckTarget<'a>,
    endpoint: Endpoint,
    /// The machine's range of ports for steps.
    ports: String,
}

/// A machine's connections to all peers, in their order.
type PeerConnections = Result<Vec<ConnectionResult>, ProbeError>;

pub async fn check(targets: &[CheckTarget<'_>]) {
    let checks = [DoctorCheck::Connections, DoctorCheck::HostName];
    if is_one_machine(targets) {
        for target in targets {
            checks
                .iter()
                .for_each(|check| target.record(*check, CheckOutcome::skipped(NO_SECOND_MACHINE)));
        }
        return;
    }

    let mut peers = Vec::new();
    for (target, result) in
        probe_all::<AddressProbeResult>(targets, &checks, |target| target.job(&Probe::Addresses))
            .await
    {
        let address = target.placement.host.address.clone();
        target.record(DoctorCheck::HostName, judge_host_name(result.of_own_name));

        match result.free_port {
            Ok(port) => {
                let endpoint =
                    Endpoint { address, port, greeting: uuid::Uuid::new_v4().to_string() };
                peers.push(Peer { target, endpoint, ports: result.ports });
            }
            Err(reason) => target.record(
                DoctorCheck::Connections,
                CheckOutcome::failed(reason, "give the worker a wider range with --step-ports"),
            ),
        }
    }

    let connections = test_connections(&peers).await;
    for (index, peer) in peers.iter().enumerate() {
        peer.target
            .record(DoctorCheck::Connections, judge_connections(index, &peers, &connections));
    }
}

/// Whether the workers are all on one machine, as those of `lote up` are.
fn is_one_machine(targets: &[CheckTarget]) -> bool {
    targets.windows(2).all(|pair| {
        pair[1].machine.member.shares_machine
            && pair[0].placement.host.address == pair[1].placement.host.address
    })
}

async fn test_connections(peers: &[Peer<'_>]) -> Vec<PeerConnections> {
    let all: Vec<Endpoint> = peers.iter().map(|peer| peer.endpoint.clone()).collect();
    let job_for = |peer: &Peer| {
        peer.target.job(&Probe::Connections(ConnectionTest {
            own: peer.endpoint.clone(),
            all: all.clone(),
        }))
    };
    let jobs: Vec<(_, ProbeJob)> =
        peers.iter().map(|peer| (peer.target.runner, job_for(peer))).collect();

    let deadline = Instant::now() + READY_TIMEOUT;
    let listening = join_all(jobs.iter().map(|(runner, job)| async move {
        runner.start(job).await?;
        // The tasks of the other machines must not wait until their time limit.
        let ready =
            timeout_at(deadline, runner.wait_for_answer::<Result<(), String>>(job, 0)).await;
        ready
            .map_err(|_| ProbeError::NotRun("the task started too late".to_owned()))??
            .map_err(ProbeError::NotRun)
    }))
    .await;

    let connections =
        join_all(jobs.iter().zip(listening).map(|((runner, job), listening)| async move {
            listening?;
            runner.signal(job, START_SIGNAL).await?;
            runner.wait_for_answer(job, 1).await
        }))
        .await;

    join_all(jobs.iter().map(|(runner, job)| runner.delete(job))).await;
    connections
}

/// Judges the connections to one machine, because its address or its firewall is the usual cause of
/// a failure.
fn judge_connections(
    target_index: usize,
    peers: &[Peer],
    connections: &[PeerConnections],
) -> CheckOutcome {
    if let Err(reason) = &connections[target_index] {
        return reason.clone().into();
    }

    let others =
        peers.iter().zip(connections).enumerate().filter(|(index, _)| *index != target_index);
    let incoming: Vec<(&str, &ConnectionResult)> = others
        .filter_map(|(_, (from, results))| {
            Some((from.target.machine.name.as_str(), results.as_ref().ok()?.get(target_index)?))
        })
        .collect();
    let (hosts, failures): (Vec<&str>, Vec<&ConnectionResult>) = incoming
        .iter()
        .copied()
        .filter(|(_, connection)| **connection != ConnectionResult::Works)
        .unzip();

    let Peer { endpoint: Endpoint { address, port, .. }, ports, .. } = &peers[target_index];
    let cause = |reason: &str| {
        format!("{} cannot connect to {address} port {port}: {reason}", hosts.join(", "))
    };
    let is_loopback = address.parse().is_ok_and(|address: IpAddr| address.is_loopback());

    match failures.first() {
        Some(ConnectionResult::Blocked(reason)) if !is_loopback => CheckOutcome::failed(
            cause(reason),
            format!(
                "open the TCP ports {ports} of this machine to the others, if {address} is on \
                 their network"
            ),
        ),
        Some(ConnectionResult::Blocked(reason) | ConnectionResult::WrongAddress(reason)) => {
            CheckOutcome::failed(
                cause(reason),
                "start this worker with --advertise and an address that the other machines reach",
            )
        }
        _ if incoming.is_empty() => CheckOutcome::skipped(NO_SECOND_MACHINE),
        _ => CheckOutcome::passed(format!(
            "reached by all other checked machines ({}), at a port of {ports}",
            incoming.len()
        )),
    }
}

/// PyTorch's gloo listens at the first address of the machine's name, and at loopback if there is
/// none.
fn judge_host_name(addresses: Result<Vec<IpAddr>, String>) -> CheckOutcome {
    let cause = match addresses.as_deref() {
        Ok([first, ..]) if !first.is_loopback() => {
            return CheckOutcome::passed("the host name resolves to a network address");
        }
        Ok([first, ..]) => {
            format!(
                "the host name resolves to {first}, which breaks PyTorch's gloo on several \
                 machines"
            )
        }
        Ok([]) => "the host name does not resolve".to_owned(),
        Err(reason) => format!("the host name does not resolve: {reason}"),
    };
    CheckOutcome::warning(
        cause,
        "in the machine's /etc/hosts, give its name only the address that the others reach",
    )
}
