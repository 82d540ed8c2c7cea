//! The oracle: observes the whole simulation and reports violated invariants.
//!
//! Every replica can check the state's own invariants (`coordinator::state::invariants`). The
//! oracle also checks properties that need a global view: which processes really ran, and which
//! writes were acknowledged.

mod borrowers_give_way;
mod busy_tasks_stay;
mod dependencies_run_in_order;
mod gangs_start_together;
mod gangs_succeed_whole;
mod no_acknowledged_write_lost;
mod one_live_process;
mod overdue_jobs_start;
mod people_get_the_same;
mod reads_are_linearizable;
mod replicas_identical_at_same_index;
mod restarts_are_allowed;
mod results_are_true;
mod targets_are_reached_or_explained;

use lote_core::state::invariants::Watch;
use lote_core::state::{Batch, Cluster, TaskPlace, keys};
use lote_types::model::{AttemptRef, DependsOn, TaskId, TaskKey};
use std::fmt;

pub use reads_are_linearizable::TaskTally;

use borrowers_give_way::Borrowers;
use busy_tasks_stay::Pauses;
use dependencies_run_in_order::Dependencies;
use gangs_start_together::Gangs;
use gangs_succeed_whole::WholeGangs;
use no_acknowledged_write_lost::Acknowledged;
use one_live_process::LiveProcesses;
use overdue_jobs_start::Promise;
use people_get_the_same::Shares;
use reads_are_linearizable::Reads;
use replicas_identical_at_same_index::Replicas;
use restarts_are_allowed::Restarts;
use results_are_true::Results;

/// Maximum number of recorded violations. Later violations usually just follow from the first.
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
    pub whole_gangs: WholeGangs,
    pub restarts: Restarts,
    shares: Shares,
    promise: Promise,
    borrowers: Borrowers,
    pub pauses: Pauses,
    /// The log index at which the state was last checked.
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

    pub fn born(
        &mut self,
        at_ms: u64,
        host: u32,
        attempt: AttemptRef,
        slots: u16,
        host_slots: u32,
    ) {
        let result = self.live.born(
            host,
            attempt,
            (slots, host_slots),
            self.restarts.outlives_lease(attempt.task),
        );
        self.note(at_ms, "one_live_attempt_per_task", result);

        let result = self.dependencies.born(attempt.task);
        self.note(at_ms, "dependencies_run_in_order", result);

        let result = self.gangs.born(attempt, |other| self.live.runs(other));
        self.note(at_ms, "gangs_start_together", result);
    }

    /// Records the dependencies that a client requests for a task.
    pub fn depends(&mut self, task: i32, on: DependsOn) {
        self.dependencies.asked(task, on);
    }

    /// Records the end of a process. `exit_code` is `None` if no worker can learn how the process
    /// ended.
    pub fn died(&mut self, attempt: AttemptRef, exit_code: Option<i32>) {
        self.live.died(attempt);
        self.whole_gangs.died(attempt);
        if let Some(exit_code) = exit_code {
            self.results.ended(attempt, exit_code);
        }
    }

    /// Returns the number of live processes, including the processes on frozen machines.
    pub fn live(&self) -> u64 {
        self.live.count()
    }

    /// Records that a host is frozen. Its processes do not count as running until they resume.
    pub fn frozen(&mut self, host: u32) {
        self.live.frozen(host);
    }

    /// Records that a frozen process resumes.
    pub fn thawed(&mut self, at_ms: u64, attempt: AttemptRef) {
        let result = self.live.thawed(attempt);
        self.note(at_ms, "one_live_attempt_per_task", result);
    }

    /// Records that a host's final report of this attempt was acknowledged as durable.
    pub fn acknowledged(&mut self, attempt: AttemptRef) {
        self.acknowledged.ended(attempt);
    }

    /// Records that the adding of these tasks was acknowledged to a client. `tasks` is the total so
    /// far.
    pub fn added(&mut self, ids: impl Iterator<Item = TaskId>, tasks: u64) {
        ids.for_each(|id| self.acknowledged.added(id));
        self.reads.added(tasks);
    }

    /// Returns the minimum task counts that a read starting now must see.
    pub fn known(&self) -> TaskTally {
        self.reads.known()
    }

    /// Checks the counts that a read returned against the counts known `before` the read began.
    pub fn read(&mut self, at_ms: u64, before: TaskTally, seen: TaskTally) {
        let result = self.reads.answered(before, seen);
        self.note(at_ms, "reads_are_linearizable", result);
    }

    /// Checks an entry that a coordinator has applied. Returns whether the entry was applied for
    /// the first time.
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

    /// Checks an entry that was applied once, to the state that all coordinators share.
    pub fn applied_for_all(&mut self, at_ms: u64, index: u64, cluster: &Cluster, batch: &Batch) {
        self.replicas.reached(index);
        self.look_at(at_ms, cluster, batch);
    }

    /// Checks the records that an entry has changed.
    fn look_at(&mut self, at_ms: u64, cluster: &Cluster, batch: &Batch) {
        for (key, _) in batch.changed() {
            let Some((_, keys::Table::Task, rest)) = keys::split(key) else { continue };
            let Ok(number) = <[u8; 8]>::try_from(rest) else { continue };
            let key = TaskKey(u64::from_be_bytes(number));

            if let Some(task) = cluster.task(key) {
                self.dependencies.changed(task, matches!(task.place, TaskPlace::Completed { .. }));
                self.note(at_ms, "gangs_succeed_whole", self.whole_gangs.changed(task));
                self.note(at_ms, "busy_tasks_stay", self.pauses.changed(task));
            }

            let result = self.results.changed(key, cluster.task(key));
            self.note(at_ms, "results_are_true", result);
        }

        let result = self.acknowledged.check_ends(cluster);
        self.note(at_ms, "no_acknowledged_write_lost", result);
    }

    /// Checks all invariants of the state. Skips a state that is not newer than the last state
    /// checked.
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
        let result = self.borrowers.look(cluster);
        self.note(at_ms, "borrowers_give_way", result);
        self.note(at_ms, "claims_fit_their_machines", overdue_jobs_start::check_claims(cluster));
        if let Err(violation) = self.watch.look(cluster) {
            self.violated(at_ms, violation.invariant, violation.what);
        }
    }

    /// Samples the slots that each job owner holds. If `is_end`, also checks that all owners got
    /// equal shares.
    pub fn check_shares(&mut self, at_ms: u64, cluster: &Cluster, is_end: bool) {
        let result = self.shares.look(at_ms, cluster);
        self.note(at_ms, "people_get_the_same", result);
        if is_end {
            self.note(at_ms, "people_get_the_same", self.shares.check());
        }
    }

    /// Compares the states of all coordinators. Each state comes with its last applied index.
    pub fn check_replicas<'a>(
        &mut self,
        at_ms: u64,
        replicas: impl Iterator<Item = (u64, &'a Cluster)>,
    ) {
        let result = replicas_identical_at_same_index::check(replicas);
        self.note(at_ms, "replicas_identical_at_same_index", result);
    }

    /// Runs the final checks, after all work has had time to finish.
    pub fn check_end(&mut self, at_ms: u64, cluster: &Cluster) {
        let result = self.acknowledged.check_tasks(cluster);
        self.note(at_ms, "no_acknowledged_write_lost", result);
        let result = targets_are_reached_or_explained::check(cluster);
        self.note(at_ms, "targets_are_reached_or_explained", result);

        let open =
            cluster.all_tasks().find(|task| !matches!(task.place, TaskPlace::Completed { .. }));
        if let Some(task) = open {
            let reason = cluster
                .explain_task(task.key)
                .map_or_else(String::new, |reason| reason.to_string());
            let count = cluster
                .all_tasks()
                .filter(|task| !matches!(task.place, TaskPlace::Completed { .. }))
                .count();
            let what = format!(
                "{count} tasks are not completed; task {} is {:?}: {reason}",
                task.key, task.place
            );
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
