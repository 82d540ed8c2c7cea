//! The tasks that the console shows of a job. A stage of `lote make` keeps the tasks of inputs that
//! were removed, but its page describes only its last submission.

use super::retried_tasks;
use crate::PageRequest;
use lote_coordinator::api::native::file_storage::job_files;
use lote_core::state::{Cluster, TaskRecord};
use lote_types::model::{JobKey, TaskId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const CACHED_JOBS_MAX: usize = 1_000;

pub struct ShownTasks {
    job: JobKey,
    /// The tasks that only earlier submissions had. They have all succeeded.
    former: Arc<BTreeSet<TaskId>>,
}

impl ShownTasks {
    pub fn count(&self, cluster: &Cluster) -> usize {
        retried_tasks::task_count(cluster, self.job).saturating_sub(self.former.len())
    }

    /// Whether `task` is the first run of a task that is shown.
    pub fn includes(&self, cluster: &Cluster, task: &TaskRecord) -> bool {
        retried_tasks::is_first_run(cluster, self.job, task) && !self.former.contains(&task.id)
    }
}

/// A stored job's last submission, if that has fewer tasks than the job.
#[derive(Clone, Copy, PartialEq, Eq)]
struct NarrowedSubmission {
    run: JobKey,
    former_count: usize,
}

impl NarrowedSubmission {
    fn of(cluster: &Cluster, job: JobKey) -> Option<NarrowedSubmission> {
        let last = cluster.runs(job).skip(1).filter(|run| run.spec.is_resumed).last()?;
        let own_count = usize::try_from(last.spec.stored.as_ref()?.values).ok()?;
        let former_count = retried_tasks::task_count(cluster, job).saturating_sub(own_count);
        (former_count > 0).then_some(NarrowedSubmission { run: last.key, former_count })
    }
}

type FormerTasks = (NarrowedSubmission, Arc<BTreeSet<TaskId>>);

/// Finding a stage's former tasks reads its recipe and the specs of all its tasks.
#[derive(Default)]
pub struct FormerTaskCache(Mutex<BTreeMap<JobKey, FormerTasks>>);

impl FormerTaskCache {
    pub fn shown(&self, cluster: &Cluster, job: JobKey) -> ShownTasks {
        ShownTasks { job, former: self.find_valid(cluster, job).unwrap_or_default() }
    }

    /// How many of the job's succeeded tasks are not shown.
    pub fn former_count(&self, cluster: &Cluster, job: JobKey) -> u64 {
        self.find_valid(cluster, job).map_or(0, |former| former.len() as u64)
    }

    fn find_valid(&self, cluster: &Cluster, job: JobKey) -> Option<Arc<BTreeSet<TaskId>>> {
        let (submission, former) = self.0.lock().get(&job).cloned()?;
        (NarrowedSubmission::of(cluster, job) == Some(submission)).then_some(former)
    }

    /// Looks up the former tasks of the jobs that have been submitted again since the last time.
    pub async fn refresh(&self, request: &PageRequest, jobs: &[JobKey]) {
        for &job in jobs {
            let is_known = request.console.api.engine.read(|now| self.find_valid(now, job));
            if is_known.is_none() {
                self.reload(request, job).await;
            }
        }
    }

    /// If the lookup fails, all tasks are shown, and the job's page has the reason.
    pub async fn reload(&self, request: &PageRequest, job: JobKey) {
        let console = &request.console;
        let narrowed = console.api.engine.read(|cluster| {
            Some((NarrowedSubmission::of(cluster, job)?, cluster.job(job)?.id.to_string()))
        });
        let Some((submission, id)) = narrowed else { return };

        let caller = &request.visitor.caller;
        let found = job_files::find_former_tasks(&console.api, &console.blobs.storage, caller, id);
        let Ok(Some(former)) = found.await else { return };

        let mut cache = self.0.lock();
        cache.insert(job, (submission, Arc::new(former)));
        if cache.len() > CACHED_JOBS_MAX {
            cache.pop_first();
        }
    }
}
