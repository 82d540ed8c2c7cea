//! Handlers for the leader's messages about the node's attempts.

use super::super::retention::DirectoryName;
use super::{JournalRecord, NodeEffect, NodeMachine};
use crate::machine::clock::HostTime;
use lote_types::model::{AttemptOutcome, AttemptRef};
use lote_types::protocol::host::{HostMessage, KillReason, LeaderMessage, TaskDirectory};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The maximum number of remembered kill orders for attempts that have not arrived yet. A typical
/// node never has more in transit.
const OVERTAKEN_MAX: usize = 4_096;

impl NodeMachine {
    /// Handles a message from the leader about this node.
    pub fn on_leader(&mut self, now: HostTime, message: LeaderMessage) -> Vec<NodeEffect> {
        match message {
            LeaderMessage::Run(chunk) => self.on_chunk(now, chunk),
            LeaderMessage::Grant(grant) => self.on_grant(now, *grant),
            LeaderMessage::Revoke(_) => self.on_revoke(now),
            LeaderMessage::Recall { attempts, .. } => self.on_recall(now, attempts),
            LeaderMessage::Kill { attempt, reason, .. } => self.on_kill(now, attempt, reason),
            LeaderMessage::ConfirmIdle { attempt, question, .. } => {
                vec![NodeEffect::ConfirmIdle { attempt, question }]
            }
            LeaderMessage::Limits { attempt, retention_ms, last_try, .. } => {
                self.on_limits(now, attempt, retention_ms, last_try)
            }
            LeaderMessage::WallClock { attempt, wall_clock_ms, .. } => {
                self.on_wall_clock(now, attempt, wall_clock_ms)
            }
            LeaderMessage::Clean { directories, .. } => self.on_clean(now, directories),
            LeaderMessage::Reboot { grant, asked: requested_at } => {
                self.on_reboot(now, *grant, requested_at)
            }
            LeaderMessage::Forget { tasks, .. } => self.on_forget(now, tasks),
            LeaderMessage::JobsEnded { jobs, .. } => self.on_jobs_ended(now, jobs, Vec::new()),
            LeaderMessage::SlurmJobsEnded { jobs, of_slurm: slurm_jobs, .. } => {
                self.on_jobs_ended(now, jobs, slurm_jobs)
            }
            // The host handles the messages that are not for a node.
            LeaderMessage::Members { .. }
            | LeaderMessage::AgeTime(_)
            | LeaderMessage::Hints(_)
            | LeaderMessage::Trust(_)
            | LeaderMessage::RebootMachine(_) => Vec::new(),
        }
    }

    pub fn on_recall(&mut self, now: HostTime, attempts: Vec<AttemptRef>) -> Vec<NodeEffect> {
        let requested: BTreeSet<AttemptRef> = attempts.into_iter().collect();
        let mut recalled = Vec::new();
        self.queue.retain(|work| {
            let is_recalled = requested.contains(&work.launch.attempt);
            if is_recalled {
                recalled.push(work.launch.attempt);
            }
            !is_recalled
        });

        let message = HostMessage::Recalled { node: self.grant.node, attempts: recalled };
        self.finish_step(now, vec![NodeEffect::Tell(message)])
    }

    pub fn on_kill(
        &mut self,
        now: HostTime,
        attempt: AttemptRef,
        reason: KillReason,
    ) -> Vec<NodeEffect> {
        let mut effects = Vec::new();
        if let Some(running) = self.running.get_mut(&attempt) {
            running.fenced |= reason == KillReason::Fenced;
            effects.push(NodeEffect::Kill { attempt, reason });
        } else if !self.unacknowledged.contains_key(&attempt) {
            // The attempt is not running: it is queued, was lost in a worker restart, or is still
            // in transit. Make sure it never starts.
            self.queue.retain(|work| work.launch.attempt != attempt);
            self.overtaken.push_back(attempt);
            if self.overtaken.len() > OVERTAKEN_MAX {
                self.overtaken.pop_front();
            }
            if reason != KillReason::Fenced {
                self.report_unstarted(now, attempt, AttemptOutcome::Killed { exit_code: None });
            }
        }

        self.finish_step(now, effects)
    }

    pub fn on_wall_clock(
        &mut self,
        now: HostTime,
        attempt: AttemptRef,
        wall_clock_ms: Option<u64>,
    ) -> Vec<NodeEffect> {
        if let Some(work) = self.queue.iter_mut().find(|work| work.launch.attempt == attempt) {
            Arc::make_mut(work).launch.wall_clock_ms = wall_clock_ms;
        }

        let is_running = self.running.contains_key(&attempt);
        let effects = is_running.then_some(NodeEffect::WallClock { attempt, wall_clock_ms });
        self.finish_step(now, effects.into_iter().collect())
    }

    /// Updates the retention time and the last-try flag of an attempt that has not ended.
    pub fn on_limits(
        &mut self,
        now: HostTime,
        attempt: AttemptRef,
        retention_ms: Option<u64>,
        last_try: bool,
    ) -> Vec<NodeEffect> {
        if let Some(work) = self.queue.iter_mut().find(|work| work.launch.attempt == attempt) {
            let launch = &mut Arc::make_mut(work).launch;
            (launch.retention_ms, launch.last_try) = (retention_ms, last_try);
        }

        let running = self.running.get_mut(&attempt);
        let effects = running.map(|running| {
            running.retention_ms = retention_ms;
            NodeEffect::LastTry { attempt, last_try }
        });
        self.finish_step(now, effects.into_iter().collect())
    }

    /// Removes the directories of deleted tasks. Waits for a running task to end, and skips
    /// directories that a new task has taken over.
    pub fn on_clean(&mut self, now: HostTime, directories: Vec<TaskDirectory>) -> Vec<NodeEffect> {
        let mut removed = Vec::new();
        for TaskDirectory { job_id, task_id, task } in directories {
            let directory = DirectoryName { job_id: job_id.into(), task_id: task_id.into() };
            let mut in_use = self.prepared.has_directory(&directory);
            let running = self.running.iter_mut().map(|(_, running)| running);
            for running in running.filter(|running| running.directory == directory) {
                in_use = true;
                running.clean |= running.owner == task;
            }

            if !in_use && self.retention.belongs_to(&directory, task) {
                self.retention.forget(&directory);
                self.notes.push(JournalRecord::Removed(directory.clone()));
                removed.push(directory);
            }
        }

        let effects =
            if removed.is_empty() { vec![] } else { vec![NodeEffect::RemoveDirectories(removed)] };
        self.finish_step(now, effects)
    }

    /// Forgets final reports that the leader has stored durably.
    pub fn on_acknowledged(&mut self, now: HostTime, attempts: &[AttemptRef]) -> Vec<NodeEffect> {
        let acknowledged: Vec<AttemptRef> = attempts
            .iter()
            .filter(|attempt| self.unacknowledged.remove(attempt).is_some())
            .copied()
            .collect();
        for attempt in &acknowledged {
            self.pending_details.sent_failures.remove(attempt);
        }

        let effects =
            if acknowledged.is_empty() { vec![] } else { vec![NodeEffect::Forget(acknowledged)] };
        self.finish_step(now, effects)
    }
}
