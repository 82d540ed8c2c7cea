//! Decides when to ask the leader which jobs have ended, so that the node can pack their small
//! directories (`files-and-storage.md` §6).
//!
//! Nodes must ask, because the leader does not know on which nodes a job had tasks. A lost query or
//! reply only delays the packing.

use super::{Effect, NodeMachine};
use crate::machine::clock::Now;
use lote_types::protocol::host::HostMessage;
use smol_str::SmolStr;
use std::collections::BTreeMap;

/// How long no task must have ended on the node before task directories are archived (packed).
/// Packing slows short tasks down.
const QUIET_MS: u64 = 30_000;
/// On a busy node, how long no task of a job must have ended before that job's directories are
/// archived (packed).
const BUSY_MS: u64 = 600_000;
/// The interval between queries about an active job doubles each time, up to this limit.
const AGAIN_MS_MAX: u64 = 3_600_000;
/// The maximum number of jobs in one query to the leader.
const ASKED_MAX: usize = 1_000;

#[derive(Debug)]
struct Job {
    last_end_ms: u64,
    /// When to ask the leader about this job again; `None` if the node has not asked since the
    /// job's last task ended here.
    ask_again_ms: Option<u64>,
}

/// Jobs that have left directories here, and are not known to have ended.
#[derive(Debug, Default)]
pub(super) struct Unpacked {
    jobs: BTreeMap<SmolStr, Job>,
    last_end_ms: u64,
    /// The earliest time at which a query to the leader can be due.
    pub due_ms: Option<u64>,
}

impl Unpacked {
    /// Records that a task of this job has ended and left a directory behind.
    pub fn add(&mut self, now: Now, job: &SmolStr) {
        self.jobs.insert(job.clone(), Job { last_end_ms: now.ms, ask_again_ms: None });
        self.last_end_ms = now.ms;
        self.due_ms = Some(self.due_ms.unwrap_or(u64::MAX).min(now.ms + QUIET_MS));
    }

    fn take_due(&mut self, now: Now) -> Vec<SmolStr> {
        if self.due_ms.is_none_or(|due_ms| now.ms < due_ms) {
            return Vec::new();
        }

        let quiet_ms = self.last_end_ms + QUIET_MS;
        let due_ms =
            |job: &Job| quiet_ms.min(job.last_end_ms + BUSY_MS).max(job.ask_again_ms.unwrap_or(0));
        let mut asked = Vec::new();
        for (id, job) in
            self.jobs.iter_mut().filter(|(_, job)| due_ms(job) <= now.ms).take(ASKED_MAX)
        {
            job.ask_again_ms = Some(now.ms + (now.ms - job.last_end_ms).min(AGAIN_MS_MAX));
            asked.push(id.clone());
        }

        self.due_ms = self.jobs.values().map(due_ms).min();
        asked
    }
}

impl NodeMachine {
    pub(super) fn ask_about_jobs(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let jobs = self.unpacked.take_due(now);
        if !jobs.is_empty() {
            effects.push(Effect::Tell(HostMessage::HaveJobsEnded { node: self.grant.node, jobs }));
        }
    }

    /// Packs the jobs that the leader reports as ended. Skips a job that has run tasks since the
    /// query: it may be a new job of the same name.
    pub fn on_jobs_ended(
        &mut self,
        now: Now,
        mut jobs: Vec<SmolStr>,
        of_slurm: Vec<SmolStr>,
    ) -> Vec<Effect> {
        jobs.retain(|id| {
            let was_asked =
                self.unpacked.jobs.get(id).is_some_and(|job| job.ask_again_ms.is_some());
            let runs = self.running.values().any(|running| running.place.job_id == *id);
            was_asked && !runs && self.unpacked.jobs.remove(id).is_some()
        });

        let effects = if jobs.is_empty() { vec![] } else { vec![Effect::Pack { jobs, of_slurm }] };
        self.out(now, effects)
    }
}
