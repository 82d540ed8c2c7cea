//! Whether the machines reach each other as the parts of a job must, and the coordinator.

use super::{CheckTarget, probe_all};
use crate::probe_jobs::{ProbeError, ProbeJob};
use crate::probe_programs::Probe;
use crate::probe_programs::network::{
    AddressProbeResult, ConnectionResult, ConnectionTest, CoordinatorProbeResult, Endpoint,
    START_SIGNAL,
};
use crate::report::{CheckOutcome, DoctorCheck};
use futures::future::join_all;
use lote_client::identity::sign_in::is_loopback;
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

const NO_SECOND_MACHINE: &str = "this check needs a second machine";
const NOT_CONNECTED: &str = "the check network.connections must pass first";
const READY_TIMEOUT: Duration = Duration::from_secs(16);

/// A machine that takes part in the connection test.
struct Peer<'a> {
    target: &'a CheckTarget<'a>,
    endpoint: Endpoint,
    /// The machine's range of ports for steps.
    ports: String,
    /// The warning if the machine resolves its own name wrongly.
    own_name: Option<CheckOutcome>,
}

/// A machine's connections to all peers in their order: first by address, and then by name.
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
        let own_name = judge_own_name(result.of_own_name);
        match result.free_port {
            Ok(port) => {
                let endpoint = Endpoint {
                    address: target.placement.host.address.clone(),
                    port,
                    greeting: uuid::Uuid::new_v4().to_string(),
                    has_payload: result.sends_payload,
                };
                peers.push(Peer { target, endpoint, ports: result.ports, own_name });
            }
            Err(reason) => {
                let remedy = "give the worker a wider range with --step-ports";
                target.record(DoctorCheck::Connections, CheckOutcome::failed(reason, remedy));

                let untested = CheckOutcome::skipped(NOT_CONNECTED);
                target.record(DoctorCheck::HostName, own_name.unwrap_or(untested));
            }
        }
    }

    let connections = test_connections(&peers).await;
    for (index, peer) in peers.iter().enumerate() {
        let by_address = judge_connections(index, &peers, &connections);
        peer.target.record(DoctorCheck::Connections, by_address);

        let by_name = || judge_connections_by_name(index, &peers, &connections);
        peer.target.record(DoctorCheck::HostName, peer.own_name.clone().unwrap_or_else(by_name));
    }
}

/// Whether the commands of this machine's users and tasks reach the coordinator. The worker's own
/// connection does not show that, because it may use another address.
pub async fn check_coordinator(target: &CheckTarget<'_>) -> CheckOutcome {
    let answer = probe_coordinator(target).await;
    let judge = |result| judge_coordinator(result, target.machine.serves_people);
    answer.map_or_else(CheckOutcome::from, judge)
}

/// Tries the port for jobs, and then the port for files.
async fn probe_coordinator(target: &CheckTarget<'_>) -> Result<CoordinatorProbeResult, ProbeError> {
    let runner = target.runner;
    let jobs: CoordinatorProbeResult = runner.run_probe(&target.job(&Probe::Coordinator)).await?;

    // The caller may reach the cluster by a name or a tunnel that this machine does not have.
    let url = runner.client.blob_endpoint.clone();
    let host_of = |url: &str| Some(url.rsplit_once(':')?.0.to_owned());
    if !jobs.is_reachable || host_of(&url) != host_of(&jobs.url) {
        return Ok(jobs);
    }

    match runner.run_probe(&target.job(&Probe::Reach(url.clone()))).await {
        Ok(false) => Ok(CoordinatorProbeResult { url, is_reachable: false }),
        // The result names only the first port.
        Ok(true) | Err(ProbeError::NotRun(_)) => Ok(jobs),
        Err(error) => Err(error),
    }
}

fn judge_coordinator(
    CoordinatorProbeResult { url, is_reachable }: CoordinatorProbeResult,
    serves_people: bool,
) -> CheckOutcome {
    if is_reachable {
        return CheckOutcome::passed(format!("commands can reach the coordinator at {url}"));
    }
    if is_loopback(&url) {
        return CheckOutcome::skipped("the coordinator accepts commands only from its own machine");
    }

    let cause = format!("commands on this machine cannot connect to the coordinator at {url}");
    let remedy = "open that port to this machine, or start the coordinator with --advertise and a \
                  name or address that all machines can reach";
    if serves_people {
        CheckOutcome::failed(cause, remedy)
    } else {
        CheckOutcome::warning(cause, remedy)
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
    let by_name = |peer: &Peer| Endpoint {
        address: peer.target.machine.name.clone(),
        has_payload: false,
        ..peer.endpoint.clone()
    };
    let by_address = peers.iter().map(|peer| peer.endpoint.clone());
    let all: Vec<Endpoint> = by_address.chain(peers.iter().map(by_name)).collect();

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
            .map_err(|_| ProbeError::NotRun("the check's task did not start in time".to_owned()))??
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
    let is_local = address.parse().is_ok_and(|address: IpAddr| address.is_loopback());

    match failures.first() {
        Some(ConnectionResult::Blocked(reason)) if !is_local => CheckOutcome::failed(
            cause(reason),
            format!(
                "open the TCP ports {ports} of this machine to the other machines, and check that \
                 {address} is on their network"
            ),
        ),
        Some(ConnectionResult::Blocked(reason) | ConnectionResult::WrongAddress(reason)) => {
            CheckOutcome::failed(
                cause(reason),
                "start this worker with --advertise and an address that the other machines can \
                 reach",
            )
        }
        Some(ConnectionResult::Stalled) => CheckOutcome::failed(
            format!(
                "small packets from {address} reach {}, but large ones do not",
                hosts.join(", ")
            ),
            "give all machines and switches of that network the same MTU; `ip link` shows the MTU",
        ),
        _ if incoming.is_empty() => CheckOutcome::skipped(NO_SECOND_MACHINE),
        _ => CheckOutcome::passed(format!(
            "all other checked machines ({}) can connect to this machine on a port in the range \
             {ports}",
            incoming.len()
        )),
    }
}

/// Jobs pass the names of their machines on, as in `MASTER_ADDR`. Only a machine that reaches the
/// target by its address can tell that the name is the cause of a failure.
fn judge_connections_by_name(
    target_index: usize,
    peers: &[Peer],
    connections: &[PeerConnections],
) -> CheckOutcome {
    let target = &peers[target_index];
    let mut has_other_witness = false;
    let mut failures = Vec::new();

    for (index, results) in connections.iter().enumerate() {
        let Ok(results) = results else { continue };
        let by_address = results.get(target_index);
        if !matches!(by_address, Some(ConnectionResult::Works | ConnectionResult::Stalled)) {
            continue;
        }

        has_other_witness |= index != target_index;
        if let Some(ConnectionResult::WrongAddress(reason) | ConnectionResult::Blocked(reason)) =
            results.get(peers.len() + target_index)
        {
            failures.push((peers[index].target.machine.name.as_str(), reason));
        }
    }

    let Some((_, reason)) = failures.first() else {
        return if has_other_witness {
            CheckOutcome::passed("the other checked machines can reach this machine by its name")
        } else {
            CheckOutcome::skipped(NOT_CONNECTED)
        };
    };

    let hosts: Vec<&str> = failures.iter().map(|(host, _)| *host).collect();
    let name = &target.target.machine.name;
    CheckOutcome::warning(
        format!("{} cannot connect to {name} by its name: {reason}", hosts.join(", ")),
        format!(
            "give {name} the address {} in DNS, or in /etc/hosts on the machines that cannot \
             connect",
            target.endpoint.address
        ),
    )
}

/// Returns a warning if the machine resolves its own name wrongly. PyTorch's gloo listens at the
/// first address of that name, and at loopback if there is none.
fn judge_own_name(addresses: Result<Vec<IpAddr>, String>) -> Option<CheckOutcome> {
    let cause = match addresses.as_deref() {
        Ok([first, ..]) if !first.is_loopback() => return None,
        Ok([first, ..]) => {
            format!(
                "the host name resolves to {first}, which breaks multi-machine jobs that use \
                 PyTorch's gloo backend"
            )
        }
        Ok([]) => "the host name does not resolve".to_owned(),
        Err(reason) => format!("the host name does not resolve: {reason}"),
    };
    Some(CheckOutcome::warning(
        cause,
        "in the machine's /etc/hosts, map its name only to the address that the other machines can \
         reach",
    ))
}
