//! Finds what keeps a remote from running a task, even on a new worker.

use crate::state::cluster::Cluster;
use crate::state::records::TaskRecord;
use crate::state::subjects::jobs::indexed_job::IndexedJob;
use crate::state::subjects::members::remotes::RemoteRecord;
use lote_types::format::duration;
use lote_types::model::{PoolId, RemoteName, Resources, is_gpu_type, longest_task_ms};
use std::fmt;

/// Why a task does not run on a remote that its job names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RemoteObstacle {
    /// The remote could run the task, but none of its workers can take it now.
    NoWorker,
    /// The remote does not exist.
    Unknown,
    /// The job is in this pool, in which remotes get no nodes.
    OtherPool(PoolId),
    SeveralMachines,
    TooLarge {
        needs: Resources,
        has: Resources,
    },
    OtherGpuType {
        wanted: String,
        has: String,
    },
    TooLong {
        needs_ms: u64,
        longest_ms: u64,
        /// Whether `needs_ms` is the task's time limit, and not the time of an earlier task.
        is_time_limit: bool,
    },
}

impl RemoteObstacle {
    pub(in crate::state) fn write(
        &self,
        f: &mut fmt::Formatter<'_>,
        remote: &RemoteName,
    ) -> fmt::Result {
        match self {
            RemoteObstacle::NoWorker => write!(f, "waiting for a worker of remote {remote}"),
            RemoteObstacle::Unknown => {
                write!(f, "there is no remote {remote}; add it with `lote remote add`")
            }
            RemoteObstacle::OtherPool(pool) => write!(
                f,
                "remote {remote} only runs jobs from the default pool of machines, but this job is \
                 in pool `{pool}`"
            ),
            RemoteObstacle::SeveralMachines => {
                write!(
                    f,
                    "needs several machines, but remote {remote} runs each task on a single machine"
                )
            }
            RemoteObstacle::TooLarge { needs, has } => {
                write!(
                    f,
                    "needs {needs}, but a worker of remote {remote} has {}",
                    has.short_of(needs)
                )
            }
            RemoteObstacle::OtherGpuType { wanted, has } => {
                write!(f, "needs GPUs of type `{wanted}`, but remote {remote} has type `{has}`")
            }
            RemoteObstacle::TooLong { needs_ms, longest_ms, is_time_limit } => write!(
                f,
                "{} {}, but a task can run for at most {} in an allocation on remote {remote}",
                if *is_time_limit { "its time limit is" } else { "a task of its job took" },
                duration(*needs_ms),
                duration(*longest_ms)
            ),
        }
    }
}

impl Cluster {
    /// Returns `None` if a new worker of the remote could run the task, as far as is known.
    pub(in crate::state) fn find_remote_obstacle(
        &self,
        name: &RemoteName,
        job: &IndexedJob,
        task: &TaskRecord,
    ) -> Option<RemoteObstacle> {
        let Some(remote) = self.remote(name) else { return Some(RemoteObstacle::Unknown) };

        let pool = &job.record.spec.pool;
        if self.remote_pool(job.record.account).is_none_or(|served| served.id != *pool) {
            return Some(RemoteObstacle::OtherPool(pool.clone()));
        }
        if self.instances(task.key).is_some() {
            return Some(RemoteObstacle::SeveralMachines);
        }

        self.find_size_obstacle(remote, job, task).or_else(|| find_time_obstacle(remote, job, task))
    }

    fn find_size_obstacle(
        &self,
        remote: &RemoteRecord,
        job: &IndexedJob,
        task: &TaskRecord,
    ) -> Option<RemoteObstacle> {
        let worker = remote.newest_worker.as_ref()?;
        let needs = self.claim_on_remote(remote, job, task);
        if !needs.fit_in(&worker.has) {
            return Some(RemoteObstacle::TooLarge { needs, has: worker.has });
        }

        let wanted = job.request()?.gpu_type.as_ref()?;
        let has = worker.gpu_type.as_ref().filter(|has| !is_gpu_type(has, wanted))?;
        Some(RemoteObstacle::OtherGpuType { wanted: wanted.clone(), has: has.clone() })
    }

    /// The resources that the task would hold on a worker of the remote.
    pub(super) fn claim_on_remote(
        &self,
        remote: &RemoteRecord,
        job: &IndexedJob,
        task: &TaskRecord,
    ) -> Resources {
        let worker = remote.size().unwrap_or_default();
        let size = self.claim_size(job, task.key, job.node_requirements(task), true);

        // The node's slots matter only to a task that takes all of them, and so the whole worker.
        size.map(|size| size.on_node(&worker, 1)).unwrap_or_default()
    }
}

fn find_time_obstacle(
    remote: &RemoteRecord,
    job: &IndexedJob,
    task: &TaskRecord,
) -> Option<RemoteObstacle> {
    let longest_ms = longest_task_ms(remote.time_limit_ms?);
    let needs_ms = job.required_time_ms(task, remote.time_limit_ms)?;
    let is_time_limit = task.time_limit_ms().is_some();

    (needs_ms > longest_ms).then_some(RemoteObstacle::TooLong {
        needs_ms,
        longest_ms,
        is_time_limit,
    })
}
