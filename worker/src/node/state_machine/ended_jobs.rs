//! Decides when to ask the leader which jobs have ended, so that the node can pack their small
//! directories (`files-and-storage.md` §6), and need not keep their files any longer (§11).
//!
//! Nodes must ask, because the leader does not know on which nodes a job had tasks. A lost query or
//! reply only causes a delay.

use super::{NodeEffect, NodeMachine};
use crate::machine::clock::HostTime;
use lote_types::protocol::host::HostMessage;
use smol_str::SmolStr;
use std::collections::BTreeMap;

/// How long no task must have ended on the node before task directories are packed. Packing slows
/// short tasks down.
const NODE_QUIET_MS: u64 = 30_000;
/// On a busy node, how long no task of a job must have ended before that job's directories are
/// packed.
const JOB_QUIET_MS: u64 = 600_000;
/// The interval between queries about an active job doubles each time, up to this limit.
const QUERY_INTERVAL_MS_MAX: u64 = 3_600_000;
/// The interval between queries while disk space is short.
const URGENT_QUERY_INTERVAL_MS: u64 = 5_000;
/// The maximum number of jobs in one query to the leader.
const QUERY_JOBS_MAX: usize = 1_000;

#[derive(Debug)]
struct UnpackedJob {
    last_end_ms: u64,
    /// When to ask the leader about this job again; `None` if the node has not asked since the
    /// job's last task ended here.
    next_query_ms: Option<u64>,
}

/// Jobs that have left directories here, and are not known to have ended.
#[derive(Debug, Default)]
pub(super) struct UnpackedJobs {
    jobs: BTreeMap<SmolStr, UnpackedJob>,
    last_end_ms: u64,
    next_urgent_query_ms: u64,
    /// The earliest time at which a query to the leader can be due.
    pub due_ms: Option<u64>,
}

impl UnpackedJobs {
    /// Records that a task of this job has ended and left a directory behind.
    pub fn add(&mut self, now: HostTime, job: &SmolStr) {
        self.jobs.insert(job.clone(), UnpackedJob { last_end_ms: now.ms, next_query_ms: None });
        self.last_end_ms = now.ms;
        self.due_ms = Some(self.due_ms.unwrap_or(u64::MAX).min(now.ms + NODE_QUIET_MS));
    }

    fn take_due(&mut self, now: HostTime) -> Vec<SmolStr> {
        if self.due_ms.is_none_or(|due_ms| now.ms < due_ms) {
            return Vec::new();
        }

        let quiet_ms = self.last_end_ms + NODE_QUIET_MS;
        let due_ms = |job: &UnpackedJob| {
            quiet_ms.min(job.last_end_ms + JOB_QUIET_MS).max(job.next_query_ms.unwrap_or(0))
        };
        let mut due_jobs = Vec::new();
        for (id, job) in
            self.jobs.iter_mut().filter(|(_, job)| due_ms(job) <= now.ms).take(QUERY_JOBS_MAX)
        {
            job.next_query_ms =
                Some(now.ms + (now.ms - job.last_end_ms).min(QUERY_INTERVAL_MS_MAX));
            due_jobs.push(id.clone());
        }

        self.due_ms = self.jobs.values().map(due_ms).min();
        due_jobs
    }
}

impl NodeMachine {
    pub(super) fn query_ended_jobs(&mut self, now: HostTime, effects: &mut Vec<NodeEffect>) {
        let jobs = self.unpacked.take_due(now);
        if !jobs.is_empty() {
            effects
                .push(NodeEffect::Tell(HostMessage::HaveJobsEnded { node: self.grant.node, jobs }));
        }
    }

    /// Asks about the jobs for which files are kept, without waiting for a quiet time.
    pub(crate) fn on_space_short(
        &mut self,
        now: HostTime,
        keeps_files: impl Fn(&str) -> bool,
    ) -> Vec<NodeEffect> {
        if now.ms < self.unpacked.next_urgent_query_ms {
            return Vec::new();
        }
        self.unpacked.next_urgent_query_ms = now.ms + URGENT_QUERY_INTERVAL_MS;

        let mut jobs = Vec::new();
        let keeping = self.unpacked.jobs.iter_mut().filter(|(id, _)| keeps_files(id));
        for (id, job) in keeping.take(QUERY_JOBS_MAX) {
            job.next_query_ms.get_or_insert(now.ms);
            jobs.push(id.clone());
        }

        if jobs.is_empty() {
            return Vec::new();
        }
        vec![NodeEffect::Tell(HostMessage::HaveJobsEnded { node: self.grant.node, jobs })]
    }

    /// Packs the jobs that the leader reports as ended. Skips a job that has run tasks since the
    /// query: it may be a new job of the same name.
    pub fn on_jobs_ended(
        &mut self,
        now: HostTime,
        mut jobs: Vec<SmolStr>,
        slurm_jobs: Vec<SmolStr>,
    ) -> Vec<NodeEffect> {
        jobs.retain(|id| {
            let was_queried =
                self.unpacked.jobs.get(id).is_some_and(|job| job.next_query_ms.is_some());
            let is_running = self.running.values().any(|running| running.directory.job_id == *id);
            was_queried && !is_running && self.unpacked.jobs.remove(id).is_some()
        });

        let effects = if jobs.is_empty() {
            vec![]
        } else {
            vec![NodeEffect::Pack { jobs, of_slurm: slurm_jobs }]
        };
        self.finish_step(now, effects)
    }
}
