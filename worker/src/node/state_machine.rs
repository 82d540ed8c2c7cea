//! One node of this host, as a pure state machine: from the grant to the wiped directory.
//!
//! ```text
//! grant ─► directories ─► start task ─► Ready ─► chunks: queue ─► slots ─► reports
//!                 │            └─ failed: StartTaskFailed
//!                 └─ failed: Unusable
//!
//! revoke ─► end all ─► wipe ─► NodeGone
//! ```
//!
//! The state machine owns the queue of prefetched tasks, the attempts that hold slots, the reports
//! that the leader has not yet acknowledged, the progress of the start task, and the retention of
//! directories. The actor (`node::actor`) gives it messages, results and the time, and carries out
//! the effects in order.
//!
//! After a restart of the worker, the actor rebuilds the machine from the grant and records in
//! `node::journal`, and passes it the attempts that the keeper still has. Queued attempts are lost;
//! the leader detects that from the inventory.

mod attempt_details;
mod deferred_start;
mod disk_fault;
mod effects;
mod ended_jobs;
mod full_disk;
mod inventory_reports;
mod leader_messages;
mod owner_slots;
mod prepared_tasks;
mod reboot;
mod reports;
mod running_attempts;
mod startup;
mod stopping;
mod storing;
mod task_queue;
mod vanished_share;

use crate::attempt::assigned_attempt::{AssignedAttempt, Preparation};
use crate::machine::clock::HostTime;
pub use effects::{JournalRecord, NodeEffect};

use super::prefetch::Prefetch;
use super::retention::{DirectoryName, DirectoryRetention};
use super::start_task::{StartTaskProgress, StartTaskVerdict};
use litemap::LiteMap;
use lote_types::model::{AttemptOutcome, AttemptRef, NodeError, Owner, StartTaskState, TaskKey};
use lote_types::protocol::disk_health::DiskState;
use lote_types::protocol::host::{AttemptReport, HostMessage, KillReason, NodeGrant, NodePhase};
use owner_slots::OwnerSlots;
use prepared_tasks::PreparedTasks;
use reports::START_REPORT_DELAY_MS;
use startup::MissingPrerequisites;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use storing::StoringAttempts;

/// A task that runs longer than this gets its own start report, in the next report message. Shorter
/// tasks report start and end together.
const SHORT_TASK_MS: u64 = 50;
/// The shortest interval between sweeps for expired directories.
const SWEEP_INTERVAL_MS: u64 = 10_000;
/// The maximum number of directories that one sweep removes.
const SWEEP_MAX: usize = 256;
/// The interval for recomputing how many tasks to prefetch while nothing else happens.
const PREFETCH_INTERVAL_MS: u64 = 120;

/// An attempt that has left the queue, and has not ended.
#[derive(Debug)]
struct RunningAttempt {
    /// The slots that it holds now.
    slots: u16,
    started: HostTime,
    /// When its process ended, on the boot clock, if no worker ran at that time.
    unseen_end_ms: Option<u64>,
    retention_ms: Option<u64>,
    directory: DirectoryName,
    /// The task that owns the directory.
    owner: TaskKey,
    /// The user who owns the job.
    user: Option<Owner>,
    /// Whether the attempt's coordination command has exited with 0.
    coordinated: bool,
    start_reported: bool,
    /// Whether the attempt does not count as started yet, for example during its prolog.
    is_start_deferred: bool,
    /// Whether the attempt is outdated; if so, nothing about it is reported to the leader.
    fenced: bool,
    /// Whether to remove the directory when the attempt ends.
    clean: bool,
    /// The id of the container that the attempt runs in.
    container: Option<String>,
    is_chore: bool,
    /// See [`AssignedAttempt::tolerates_overlap`].
    tolerates_overlap: bool,
    preparation: Option<Preparation>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RemovalState {
    No,
    /// The node waits for all its processes to end.
    Ending,
    Wiping,
    Gone,
}

#[derive(Debug)]
pub struct NodeMachine {
    grant: NodeGrant,
    phase: NodePhase,
    errors: Vec<NodeError>,
    /// Closes the node without changing `phase` and `errors`, which apply again afterwards.
    disk_fault: Option<DiskState>,
    missing: MissingPrerequisites,
    start: Option<StartTaskProgress>,
    start_retry_ms: Option<u64>,
    queue: VecDeque<Arc<AssignedAttempt>>,
    prepared: PreparedTasks,
    owner_slots: OwnerSlots,
    /// The attempts that hold slots or store their results, and job preparation and release
    /// tasks. They are so few that a sorted list beats a tree.
    running: LiteMap<AttemptRef, RunningAttempt>,
    /// The slots that all running attempts hold together.
    slots_held: u32,
    storing: StoringAttempts,
    /// Attempts whose start has not been reported, ordered by the earliest time to report it.
    starts_due: BTreeSet<(u64, AttemptRef)>,
    /// Recent attempts that were killed before they started; remembered so that a batch of tasks
    /// that arrives late does not start them.
    overtaken: VecDeque<AttemptRef>,
    /// Final reports the leader has not acknowledged.
    unacknowledged: BTreeMap<AttemptRef, AttemptReport>,
    /// Reports for the next message.
    pending: Vec<AttemptReport>,
    flushed_ms: u64,
    pending_details: attempt_details::PendingDetails,
    notes: Vec<JournalRecord>,
    prefetch: Prefetch,
    requested_slots: u32,
    /// When the number of tasks to prefetch was last computed.
    prefetch_computed_ms: u64,
    retention: DirectoryRetention,
    swept_ms: u64,
    unpacked: ended_jobs::UnpackedJobs,
    /// The progress of reporting the retained task directories to the leader.
    inventory: inventory_reports::InventoryCursor,
    removal: RemovalState,
    stopping: bool,
    reboots: reboot::RebootState,
}

impl NodeMachine {
    /// Creates the state machine of a newly granted node, and returns it with its initial effects.
    pub fn grant(grant: NodeGrant, now: HostTime) -> (NodeMachine, Vec<NodeEffect>) {
        let machine = NodeMachine::new(grant, now);
        let effects = vec![machine.phase_report(), NodeEffect::MakeDirectories];
        (machine, effects)
    }

    /// Restores a node from its journal records after a restart of the worker. A completed start
    /// task does not run again. An unfinished one is adopted if `start_running` holds its run
    /// number, and is otherwise rerun.
    pub fn resume(
        grant: NodeGrant,
        notes: Vec<JournalRecord>,
        start_running: Option<u32>,
        now: HostTime,
    ) -> (NodeMachine, Vec<NodeEffect>) {
        let mut machine = NodeMachine::new(grant, now);
        for note in notes {
            match note {
                JournalRecord::StartTask { run, info } => {
                    if let Some(start) = &mut machine.start {
                        (start.run, start.info) = (run, *info);
                    }
                }
                JournalRecord::Kept(directory, retained) => {
                    machine.unpacked.add(now, &directory.job_id);
                    machine.retention.keep(directory, retained);
                }
                JournalRecord::Removed(directory) => {
                    machine.retention.forget(&directory);
                }
            }
        }

        if let (Some(start), Some(run)) = (&mut machine.start, start_running) {
            start.info.state = StartTaskState::Running;
            start.run = run;
            start.active = true;
        }

        let effects = vec![machine.phase_report(), NodeEffect::MakeDirectories];
        (machine, effects)
    }

    fn new(grant: NodeGrant, now: HostTime) -> NodeMachine {
        let start = grant.start_task.clone().map(|task| StartTaskProgress::new(task, now.time));
        NodeMachine {
            grant,
            phase: NodePhase::Starting,
            errors: Vec::new(),
            disk_fault: None,
            missing: MissingPrerequisites { directories: true, grant: false },
            start,
            start_retry_ms: None,
            queue: VecDeque::new(),
            prepared: PreparedTasks::default(),
            owner_slots: OwnerSlots::default(),
            running: LiteMap::new(),
            slots_held: 0,
            storing: StoringAttempts::default(),
            starts_due: BTreeSet::new(),
            overtaken: VecDeque::new(),
            unacknowledged: BTreeMap::new(),
            pending: Vec::new(),
            flushed_ms: 0,
            pending_details: attempt_details::PendingDetails::default(),
            notes: Vec::new(),
            prefetch: Prefetch::default(),
            requested_slots: 0,
            prefetch_computed_ms: now.ms,
            retention: DirectoryRetention::default(),
            swept_ms: now.ms,
            unpacked: ended_jobs::UnpackedJobs::default(),
            inventory: inventory_reports::InventoryCursor::new(now),
            removal: RemovalState::No,
            stopping: false,
            reboots: reboot::RebootState::default(),
        }
    }

    pub fn grant_of(&self) -> &NodeGrant {
        &self.grant
    }

    /// Returns the number of the start task's latest run, if it has run.
    pub fn start_run(&self) -> Option<u32> {
        self.start.as_ref().map(|start| start.run).filter(|run| *run > 0)
    }

    pub fn phase(&self) -> NodePhase {
        self.phase
    }

    /// Whether the node is wiped as soon as its attempts have ended.
    pub fn is_leaving(&self) -> bool {
        self.removal != RemovalState::No
    }

    /// Every attempt the node holds: queued, running, or ended and not acknowledged.
    pub fn inventory(&self) -> Vec<AttemptRef> {
        let queued = self.queue.iter().map(|work| work.launch.attempt);
        let attempts: BTreeSet<AttemptRef> = queued
            .chain(self.running.keys().copied())
            .chain(self.unacknowledged.keys().copied())
            .collect();
        attempts.into_iter().collect()
    }

    /// Whether nothing runs and no report waits to be sent or acknowledged.
    pub fn is_quiet(&self) -> bool {
        let is_start_task_active = self.start.as_ref().is_some_and(|start| start.active);
        self.running.is_empty()
            && self.unacknowledged.is_empty()
            && self.pending.is_empty()
            && !is_start_task_active
    }

    /// When [`NodeMachine::on_time`] must be called next.
    pub fn next_time_ms(&self, now: HostTime) -> Option<u64> {
        let flush =
            (!self.pending.is_empty() || !self.notes.is_empty()).then(|| self.flush_due_ms());
        let start = self.starts_due.first().map(|(due, _)| *due + START_REPORT_DELAY_MS);
        let sweep = self.retention.next_expiry().map(|expiry| {
            let expiry_ms = now.ms.saturating_add(expiry.since_ms(now.time));
            expiry_ms.max(self.swept_ms + SWEEP_INTERVAL_MS)
        });

        // Recompute how many tasks to prefetch, because the running tasks may turn out longer than
        // earlier ones.
        let prefetching =
            self.requested_slots > u32::from(self.grant.slots) && !self.running.is_empty();
        let prefetch = prefetching.then_some(self.prefetch_computed_ms + PREFETCH_INTERVAL_MS);
        let details = self.pending_details.due_ms();
        let earlier = |left: Option<u64>, right: Option<u64>| match (left, right) {
            (Some(left), Some(right)) => Some(left.min(right)),
            (left, right) => left.or(right),
        };

        let reboot = self.reboots.due_ms().filter(|due_ms| *due_ms > now.ms);
        let jobs = self.unpacked.due_ms;
        let deadlines = [
            start,
            sweep,
            prefetch,
            details,
            jobs,
            self.start_retry_due_ms(),
            self.inventory_due_ms(),
            self.storing.report_due_ms(),
            reboot,
        ];
        deadlines.into_iter().fold(flush, earlier)
    }

    pub fn on_start_task_ended(
        &mut self,
        now: HostTime,
        outcome: AttemptOutcome,
    ) -> Vec<NodeEffect> {
        let is_ending = self.removal != RemovalState::No || self.is_ending();
        let Some(start) = &mut self.start else { return Vec::new() };
        let verdict = start.end(now.time, outcome);
        if is_ending {
            return self.finish_step(now, Vec::new());
        }

        let blocks_tasks = start.bars_tasks();
        let Some(verdict) = verdict else { return Vec::new() };
        match verdict {
            StartTaskVerdict::Again { delay_ms } => self.start_retry_ms = Some(now.ms + delay_ms),
            StartTaskVerdict::Succeeded => self.phase = NodePhase::Ready,
            StartTaskVerdict::Failed if blocks_tasks => self.phase = NodePhase::StartTaskFailed,
            StartTaskVerdict::Failed | StartTaskVerdict::AgainAlone => {}
        }

        if start.is_completed() {
            self.notes
                .push(JournalRecord::StartTask { run: start.run, info: start.info.clone().into() });
        }

        let phase_report = self.phase_report();
        self.finish_step(now, vec![phase_report])
    }

    /// Handles the leader's order to remove this node.
    pub fn on_revoke(&mut self, now: HostTime) -> Vec<NodeEffect> {
        if self.removal != RemovalState::No {
            return Vec::new();
        }

        self.removal = RemovalState::Ending;
        self.queue.clear();
        self.start_retry_ms = None;

        let kill = |attempt: &AttemptRef| NodeEffect::Kill {
            attempt: *attempt,
            reason: KillReason::Requeued,
        };
        let mut effects: Vec<NodeEffect> = self.running.keys().map(kill).collect();
        if self.start.is_some() {
            effects.push(NodeEffect::EndStartTask { grace_ms: None });
        }
        self.finish_step(now, effects)
    }

    pub fn on_wiped(&mut self) -> Vec<NodeEffect> {
        self.removal = RemovalState::Gone;
        vec![NodeEffect::Tell(HostMessage::NodeGone { node: self.grant.node }), NodeEffect::Gone]
    }

    /// Handles a new or resumed session with a leader. `keep` lists the attempts that the leader
    /// still assigns to this host. If the session `restarted`, the node resends everything that the
    /// leader may have missed. That includes the ends of attempts outside `keep`, because the
    /// result of a task marked as lost still counts if the task has not restarted.
    pub fn on_session(
        &mut self,
        now: HostTime,
        keep: &BTreeSet<AttemptRef>,
        restarted: bool,
    ) -> Vec<NodeEffect> {
        self.queue.retain(|work| keep.contains(&work.launch.attempt));

        let mut effects = Vec::new();
        for (attempt, running) in self.running.iter_mut() {
            if !keep.contains(attempt) && !running.fenced {
                running.fenced = true;
                effects.push(NodeEffect::Kill { attempt: *attempt, reason: KillReason::Fenced });
            }
            if restarted && running.start_reported {
                running.start_reported = false;
                self.starts_due.insert((now.ms, *attempt));
            }
        }

        if restarted {
            self.repeat_storing_reports(&mut effects);
        }

        let coordinated =
            self.running.iter().filter(|(_, running)| running.coordinated && !running.fenced);
        let coordinated: Vec<AttemptRef> = coordinated.map(|(attempt, _)| *attempt).collect();
        if restarted && !coordinated.is_empty() {
            self.report_coordinated(coordinated, &mut effects);
        }

        if restarted {
            self.begin_inventory(now, &mut effects);
            let already_pending: BTreeSet<AttemptRef> =
                self.pending.iter().map(|report| report.attempt).collect();
            let to_resend = self
                .unacknowledged
                .values()
                .filter(|report| !already_pending.contains(&report.attempt));
            let to_resend: Vec<AttemptReport> = to_resend.cloned().collect();
            self.pending.extend(to_resend);
            self.pending_details.resend_failures(keep);
            self.requested_slots = 0;
            effects.push(self.phase_report());
        }

        self.finish_step(now, effects)
    }

    pub fn on_time(&mut self, now: HostTime) -> Vec<NodeEffect> {
        let mut effects = Vec::new();
        if self.starts_due.first().is_some_and(|(due, _)| *due + START_REPORT_DELAY_MS <= now.ms) {
            self.report_starts(now);
        }

        if self.start_retry_due_ms().is_some_and(|due_ms| due_ms <= now.ms) {
            self.start_retry_ms = None;
            if let Some(start) = &mut self.start {
                let run = start.begin(now.time);
                effects.push(NodeEffect::RunStartTask { run });
                effects.push(self.phase_report());
            }
        }

        if now.ms >= self.swept_ms + SWEEP_INTERVAL_MS {
            self.swept_ms = now.ms;
            let expired = self.retention.expired(now.age_time, SWEEP_MAX);
            if !expired.is_empty() {
                self.notes.extend(expired.iter().cloned().map(JournalRecord::Removed));
                effects.push(NodeEffect::RemoveDirectories(expired));
            }
        }

        self.report_slow_storing(now, &mut effects);
        self.query_ended_jobs(now, &mut effects);
        self.finish_step(now, effects)
    }

    /// Whether the worker is stopping or the node is rebooting; no attempt may start then.
    fn is_ending(&self) -> bool {
        self.stopping || self.reboots.is_in_progress()
    }

    fn accepts_tasks(&self) -> bool {
        self.reported_phase() == NodePhase::Ready
            && !self.is_ending()
            && self.removal == RemovalState::No
    }

    fn phase_report(&self) -> NodeEffect {
        let info = self.start.as_ref().filter(|start| start.run > 0 || start.is_completed());
        NodeEffect::Tell(HostMessage::Node {
            node: self.grant.node,
            phase: self.reported_phase(),
            start_task: info.map(|start| start.info.clone().into()),
            errors: self.disk_fault_error().into_iter().chain(self.errors.clone()).collect(),
        })
    }

    /// Finishes a step: starts the queued tasks that fit, sends the reports that are due, and asks
    /// for more tasks.
    fn finish_step(&mut self, now: HostTime, mut effects: Vec<NodeEffect>) -> Vec<NodeEffect> {
        self.release_failures();
        self.discard_preparations(&mut effects);
        self.start_queued(now, &mut effects);
        while self.free_offered_slots(now, &mut effects) {
            self.start_queued(now, &mut effects);
        }
        self.flush(now, &mut effects);
        self.send_due_details(now, &mut effects);
        self.report_retained(now, &mut effects);
        self.request_tasks(now, &mut effects);
        self.prepare_queued(now, &mut effects);

        let start_active = self.start.as_ref().is_some_and(|start| start.active);
        let is_busy = !self.running.is_empty() || start_active || self.prepared.has_running_batch();
        if self.removal == RemovalState::Ending && !is_busy {
            self.removal = RemovalState::Wiping;
            effects.push(NodeEffect::Wipe);
        }

        self.finish_reboot(now, &mut effects);
        effects
    }
}

fn lost(reason: &str) -> AttemptOutcome {
    AttemptOutcome::Lost { reason: reason.to_owned() }
}

#[cfg(test)]
mod tests;
