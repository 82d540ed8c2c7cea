//! Decides which nodes and tasks the workers of remotes, and other temporary workers, may get.

use crate::state::cluster::Cluster;
use crate::state::records::{PoolRecord, TaskRecord};
use crate::state::subjects::jobs::indexed_job::IndexedJob;
use lote_types::model::{AccountId, HostKey, JobKey, PoolKey, Timestamp, longest_task_ms};

/// The end of a temporary worker that has a time limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WorkerEnd {
    /// When the worker stops its tasks.
    pub stops_at: Timestamp,
    /// The time from the worker's first connection to its end.
    lifetime_ms: u64,
}

impl WorkerEnd {
    /// Whether the task is expected to end before the worker stops, if it starts at `start`.
    pub(in crate::state) fn has_time_for(
        self,
        job: &IndexedJob,
        task: &TaskRecord,
        start: Timestamp,
    ) -> bool {
        let needs_ms = job.required_time_ms(task, Some(self.lifetime_ms)).unwrap_or(0);
        start < self.stops_at && start.plus_ms(needs_ms) <= self.stops_at
    }
}

impl IndexedJob {
    /// The time that a worker must have left for this task: its time limit, or else the longest
    /// successful run of its job. `lifetime_ms` is the whole time of such a worker.
    pub(super) fn required_time_ms(
        &self,
        task: &TaskRecord,
        lifetime_ms: Option<u64>,
    ) -> Option<u64> {
        task.time_limit_ms().or_else(|| {
            let longest_ms = self.longest_success_ms?;

            // A run that took nearly all of one worker's time must not keep the rest of its job
            // from every new worker.
            let lifetime_ms = lifetime_ms.filter(|lifetime_ms| longest_ms <= *lifetime_ms);
            Some(lifetime_ms.map_or(longest_ms, |ms| longest_ms.min(longest_task_ms(ms))))
        })
    }
}

impl Cluster {
    /// The pool in which the workers of remotes get their nodes: the per-machine pool that comes
    /// first as the account's default.
    pub fn remote_pool(&self, account: AccountId) -> Option<&PoolRecord> {
        self.preferred_pool(account, |pool| pool.spec.follows_machines)
    }

    pub fn is_remote_pool(&self, pool: PoolKey) -> bool {
        let remote_pool = self.pool(pool).and_then(|pool| self.remote_pool(pool.account));
        remote_pool.is_some_and(|remote_pool| remote_pool.key == pool)
    }

    /// Whether the host neither belongs to a remote nor has an end time. Other hosts get tasks only
    /// from the planner, which knows their rules. So they have no prefetched tasks, and no nodes of
    /// pools with an Azure VM size.
    pub fn is_ordinary_host(&self, host: HostKey) -> bool {
        self.temporary_host(host).is_none_or(|host| host.remote.is_none() && host.ends_at.is_none())
    }

    /// Whether the host may get a new node of the pool.
    pub(in crate::state) fn takes_nodes_of(&self, host: HostKey, pool: PoolKey) -> bool {
        if self.pool(pool).is_some_and(|pool| !self.serves_pool(host, pool)) {
            return false;
        }
        if !self.is_per_machine_pool(pool) {
            return self.is_ordinary_host(host);
        }

        self.remote_of_host(host).is_none() || self.is_remote_pool(pool)
    }

    /// Whether the host serves the job's owner, and is among the places that the job has chosen:
    /// its remotes, and the cluster's own machines. Other hosts do not exist for the job, in any
    /// check or explanation.
    pub fn is_place_of_job(&self, host: HostKey, job: JobKey) -> bool {
        self.jobs.get(&job).is_some_and(|job| self.is_place_of(host, job))
    }

    pub(in crate::state) fn is_place_of(&self, host: HostKey, job: &IndexedJob) -> bool {
        let remote = self.remote_of_host(host);
        let choice = job.record.spec.remotes.as_ref();
        choice.map_or(remote.is_none(), |choice| choice.admits(remote))
            && self.serves_job(host, &job.record)
    }

    /// Whether the host may run a part of a multi-node task. A remote's workers cannot be reached
    /// from other machines.
    pub(in crate::state) fn takes_task_parts(&self, host: HostKey) -> bool {
        self.remote_of_host(host).is_none()
    }

    /// `None` unless the host is a temporary worker with a time limit.
    pub fn worker_end(&self, host: HostKey) -> Option<WorkerEnd> {
        let host = self.hosts.get(&host)?;
        let temporary = host.temporary.as_ref()?;
        let lifetime_ms = temporary.ends_at?.since_ms(host.record.joined);
        Some(WorkerEnd { stops_at: temporary.stops_at?, lifetime_ms })
    }
}
