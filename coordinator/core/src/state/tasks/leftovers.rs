//! Cleanup of directories on nodes. The directories of a job's preparations stay for their
//! retention time, counted from the end of the job, because tasks and the release may use their
//! files (`task-execution.md` §11, §16).
//!
//! Hosts are notified when the retention expires and when a task is deleted. A host may miss the
//! message, or may have run only an earlier attempt, so each host periodically reports the
//! directories that it keeps ([`Cluster::leftovers`]).

use crate::state::cluster::{Cluster, Event};
use crate::state::index::Deadline;
use crate::state::records::{ChoreKind, JobRecord};
use crate::state::reply::{Outcome, RefusalCode, Reply};
use crate::state::rows::JobChange;
use crate::state::runs::chores::directory;
use crate::state::step::{RECORDS_MAX, Step};
use lote_types::model::{HostKey, JobId, JobKey, JobState, NodeKey, TaskKey, Timestamp};

/// Sorts after every node key. In `preparations_removed` it means that the directories are removed
/// on all nodes.
const ALL: NodeKey = NodeKey(u32::MAX);

/// The deadline for removing the directories of a job's preparations, unless they are already
/// removed.
pub(in crate::state) fn removal(record: &JobRecord) -> Option<(Timestamp, Deadline)> {
    let ended = record.ended.filter(|_| record.state == JobState::Completed)?;
    let kept_ms = record.spec.preparation.as_ref()?.constraints.retention.as_limit_ms()?;
    let is_over = record.preparations_removed == Some(ALL);
    (!is_over).then(|| (ended.plus_ms(kept_ms), Deadline::Preparations(record.key)))
}

impl Cluster {
    /// Returns the tasks in `kept` (as a host reported them for a node) whose directories may be
    /// removed.
    pub fn leftovers(&self, host: HostKey, node: NodeKey, kept: &[TaskKey]) -> Vec<TaskKey> {
        let is_its_node = self.nodes.get(node).is_some_and(|node| node.record.host == host);
        let kept = kept.iter().copied().filter(|_| is_its_node);
        kept.filter(|task| self.tasks.get(*task).is_none() && !self.keeps_chore(node, *task))
            .collect()
    }

    /// Whether the job named `job` is completed (including its release tasks) or deleted. False if
    /// `node` is not on `host`.
    pub fn has_job_ended(&self, host: HostKey, node: NodeKey, job: &str) -> bool {
        self.node(node).is_some_and(|node| node.host == host)
            && self.job_on_node(node, job).is_none_or(|job| job.state == JobState::Completed)
    }

    /// Looks up a job by the id that `node` uses for it.
    pub fn job_on_node(&self, node: NodeKey, id: &str) -> Option<&JobRecord> {
        self.job_by_id(self.node(node)?.account, &JobId::new(id).ok()?)
    }

    /// Whether the directory of a job preparation or release task must still be kept.
    fn keeps_chore(&self, node: NodeKey, key: TaskKey) -> bool {
        let Some(chore) = self.chores.get(&key) else { return false };
        let removed = self.job(chore.job).and_then(|job| job.preparations_removed);
        chore.kind == ChoreKind::Release || removed < Some(node)
    }

    /// Tells nodes to remove the directories of a job's preparation tasks. Returns `Fenced`
    /// (outdated) if the retention has not expired.
    pub(in crate::state) fn remove_preparations(&mut self, step: &mut Step, key: JobKey) -> Reply {
        let job = self.jobs.get(&key).ok_or(RefusalCode::Fenced)?;
        let due = removal(&job.record).filter(|(at, _)| *at <= step.now);
        let due = due.ok_or(RefusalCode::Fenced)?;

        let from = job.record.preparations_removed.map_or(NodeKey(0), NodeKey::next);
        let kind = ChoreKind::Preparation;
        let chores = job.chores.range((kind, from)..=(kind, ALL)).take(RECORDS_MAX);
        let chores: Vec<_> = chores.map(|((_, node), chore)| (*node, *chore)).collect();
        for (node, chore) in &chores {
            let directory = self.chores.get(chore).and_then(|chore| directory(job, chore));
            if let Some(directory) = directory.filter(|_| self.nodes.contains_key(node)) {
                step.event(Event::Clean { node: *node, directory });
            }
        }

        let upto =
            chores.last().filter(|_| chores.len() == RECORDS_MAX).map_or(ALL, |(node, _)| *node);
        let Some(job) = self.jobs.get_mut(&key) else { return Ok(Outcome::Done) };
        job.record.preparations_removed = Some(upto);
        job.store(step, JobChange::PreparationsRemoved);
        if upto == ALL {
            self.deadlines.remove(&due);
        }
        Ok(Outcome::Done)
    }
}
