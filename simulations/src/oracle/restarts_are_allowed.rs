//! Checks that a task that must not run twice starts only once, and that a task that outlives the
//! lease never restarts while its machine responds.
//!
//! A task that outlives the lease may restart after its process has failed, its machine has lost
//! power, or its machine has had no lease renewal for about the pool's waiting time.

use lote_types::model::{AttemptRef, FaultRules, TaskKey};
use std::collections::BTreeMap;

/// The latest process of a task.
#[derive(Debug)]
struct Latest {
    attempt: AttemptRef,
    host: u32,
    born_ms: u64,
    outlives_lease: bool,
    /// Whether the process has ended by itself or died with its machine.
    is_over: bool,
}

#[derive(Debug, Default, Clone, Copy)]
struct Leases {
    renewed_ms: u64,
    /// When the last long silence ended.
    returned_ms: u64,
}

#[derive(Debug, Default)]
pub struct Restarts {
    /// The latest process of each task that must not run twice or that outlives the lease.
    latest: BTreeMap<TaskKey, Latest>,
    hosts: BTreeMap<u32, Leases>,
}

impl Restarts {
    pub fn outlives_lease(&self, task: TaskKey) -> bool {
        self.latest.get(&task).is_some_and(|latest| latest.outlives_lease)
    }

    /// Records a host's lease renewal. A gap of at least `silence_ms` between renewals allows the
    /// host's tasks to restart.
    pub fn renewed(&mut self, at_ms: u64, host: u32, silence_ms: u64) {
        let leases = self.hosts.entry(host).or_default();
        if at_ms - leases.renewed_ms >= silence_ms {
            leases.returned_ms = at_ms;
        }
        leases.renewed_ms = at_ms;
    }

    pub fn is_over(&mut self, attempt: AttemptRef) {
        if let Some(latest) =
            self.latest.get_mut(&attempt.task).filter(|latest| latest.attempt == attempt)
        {
            latest.is_over = true;
        }
    }

    /// Checks that the task may start another process. The error names the violated invariant.
    pub fn born(
        &mut self,
        at_ms: u64,
        (host, attempt): (u32, AttemptRef),
        FaultRules { outlives_lease, runs_once, .. }: FaultRules,
        silence_ms: u64,
    ) -> Result<(), (&'static str, String)> {
        if !outlives_lease && !runs_once {
            return Ok(());
        }

        let latest = Latest { attempt, host, born_ms: at_ms, outlives_lease, is_over: false };
        let Some(before) = self.latest.insert(attempt.task, latest) else { return Ok(()) };

        let leases = self.hosts.get(&before.host).copied().unwrap_or_default();
        let was_silent =
            at_ms - leases.renewed_ms >= silence_ms || leases.returned_ms > before.born_ms;
        match (runs_once, before.is_over || was_silent) {
            (true, _) => {
                Err(("runs_once", format!("{attempt} starts after {} has run", before.attempt)))
            }
            (false, true) => Ok(()),
            (false, false) => Err((
                "outlives_lease",
                format!(
                    "{attempt} starts although host {} of {} answers",
                    before.host, before.attempt
                ),
            )),
        }
    }
}
