//! A task that must not run twice never does, and one that outlives the lease never starts again while its machine answers.
//!
//! Not a violation: the latter starts again after its process has failed, after its machine has lost power, or after that machine has had
//! no new lease for about the pool's wait.

use lote_shared::model::{AttemptRef, FaultRules, TaskKey};
use std::collections::BTreeMap;

/// The latest process of a task.
#[derive(Debug)]
struct Latest {
    attempt: AttemptRef,
    host: u32,
    born_ms: u64,
    outlives_lease: bool,
    /// It has ended by itself, or with its machine.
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
    /// Only tasks with one of the two rules.
    latest: BTreeMap<TaskKey, Latest>,
    hosts: BTreeMap<u32, Leases>,
}

impl Restarts {
    pub fn outlives_lease(&self, task: TaskKey) -> bool {
        self.latest.get(&task).is_some_and(|latest| latest.outlives_lease)
    }

    /// A silence of `silence_ms` or more allows a new start.
    pub fn renewed(&mut self, at_ms: u64, host: u32, silence_ms: u64) {
        let leases = self.hosts.entry(host).or_default();
        if at_ms - leases.renewed_ms >= silence_ms {
            leases.returned_ms = at_ms;
        }
        leases.renewed_ms = at_ms;
    }

    pub fn is_over(&mut self, attempt: AttemptRef) {
        if let Some(latest) = self.latest.get_mut(&attempt.task).filter(|latest| latest.attempt == attempt) {
            latest.is_over = true;
        }
    }

    /// The error names the invariant.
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
        let was_silent = at_ms - leases.renewed_ms >= silence_ms || leases.returned_ms > before.born_ms;
        match (runs_once, before.is_over || was_silent) {
            (true, _) => Err(("runs_once", format!("{attempt} starts after {} has run", before.attempt))),
            (false, true) => Ok(()),
            (false, false) => Err((
                "outlives_lease",
                format!("{attempt} starts although host {} of {} answers", before.host, before.attempt),
            )),
        }
    }
}
