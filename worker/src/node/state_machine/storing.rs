//! Takes the slots of attempts that only store their results, so that the next commands run during
//! those uploads.
//!
//! A node has at most as many such attempts as it had running ones, so a slow link still holds back
//! new tasks. The leader hears of the freed slots before it hears of any start in them, because it
//! ignores a start beyond the node's slots.
//!
//! Short tasks that were prepared in advance are an exception. Their small results travel in
//! batches, so more of them may store. The leader has not heard of their starts, so it need not
//! hear of their freed slots either, unless the upload takes long. Such an attempt is reported to
//! have ended when it freed its slots, so that its owner is charged for nothing else. The failure
//! of a later task is reported after it, because a failure may end the job.
//!
//! A node may serve as a queue in which each job reads the results of the previous one, so the
//! leader lets a job's last task keep its slots. The next job also has to wait for the earlier
//! tasks, whose uploads may outlast that one.
//!
//! A task that fills the disk beside a storing attempt runs again. It then shares the node with no
//! such attempt, so that it is blamed only for its own files.

use super::{NodeEffect, NodeMachine, RunningAttempt, SHORT_TASK_MS};
use crate::attempt::assigned_attempt::{AssignedAttempt, SHORT_STORING_MAX};
use crate::machine::clock::HostTime;
use lote_types::model::{AttemptRef, NodeKey};
use lote_types::protocol::host::{AttemptReport, HostMessage};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// While an attempt has stored for this long, the link is too slow to gain from further ones.
const STORING_AGE_MAX_MS: u64 = 600_000;
/// The leader hears of a short task that has stored for this long.
const UNREPORTED_MAX_MS: u64 = 250;

#[derive(Debug, Default)]
pub(super) struct StoringAttempts {
    /// The attempts that have offered their slots and still hold them, the oldest offer first.
    offered: VecDeque<AttemptRef>,
    /// The attempts whose slots were freed, each with the time of that.
    freed: BTreeMap<AttemptRef, u64>,
    /// Those among them whose job has started its last task since.
    before_last_task: BTreeSet<AttemptRef>,
    /// Those among them of which the leader has heard nothing, each with the time of its release.
    unreported: BTreeMap<AttemptRef, HostTime>,
    /// The failures that wait for earlier such attempts, each with its time, the oldest first.
    held_failures: VecDeque<(u64, AttemptReport)>,
}

impl StoringAttempts {
    pub fn has_freed(&self, attempt: AttemptRef) -> bool {
        self.freed.contains_key(&attempt)
    }

    pub fn freed_count(&self) -> usize {
        self.freed.len()
    }

    pub fn unreported_since(&self, attempt: AttemptRef) -> Option<HostTime> {
        self.unreported.get(&attempt).copied()
    }

    /// When [`NodeMachine::report_slow_storing`] has something to report.
    pub fn report_due_ms(&self) -> Option<u64> {
        self.unreported.values().map(|since| since.ms + UNREPORTED_MAX_MS).min()
    }

    /// Forgets an attempt that has ended, and returns whether its slots had been freed.
    pub fn remove(&mut self, attempt: AttemptRef) -> bool {
        self.offered.retain(|offered| *offered != attempt);
        self.before_last_task.remove(&attempt);
        self.unreported.remove(&attempt);
        self.freed.remove(&attempt).is_some()
    }
}

impl NodeMachine {
    /// Handles an attempt that has no process left, and needs no slots for its upload.
    pub fn on_slots_offered(&mut self, now: HostTime, attempt: AttemptRef) -> Vec<NodeEffect> {
        let holds_slots = self.running.get(&attempt).is_some_and(|running| running.slots > 0);
        if holds_slots && !self.storing.offered.contains(&attempt) {
            self.storing.offered.push_back(attempt);
        }
        self.finish_step(now, Vec::new())
    }

    /// Frees the slots of the oldest offer, and returns whether that was allowed.
    pub(super) fn free_offered_slots(
        &mut self,
        now: HostTime,
        effects: &mut Vec<NodeEffect>,
    ) -> bool {
        let Some(&attempt) = self.storing.offered.front() else { return false };
        let is_short = self.running.get(&attempt).is_some_and(|running| is_short(now, running));
        if !self.may_store_another(now, is_short) {
            return false;
        }
        self.storing.offered.pop_front();
        let Some(running) = self.running.get_mut(&attempt) else { return false };

        let slots = std::mem::take(&mut running.slots);
        if is_short {
            self.starts_due.retain(|(_, due)| *due != attempt);
            self.storing.unreported.insert(attempt, now);
        } else {
            effects.extend(storing_report(self.grant.node, attempt, running));
        }

        self.prefetch.observe(now.ms.saturating_sub(running.started.ms));
        self.storing.freed.insert(attempt, now.ms);
        self.take_slots_back(now, slots);
        true
    }

    fn may_store_another(&self, now: HostTime, is_short: bool) -> bool {
        let holder_count = self.running.values().filter(|running| running.slots > 0).count();
        let is_recent = |since_ms: &u64| now.ms.saturating_sub(*since_ms) < STORING_AGE_MAX_MS;
        let is_tolerant = |(attempt, running): (&AttemptRef, &RunningAttempt)| {
            running.tolerates_overlap
                || running.slots == 0
                || self.storing.offered.contains(attempt)
        };

        // A slow link shows in attempts that had to be reported.
        let are_all_short = is_short && self.storing.unreported.len() == self.storing.freed.len();
        let count_per_holder = if are_all_short { SHORT_STORING_MAX as usize } else { 1 };

        self.storing.freed.len() < holder_count * count_per_holder
            && self.storing.freed.values().all(is_recent)
            && self.running.iter().all(is_tolerant)
    }

    /// Takes note of a start. If the task may not free its slots although its job's earlier tasks
    /// did, it is the last one.
    pub(super) fn note_last_task(&mut self, work: &AssignedAttempt) {
        let assignment = work.launch.spec.assignment.as_ref();
        if work.launch.slots == 0 || assignment.is_some_and(|task| task.may_free_slots) {
            return;
        }

        let freed = self.storing.freed.keys().copied();
        let earlier: Vec<AttemptRef> = freed.filter(|other| self.has_job(*other, work)).collect();
        self.storing.before_last_task.extend(earlier);
    }

    /// Whether a task has to wait until attempts have stored their results.
    pub(super) fn must_wait_for_storing(&self, work: &AssignedAttempt) -> bool {
        let avoids_overlap = !work.tolerates_overlap() && !self.storing.freed.is_empty();
        // If another task runs, the node does not run one job after the other.
        let follows_storing_job = self.slots_held == 0
            && self.storing.before_last_task.iter().any(|other| !self.has_job(*other, work));
        work.launch.slots > 0 && (avoids_overlap || follows_storing_job)
    }

    fn has_job(&self, attempt: AttemptRef, work: &AssignedAttempt) -> bool {
        let running = self.running.get(&attempt);
        running.is_some_and(|running| running.directory.job_id == work.job.job_id)
    }

    pub(super) fn take_slots_back(&mut self, now: HostTime, slots: u16) {
        // A restarted worker counts the slots of storing attempts again. If the leader did so too,
        // it has ignored the starts of the others.
        if self.slots_held > u32::from(self.grant.slots) {
            let reported = self.running.iter().filter(|(_, running)| running.start_reported);
            self.starts_due.extend(reported.map(|(attempt, _)| (now.ms, *attempt)));
        }
        self.slots_held -= u32::from(slots);
    }

    pub(super) fn report_failure(&mut self, now: HostTime, report: AttemptReport) {
        self.unacknowledged.insert(report.attempt, report.clone());
        self.storing.held_failures.push_back((now.ms, report));
    }

    pub(super) fn release_failures(&mut self) {
        let StoringAttempts { unreported, held_failures, .. } = &mut self.storing;
        let is_due = |(failed_ms, _): &mut (u64, AttemptReport)| {
            unreported.values().all(|since| since.ms > *failed_ms)
        };
        while let Some((_, report)) = held_failures.pop_front_if(is_due) {
            self.pending.push(report);
        }
    }

    pub(super) fn report_slow_storing(&mut self, now: HostTime, effects: &mut Vec<NodeEffect>) {
        let is_due = |_: &AttemptRef, since: &mut HostTime| since.ms + UNREPORTED_MAX_MS <= now.ms;
        for (attempt, _) in self.storing.unreported.extract_if(.., is_due) {
            let Some(running) = self.running.get(&attempt) else { continue };
            effects.extend(storing_report(self.grant.node, attempt, running));
        }
    }

    /// Tells the leader of a new session which attempts hold no slots.
    pub(super) fn repeat_storing_reports(&mut self, effects: &mut Vec<NodeEffect>) {
        self.storing.unreported.clear();
        self.release_failures();
        for attempt in self.storing.freed.keys() {
            let Some(running) = self.running.get(attempt) else { continue };
            effects.extend(storing_report(self.grant.node, *attempt, running));
        }
    }
}

fn is_short(now: HostTime, running: &RunningAttempt) -> bool {
    running.preparation.is_some()
        && !running.start_reported
        && now.ms < running.started.ms + SHORT_TASK_MS
}

fn storing_report(
    node: NodeKey,
    attempt: AttemptRef,
    running: &RunningAttempt,
) -> Option<NodeEffect> {
    let message = HostMessage::Storing { node, attempt, started: running.started.time };
    (!running.fenced).then_some(NodeEffect::Tell(message))
}
