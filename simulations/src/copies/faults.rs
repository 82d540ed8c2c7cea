//! The faults that happen without the operator. They may overlap, but none of them takes the last
//! copy of a chunk, because no rule could prevent that loss.

use super::log::LARGE_ENTRY_BYTES;
use super::machine::Machine;
use super::simulation::{Event, FAULT_PHASE_END_MS, Simulation, pick};
use super::uploads::file_number;
use crate::world::TraceSource;
use lote_coordinator::replication::MemberId;
use lote_shared::chunks::ChunkId;

/// One and two megabits a second.
const SLOW_BYTES_PER_SECOND: [u64; 2] = [125_000, 250_000];
/// These take 20 to 40 seconds over a slow link.
const BACKLOG_ENTRIES: u64 = 20;
/// Long enough for a waiting operator to send a request during the outage.
const BACKLOG_OUTAGE_MS: u64 = 5_000;
const BACKLOG_SLOW_MS: u64 = 35_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    Restart,
    CutOff,
    /// The coordinator restarts with an empty store.
    EmptyStore,
    /// It restarts with half of its chunks, and with its file `whole`.
    HalfCopiedStore,
    /// Chunks vanish, and the coordinator does not notice.
    ThinOut,
    /// The coordinator finds damaged chunks, and sets them aside.
    Damage,
    SlowLink,
    /// It misses many log entries, and returns behind a slow link.
    Backlog,
}

const FAULTS: [Fault; 8] = [
    Fault::Restart,
    Fault::CutOff,
    Fault::EmptyStore,
    Fault::HalfCopiedStore,
    Fault::ThinOut,
    Fault::Damage,
    Fault::SlowLink,
    Fault::Backlog,
];

impl Simulation {
    pub fn inject_fault(&mut self) {
        if self.now_ms() >= FAULT_PHASE_END_MS {
            return;
        }
        let interval_ms = self.rng.exponential(self.settings.mean_fault_interval_ms);
        self.schedule(interval_ms, Event::InjectFault);

        let online = self.online_members();
        let fault = pick(&mut self.rng, &FAULTS);
        if online.is_empty() || (fault == Fault::Backlog && !self.are_all_links_good()) {
            return;
        }

        let member = pick(&mut self.rng, &online);
        let outage_ms = self.rng.between(100, 2_000) + self.rng.exponential(3_000).min(15_000);
        self.counts.faults += 1;
        self.trace(TraceSource::World, "fault", || format!("{fault:?} of {member}"));

        match fault {
            Fault::Restart => self.restart(member, outage_ms),
            Fault::CutOff => self.cut_off(member, outage_ms),
            Fault::EmptyStore | Fault::HalfCopiedStore => {
                self.restart(member, outage_ms);
                self.lose_store(member, fault == Fault::HalfCopiedStore);
            }
            Fault::ThinOut => self.operator.store_to_thin = Some(member),
            Fault::Damage => self.damage(member),
            Fault::SlowLink => self.throttle(member, 2 * outage_ms),
            Fault::Backlog => self.build_backlog(member),
        }
    }

    fn are_all_links_good(&self) -> bool {
        let is_good =
            |machine: &Machine| machine.is_online() && machine.slow_bytes_per_second.is_none();
        self.log
            .newest_membership()
            .holders()
            .all(|member| self.machines.get(&member).is_some_and(is_good))
    }

    fn cut_off(&mut self, member: MemberId, outage_ms: u64) {
        self.machines.get_mut(&member).expect("an online machine").is_cut_off = true;
        self.schedule_recovery(outage_ms, Event::Reconnect(member));
    }

    pub fn reconnect(&mut self, member: MemberId) {
        let Some(machine) = self.machines.get_mut(&member) else { return };
        machine.is_cut_off = false;
        self.trace(TraceSource::Member(member), "is reconnected", String::new);
        self.send_entries();
    }

    fn throttle(&mut self, member: MemberId, duration_ms: u64) {
        let machine = self.machines.get_mut(&member).expect("a machine of the cluster");
        machine.slow_bytes_per_second = Some(pick(&mut self.rng, &SLOW_BYTES_PER_SECOND));
        self.schedule_recovery(duration_ms, Event::RestoreBandwidth(member));
    }

    pub fn restore_bandwidth(&mut self, member: MemberId) {
        let Some(machine) = self.machines.get_mut(&member) else { return };
        machine.slow_bytes_per_second = None;
        self.trace(TraceSource::Member(member), "has a fast link", String::new);
    }

    /// The other machines get the entries at once, which stands for a long outage under load.
    fn build_backlog(&mut self, member: MemberId) {
        if self.rng.coin() {
            self.restart(member, BACKLOG_OUTAGE_MS);
        } else {
            self.cut_off(member, BACKLOG_OUTAGE_MS);
        }
        self.throttle(member, BACKLOG_SLOW_MS);

        for _ in 0..BACKLOG_ENTRIES {
            self.log.append(LARGE_ENTRY_BYTES);
        }
        for machine in self.machines.values_mut().filter(|machine| machine.is_online()) {
            machine.received = self.log.last_index();
        }
        self.commit();
    }

    fn lose_store(&mut self, member: MemberId, is_half_copied: bool) {
        let machine = self.machines.get_mut(&member).expect("a machine of the cluster");
        let mut ids: Vec<ChunkId> = machine.chunks.iter().copied().collect();
        if is_half_copied {
            ids.retain(|_| self.rng.coin());
        } else {
            machine.whole_hash = None;
        }
        self.lose_chunks(member, ids);
    }

    /// Removes about a quarter of the stored files' chunks.
    pub fn thin_out(&mut self, member: MemberId) {
        let acknowledged = self.files.iter().filter(|(_, file)| file.is_acknowledged);
        let mut ids: Vec<ChunkId> = acknowledged.map(|(id, _)| *id).collect();
        ids.retain(|_| self.rng.below(4) == 0);
        self.lose_chunks(member, ids);
    }

    fn damage(&mut self, member: MemberId) {
        self.thin_out(member);

        let process = self.processes.get_mut(&member).expect("a running process");
        process.epoch.faults += 1;
        process.is_repair_requested = true;
        self.request_repair_of_others(member);
    }

    fn lose_chunks(&mut self, member: MemberId, mut ids: Vec<ChunkId>) {
        ids.retain(|id| {
            let has_other_copy = self.staying_holders(*id).iter().any(|holder| *holder != member);
            has_other_copy && self.holds(member, *id)
        });
        let Some(machine) = self.machines.get_mut(&member) else { return };
        machine.chunks.retain(|id| !ids.contains(id));

        self.trace(TraceSource::Member(member), "loses files", || {
            format!("{:?}", Vec::from_iter(ids.into_iter().map(file_number)))
        });
    }
}
