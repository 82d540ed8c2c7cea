//! Whether the machines reach each other as the parts of a job must.

use super::{Target, ask_all};
use crate::probes::Probe;
use crate::probes::network::{AddressFacts, Connection, Endpoint, Meeting, START_SIGNAL};
use crate::report::{Check, Outcome};
use crate::runner::{Job, NoAnswer};
use futures::future::join_all;
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

const ALONE: &str = "no second machine runs the check";
const READY_WITHIN: Duration = Duration::from_secs(16);

/// A machine that takes part in the meeting.
struct Peer<'a> {
    target: &'a Target<'a>,
    endpoint: Endpoint,
    /// The machine's range of ports for steps.
    ports: String,
}

/// A machine's connections to all peers, in their order.
type Connections = Result<Vec<Connection>, NoAnswer>;

pub async fn check(targets: &[Target<'_>]) {
    let checks = [Check::Connections, Check::HostName];
    if is_one_machine(targets) {
        for target in targets {
            checks.iter().for_each(|check| target.record(*check, Outcome::not_made(ALONE)));
        }
        return;
    }

    let mut peers = Vec::new();
    for (target, facts) in
        ask_all::<AddressFacts>(targets, &checks, |target| target.job(&Probe::Addresses)).await
    {
        let address = target.place.host.address.clone();
        target.record(Check::HostName, judge_name(facts.of_own_name));

        match facts.free_port {
            Ok(port) => {
                let endpoint =
                    Endpoint { address, port, greeting: uuid::Uuid::new_v4().to_string() };
                peers.push(Peer { target, endpoint, ports: facts.ports });
            }
            Err(why) => target.record(
                Check::Connections,
                Outcome::failed(why, "give the worker a wider range with --step-ports"),
            ),
        }
    }

    let connections = meet(&peers).await;
    for (index, peer) in peers.iter().enumerate() {
        peer.target.record(Check::Connections, judge_connections(index, &peers, &connections));
    }
}

/// Whether the workers are all on one machine, as those of `lote up` are.
fn is_one_machine(targets: &[Target]) -> bool {
    targets.windows(2).all(|pair| {
        pair[1].machine.member.shares_machine
            && pair[0].place.host.address == pair[1].place.host.address
    })
}

async fn meet(peers: &[Peer<'_>]) -> Vec<Connections> {
    let all: Vec<Endpoint> = peers.iter().map(|peer| peer.endpoint.clone()).collect();
    let job_of = |peer: &Peer| {
        peer.target
            .job(&Probe::Connections(Meeting { own: peer.endpoint.clone(), all: all.clone() }))
    };
    let jobs: Vec<(_, Job)> = peers.iter().map(|peer| (peer.target.runner, job_of(peer))).collect();

    let ready_by = Instant::now() + READY_WITHIN;
    let listening = join_all(jobs.iter().map(|(runner, job)| async move {
        runner.start(job).await?;
        // The tasks of the other machines must not wait until their time limit.
        let ready = timeout_at(ready_by, runner.answer::<Result<(), String>>(job, 0)).await;
        ready
            .map_err(|_| NoAnswer::NotRun("the task started too late".to_owned()))??
            .map_err(NoAnswer::NotRun)
    }))
    .await;

    let connections =
        join_all(jobs.iter().zip(listening).map(|((runner, job), listening)| async move {
            listening?;
            runner.signal(job, START_SIGNAL).await?;
            runner.answer(job, 1).await
        }))
        .await;

    join_all(jobs.iter().map(|(runner, job)| runner.delete(job))).await;
    connections
}

/// Judges the connections to one machine, because its address or its firewall is the usual cause of
/// a failure.
fn judge_connections(to: usize, peers: &[Peer], connections: &[Connections]) -> Outcome {
    if let Err(reason) = &connections[to] {
        return reason.clone().into();
    }

    let others = peers.iter().zip(connections).enumerate().filter(|(index, _)| *index != to);
    let incoming: Vec<(&str, &Connection)> = others
        .filter_map(|(_, (from, made))| {
            Some((from.target.machine.name.as_str(), made.as_ref().ok()?.get(to)?))
        })
        .collect();
    let (hosts, failures): (Vec<&str>, Vec<&Connection>) = incoming
        .iter()
        .copied()
        .filter(|(_, connection)| **connection != Connection::Works)
        .unzip();

    let Peer { endpoint: Endpoint { address, port, .. }, ports, .. } = &peers[to];
    let cause =
        |why: &str| format!("{} cannot connect to {address} port {port}: {why}", hosts.join(", "));
    let is_loopback = address.parse().is_ok_and(|address: IpAddr| address.is_loopback());

    match failures.first() {
        Some(Connection::Blocked(why)) if !is_loopback => Outcome::failed(
            cause(why),
            format!(
                "open the TCP ports {ports} of this machine to the others, if {address} is on \
                 their network"
            ),
        ),
        Some(Connection::Blocked(why) | Connection::WrongAddress(why)) => Outcome::failed(
            cause(why),
            "start this worker with --advertise and an address that the other machines reach",
        ),
        _ if incoming.is_empty() => Outcome::not_made(ALONE),
        _ => Outcome::passed(format!(
            "reached by all other checked machines ({}), at a port of {ports}",
            incoming.len()
        )),
    }
}

/// PyTorch's gloo listens at the first address of the machine's name, and at loopback if there is
/// none.
fn judge_name(addresses: Result<Vec<IpAddr>, String>) -> Outcome {
    let cause = match addresses.as_deref() {
        Ok([first, ..]) if !first.is_loopback() => {
            return Outcome::passed("the host name resolves to a network address");
        }
        Ok([first, ..]) => {
            format!(
                "the host name resolves to {first}, which breaks PyTorch's gloo on several \
                 machines"
            )
        }
        Ok([]) => "the host name does not resolve".to_owned(),
        Err(why) => format!("the host name does not resolve: {why}"),
    };
    Outcome::warning(
        cause,
        "in the machine's /etc/hosts, give its name only the address that the others reach",
    )
}
