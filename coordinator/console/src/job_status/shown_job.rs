//! A job as the console's pages show it.

use crate::PageRequest;
use crate::format::{self, TaskTally};
use lote_api::job_status::job_views::{JobStatus, JobView};
use lote_coordinator::api::native::job_status::job_views::view_with_runs;
use lote_core::state::{Cluster, JobRecord};
use lote_types::model::JobKey;
use maud::{Markup, html};

/// The view that commands get, without the tasks that only a stage's earlier submissions had.
pub struct ShownJob {
    pub key: JobKey,
    pub view: JobView,
}

impl ShownJob {
    /// `None` if the job is gone.
    pub fn find(request: &PageRequest, key: JobKey) -> Option<ShownJob> {
        let engine = &request.console.api.engine;
        engine.read(|cluster| Some(ShownJob::new(request, cluster, cluster.job(key)?)))
    }

    pub fn new(request: &PageRequest, cluster: &Cluster, job: &JobRecord) -> ShownJob {
        let mut view = view_with_runs(cluster, &request.visitor.caller, job);
        let former_count = request.console.former_tasks.former_count(cluster, job.key);
        view.succeeded = view.succeeded.saturating_sub(former_count);
        ShownJob { key: job.key, view }
    }

    pub fn id(&self) -> &str {
        &self.view.id
    }

    pub fn tally(&self) -> TaskTally {
        TaskTally::of(&self.view)
    }

    /// The record that has the job's settings, and that the scheduler's reasons refer to.
    pub fn current_run<'a>(&self, cluster: &'a Cluster) -> Option<&'a JobRecord> {
        Some(cluster.current_run(cluster.job(self.key)?))
    }

    /// Renders the job's status in words.
    pub fn render_status(&self, cluster: &Cluster) -> Markup {
        let status = self.view.status();
        let is_blocked = status == JobStatus::Waiting && self.needs_a_change(cluster);
        html! {
            (format::job_status(status, &self.tally(), is_blocked))
            @if self.view.results_wait { ", results not copied back yet" }
            @if self.view.is_rest_held { ", remaining tasks held" }
        }
    }

    /// Whether no task can start until a user changes the job or the cluster.
    fn needs_a_change(&self, cluster: &Cluster) -> bool {
        let first = self.current_run(cluster).and_then(|run| cluster.waiting(run.key).next());
        first.is_some_and(|first| first.reason.needs_a_change())
    }
}
