//! The state of a run, and its loop of events.

use super::log::{Log, Membership};
use super::machine::{Machine, Process, ProcessId};
use super::operator::{Operator, PendingRequest};
use super::uploads::{File, Upload};
use super::{CopiesBug, CopiesCounts, CopiesOptions, CopiesReport};
use crate::oracle::OracleViolation;
use crate::world::{EventQueue, Random, RandomStream, Trace, TraceSource};
use lote_coordinator::chunks::maintenance::MaintenanceSettings;
use lote_coordinator::replication::MemberId;
use lote_shared::chunks::ChunkId;
use std::collections::BTreeMap;
use std::time::Duration;

/// No fault begins after this time, and the operator replaces nothing more.
pub const FAULT_PHASE_END_MS: u64 = 90_000;

#[derive(Debug)]
pub enum Event {
    Start(MemberId),
    Reconnect(MemberId),
    RestoreBandwidth(MemberId),
    EntriesArrive { member: MemberId, last_index: u64 },
    AdvanceReplacement,
    PollPeers(ProcessId),
    AdvanceRepair(ProcessId),
    BeginUpload,
    AdvanceUpload(ChunkId),
    Ask,
    Answer(PendingRequest),
    InjectFault,
}

/// What the seed decides for a whole run.
#[derive(Debug)]
pub struct Settings {
    pub coordinators: u64,
    /// The disks of the members up to this number are too full for further copies.
    pub scarce_disks: u64,
    pub maintenance: MaintenanceSettings,
    /// The longest time that a holder takes to look up a batch of chunks.
    pub lookup_max_ms: u64,
    /// Until this time nothing fails, and the operator only asks.
    pub calm_until_ms: u64,
    pub mean_fault_interval_ms: u64,
    /// The `--time-limit` of the operator's script, which repeats the command.
    pub time_limit_ms: u64,
}

impl Settings {
    fn draw(rng: &mut RandomStream, disks_rng: &mut RandomStream) -> Settings {
        let silent_max = Duration::from_secs(pick(rng, &[6, 600]));
        Settings {
            coordinators: pick(rng, &[3, 3, 3, 5]),
            scarce_disks: pick(disks_rng, &[0, 0, 0, 2, 5]),
            maintenance: MaintenanceSettings { silent_max, ..MaintenanceSettings::default() },
            lookup_max_ms: pick(rng, &[10, 80, 400]),
            calm_until_ms: if rng.below(16) == 0 { FAULT_PHASE_END_MS } else { rng.below(10_000) },
            mean_fault_interval_ms: pick(rng, &[5_000, 12_000, 25_000]),
            time_limit_ms: pick(rng, &[3_000, 600_000, 600_000]),
        }
    }
}

pub fn pick<T: Copy>(rng: &mut RandomStream, choices: &[T]) -> T {
    choices[rng.below(choices.len() as u64) as usize]
}

pub struct Simulation {
    pub settings: Settings,
    pub bug: Option<CopiesBug>,
    pub rng: RandomStream,
    queue: EventQueue<Event>,
    trace: Trace,
    pub counts: CopiesCounts,

    pub log: Log,
    pub machines: BTreeMap<MemberId, Machine>,
    pub processes: BTreeMap<MemberId, Process>,
    /// The files that the log names. Each has one chunk.
    pub files: BTreeMap<ChunkId, File>,
    pub uploads: BTreeMap<ChunkId, Upload>,
    pub chunks_created: u64,
    pub operator: Operator,

    /// When the last outage so far ends.
    pub faults_end_ms: u64,
    pub is_finished: bool,
    violation: Option<OracleViolation>,
}

impl Simulation {
    pub fn new(seed: u64, options: CopiesOptions) -> Simulation {
        let mut rng = Random::new(seed).short_stream("copies", &[]);
        let mut disks_rng = Random::new(seed).short_stream("copies-disks", &[]);
        let settings = Settings::draw(&mut rng, &mut disks_rng);
        let members: Vec<MemberId> = (1..=settings.coordinators).collect();
        let membership =
            Membership { staying: members.clone(), leaving: None, voters: members.clone() };
        let new_machine = |member| (member, Machine::new(Some(membership.holders_hash())));
        let machines = members.into_iter().map(new_machine).collect();

        Simulation {
            settings,
            bug: options.bug,
            rng,
            queue: EventQueue::default(),
            trace: Trace::new(0, options.listener),
            counts: CopiesCounts::default(),
            log: Log::new(membership),
            machines,
            processes: BTreeMap::new(),
            files: BTreeMap::new(),
            uploads: BTreeMap::new(),
            chunks_created: 0,
            operator: Operator::default(),
            faults_end_ms: FAULT_PHASE_END_MS,
            is_finished: false,
            violation: None,
        }
    }

    pub fn run(mut self, seed: u64) -> CopiesReport {
        let settings = format!("{:?}", self.settings);
        self.trace(TraceSource::World, "begins", || settings);
        self.store_first_files();
        for member in 1..=self.settings.coordinators {
            self.start(member);
        }
        self.schedule(0, Event::BeginUpload);
        self.schedule(0, Event::Ask);
        self.schedule(self.settings.calm_until_ms, Event::InjectFault);

        while !self.is_finished
            && let Some((_, event)) = self.queue.pop()
        {
            self.handle(event);
        }

        CopiesReport {
            seed,
            virtual_ms: self.now_ms(),
            hash: self.trace.hash(),
            counts: self.counts,
            violation: self.violation,
        }
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Start(member) => self.start(member),
            Event::Reconnect(member) => self.reconnect(member),
            Event::RestoreBandwidth(member) => self.restore_bandwidth(member),
            Event::EntriesArrive { member, last_index } => self.receive_entries(member, last_index),
            Event::AdvanceReplacement => self.advance_replacement(),
            Event::PollPeers(process) => self.poll_periodically(process),
            Event::AdvanceRepair(process) => self.advance_repair(process),
            Event::BeginUpload => self.begin_upload(),
            Event::AdvanceUpload(id) => self.advance_upload(id),
            Event::Ask => self.ask(),
            Event::Answer(request) => self.answer(request),
            Event::InjectFault => self.inject_fault(),
        }
    }

    pub fn now_ms(&self) -> u64 {
        self.queue.now_ms()
    }

    pub fn schedule(&mut self, delay_ms: u64, event: Event) {
        self.queue.at(self.now_ms() + delay_ms, event);
    }

    /// Schedules the event that ends an outage.
    pub fn schedule_recovery(&mut self, delay_ms: u64, event: Event) {
        self.faults_end_ms = self.faults_end_ms.max(self.now_ms() + delay_ms);
        self.schedule(delay_ms, event);
    }

    pub fn trace(
        &mut self,
        source: TraceSource,
        kind: &'static str,
        detail: impl FnOnce() -> String,
    ) {
        self.trace.event(self.queue.now_ms(), source, kind, &[], detail);
    }

    pub fn report_violation(&mut self, invariant: &'static str, what: String) {
        self.trace(TraceSource::World, "violation", || what.clone());
        let at_ms = self.now_ms();
        self.violation.get_or_insert(OracleViolation { at_ms, invariant, what });
        self.is_finished = true;
    }
}
