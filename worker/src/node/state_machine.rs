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
mod startup;
mod stopping;
mod storing;
mod vanished_share;

use crate::attempt::assigned_attempt::{AssignedAttempt, Preparation};
use crate::machine::clock::HostTime;
pub use effects::{JournalRecord, NodeEffect};

use super::prefetch::{Prefetch, is_worth_reporting};
use super::retention::{DirectoryName, DirectoryRetention, RetainedDirectory};
use super::start_task::{StartTaskProgress, StartTaskVerdict};
use litemap::LiteMap;
use lote_types::model::{AttemptOutcome, AttemptRef, NodeError, Owner, StartTaskState, TaskKey};
use lote_types::protocol::disk_health::DiskState;
use lote_types::protocol::host::{
    AttemptEnd, AttemptReport, AttemptRole, HostMessage, KillReason, NodeGrant, NodePhase,
    SharedJobData, TaskChunk,
};
use owner_slots::{OwnerSlots, user_of};
use prepared_tasks::PreparedTasks;
use startup::MissingPrerequisites;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use storing::StoringAttempts;

/// A task that runs longer than this gets its own start report, in the next report message. Shorter
/// tasks report start and end together.
const SHORT_TASK_MS: u64 = 50;
/// How long a start report may wait to share a message with other reports before it is sent alone.
const START_REPORT_DELAY_MS: u64 = 200;
/// How long reports are batched after the last report message.
const FLUSH_AFTER_MS: u64 = 2;
/// How long reports are batched while queued tasks keep the slots busy: saving a message is then
/// worth the delay.
const FLUSH_AFTER_BUSY_MS: u64 = 8;
/// How long reports are batched while more than half of the prefetched tasks are left. Fewer
/// messages save the leader work.
const FLUSH_AFTER_STOCKED_MS: u64 = 30;
/// A batch of reports is sent at once when it reaches this size.
const FLUSH_AT_COUNT: usize = 256;
/// The shortest interval between sweeps for expired directories.
const SWEEP_INTERVAL_MS: u64 = 10_000;
/// The maximum number of directories that one sweep removes.
const SWEEP_MAX: usize = 256;
/// The interval for recomputing how many tasks to prefetch while nothing else happens.
const PREFETCH_INTERVAL_MS: u64 = 120;
/// The maximum number of queued tasks. A node never requests this many, so exceeding it indicates a
/// bug in the leader.
const QUEUE_MAX: usize = 8_192;
/// The maximum number of queued tasks that a node adds to its request while their owners may
/// fill no further slot.
const HELD_BACK_MAX: u32 = 1_024;

/// An attempt that has left the queue, and has not ended.
#[derive(Debug)]
struct RunningAttempt {
    /// The slots that it holds now.
    slots: u16,
    started: HostTime,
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

    // ---- life of the node ----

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

    // ---- tasks ----

    pub fn on_chunk(&mut self, now: HostTime, chunk: TaskChunk) -> Vec<NodeEffect> {
        let jobs: Vec<Arc<SharedJobData>> = chunk.jobs.into_iter().map(Arc::new).collect();
        let queued: BTreeSet<AttemptRef> =
            self.queue.iter().map(|work| work.launch.attempt).collect();

        for launch in chunk.tasks {
            let attempt = launch.attempt;
            // Skip duplicates: a new leader resends attempts whose delivery it cannot confirm.
            let is_known = queued.contains(&attempt)
                || self.running.contains_key(&attempt)
                || self.unacknowledged.contains_key(&attempt)
                || self.overtaken.contains(&attempt);
            if is_known || self.removal != RemovalState::No {
                continue;
            }

            let job = usize::try_from(launch.job).ok().and_then(|index| jobs.get(index));
            if self.is_ending() || self.has_disk_fault() || (self.is_full() && launch.slots > 0) {
                self.report_unstarted(now, attempt, AttemptOutcome::Killed { exit_code: None });
                continue;
            }

            let refusal = match job {
                None => Some("internal error: the coordinator sent a malformed batch of tasks"),
                Some(_) if self.phase == NodePhase::Unusable && !self.is_full() => {
                    Some("the node is unusable")
                }
                Some(_) if launch.slots > self.grant.slots => {
                    Some("the task needs more slots than the node has")
                }
                Some(_) if self.queue.len() >= QUEUE_MAX => {
                    Some("internal error: the node was sent more tasks than it asked for")
                }
                Some(_) => None,
            };

            match (job, refusal) {
                // An attempt without slots goes first: it needs no free slot, and other attempts
                // wait for it.
                (Some(job), None) if launch.slots == 0 => {
                    self.queue.push_front(AssignedAttempt { job: Arc::clone(job), launch }.into());
                }
                (Some(job), None) => {
                    self.owner_slots.update(now, &launch);
                    self.queue.push_back(AssignedAttempt { job: Arc::clone(job), launch }.into())
                }
                (_, reason) => {
                    self.report_unstarted(now, attempt, lost(reason.unwrap_or_default()))
                }
            }
        }

        self.finish_step(now, Vec::new())
    }

    /// Registers an attempt whose process survived a restart of the worker.
    pub fn on_adopted(&mut self, work: &AssignedAttempt, started: HostTime) {
        let running = RunningAttempt {
            slots: work.launch.slots,
            started,
            retention_ms: work.launch.retention_ms,
            directory: work.directory_name(),
            owner: work.owner(),
            user: user_of(&work.launch).cloned(),
            coordinated: false,
            start_reported: true,
            is_start_deferred: false,
            fenced: false,
            clean: false,
            container: None,
            is_chore: work.is_chore(),
            tolerates_overlap: work.tolerates_overlap(),
            preparation: None,
        };
        // Cancel any expiry that an earlier attempt set for this directory.
        self.retention.forget(&running.directory);
        self.slots_held += u32::from(running.slots);
        self.running.insert(work.launch.attempt, running);
    }

    /// Records that an attempt's coordination command exited with 0; the processes that it started
    /// keep running.
    pub fn on_coordinated(&mut self, now: HostTime, attempt: AttemptRef) -> Vec<NodeEffect> {
        let Some(running) = self.running.get_mut(&attempt) else { return Vec::new() };
        running.coordinated = true;
        let mut effects = Vec::new();
        if !running.fenced {
            self.report_coordinated(vec![attempt], &mut effects);
        }
        self.finish_step(now, effects)
    }

    /// Handles the end of an attempt, after its uploads have finished, and frees its slots.
    pub fn on_attempt_ended(
        &mut self,
        now: HostTime,
        attempt: AttemptRef,
        outcome: AttemptOutcome,
        survivors: u32,
    ) -> Vec<NodeEffect> {
        let Some(running) = self.running.remove(&attempt) else { return Vec::new() };
        self.pending_details.results.remove(&attempt);
        self.take_slots_back(now, running.slots);
        // The leader charges the slots until the reported end, unless it has heard of their
        // release. So an unreported release counts as the end.
        let ended = self.storing.unreported_since(attempt).unwrap_or(now);
        let was_storing = self.storing.remove(attempt);
        if !self.starts_due.remove(&(running.started.ms + SHORT_TASK_MS, attempt)) {
            self.starts_due.retain(|(_, due)| *due != attempt);
        }

        // Leave killed and lost attempts out of the estimate of task duration. Otherwise a host
        // with an expired lease, whose attempts end at once, would request hundreds of tasks.
        if !outcome.is_cut_short() && !was_storing {
            self.prefetch.observe(now.ms.saturating_sub(running.started.ms));
        }
        self.prefetch.observe_storing(now.ms.saturating_sub(ended.ms));

        let mut effects = Vec::new();
        if running.clean {
            effects.push(NodeEffect::RemoveDirectories(vec![running.directory.clone()]));
        } else if self.running.values().all(|other| other.directory != running.directory) {
            // Start the retention period only if no other attempt uses the directory. The task's
            // main command may still use it, or a retry that began before the leader ordered this
            // attempt to end.
            let expires = running.retention_ms.map(|retention_ms| now.time.plus_ms(retention_ms));
            let retained = RetainedDirectory { task: running.owner, expires };
            self.retention.keep(running.directory.clone(), retained);
            self.unpacked.add(now, &running.directory.job_id);
            self.notes.push(JournalRecord::Kept(running.directory, retained));
        }

        // Do not report a job preparation or release task that a shutdown or reboot killed, so that
        // it runs again when the node returns.
        let is_cut_off = self.is_ending() && running.is_chore && outcome.is_cut_short();
        if running.fenced || is_cut_off {
            effects.push(NodeEffect::Forget(vec![attempt]));
        } else {
            let outcome = self.reboots.explain(outcome);
            let has_succeeded = outcome == AttemptOutcome::Exited { exit_code: 0, upload: None };
            let end = AttemptEnd { at: ended.time.max(running.started.time), outcome };
            let started = (!running.is_start_deferred).then_some(running.started.time);
            let report = AttemptReport { attempt, started, end: Some(end) };
            if has_succeeded { self.report(report) } else { self.report_failure(now, report) }
        }

        if survivors > 0 && self.phase != NodePhase::Unusable {
            self.phase = NodePhase::Unusable;
            self.errors.push(NodeError {
                code: "UnkillableProcess".into(),
                message: format!(
                    "{survivors} processes of a task did not exit when they were killed"
                ),
                details: vec![("Attempt".into(), attempt.to_string())],
            });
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

    // ---- helpers ----

    /// Whether the worker is stopping or the node is rebooting; no attempt may start then.
    fn is_ending(&self) -> bool {
        self.stopping || self.reboots.is_in_progress()
    }

    fn accepts_tasks(&self) -> bool {
        self.reported_phase() == NodePhase::Ready
            && !self.is_ending()
            && self.removal == RemovalState::No
    }

    fn report(&mut self, report: AttemptReport) {
        if report.end.is_some() {
            self.unacknowledged.insert(report.attempt, report.clone());
        }
        self.pending.push(report);
    }

    fn report_starts(&mut self, now: HostTime) {
        while let Some((due, attempt)) =
            self.starts_due.first().copied().filter(|(due, _)| *due <= now.ms)
        {
            self.starts_due.remove(&(due, attempt));
            if let Some(running) = self.running.get_mut(&attempt).filter(|running| !running.fenced)
            {
                running.start_reported = true;
                let started = Some(running.started.time);
                self.report(AttemptReport { attempt, started, end: None });
            }
        }
    }

    /// Reports coordination commands that returned 0. Reports their starts first, or the leader
    /// would use the current time as the start.
    fn report_coordinated(&mut self, attempts: Vec<AttemptRef>, effects: &mut Vec<NodeEffect>) {
        let node = self.grant.node;
        let started = attempts.iter().filter_map(|attempt| {
            let running =
                self.running.get_mut(attempt).filter(|running| !running.start_reported)?;
            running.start_reported = true;
            Some(AttemptReport {
                attempt: *attempt,
                started: Some(running.started.time),
                end: None,
            })
        });
        let started: Vec<AttemptReport> = started.collect();
        if !started.is_empty() {
            self.starts_due.retain(|(_, due)| !attempts.contains(due));
            effects.push(NodeEffect::Tell(HostMessage::Report { node, attempts: started }));
        }
        effects.push(NodeEffect::Tell(HostMessage::Coordinated { node, attempts }));
    }

    /// Reports the end of an attempt that never held a slot.
    fn report_unstarted(&mut self, now: HostTime, attempt: AttemptRef, outcome: AttemptOutcome) {
        let end = Some(AttemptEnd { at: now.time, outcome });
        self.report(AttemptReport { attempt, started: None, end });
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

    /// Starts queued tasks in the order of arrival, which is the leader's order of priority; a
    /// large task at the head is not overtaken. Skips the tasks of users who may fill no further
    /// slot.
    fn start_queued(&mut self, now: HostTime, effects: &mut Vec<NodeEffect>) {
        let is_full = self.is_full();
        if (self.phase != NodePhase::Ready && !is_full)
            || self.is_ending()
            || self.removal != RemovalState::No
        {
            return;
        }

        self.expire_owner_slots(now);
        while let Some(position) = self.next_in_queue() {
            let work = &self.queue[position];
            let slots = work.launch.slots;
            let exceeds_slots = self.slots_held + u32::from(slots) > u32::from(self.grant.slots);
            if exceeds_slots || (is_full && slots > 0) || self.must_wait_for_storing(work) {
                break;
            }

            // An earlier attempt of the same task may still be ending, and both use the same
            // directory.
            let directory = work.directory_name();
            if work.launch.part != AttemptRole::Application
                && self.running.values().any(|running| running.directory == directory)
            {
                break;
            }
            if self.prepared.is_writing_to(&directory) {
                break;
            }

            let Some(work) = self.queue.remove(position) else { break };
            self.slots_held += u32::from(slots);
            let attempt = work.launch.attempt;
            self.retention.forget(&directory);
            self.starts_due.insert((now.ms + SHORT_TASK_MS, attempt));
            let preparation = self.prepared.take(now, attempt, &directory);

            let running = RunningAttempt {
                slots,
                started: now,
                retention_ms: work.launch.retention_ms,
                directory,
                owner: work.owner(),
                user: user_of(&work.launch).cloned(),
                coordinated: false,
                start_reported: false,
                is_start_deferred: false,
                fenced: false,
                clean: false,
                container: None,
                is_chore: work.is_chore(),
                tolerates_overlap: work.tolerates_overlap(),
                preparation,
            };
            self.running.insert(attempt, running);
            self.note_last_task(&work);
            effects.push(NodeEffect::Start(work));
        }
    }

    fn flush_due_ms(&self) -> u64 {
        let prefetch = self.requested_slots.saturating_sub(self.grant.slots.into()) as usize;
        let pause_ms = match self.queue.len() {
            0 => FLUSH_AFTER_MS,
            _ if self.keeps_slot_for_other_user() => FLUSH_AFTER_MS,
            queued if prefetch > 0 && queued > prefetch / 2 => FLUSH_AFTER_STOCKED_MS,
            _ => FLUSH_AFTER_BUSY_MS,
        };
        self.flushed_ms + pause_ms
    }

    /// Sends pending reports and saves journal records: at once if the last flush was long ago,
    /// else after a short batching delay.
    fn flush(&mut self, now: HostTime, effects: &mut Vec<NodeEffect>) {
        let is_due = now.ms >= self.flush_due_ms() || self.removal == RemovalState::Ending;
        if self.pending.is_empty() && (self.notes.is_empty() || !is_due) {
            return;
        }
        if !is_due && self.pending.len() < FLUSH_AT_COUNT {
            return;
        }

        self.flushed_ms = now.ms;
        if !self.pending.is_empty() {
            self.report_starts(now);
        }
        if !self.notes.is_empty() {
            effects.push(NodeEffect::Remember(std::mem::take(&mut self.notes)));
        }

        let mut reports = std::mem::take(&mut self.pending);
        while !reports.is_empty() {
            let rest = reports.split_off(reports.len().min(FLUSH_AT_COUNT));
            effects.push(NodeEffect::Tell(HostMessage::Report {
                node: self.grant.node,
                attempts: reports,
            }));
            reports = rest;
        }
    }

    fn request_tasks(&mut self, now: HostTime, effects: &mut Vec<NodeEffect>) {
        self.prefetch_computed_ms = now.ms;
        let node_slots = u32::from(self.grant.slots);
        let level = if self.accepts_tasks() {
            // Tasks of several slots may have to queue although a slot is free.
            let is_full = self.slots_held >= node_slots
                || self.queue.front().is_some_and(|next| {
                    self.slots_held + u32::from(next.launch.slots) > node_slots
                });
            let busy = if is_full { self.running.len() } else { 0 };
            let computing = self.running.iter().filter(|(key, _)| !self.storing.has_freed(**key));
            let ages_ms = computing.map(|(_, running)| now.ms.saturating_sub(running.started.ms));

            // Tasks that may not start must not keep the leader from sending those of other users.
            let held_back = if self.keeps_slot_for_other_user() { self.queue.len() } else { 0 };
            let held_back = u32::try_from(held_back).unwrap_or(u32::MAX).min(HELD_BACK_MAX);
            self.prefetch.level(node_slots, ages_ms.take(busy)).saturating_add(held_back)
        } else {
            0
        };

        if is_worth_reporting(self.requested_slots, level, node_slots) {
            self.requested_slots = level;
            effects
                .push(NodeEffect::Tell(HostMessage::Ask { node: self.grant.node, slots: level }));
        }
    }
}

fn lost(reason: &str) -> AttemptOutcome {
    AttemptOutcome::Lost { reason: reason.to_owned() }
}

#[cfg(test)]
mod tests;
