//! The dispatcher's part in bringing tasks and their input files together: which tasks come up,
//! which of them a node gets, and which inputs the nodes fetch in advance.

use super::Dispatcher;
use crate::scheduling::input_index::{HintChange, InputIndex};
use crate::scheduling::locality::{ContentHolders, UPCOMING_JOBS_MAX};
use crate::scheduling::locality_rank::NodesByLocality;
use crate::state::Cluster;
use crate::state::query::ReadyPool;
use lote_types::model::{JobKey, NodeKey, TaskKey};

impl Dispatcher {
    /// Replaces the locality data: which nodes hold the input of the
    /// [`upcoming`](Dispatcher::upcoming) tasks.
    pub fn on_near(&mut self, locality: NodesByLocality) {
        self.locality = locality;
    }

    /// Returns at most `limit` tasks that may be assigned next, from any job with ready tasks.
    pub fn upcoming(&self, cluster: &Cluster, limit: usize) -> Vec<TaskKey> {
        let Some(view) = cluster.pool_ready(self.pool) else { return Vec::new() };

        let upcoming_tasks = |job: JobKey, limit_per_job: usize| {
            let is_waiting = |task: &TaskKey| !self.in_flight_tasks.contains_key(task);
            let tasks_by_class = view
                .tasks(job)
                .flat_map(move |(_, tasks)| tasks.iter().filter(is_waiting).take(limit_per_job));
            let manager = view.manager(job).map(|(task, _)| task).filter(is_waiting);
            manager.into_iter().chain(tasks_by_class)
        };

        // Any user may be served next, and a user's jobs take turns, so each gets an equal share.
        let limit_per_user = limit.div_ceil(view.people().count().max(1));
        let mut upcoming = Vec::new();
        for (_, mut jobs) in view.people() {
            let first_jobs: Vec<_> = jobs.by_ref().take(UPCOMING_JOBS_MAX).collect();
            let limit_per_job = limit_per_user.div_ceil(first_jobs.len().max(1));

            let all_jobs = first_jobs.into_iter().chain(jobs);
            let tasks = all_jobs.flat_map(|ready| upcoming_tasks(ready.job, limit_per_job));
            upcoming.extend(tasks.take(limit_per_user.min(limit - upcoming.len())));
        }
        upcoming
    }

    pub(crate) fn inputs_mut(&mut self) -> &mut InputIndex {
        &mut self.inputs
    }

    /// Returns the task to assign to `node`, which was chosen for its job's `oldest` task.
    pub(super) fn choose_task(
        &self,
        cluster: &Cluster,
        view: &ReadyPool,
        oldest: TaskKey,
        node: NodeKey,
    ) -> TaskKey {
        let is_taken = |task: TaskKey| self.in_flight_tasks.contains_key(&task);
        self.inputs.choose_task(cluster, view, oldest, node, is_taken)
    }

    /// Brings the nodes' hints up to date, after a plan has assigned what it could.
    pub(crate) fn plan_hints(&mut self, cluster: &Cluster, holders: &impl ContentHolders) {
        if let Some(view) = cluster.pool_ready(self.pool) {
            self.inputs.plan_hints(cluster, &view, &self.requested_slots, holders);
        }
    }

    pub(crate) fn take_hint_changes(&mut self) -> Vec<HintChange> {
        self.inputs.take_hint_changes()
    }
}
