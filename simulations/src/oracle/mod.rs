//! Who sees everything and says what must not be.
//!
//! Beside the named invariants of the state (`coordinator::state::invariants`), which every replica can check, there
//! are properties only the world can see: what processes really ran, what was really promised to whom.

mod dependencies_run_in_order;
mod gangs_start_together;
mod no_acknowledged_write_lost;
mod one_live_process;
mod overdue_jobs_start;
mod people_get_the_same;
mod reads_are_linearizable;
mod replicas_identical_at_same_index;
mod restarts_are_allowed;
mod results_are_true;
mod targets_are_reached_or_explained;

use lote_coordinator::state::invariants::Watch;
use lote_coordinator::state::{Batch, Cluster, TaskPlace, keys};
use lote_shared::model::{AttemptRef, DependsOn, TaskId, TaskKey};
use std::fmt;

pub use reads_are_linearizable::TaskTally;

use dependencies_run_in_order::Dependencies;
use gangs_start_together::Gangs;
use no_acknowledged_write_lost::Acknowledged;
use one_live_process::LiveProcesses;
use overdue_jobs_start::Promise;
use people_get_the_same::Shares;
use reads_are_linearizable::Reads;
use replicas_identical_at_same_index::Replicas;
use restarts_are_allowed::Restarts;
use results_are_true::Results;

/// What follows from the first ones says nothing new.
const VIOLATIONS_MAX: usize = 5;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    pub at_ms: u64,
    pub invariant: &'static str,
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "of {} at {} ms: {}", self.invariant, self.at_ms, self.what)
    }
}

#[derive(Debug, Default)]
pub struct Oracle {
    violations: Vec<Violation>,
    watch: Watch,
    live: LiveProcesses,
    results: Results,
    acknowledged: Acknowledged,
    replicas: Replicas,
    reads: Reads,
    dependencies: Dependencies,
    pub gangs: Gangs,
    pub restarts: Restarts,
    shares: Shares,
    promise: Promise,
    /// The entry up to which the state was looked at.
    looked_at: u64,
}

impl Oracle {
    pub fn is_content(&self) -> bool {
        self.violations.is_empty()
    }

    pub fn into_violations(self) -> Vec<Violation> {
        self.violations
    }

    pub fn violated(&mut self, at_ms: u64, invariant: &'static str, what: String) {
        if self.violations.len() < VIOLATIONS_MAX {
            self.violations.push(Violation { at_ms, invariant, what });
        }
    }

    fn note(&mut self, at_ms: u64, invariant: &'static str, result: Result<(), String>) {
        if let Err(what) = result {
            self.violated(at_ms, invariant, what);
        }
    }

    pub fn born(&mut self, at_ms: u64, host: u32, attempt: AttemptRef, slots: u16, host_slots: u32) {
        let result =
            self.live.born(host, attempt, (slots, host_slots), self.restarts.outlives_lease(attempt.task));
        self.note(at_ms, "one_live_attempt_per_task", result);
        let result = self.dependencies.born(attempt.task);
        self.note(at_ms, "dependencies_run_in_order", result);
        let result = self.gangs.born(attempt, |other| self.live.runs(other));
        self.note(at_ms, "gangs_start_together", result);
    }

    /// A client asks for a task that waits for others.
    pub fn depends(&mut self, task: i32, on: DependsOn) {
        self.dependencies.asked(task, on);
    }

    /// `exit_code` is what a worker can learn of it; `None` if its end is known to nobody.
    pub fn died(&mut self, attempt: AttemptRef, exit_code: Option<i32>) {
        self.live.died(attempt);
        if let Some(exit_code) = exit_code {
            self.results.ended(attempt, exit_code);
        }
    }

    /// Processes that run, or stand still on a machine that does.
    pub fn live(&self) -> u64 {
        self.live.count()
    }

    /// All processes of a host stand still: they do nothing until it goes on.
    pub fn frozen(&mut self, host: u32) {
        self.live.frozen(host);
    }

    /// A process goes on.
    pub fn thawed(&mut self, at_ms: u64, attempt: AttemptRef) {
        let result = self.live.thawed(attempt);
        self.note(at_ms, "one_live_attempt_per_task", result);
    }

    /// A host was told that its final report of this attempt is durable.
    pub fn acknowledged(&mut self, attempt: AttemptRef) {
        self.acknowledged.ended(attempt);
    }

    /// A client was told that these tasks are added, `tasks` in all.
    pub fn added(&mut self, ids: impl Iterator<Item = TaskId>, tasks: u64) {
        ids.for_each(|id| self.acknowledged.added(id));
        self.reads.added(tasks);
    }

    /// What a read that begins now has to see.
    pub fn known(&self) -> TaskTally {
        self.reads.known()
    }

    /// What it saw.
    pub fn read(&mut self, at_ms: u64, before: TaskTally, seen: TaskTally) {
        let result = self.reads.answered(before, seen);
        self.note(at_ms, "reads_are_linearizable", result);
    }

    /// A coordinator applied an entry; whether it was the first to do so.
    pub fn applied(
        &mut self,
        at_ms: u64,
        by: u32,
        index: u64,
        written: blake3::Hash,
        cluster: &Cluster,
        batch: &Batch,
    ) -> bool {
        match self.replicas.applied(by, index, written) {
            Ok(true) => {}
            Ok(false) => return false,
            Err(what) => {
                self.violated(at_ms, "replicas_identical_at_same_index", what);
                return false;
            }
        }
        self.look_at(at_ms, cluster, batch);
        true
    }

    /// An entry was applied that nobody applied before, and nobody will again.
    pub fn applied_for_all(&mut self, at_ms: u64, index: u64, cluster: &Cluster, batch: &Batch) {
        self.replicas.reached(index);
        self.look_at(at_ms, cluster, batch);
    }

    /// At what an entry has changed.
    fn look_at(&mut self, at_ms: u64, cluster: &Cluster, batch: &Batch) {
        for (key, _) in batch.changed() {
            let Some((_, keys::Table::Task, rest)) = keys::split(key) else { continue };
            let Ok(number) = <[u8; 8]>::try_from(rest) else { continue };
            let key = TaskKey(u64::from_be_bytes(number));
            if let Some(task) = cluster.task(key) {
                self.dependencies.changed(task, matches!(task.place, TaskPlace::Completed { .. }));
            }
            let result = self.results.changed(key, cluster.task(key));
            self.note(at_ms, "results_are_true", result);
        }
        let result = self.acknowledged.check_ends(cluster);
        self.note(at_ms, "no_acknowledged_write_lost", result);
    }

    /// Everything the state can say about itself. One that is not newer than what was looked at says nothing new.
    pub fn check_state(&mut self, at_ms: u64, index: u64, cluster: &Cluster) {
        if index < self.replicas.newest() {
            return;
        }
        let result = self.acknowledged.check_ends(cluster);
        self.note(at_ms, "no_acknowledged_write_lost", result);
        if index <= self.looked_at {
            return;
        }
        self.looked_at = index;
        let result = self.promise.look(cluster);
        self.note(at_ms, "overdue_jobs_start", result);
        self.note(at_ms, "claims_fit_their_machines", overdue_jobs_start::check_claims(cluster));
        if let Err(violation) = self.watch.look(cluster) {
            self.violated(at_ms, violation.invariant, violation.what);
        }
    }

    /// What the owners of jobs have now; at the end of that time, whether it was the same.
    pub fn check_shares(&mut self, at_ms: u64, cluster: &Cluster, is_end: bool) {
        let result = self.shares.look(at_ms, cluster);
        self.note(at_ms, "people_get_the_same", result);
        if is_end {
            self.note(at_ms, "people_get_the_same", self.shares.check());
        }
    }

    /// All coordinators, each with the entry it has applied last.
    pub fn check_replicas<'a>(&mut self, at_ms: u64, replicas: impl Iterator<Item = (u64, &'a Cluster)>) {
        let result = replicas_identical_at_same_index::check(replicas);
        self.note(at_ms, "replicas_identical_at_same_index", result);
    }

    /// When everything had time to end.
    pub fn check_end(&mut self, at_ms: u64, cluster: &Cluster) {
        let result = self.acknowledged.check_tasks(cluster);
        self.note(at_ms, "no_acknowledged_write_lost", result);
        let result = targets_are_reached_or_explained::check(cluster);
        self.note(at_ms, "targets_are_reached_or_explained", result);
        let open = cluster.all_tasks().find(|task| !matches!(task.place, TaskPlace::Completed { .. }));
        if let Some(task) = open {
            let reason = cluster.explain_task(task.key).map_or_else(String::new, |reason| reason.to_string());
            let count =
                cluster.all_tasks().filter(|task| !matches!(task.place, TaskPlace::Completed { .. })).count();
            let what =
                format!("{count} tasks are not completed; task {} is {:?}: {reason}", task.key, task.place);
            self.violated(at_ms, "everything_finishes", what);
        } else if let Some(attempt) = self.live.any() {
            self.violated(
                at_ms,
                "everything_finishes",
                format!("{attempt} still runs although its task is completed"),
            );
        }
    }
}
