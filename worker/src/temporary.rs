//! A worker that is meant to end: its settings, and what it shows of its activity.
//!
//! The caller decides when the worker ends. It watches [`WorkerActivity`], has the tasks stopped,
//! gives them time to store their results, and then calls [`Worker::leave`](crate::Worker::leave).
//! All times are milliseconds of the boot clock.

pub(crate) mod handover;

use handover::Handover;
use lote_keeper::sys::boottime_ms;
use lote_types::model::{AllocationId, RemainingTime, TemporaryWorker};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The link between a temporary worker and its caller. Clones share their state, which outlives a
/// restart of the worker's actors.
#[derive(Debug, Clone)]
pub struct TemporaryHandle {
    started_ms: u64,
    limit_ms: Option<u64>,
    allocation: Option<AllocationId>,
    activity: Arc<Mutex<WorkerActivity>>,
    pub(crate) handover: Arc<Handover>,
    /// Set only on a remote.
    site_variables: Option<Arc<BTreeMap<String, String>>>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WorkerActivity {
    /// Whether the worker has a session with the leader.
    pub is_connected: bool,
    /// When it last had one.
    pub last_connected_ms: Option<u64>,
    /// When it last had an attempt or an unsent result, or else when its first session began.
    pub last_busy_ms: u64,
    /// The number of attempts whose process runs.
    pub processes: usize,
    /// When a process last ran, or else the worker's start.
    pub last_process_ms: u64,
    /// Why the worker cannot continue, whatever its caller has planned.
    pub interruption: Option<Interruption>,
    /// The grace period of the tasks, once they are to stop.
    pub stop_grace: Option<Duration>,
    /// Whether the tasks have stopped, the leader has recorded all their ends, and the nodes have
    /// stored what they could of their output.
    pub has_reported_all: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Interruption {
    /// The keeper has received SIGTERM, which a batch system sends to all processes.
    KeeperSignalled,
    Removed,
    /// The leader has never accepted the worker. The session has logged the reason.
    Refused,
}

impl TemporaryHandle {
    /// `limit_ms` counts from `started_ms`.
    pub fn new(
        started_ms: u64,
        limit_ms: Option<u64>,
        allocation: Option<AllocationId>,
    ) -> TemporaryHandle {
        let activity = WorkerActivity {
            last_busy_ms: started_ms,
            last_process_ms: started_ms,
            ..WorkerActivity::default()
        };
        TemporaryHandle {
            started_ms,
            limit_ms,
            allocation,
            activity: Arc::new(Mutex::new(activity)),
            handover: Arc::default(),
            site_variables: None,
        }
    }

    /// Gives the jobs from Slurm's commands the variables of a login on this remote. Call it before
    /// the handle is cloned.
    pub fn set_site_variables(&mut self, variables: BTreeMap<String, String>) {
        self.site_variables = Some(Arc::new(variables));
    }

    pub(crate) fn site_variables(&self) -> Option<&BTreeMap<String, String>> {
        self.site_variables.as_deref()
    }

    pub fn activity(&self) -> WorkerActivity {
        *self.activity.lock()
    }

    /// Ends all tasks within `grace`, and starts no further ones. They run again elsewhere without
    /// using up a retry. Returns at once.
    pub fn stop_tasks(&self, grace: Duration) {
        self.activity.lock().stop_grace.get_or_insert(grace);
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut WorkerActivity)) {
        change(&mut self.activity.lock());
    }

    /// The first interruption counts, because later ones follow from it.
    pub(crate) fn interrupt(&self, interruption: Interruption) {
        self.activity.lock().interruption.get_or_insert(interruption);
    }

    /// What the worker tells the leader at this moment.
    pub(crate) fn announcement(&self) -> TemporaryWorker {
        let elapsed_ms = boottime_ms().saturating_sub(self.started_ms);
        TemporaryWorker {
            remaining: self.limit_ms.map(|limit_ms| RemainingTime::new(limit_ms, elapsed_ms)),
            allocation: self.allocation.clone(),
        }
    }

    pub(crate) fn count_process(&self) -> CountedProcess {
        self.activity.lock().processes += 1;
        CountedProcess(self.clone())
    }
}

/// Counts as one of [`WorkerActivity::processes`] until it is dropped.
pub(crate) struct CountedProcess(TemporaryHandle);

impl Drop for CountedProcess {
    fn drop(&mut self) {
        self.0.update(|activity| {
            activity.processes -= 1;
            activity.last_process_ms = boottime_ms();
        });
    }
}
