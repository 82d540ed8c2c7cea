//! Checks that a task that must not run twice starts only once, and that a task that outlives the
//! lease never restarts while its machine responds.
//!
//! A task that outlives the lease may restart after its process has failed, its machine has lost
//! power, or its machine has had no lease renewal for about the pool's waiting time.

use lote_types::model::{AttemptRef, FaultRules, TaskKey};
use std::collections::BTreeMap;

/// The latest process of a task.
#[derive(Debug)]
struct LatestProcess {
    attempt: AttemptRef,
    host: u32,
    started_ms: u64,
    outlives_lease: bool,
    /// Whether the process has ended by itself, died with its machine, or was to be requeued.
    has_ended: bool,
}

#[derive(Debug, Default, Clone, Copy)]
struct LeaseHistory {
    renewed_ms: u64,
    /// When the last long silence ended.
    returned_ms: u64,
}

#[derive(Debug, Default)]
pub struct RestartChecker {
    /// The latest process of each task that must not run twice or that outlives the lease.
    latest: BTreeMap<TaskKey, LatestProcess>,
    hosts: BTreeMap<u32, LeaseHistory>,
}

impl RestartChecker {
    pub fn outlives_lease(&self, task: TaskKey) -> bool {
        self.latest.get(&task).is_some_and(|latest| latest.outlives_lease)
    }

    /// Records a host's lease renewal. A gap of at least `silence_ms` between renewals allows the
    /// host's tasks to restart.
    pub fn record_renewal(&mut self, at_ms: u64, host: u32, silence_ms: u64) {
        let leases = self.hosts.entry(host).or_default();
        if at_ms - leases.renewed_ms >= silence_ms {
            leases.returned_ms = at_ms;
        }
        leases.renewed_ms = at_ms;
    }

    pub fn record_exit(&mut self, attempt: AttemptRef) {
        if let Some(latest) =
            self.latest.get_mut(&attempt.task).filter(|latest| latest.attempt == attempt)
        {
            latest.has_ended = true;
        }
    }

    /// Allows a task to start again, whatever has become of its previous process.
    pub(crate) fn allow_restart(&mut self, task: TaskKey) {
        if let Some(latest) = self.latest.get_mut(&task) {
            latest.has_ended = true;
        }
    }

    /// Checks that the task may start another process. The error names the violated invariant.
    pub fn check_start(
        &mut self,
        at_ms: u64,
        (host, attempt): (u32, AttemptRef),
        FaultRules { outlives_lease, runs_once, .. }: FaultRules,
        silence_ms: u64,
    ) -> Result<(), (&'static str, String)> {
        if !outlives_lease && !runs_once {
            return Ok(());
        }

        let latest =
            LatestProcess { attempt, host, started_ms: at_ms, outlives_lease, has_ended: false };
        let Some(previous) = self.latest.insert(attempt.task, latest) else { return Ok(()) };

        let leases = self.hosts.get(&previous.host).copied().unwrap_or_default();
        let was_silent =
            at_ms - leases.renewed_ms >= silence_ms || leases.returned_ms > previous.started_ms;
        match (runs_once, previous.has_ended || was_silent) {
            (true, _) => Err((
                "runs_once",
                format!("{attempt} started although {} had already run", previous.attempt),
            )),
            (false, true) => Ok(()),
            (false, false) => Err((
                "outlives_lease",
                format!(
                    "{attempt} started although host {}, which ran {}, is still responding",
                    previous.host, previous.attempt
                ),
            )),
        }
    }
}
