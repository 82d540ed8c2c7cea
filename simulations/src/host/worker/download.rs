//! The worker's side of downloading a large file. Like `lote_worker::transfer::swarm`, the worker
//! asks the leader for sources, abandons a source that is silent or has no data for too long, and
//! reports its progress.

use super::{Timer, Worker, WorkerEnvironment};
use crate::links::FILE;
use crate::simulation::Packet;
use crate::world::{Machine, Side, Source, number_of, peer};
use lote_types::model::AttemptRef;
use lote_types::protocol::swarm as wire;
use lote_types::protocol::swarm::{Request, Response, Trouble};
use lote_worker::attempt::machine::Input;
use std::collections::{BTreeSet, VecDeque};

const MIB: u64 = 1024 * 1024;
/// Number of pieces between two progress reports.
const TELL_EVERY: u32 = 4;
const LOOK_EVERY_MS: u64 = 400;
const SILENCE_MS: u64 = 800;
const PATIENCE_MS: u64 = 3_000;

#[derive(Debug, Default)]
pub struct Download {
    /// Attempts that wait for the file.
    waiting: BTreeSet<AttemptRef>,
    /// Sources not yet tried, best first.
    sources: VecDeque<Machine>,
    from: Option<Machine>,
    told: u32,
    /// Number of the current pull, used to ignore the timers of earlier pulls.
    pulls: u64,
}

impl Worker {
    /// Registers an attempt that needs the file, and starts the download if necessary.
    pub(super) fn fetch(&mut self, bench: &mut WorkerEnvironment, attempt: AttemptRef) {
        self.download.waiting.insert(attempt);
        if bench.world.links.has_all(bench.host.number) {
            self.file_is_here(bench);
        } else if self.download.waiting.len() == 1 {
            self.want_file(bench);
        }
    }

    /// Unregisters an attempt, and stops the download if no other attempt needs the file.
    pub(super) fn cancel_fetch(&mut self, bench: &mut WorkerEnvironment, attempt: AttemptRef) {
        if self.download.waiting.remove(&attempt) && self.download.waiting.is_empty() {
            self.leave_source(bench);
        }
    }

    /// Asks the leader for sources unless a pull is running. Without a session, the worker asks in
    /// the next session.
    pub(super) fn want_file(&mut self, bench: &mut WorkerEnvironment) {
        if self.download.waiting.is_empty() || self.download.from.is_some() {
            return;
        }

        let length = u64::from(bench.world.scenario.file_mib()) * MIB;
        let have = u64::from(bench.world.links.held(bench.host.number)) * MIB;
        self.say_to_plan(
            bench,
            Request::Want { content: FILE, length, have, addresses: Vec::new() },
        );
    }

    fn say_to_plan(&mut self, bench: &mut WorkerEnvironment, request: Request) {
        if let Some(session) = self.connection.filter(|_| self.welcomed) {
            bench.world.send(session, Side::Host, Packet::Swarm(request));
        }
    }

    pub(super) fn on_sources(&mut self, bench: &mut WorkerEnvironment, response: &Response) {
        let (Response::Sources(sources), None) = (response, self.download.from) else { return };

        let coordinator = Machine::Coordinator(self.coordinator);
        let machine = |source: &wire::Source| match source {
            wire::Source::Coordinator => Some(coordinator),
            wire::Source::Host { peer, .. } => {
                Some(Machine::Host(u32::try_from(number_of(&peer.parse().ok()?)?).ok()?))
            }
        };
        self.download.sources = sources.iter().filter_map(machine).collect();
        self.next_source(bench);
    }

    fn next_source(&mut self, bench: &mut WorkerEnvironment) {
        let Some(from) =
            self.download.sources.pop_front().filter(|_| !self.download.waiting.is_empty())
        else {
            return;
        };

        self.download.from = Some(from);
        self.download.pulls += 1;

        let host = bench.host.number;
        let worker = bench.host.workers;
        let coming = bench.world.links.pull(bench.world.queue.now_ms(), host, worker, from);
        bench.world.pieces(coming);
        bench.in_ms(LOOK_EVERY_MS, Timer::LookAtSource(self.download.pulls));
    }

    fn leave_source(&mut self, bench: &mut WorkerEnvironment) {
        bench.world.links.end(bench.host.number);
        self.download.from = None;
    }

    pub(super) fn look_at_source(&mut self, bench: &mut WorkerEnvironment, pull: u64) {
        let Some(from) = self.download.from.filter(|_| self.download.pulls == pull) else { return };
        let why = match bench.world.links.silence(bench.world.queue.now_ms(), bench.host.number) {
            Some((silent_ms, false)) if silent_ms >= SILENCE_MS => Trouble::Dead,
            Some((silent_ms, true)) if silent_ms >= PATIENCE_MS => Trouble::Slow,
            _ => return bench.in_ms(LOOK_EVERY_MS, Timer::LookAtSource(pull)),
        };

        bench.world.counts.sources_left += 1;
        self.leave_source(bench);
        if self.connection.is_none() || !self.welcomed {
            // The leader cannot be asked, so try the remaining sources.
            return self.next_source(bench);
        }

        let source = match from {
            Machine::Host(host) => Some(peer(host.into()).to_string()),
            Machine::Coordinator(_) => None,
        };
        self.say_to_plan(bench, Request::Failed { source, why });
    }

    /// Handles an arrived piece of the file.
    pub(super) fn piece(&mut self, bench: &mut WorkerEnvironment, token: u64) {
        let now_ms = bench.world.queue.now_ms();
        let host = bench.host.number;
        let Some((from, coming)) = bench.world.links.came(now_ms, host, token) else { return };

        match from {
            Machine::Coordinator(_) => bench.world.counts.mib_from_coordinators += 1,
            Machine::Host(_) => bench.world.counts.mib_from_hosts += 1,
        }
        bench.world.pieces(coming);

        let held = bench.world.links.held(host);
        bench.world.note(Source::Host(host), "piece", &held.to_le_bytes(), || {
            format!("{held} from {from:?}")
        });

        if bench.world.links.has_all(host) {
            self.leave_source(bench);
            self.say_to_plan(bench, Request::Done);
            self.file_is_here(bench);
        } else if held >= self.download.told + TELL_EVERY {
            self.download.told = held;
            self.say_to_plan(bench, Request::Progress { have: u64::from(held) * MIB });
        }
    }

    fn file_is_here(&mut self, bench: &mut WorkerEnvironment) {
        for attempt in std::mem::take(&mut self.download.waiting) {
            self.attempt_input(bench, attempt, Input::Fetched(Ok(())));
        }
    }
}
