//! The worker's side of downloading a large file. Like `lote_worker::transfer::swarm`, the worker
//! asks the leader for sources, abandons a source that is silent or has no data for too long, and
//! reports its progress.

use super::{SimulatedWorker, WorkerEnvironment, WorkerTimer};
use crate::link_bandwidth::FILE;
use crate::simulation::Packet;
use crate::world::{MachineId, Side, TraceSource, peer, peer_number};
use lote_types::model::AttemptRef;
use lote_types::protocol::swarm as wire;
use lote_types::protocol::swarm::{SourceFault, SwarmRequest, SwarmResponse};
use lote_worker::attempt::state_machine::AttemptEvent;
use std::collections::{BTreeSet, VecDeque};

const MIB: u64 = 1024 * 1024;
/// Number of pieces between two progress reports.
const PIECES_PER_REPORT: u32 = 4;
const POLL_INTERVAL_MS: u64 = 400;
const DEAD_SOURCE_TIMEOUT_MS: u64 = 800;
const SLOW_SOURCE_TIMEOUT_MS: u64 = 3_000;

#[derive(Debug, Default)]
pub struct SimulatedDownload {
    /// Attempts that wait for the file.
    waiting: BTreeSet<AttemptRef>,
    /// Sources not yet tried, best first.
    sources: VecDeque<MachineId>,
    source: Option<MachineId>,
    reported_pieces: u32,
    /// Number of the current pull, used to ignore the timers of earlier pulls.
    pull_number: u64,
}

impl SimulatedDownload {
    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty()
    }
}

impl SimulatedWorker {
    /// Registers an attempt that needs the file, and starts the download if necessary.
    pub(super) fn fetch(&mut self, environment: &mut WorkerEnvironment, attempt: AttemptRef) {
        self.download.waiting.insert(attempt);
        if environment.world.links.has_all(environment.host.number) {
            self.on_file_complete(environment);
        } else if self.download.waiting.len() == 1 {
            self.request_sources(environment);
            self.continue_hints(environment);
        }
    }

    /// Unregisters an attempt, and stops the download if no other attempt needs the file.
    pub(super) fn cancel_fetch(
        &mut self,
        environment: &mut WorkerEnvironment,
        attempt: AttemptRef,
    ) {
        if self.download.waiting.remove(&attempt) && self.download.waiting.is_empty() {
            self.leave_source(environment);
            self.continue_hints(environment);
        }
    }

    /// Asks the leader for sources unless a pull is running. Without a session, the worker asks in
    /// the next session.
    pub(super) fn request_sources(&mut self, environment: &mut WorkerEnvironment) {
        if self.download.waiting.is_empty() || self.download.source.is_some() {
            return;
        }

        let length = u64::from(environment.world.scenario.file_mib()) * MIB;
        let have = u64::from(environment.world.links.pieces_held(environment.host.number)) * MIB;
        self.send_swarm_request(
            environment,
            SwarmRequest::Want { content: FILE, length, have, addresses: Vec::new() },
        );
    }

    fn send_swarm_request(&mut self, environment: &mut WorkerEnvironment, request: SwarmRequest) {
        if let Some(session) = self.connection.filter(|_| self.is_welcomed) {
            environment.world.send(session, Side::Host, Packet::Swarm(request));
        }
    }

    pub(super) fn on_sources(
        &mut self,
        environment: &mut WorkerEnvironment,
        response: &SwarmResponse,
    ) {
        let SwarmResponse::Sources(sources) = response else { return };
        if self.download.source.is_some() {
            return;
        }

        let coordinator = MachineId::Coordinator(self.coordinator);
        let machine = |source: &wire::SwarmSource| match source {
            wire::SwarmSource::Coordinator => Some(coordinator),
            wire::SwarmSource::Host { peer, .. } => {
                Some(MachineId::Host(u32::try_from(peer_number(&peer.parse().ok()?)?).ok()?))
            }
        };
        self.download.sources = sources.iter().filter_map(machine).collect();
        self.next_source(environment);
    }

    fn next_source(&mut self, environment: &mut WorkerEnvironment) {
        let Some(from) =
            self.download.sources.pop_front().filter(|_| !self.download.waiting.is_empty())
        else {
            return;
        };

        self.download.source = Some(from);
        self.download.pull_number += 1;

        let host = environment.host.number;
        let worker = environment.host.worker_number;
        let arrivals =
            environment.world.links.pull(environment.world.queue.now_ms(), host, worker, from);
        environment.world.schedule_pieces(arrivals);
        environment
            .set_timer_in(POLL_INTERVAL_MS, WorkerTimer::LookAtSource(self.download.pull_number));
    }

    fn leave_source(&mut self, environment: &mut WorkerEnvironment) {
        environment.world.links.end(environment.host.number);
        self.download.source = None;
    }

    pub(super) fn check_source(&mut self, environment: &mut WorkerEnvironment, pull: u64) {
        let Some(from) = self.download.source.filter(|_| self.download.pull_number == pull) else {
            return;
        };
        let fault = match environment
            .world
            .links
            .silence(environment.world.queue.now_ms(), environment.host.number)
        {
            Some((silent_ms, false)) if silent_ms >= DEAD_SOURCE_TIMEOUT_MS => SourceFault::Dead,
            Some((silent_ms, true)) if silent_ms >= SLOW_SOURCE_TIMEOUT_MS => SourceFault::Slow,
            _ => {
                return environment.set_timer_in(POLL_INTERVAL_MS, WorkerTimer::LookAtSource(pull));
            }
        };

        environment.world.counts.sources_left += 1;
        self.leave_source(environment);
        if self.connection.is_none() || !self.is_welcomed {
            // The leader cannot be asked, so try the remaining sources.
            return self.next_source(environment);
        }

        let source = match from {
            MachineId::Host(host) => Some(peer(host.into()).to_string()),
            MachineId::Coordinator(_) => None,
        };
        self.send_swarm_request(environment, SwarmRequest::Failed { source, why: fault });
    }

    /// Handles an arrived piece of the file.
    pub(super) fn on_piece(&mut self, environment: &mut WorkerEnvironment, token: u64) {
        let now_ms = environment.world.queue.now_ms();
        let host = environment.host.number;
        let Some((from, arrivals)) = environment.world.links.on_piece_arrived(now_ms, host, token)
        else {
            return;
        };

        match from {
            MachineId::Coordinator(_) => environment.world.counts.mib_from_coordinators += 1,
            MachineId::Host(_) => environment.world.counts.mib_from_hosts += 1,
        }
        environment.world.schedule_pieces(arrivals);

        let held = environment.world.links.pieces_held(host);
        environment.world.note(TraceSource::Host(host), "piece", &held.to_le_bytes(), || {
            format!("{held} from {from:?}")
        });

        if environment.world.links.has_all(host) {
            self.leave_source(environment);
            self.send_swarm_request(environment, SwarmRequest::Done);
            self.on_file_complete(environment);
        } else if held >= self.download.reported_pieces + PIECES_PER_REPORT {
            self.download.reported_pieces = held;
            self.send_swarm_request(
                environment,
                SwarmRequest::Progress { have: u64::from(held) * MIB },
            );
        }
    }

    fn on_file_complete(&mut self, environment: &mut WorkerEnvironment) {
        for attempt in std::mem::take(&mut self.download.waiting) {
            self.on_attempt_input(environment, attempt, AttemptEvent::Prepared(Ok(())));
        }
        self.continue_hints(environment);
    }
}
