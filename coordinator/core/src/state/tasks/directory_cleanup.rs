//! Cleanup of directories on nodes. The directories of a job's preparations stay for their
//! retention time, counted from the end of the job, because tasks and the release may use their
//! files (`task-execution.md` §11, §16).
//!
//! Hosts are notified when the retention expires and when a task is deleted. A host may miss the
//! message, or may have run only an earlier attempt, so each host periodically reports the
//! directories that it keeps ([`Cluster::leftovers`]).

use crate::state::applying::apply_context::{ApplyContext, RECORDS_MAX};
use crate::state::attempts::prepare_release::chore_directory;
use crate::state::cluster::Cluster;
use crate::state::events::StateEvent;
use crate::state::persistence::spec_rows::JobRowChange;
use crate::state::records::{ALL_NODES, ChoreKind, JobRecord, preparation_removal_deadline};
use crate::state::reply::{CommandOutcome, RefusalCode, Reply};
use lote_types::model::{HostKey, JobId, JobKey, JobState, NodeKey, TaskKey};

impl Cluster {
    /// Returns the tasks in `kept` (as a host reported them for a node) whose directories may be
    /// removed.
    pub fn leftovers(&self, host: HostKey, node: NodeKey, kept: &[TaskKey]) -> Vec<TaskKey> {
        let is_on_host = self.pools.node(node).is_some_and(|node| node.record.host == host);
        let kept = kept.iter().copied().filter(|_| is_on_host);
        kept.filter(|task| {
            let is_known =
                self.tasks.get(*task).is_some_and(|task| self.may_know_job(host, task.job));
            !is_known && !self.keeps_chore_directory(node, *task)
        })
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
        let node = self.node(node)?;
        let job = self.job_by_id(node.account, &JobId::new(id).ok()?)?;
        self.may_know_job(node.host, job.key).then_some(job)
    }

    /// Whether the directory of a job preparation or release task must still be kept.
    fn keeps_chore_directory(&self, node: NodeKey, key: TaskKey) -> bool {
        let Some(chore) = self.tasks.chore(key) else { return false };
        let removed = self.job(chore.job).and_then(|job| job.preparations_removed);
        chore.kind == ChoreKind::Release || removed < Some(node)
    }

    /// Tells nodes to remove the directories of a job's preparation tasks. Returns `Fenced`
    /// (outdated) if the retention has not expired.
    pub(in crate::state) fn remove_preparations(
        &mut self,
        context: &mut ApplyContext,
        key: JobKey,
    ) -> Reply {
        let job = self.jobs.get(&key).ok_or(RefusalCode::Fenced)?;
        let now = self.age_clock_since_v14();
        if preparation_removal_deadline(&job.record).is_none_or(|(due, _)| now < due) {
            return Err(RefusalCode::Fenced.into());
        }

        let from = job.record.preparations_removed.map_or(NodeKey(0), NodeKey::next);
        let kind = ChoreKind::Preparation;
        let chores = job.chores.range((kind, from)..=(kind, ALL_NODES)).take(RECORDS_MAX);
        let chores: Vec<_> = chores.map(|((_, node), chore)| (*node, *chore)).collect();
        for (node, chore) in &chores {
            let directory = self.tasks.chore(*chore).and_then(|chore| chore_directory(job, chore));
            if let Some(directory) = directory.filter(|_| self.pools.has_node(node)) {
                context.event(StateEvent::Clean { node: *node, directory });
            }
        }

        let last_node = chores
            .last()
            .filter(|_| chores.len() == RECORDS_MAX)
            .map_or(ALL_NODES, |(node, _)| *node);
        self.jobs.change(context, key, JobRowChange::PreparationsRemoved, |job| {
            job.preparations_removed = Some(last_node);
        });
        Ok(CommandOutcome::Done)
    }
}
