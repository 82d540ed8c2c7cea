//! Follows an attempt from its start or adoption to its end.

use super::owner_slots::user_of;
use super::{JournalRecord, NodeEffect, NodeMachine, RunningAttempt, SHORT_TASK_MS};
use crate::attempt::assigned_attempt::AssignedAttempt;
use crate::machine::clock::HostTime;
use crate::node::retention::RetainedDirectory;
use lote_types::model::{AttemptOutcome, AttemptRef, NodeError};
use lote_types::protocol::host::{AttemptEnd, AttemptReport, NodePhase};

impl RunningAttempt {
    pub(super) fn new(work: &AssignedAttempt, started: HostTime) -> RunningAttempt {
        RunningAttempt {
            slots: work.launch.slots,
            started,
            unseen_end_ms: None,
            retention_ms: work.launch.retention_ms,
            directory: work.directory_name(),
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
            preparation: None,
        }
    }
}

impl NodeMachine {
    /// Registers an attempt whose process survived a restart of the worker.
    pub fn on_adopted(&mut self, work: &AssignedAttempt, started: HostTime) {
        let running = RunningAttempt { start_reported: true, ..RunningAttempt::new(work, started) };
        // Cancel any expiry that an earlier attempt set for this directory.
        self.retention.forget(&running.directory);
        self.slots_held += u32::from(running.slots);
        self.running.insert(work.launch.attempt, running);
    }

    /// Records that an adopted attempt's process ended while no worker ran. The rest of that outage
    /// is then neither the task's run time nor its owner's usage.
    pub fn on_unseen_end(&mut self, attempt: AttemptRef, ended_ms: u64) {
        if let Some(running) = self.running.get_mut(&attempt) {
            running.unseen_end_ms = Some(ended_ms);
        }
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
            let at = match running.unseen_end_ms {
                Some(ms) => running.started.time.plus_ms(ms.saturating_sub(running.started.ms)),
                None => ended.time.max(running.started.time),
            };
            let end = AttemptEnd { at, outcome };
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
}
