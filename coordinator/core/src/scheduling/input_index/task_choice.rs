//! A free machine picks its task. On a busy cluster only one machine is free at a time, so ranking
//! machines for a task achieves nothing. Instead, the machine that was chosen for a job's oldest
//! task gets that task of the job whose inputs it holds most of, compared with the best other
//! machine.
//!
//! Only equal tasks of one job are exchanged, so fair share, limits and reservations are not
//! affected, and no core waits.

use super::{InputIndex, JobInputs, PoolLayout, TaskRank};
use crate::state::query::ReadyPool;
use crate::state::{Cluster, TaskRecord};
use lote_types::model::{Attempt, JobKey, NodeKey, TaskKey};

/// A task that this many younger tasks have passed goes next.
pub(super) const PASSES_MAX: usize = 512;

/// Whether Lote has made the job's list of tasks. In a list of their own, users put the longest
/// task first, or one that the others wait for. They may also rely on the order if only a few tasks
/// run at a time.
pub(super) fn may_reorder(cluster: &Cluster, job: JobKey) -> bool {
    cluster.job(job).is_some_and(|job| {
        let stored = job.spec.stored.as_deref();
        job.spec.max_parallel_tasks < 0
            && job.spec.manager.is_none()
            && stored.is_some_and(|stored| stored.each.is_some() && !stored.has_parameters)
    })
}

/// Whether a task waits for its first attempt, on any single node.
pub(super) fn is_exchangeable(cluster: &Cluster, view: &ReadyPool, task: &TaskRecord) -> bool {
    task.attempt == Attempt(0)
        && task.affinity.is_none()
        && cluster.instances(task.key).is_none()
        && view.tasks(task.job).any(|(_, ready)| ready.contains(task.key))
}

impl JobInputs {
    pub(super) fn record_assigned(&mut self, task: TaskKey) {
        self.youngest_assigned.insert(task);
        if self.youngest_assigned.len() > PASSES_MAX {
            self.youngest_assigned.pop_first();
        }
    }

    fn was_passed_too_often(&self, task: TaskKey) -> bool {
        self.youngest_assigned.len() >= PASSES_MAX
            && self.youngest_assigned.first().is_some_and(|assigned| *assigned > task)
    }
}

impl InputIndex {
    /// Returns the task to start on `node`, which was chosen for its job's `oldest` task.
    /// `is_taken` tells the tasks that have a node already, although the state lists them as ready.
    pub(in crate::scheduling) fn choose_task(
        &self,
        cluster: &Cluster,
        view: &ReadyPool,
        oldest: TaskKey,
        node: NodeKey,
        is_taken: impl Fn(TaskKey) -> bool,
    ) -> TaskKey {
        if self.jobs.is_empty() || self.layout == PoolLayout::OneHost {
            return oldest;
        }
        let Some(record) = cluster.task(oldest) else { return oldest };
        let Some(inputs) = self.jobs.get(&record.job) else { return oldest };
        let Some(host) = cluster.node(node).map(|node| node.host) else { return oldest };
        if !may_reorder(cluster, record.job)
            || !is_exchangeable(cluster, view, record)
            || inputs.was_passed_too_often(oldest)
        {
            return oldest;
        }

        let is_equal = |other: &TaskRecord| {
            other.job == record.job
                && other.slots == record.slots
                && other.constraints == record.constraints
                && is_exchangeable(cluster, view, other)
        };
        let is_available =
            |task: TaskKey| !is_taken(task) && cluster.task(task).is_some_and(is_equal);

        // The host fetches its hints in this order, so the first is the most complete.
        if let Some(hinted) = self.hints.tasks_of(node).find(|task| is_available(*task)) {
            return hinted;
        }

        let oldest_rank = match inputs.tasks.get(&oldest) {
            Some(holders) => holders.rank_on(oldest, host),
            None => TaskRank { deficit: 0, task: oldest },
        };
        inputs.best_for(host, is_available).map_or(oldest, |best| best.min(oldest_rank).task)
    }
}
