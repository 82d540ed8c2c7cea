//! A coordinator's machine with its disk and link, and the process that runs on it.

use super::health::Poll;
use super::repair::Pass;
use super::simulation::{Event, Simulation};
use crate::world::{TraceSource, peer};
use lote_coordinator::chunks::census::{Census, RepairSchedule, StoreEpoch};
use lote_coordinator::chunks::peer_coordinators::LeavingCoordinators;
use lote_coordinator::replication::MemberId;
use lote_shared::chunks::ChunkId;
use lote_types::protocol::coordinator_health::CopiesHealth;
use std::collections::{BTreeMap, BTreeSet};

/// One gigabit a second.
const FULL_BYTES_PER_SECOND: u64 = 125_000_000;
const LATENCY_MS: u64 = 2;

/// What outlives a process.
#[derive(Debug)]
pub struct Machine {
    pub chunks: BTreeSet<ChunkId>,
    /// The content of the file `whole`, which lies next to the chunks.
    pub whole_hash: Option<u64>,
    /// The index of the last entry in its log.
    pub received: u64,
    pub is_receiving: bool,
    /// The random number of the running process.
    pub process: Option<u64>,
    /// Whether the other coordinators cannot reach it. The operator still can.
    pub is_cut_off: bool,
    pub slow_bytes_per_second: Option<u64>,
}

impl Machine {
    pub fn new(whole_hash: Option<u64>) -> Machine {
        Machine {
            chunks: BTreeSet::new(),
            whole_hash,
            received: 1,
            is_receiving: false,
            process: None,
            is_cut_off: false,
            slow_bytes_per_second: None,
        }
    }

    pub fn is_online(&self) -> bool {
        self.process.is_some() && !self.is_cut_off
    }

    pub fn transfer_ms(&self, bytes: u64) -> u64 {
        LATENCY_MS + bytes * 1_000 / self.slow_bytes_per_second.unwrap_or(FULL_BYTES_PER_SECOND)
    }
}

/// Names one run of a coordinator, so that its events end with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProcessId {
    pub member: MemberId,
    pub number: u64,
}

/// What a coordinator keeps in memory.
#[derive(Debug)]
pub struct Process {
    pub epoch: StoreEpoch,
    pub census: Census,
    /// What it tells the others about its passes.
    pub report: CopiesHealth,
    /// The latest poll of each other coordinator; `None` if that did not answer.
    pub polls: BTreeMap<MemberId, Option<Poll>>,
    pub schedule: RepairSchedule,
    pub is_repair_requested: bool,
    pub pass: Option<Pass>,
    pub leaving: LeavingCoordinators,
}

impl Simulation {
    pub fn start(&mut self, member: MemberId) {
        let Some(machine) = self.machines.get_mut(&member) else { return };
        let number = self.rng.number();
        machine.process = Some(number);

        let process = Process {
            epoch: StoreEpoch { process: number, faults: 0 },
            census: Census::new(number),
            report: CopiesHealth {
                keepers: machine.whole_hash.unwrap_or(0),
                are_whole: machine.whole_hash.is_some(),
                ..CopiesHealth::default()
            },
            polls: BTreeMap::new(),
            schedule: RepairSchedule::new(peer(member), self.settings.maintenance.every),
            is_repair_requested: false,
            pass: None,
            leaving: LeavingCoordinators::default(),
        };
        self.processes.insert(member, process);
        self.trace(TraceSource::Member(member), "starts", String::new);

        let id = ProcessId { member, number };
        let repair_delay_ms = self.rng.between(1, 500);
        self.schedule(0, Event::PollPeers(id));
        self.schedule(repair_delay_ms, Event::AdvanceRepair(id));
        self.send_entries();
    }

    pub fn stop(&mut self, member: MemberId) {
        self.trace(TraceSource::Member(member), "stops", String::new);
        self.processes.remove(&member);
        self.uploads.retain(|_, upload| upload.member != member);
        if let Some(machine) = self.machines.get_mut(&member) {
            machine.process = None;
        }
    }

    /// Stops a coordinator, and starts it again later.
    pub fn restart(&mut self, member: MemberId, outage_ms: u64) {
        self.stop(member);
        self.schedule_recovery(outage_ms, Event::Start(member));
    }

    /// Removes a machine with its disk.
    pub fn destroy(&mut self, member: MemberId) {
        self.stop(member);
        self.machines.remove(&member);
        self.check_no_file_is_lost();
    }

    pub fn process_id(&self, member: MemberId) -> Option<ProcessId> {
        Some(ProcessId { member, number: self.machines.get(&member)?.process? })
    }

    pub fn is_running(&self, id: ProcessId) -> bool {
        self.process_id(id.member) == Some(id)
    }

    pub fn is_online(&self, member: MemberId) -> bool {
        self.machines.get(&member).is_some_and(Machine::is_online)
    }

    pub fn online_members(&self) -> Vec<MemberId> {
        self.machines.keys().copied().filter(|member| self.is_online(*member)).collect()
    }

    pub fn can_reach(&self, from: MemberId, to: MemberId) -> bool {
        from == to || (self.is_online(from) && self.is_online(to))
    }

    pub fn holds(&self, member: MemberId, id: ChunkId) -> bool {
        self.machines.get(&member).is_some_and(|machine| machine.chunks.contains(&id))
    }

    /// The machines that hold a chunk and stay in the cluster, whether they run or not.
    pub fn staying_holders(&self, id: ChunkId) -> Vec<MemberId> {
        let staying = self.log.newest_membership().staying.iter().copied();
        staying.filter(|member| self.holds(*member, id)).collect()
    }
}
