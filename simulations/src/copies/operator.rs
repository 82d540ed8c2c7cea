//! The operator's script: it runs `lote status --wait`, replaces or restarts something as soon as
//! that is safe, and asks again.

use super::machine::ProcessId;
use super::planted_bugs;
use super::simulation::{Event, FAULT_PHASE_END_MS, Simulation, pick};
use crate::world::TraceSource;
use lote_coordinator::api::native::cluster::health::SafetyRequest;
use lote_coordinator::chunks::census::Ticket;
use lote_coordinator::replication::MemberId;

const REQUEST_INTERVAL_MS: u64 = 1_000;
const LINEARIZE_TIMEOUT_MS: u64 = 2_000;
const LINEARIZE_POLL_INTERVAL_MS: u64 = 250;

#[derive(Debug, Default)]
pub struct Operator {
    /// The coordinator that it asks until that stops or says "safe"; `None` between questions.
    asked: Option<ProcessId>,
    ticket: Option<Ticket>,
    /// When the time limit ends the present command.
    time_limit_at_ms: u64,
    /// The entry of its last change of members. That command returns once the entry is committed.
    last_change_index: u64,
    /// What the last answer gave as the reasons to wait.
    pub waits_for: Vec<String>,
    /// A store that silently loses chunks just before the next question. No count can rule out such
    /// a loss after the question.
    pub store_to_thin: Option<MemberId>,
}

/// A request for which the coordinator is confirming that it has the latest state.
#[derive(Debug, Clone, Copy)]
pub struct PendingRequest {
    process: ProcessId,
    read_index: u64,
    deadline_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Maintenance {
    Nothing,
    Restart,
    ReplaceDisk,
    /// The old disk's content is copied to the new one, but the copy is interrupted.
    CopyHalfOfDisk,
    /// The old coordinator runs until it may leave.
    ReplaceMember,
    /// The old coordinator is switched off at once.
    DestroyMember,
}

const MAINTENANCE: [Maintenance; 6] = [
    Maintenance::Nothing,
    Maintenance::Restart,
    Maintenance::ReplaceDisk,
    Maintenance::CopyHalfOfDisk,
    Maintenance::ReplaceMember,
    Maintenance::DestroyMember,
];

impl Simulation {
    pub fn ask(&mut self) {
        self.check_safe_comes();
        let is_change_committed = self.log.committed >= self.operator.last_change_index;
        let Some(process) = self.choose_coordinator().filter(|_| is_change_committed) else {
            return self.schedule(REQUEST_INTERVAL_MS, Event::Ask);
        };

        let now_ms = self.now_ms();
        let is_new_question = self.operator.asked.replace(process).is_none();
        if is_new_question && let Some(member) = self.operator.store_to_thin.take() {
            self.thin_out(member);
        }
        if is_new_question || now_ms >= self.operator.time_limit_at_ms {
            self.operator.ticket = None;
            self.operator.time_limit_at_ms = now_ms + self.settings.time_limit_ms;
        }

        let deadline_ms = now_ms + LINEARIZE_TIMEOUT_MS;
        let request = PendingRequest { process, read_index: self.log.committed, deadline_ms };
        self.schedule(10, Event::Answer(request));
    }

    fn choose_coordinator(&mut self) -> Option<ProcessId> {
        if let Some(asked) = self.operator.asked.filter(|asked| self.is_running(*asked)) {
            return Some(asked);
        }

        let staying = self.log.newest_membership().staying.iter();
        let running: Vec<ProcessId> =
            staying.filter_map(|member| self.process_id(*member)).collect();
        (!running.is_empty()).then(|| pick(&mut self.rng, &running))
    }

    pub fn answer(&mut self, pending: PendingRequest) {
        if !self.is_running(pending.process) {
            return self.schedule(REQUEST_INTERVAL_MS, Event::Ask);
        }

        let member = pending.process.member;
        let now_ms = self.now_ms();
        let is_current = self.is_current(member, pending.read_index);
        if !is_current && now_ms < pending.deadline_ms {
            return self.schedule(LINEARIZE_POLL_INTERVAL_MS, Event::Answer(pending));
        }

        let committed_index = is_current.then(|| self.applied(member));
        let request = SafetyRequest { ticket: self.operator.ticket, committed_index, now_ms };
        let request = planted_bugs::request(self.bug, pending.process.number, request);
        self.poll_peers(member, false);
        let inputs = self.health_inputs(member, is_current);
        let process = self.processes.get_mut(&member).expect("a running process");
        let health = inputs.answer(request, &mut process.census).health();

        if let Some(wait) = &health.wait {
            self.operator.ticket = Ticket::parse(&wait.ticket);
        }
        let waits_for = health.waits_for;
        if waits_for.is_empty() {
            return self.act_on_safe(member);
        }

        if waits_for != self.operator.waits_for {
            self.trace(TraceSource::Member(member), "says to wait", || waits_for.join("; "));
            self.operator.waits_for = waits_for;
        }
        self.schedule(REQUEST_INTERVAL_MS, Event::Ask);
    }

    fn act_on_safe(&mut self, answering: MemberId) {
        self.trace(TraceSource::Member(answering), "says safe", String::new);
        self.counts.safe_answers += 1;
        self.operator.asked = None;
        self.operator.waits_for.clear();
        self.check_safe_is_true();

        let now_ms = self.now_ms();
        self.is_finished |= now_ms >= self.faults_end_ms;
        if self.is_finished {
            return;
        }
        if (self.settings.calm_until_ms..FAULT_PHASE_END_MS).contains(&now_ms) {
            self.maintain();
        }

        // After a long pause, the counts that the maintenance has started are over.
        let pause_ms = pick(&mut self.rng, &[0, 0, 2_000, 10_000]);
        self.schedule(pause_ms, Event::Ask);
    }

    fn maintain(&mut self) {
        let membership = self.log.newest_membership().clone();
        let member = pick(&mut self.rng, &membership.staying);
        let mut maintenance = pick(&mut self.rng, &MAINTENANCE);
        let changes_members =
            matches!(maintenance, Maintenance::ReplaceMember | Maintenance::DestroyMember);
        if changes_members && membership.leaving.is_some() {
            maintenance = Maintenance::ReplaceDisk;
        }

        let outage_ms = self.rng.between(100, 4_000);
        self.trace(TraceSource::Client, "maintains", || format!("{maintenance:?} of {member}"));
        match maintenance {
            Maintenance::Nothing => {}
            Maintenance::Restart => self.restart(member, outage_ms),
            Maintenance::ReplaceDisk | Maintenance::CopyHalfOfDisk => {
                self.restart(member, outage_ms);
                self.replace_disk(member, maintenance == Maintenance::CopyHalfOfDisk);
            }
            Maintenance::ReplaceMember | Maintenance::DestroyMember => {
                self.begin_replacement(member);
                self.operator.last_change_index = self.log.last_index();
                if maintenance == Maintenance::DestroyMember {
                    self.destroy(member);
                }
            }
        }
    }

    /// Unlike a fault, this spares no last copy.
    fn replace_disk(&mut self, member: MemberId, is_half_copied: bool) {
        let machine = self.machines.get_mut(&member).expect("a machine of the cluster");
        if is_half_copied {
            machine.chunks.retain(|_| self.rng.coin());
        } else {
            machine.chunks.clear();
            machine.whole_hash = None;
        }

        self.counts.disks_replaced += 1;
        self.check_no_file_is_lost();
    }
}
