//! Replaces the loop and the pass of `chunks::maintenance`. Time passes between any two questions
//! to the holders, so that faults and uploads fall into the middle of a count.

use super::machine::{Process, ProcessId};
use super::planted_bugs;
use super::simulation::{Event, Simulation};
use super::uploads::CHUNK_BYTES;
use crate::world::{TraceSource, peer, peer_number};
use lote_coordinator::chunks::census::{
    AssignedCopy, Batch, CountBasis, HolderAnswer, Observation, OldestWrite, PassOutcome,
    PeerEpochs, RepairSchedule, Tally,
};
use lote_coordinator::chunks::copies_status::updated_report;
use lote_coordinator::replication::MemberId;
use lote_shared::chunks::ChunkId;
use lote_shared::network::PeerId;
use lote_types::protocol::storage::CopyRoom;
use std::collections::VecDeque;
use std::ops::Bound;
use std::time::Duration;

/// Far fewer than in production, so that a count of few files has several batches.
const BATCH_CHUNKS: usize = 6;
const POLL_INTERVAL_MS: u64 = RepairSchedule::POLL_INTERVAL.as_millis() as u64;
const LINEARIZE_TIMEOUT_MS: u64 = 5_000;
/// The longest time that a request to a holder takes to fail.
const FAILURE_MAX_MS: u64 = 3_000;

#[derive(Debug)]
pub struct Pass {
    tally: Tally,
    stage: Stage,
    /// Where the walk through the files continues.
    cursor: Bound<ChunkId>,
    began_ms: u64,
    copy_ms: u64,
    has_error: bool,
}

#[derive(Debug)]
enum Stage {
    Linearizing { read_index: u64 },
    Walking,
    Asking { batch: Batch, holders: VecDeque<PeerId> },
    Copying(Vec<AssignedCopy>),
}

/// The outcome of one step of a pass.
enum PassStep {
    ContinueAfter { delay_ms: u64 },
    Abandon,
    Complete,
}

impl Simulation {
    pub fn advance_repair(&mut self, id: ProcessId) {
        if !self.is_running(id) {
            return;
        }

        let member = id.member;
        let mut process = self.processes.remove(&member).expect("a running process");
        let delay_ms = RepairDriver { simulation: self, member, process: &mut process }.step();
        self.processes.insert(member, process);
        self.schedule(delay_ms, Event::AdvanceRepair(id));
    }

    /// Asks the coordinators that `member` reaches for a pass. The others miss the request.
    pub fn request_repair_of_others(&mut self, member: MemberId) {
        for other in self.known_membership(member).holders() {
            if other != member
                && self.can_reach(member, other)
                && let Some(process) = self.processes.get_mut(&other)
            {
                process.is_repair_requested = true;
            }
        }
    }
}

fn member_of(holder: PeerId) -> MemberId {
    peer_number(&holder).expect("a simulated peer")
}

struct RepairDriver<'a> {
    simulation: &'a mut Simulation,
    member: MemberId,
    process: &'a mut Process,
}

impl RepairDriver<'_> {
    /// Returns the time until the next step.
    fn step(&mut self) -> u64 {
        let Some(mut pass) = self.process.pass.take().or_else(|| self.begin_pass_if_due()) else {
            return POLL_INTERVAL_MS;
        };

        match self.advance(&mut pass) {
            PassStep::ContinueAfter { delay_ms } => {
                self.process.pass = Some(pass);
                return delay_ms;
            }
            PassStep::Abandon => pass.has_error = true,
            PassStep::Complete => self.end_count(&pass.tally),
        }
        self.end_pass(&pass);
        POLL_INTERVAL_MS
    }

    fn begin_pass_if_due(&mut self) -> Option<Pass> {
        let now_ms = self.simulation.now_ms();
        let peers = self.simulation.known_peers(self.member);
        let epochs = self.store_epochs();
        let (basis, silent) = self.process.census.observe_stores(peers.keepers, epochs, now_ms);

        let census = &self.process.census;
        let is_count_due = census.is_count_due(&basis)
            || (census.awaits_old_writes() && !self.has_old_writes(&basis));
        let is_requested = std::mem::take(&mut self.process.is_repair_requested);
        let observation = Observation { peers: &peers, silent, is_requested, is_count_due, now_ms };
        if !self.process.schedule.should_begin(observation) {
            return None;
        }

        let has_old_writes = self.has_old_writes(&basis);
        self.process.census.begin_count(basis, has_old_writes);
        self.simulation.trace(TraceSource::Member(self.member), "begins a pass", || {
            format!("requested: {is_requested}, due: {is_count_due}, old writes: {has_old_writes}")
        });

        let silent_max = self.simulation.settings.maintenance.silent_max;
        Some(Pass {
            tally: Tally::new(peer(self.member), peers, silent_max),
            stage: Stage::Linearizing { read_index: self.simulation.log.committed },
            cursor: Bound::Unbounded,
            began_ms: now_ms,
            copy_ms: 0,
            has_error: false,
        })
    }

    fn store_epochs(&self) -> PeerEpochs {
        let polls = self.process.polls.iter();
        let mut epochs: PeerEpochs =
            polls.map(|(other, poll)| (peer(*other), poll.map(|poll| poll.epoch))).collect();
        let own_epoch = planted_bugs::epoch(self.simulation.bug, self.process.epoch);
        epochs.insert(peer(self.member), Some(own_epoch));
        epochs
    }

    fn has_old_writes(&self, basis: &CountBasis) -> bool {
        let simulation = &*self.simulation;
        let now_ms = simulation.now_ms();
        let oldest_write = |holder: MemberId| {
            if !simulation.can_reach(self.member, holder) {
                return OldestWrite::Unknown;
            }
            let uploads = simulation.uploads.values().filter(|upload| upload.member == holder);
            let age_ms = uploads.map(|upload| now_ms - upload.began_ms).max();
            age_ms.map_or(OldestWrite::NoneOpen, |age_ms| OldestWrite::Open { age_ms })
        };

        let writes = basis.epochs.keys().map(|holder| oldest_write(member_of(*holder)));
        let writes: Vec<OldestWrite> =
            writes.map(|write| planted_bugs::oldest_write(simulation.bug, write)).collect();
        self.process.census.has_old_writes(&writes, now_ms)
    }

    fn advance(&mut self, pass: &mut Pass) -> PassStep {
        match std::mem::replace(&mut pass.stage, Stage::Walking) {
            Stage::Linearizing { read_index } => self.linearize(pass, read_index),
            Stage::Walking => self.begin_batch(pass),
            Stage::Asking { batch, holders } => self.ask_next_holder(pass, batch, holders),
            Stage::Copying(assigned) => self.make_next_copy(pass, assigned),
        }
    }

    fn linearize(&mut self, pass: &mut Pass, read_index: u64) -> PassStep {
        if self.simulation.is_current(self.member, read_index) {
            self.publish_counts(&pass.tally, 0, false);
            return self.begin_batch(pass);
        }
        if self.simulation.now_ms() >= pass.began_ms + LINEARIZE_TIMEOUT_MS {
            return PassStep::Abandon;
        }

        pass.stage = Stage::Linearizing { read_index };
        PassStep::ContinueAfter { delay_ms: POLL_INTERVAL_MS }
    }

    fn begin_batch(&mut self, pass: &mut Pass) -> PassStep {
        let simulation = &*self.simulation;
        if simulation.known_peers(self.member) != *pass.tally.coordinators() {
            return PassStep::Abandon;
        }

        let applied = simulation.applied(self.member);
        let unvisited = simulation.files.range((pass.cursor, Bound::Unbounded));
        let known = unvisited.filter(|(_, file)| file.index <= applied);
        let mut ids: Vec<ChunkId> = known.map(|(id, _)| *id).take(BATCH_CHUNKS).collect();
        if let Some(last) = ids.last() {
            pass.cursor = Bound::Excluded(*last);
        } else if pass.tally.has_suspects() {
            ids.extend(pass.tally.begin_second_check());
            ids.retain(|id| simulation.files.contains_key(id));
        } else {
            return PassStep::Complete;
        }

        let copies = pass.tally.coordinators().default_copies();
        let batch = Batch::new(ids.into_iter().map(|id| (id.into(), copies)));
        let holders = pass.tally.holders().into();
        self.ask_next_holder(pass, batch, holders)
    }

    fn ask_next_holder(
        &mut self,
        pass: &mut Pass,
        mut batch: Batch,
        mut holders: VecDeque<PeerId>,
    ) -> PassStep {
        let Some(holder) = holders.pop_front() else {
            let assigned = pass.tally.decide(&batch);
            self.publish_counts(&pass.tally, assigned.len(), false);
            return self.make_next_copy(pass, assigned);
        };

        let simulation = &mut *self.simulation;
        let unreachable_since = &mut self.process.schedule.unreachable_since;
        let ids = Vec::from_iter(batch.chunks().iter().map(|chunk| chunk.id));
        let other = member_of(holder);
        let is_skipped = pass.tally.is_unresponsive(holder);

        let (presence, delay_max_ms) = if !is_skipped && simulation.can_reach(self.member, other) {
            let held: Vec<bool> = ids.iter().map(|id| simulation.holds(other, *id)).collect();
            let presence = pass.tally.record_answer(holder, &held, unreachable_since);
            (Some(presence), simulation.settings.lookup_max_ms)
        } else {
            pass.has_error = true;
            let now_ms = simulation.now_ms();
            let presence = pass.tally.record_silence(holder, ids.len(), unreachable_since, now_ms);
            (presence, if is_skipped { 0 } else { FAILURE_MAX_MS })
        };
        if let Some(presence) = presence {
            let is_scarce = other <= simulation.settings.scarce_disks;
            let room = if is_scarce { CopyRoom::Scarce } else { CopyRoom::Ample };
            batch.add_answer(HolderAnswer { peer: holder, presence, room });
        }

        pass.stage = Stage::Asking { batch, holders };
        PassStep::ContinueAfter { delay_ms: simulation.rng.below(delay_max_ms) }
    }

    fn make_next_copy(&mut self, pass: &mut Pass, mut assigned: Vec<AssignedCopy>) -> PassStep {
        let Some(copy) = assigned.pop() else { return self.begin_batch(pass) };
        pass.stage = Stage::Copying(assigned);

        let simulation = &mut *self.simulation;
        let source = simulation.known_membership(self.member).holders().find(|other| {
            simulation.can_reach(self.member, *other) && simulation.holds(*other, copy.id)
        });
        pass.tally.record_copy(&copy, source.is_some());
        let Some(source) = source else {
            pass.has_error = true;
            return PassStep::ContinueAfter { delay_ms: 0 };
        };

        simulation.store_chunk(self.member, copy.id);
        simulation.counts.copies_made += 1;
        let transfer_ms = |member: MemberId| simulation.machines[&member].transfer_ms(CHUNK_BYTES);
        let delay_ms = transfer_ms(source).max(transfer_ms(self.member));
        pass.copy_ms += delay_ms;
        PassStep::ContinueAfter { delay_ms }
    }

    fn publish_counts(&mut self, tally: &Tally, assigned_copies: usize, has_ended: bool) {
        let holders_hash = tally.coordinators().keepers;
        let counts = tally.counts(assigned_copies);
        let report = updated_report(self.process.report, holders_hash, counts, has_ended);
        self.process.report = report;

        let machine = self.simulation.machines.get_mut(&self.member).expect("a running machine");
        machine.whole_hash = report.are_whole.then_some(holders_hash);
    }

    fn end_count(&mut self, tally: &Tally) {
        self.process.census.end_count(tally.findings.clone());
        self.publish_counts(tally, 0, true);
        if !tally.coordinators().own_leaves {
            self.process.leaving.set(tally.needed.clone());
        }
    }

    fn end_pass(&mut self, pass: &Pass) {
        let leaving = &pass.tally.coordinators().leaving;
        let scan_ms = self.simulation.now_ms() - pass.began_ms - pass.copy_ms;
        let outcome = PassOutcome {
            has_succeeded: !pass.has_error,
            report: self.process.report,
            is_departure_pending: !self.process.leaving.may_all_leave(leaving),
            scan_time: Duration::from_millis(scan_ms),
        };

        let asks_others = self.process.schedule.end_pass(outcome);
        if asks_others {
            self.simulation.request_repair_of_others(self.member);
        }

        self.simulation.counts.passes += 1;
        self.simulation.trace(TraceSource::Member(self.member), "ends a pass", || {
            format!("{outcome:?}, asks the others: {asks_others}")
        });
    }
}
