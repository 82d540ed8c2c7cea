//! The oracle: observes the whole simulation and reports violated invariants.
//!
//! Every replica can check the state's own invariants (`coordinator::state::invariants`). The
//! oracle also checks properties that need a global view: which processes really ran, and which
//! writes were acknowledged.

mod borrowed_calls_run_alone;
mod borrowers_give_way;
mod busy_tasks_stay;
mod deletions_leave_no_rows;
mod dependencies_run_in_order;
pub(crate) mod disks_fail_no_task;
pub(crate) mod finished_work_is_kept;
mod gangs_start_together;
mod gangs_succeed_whole;
pub(crate) mod hints_follow_running_tasks;
mod jobs_wake_their_pool;
mod no_acknowledged_write_lost;
mod nodes_fit_the_quota;
mod one_live_process;
mod outputs_are_the_last_attempts;
mod overdue_jobs_start;
mod people_get_the_same;
mod reads_are_linearizable;
mod real_folders_have_one_writer;
mod replicas_identical_at_same_index;
mod restarts_are_allowed;
mod results_are_true;
mod start_tasks_come_first;
mod successes_have_their_files;
mod targets_are_reached_or_explained;

use crate::scenario::Scenario;
use lote_core::state::invariants::InvariantChecker;
use lote_core::state::persistence::keys;
use lote_core::state::{Cluster, TaskPlace, WriteBatch};
use lote_types::model::{AttemptRef, DependsOn, JobKey, TaskId, TaskKey};
use std::fmt;

pub use reads_are_linearizable::TaskTally;

use borrowed_calls_run_alone::CallChecker;
use borrowers_give_way::BorrowerChecker;
use busy_tasks_stay::IdleChecker;
use deletions_leave_no_rows::RowChecker;
use dependencies_run_in_order::DependencyChecker;
use finished_work_is_kept::RetryChecker;
use gangs_start_together::GangStartChecker;
use gangs_succeed_whole::GangChecker;
use jobs_wake_their_pool::WakeChecker;
use no_acknowledged_write_lost::AcknowledgedWrites;
use one_live_process::LiveProcesses;
use outputs_are_the_last_attempts::OutputChecker;
use overdue_jobs_start::OverdueJobChecker;
use people_get_the_same::FairShareChecker;
use reads_are_linearizable::ReadChecker;
use real_folders_have_one_writer::WriterChecker;
use replicas_identical_at_same_index::ReplicaChecker;
use restarts_are_allowed::RestartChecker;
use results_are_true::ResultChecker;
use start_tasks_come_first::StartTaskChecker;
use successes_have_their_files::FileChecker;

/// Maximum number of recorded violations. Later violations usually just follow from the first.
const VIOLATIONS_MAX: usize = 5;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OracleViolation {
    pub at_ms: u64,
    pub invariant: &'static str,
    pub what: String,
}

impl fmt::Display for OracleViolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "of {} at {} ms: {}", self.invariant, self.at_ms, self.what)
    }
}

#[derive(Debug, Default)]
pub struct Oracle {
    violations: Vec<OracleViolation>,
    invariants: InvariantChecker,
    live: LiveProcesses,
    results: ResultChecker,
    acknowledged: AcknowledgedWrites,
    replicas: ReplicaChecker,
    reads: ReadChecker,
    dependencies: DependencyChecker,
    pub gangs: GangStartChecker,
    pub whole_gangs: GangChecker,
    pub restarts: RestartChecker,
    pub(crate) writers: WriterChecker,
    pub(crate) calls: CallChecker,
    shares: FairShareChecker,
    overdue_jobs: OverdueJobChecker,
    borrowers: BorrowerChecker,
    pub pauses: IdleChecker,
    pub(crate) outputs: OutputChecker,
    pub(crate) retries: RetryChecker,
    pub(crate) start_tasks: StartTaskChecker,
    pub(crate) files: FileChecker,
    wakes: WakeChecker,
    /// The core quota that the user has set, until the user asks to lift it.
    pub(crate) core_quota: Option<u32>,
    /// `None` unless the run ends by deleting everything.
    rows: Option<RowChecker>,
    /// The log index at which the state was last checked.
    checked_index: u64,
}

impl Oracle {
    pub(crate) fn new(scenario: &Scenario) -> Oracle {
        Oracle { rows: scenario.workflow.is_some().then(RowChecker::default), ..Oracle::default() }
    }

    pub fn is_clean(&self) -> bool {
        self.violations.is_empty()
    }

    pub fn into_violations(self) -> Vec<OracleViolation> {
        self.violations
    }

    pub fn violated(&mut self, at_ms: u64, invariant: &'static str, message: String) {
        if self.violations.len() < VIOLATIONS_MAX {
            self.violations.push(OracleViolation { at_ms, invariant, what: message });
        }
    }

    pub(crate) fn record_result(
        &mut self,
        at_ms: u64,
        invariant: &'static str,
        result: Result<(), String>,
    ) {
        if let Err(message) = result {
            self.violated(at_ms, invariant, message);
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
        let result = self.live.record_start(
            host,
            attempt,
            (slots, host_slots),
            self.restarts.outlives_lease(attempt.task),
        );
        self.record_result(at_ms, "one_live_attempt_per_task", result);

        let result = self.writers.check_start(attempt, |other| self.live.is_running(other));
        self.record_result(at_ms, "real_folders_have_one_writer", result);

        let result =
            self.calls.check_start(attempt.task, None, |other| self.live.is_running(other));
        self.record_result(at_ms, "borrowed_calls_run_alone", result);

        let result = self.dependencies.check_start(attempt.task);
        self.record_result(at_ms, "dependencies_run_in_order", result);

        let result = self.gangs.check_start(attempt, |other| self.live.is_running(other));
        self.record_result(at_ms, "gangs_start_together", result);
    }

    /// Records that a warm attempt begins the call of a task that it has borrowed.
    pub(crate) fn call_began(&mut self, at_ms: u64, task: TaskKey, borrower: AttemptRef) {
        let result = self.calls.check_start(task, Some(borrower), |it| self.live.is_running(it));
        self.record_result(at_ms, "borrowed_calls_run_alone", result);

        if self.live.has_process(task) {
            let message = format!("{borrower} runs the call of task {task}, which has a process");
            self.violated(at_ms, "borrowed_calls_run_alone", message);
        }
    }

    /// Whether the attempt has a live process that is not frozen.
    pub(crate) fn is_running(&self, attempt: AttemptRef) -> bool {
        self.live.is_running(attempt)
    }

    /// Records the dependencies that a client requests for a task.
    pub fn depends(&mut self, task: i32, on: DependsOn) {
        self.dependencies.record_request(task, on);
    }

    /// Records the end of a process. `exit_code` is `None` if no worker can learn how the process
    /// ended.
    pub fn died(&mut self, attempt: AttemptRef, exit_code: Option<i32>) {
        self.live.record_exit(attempt);
        self.whole_gangs.record_exit(attempt);
        if let Some(exit_code) = exit_code {
            self.results.record_exit(attempt, exit_code);
        }
    }

    /// Returns the number of live processes, including the processes on frozen machines.
    pub fn live(&self) -> u64 {
        self.live.count()
    }

    /// Records that a host is frozen. Its processes do not count as running until they resume.
    pub fn frozen(&mut self, host: u32) {
        self.live.record_freeze(host);
    }

    /// Records that a frozen process resumes.
    pub fn thawed(&mut self, at_ms: u64, attempt: AttemptRef) {
        let result = self.live.record_thaw(attempt);
        self.record_result(at_ms, "one_live_attempt_per_task", result);

        if self.live.is_running(attempt) {
            self.record_result(at_ms, "borrowed_calls_run_alone", self.calls.check_thaw(attempt));
            let result = self.writers.check_thaw(attempt);
            self.record_result(at_ms, "real_folders_have_one_writer", result);
        }
    }

    /// Records that a host's final report of this attempt was acknowledged as durable.
    pub fn acknowledged(&mut self, attempt: AttemptRef) {
        self.acknowledged.record_end(attempt);
    }

    /// Records that the adding of these tasks was acknowledged to a client. `tasks` is the total so
    /// far.
    pub fn added(&mut self, ids: impl Iterator<Item = TaskId>, tasks: u64) {
        ids.for_each(|id| self.acknowledged.record_task(id));
        self.reads.record_added(tasks);
    }

    /// Records that a client asks to run a failed task again.
    pub(crate) fn allow_reactivation(&mut self, task: TaskKey) {
        self.results.reactivated.insert(task);
        self.restarts.allow_restart(task);
    }

    /// Records that a client asks to delete a job.
    pub(crate) fn allow_deletion(&mut self, cluster: &Cluster, job: JobKey) {
        for task in cluster.tasks_of(job, None) {
            self.results.deleted.insert(task.key);
            self.outputs.forget(task.key);
        }
    }

    /// The index of the newest entry that any coordinator has ever applied.
    pub(crate) fn newest_index(&self) -> u64 {
        self.replicas.newest()
    }

    /// Returns the minimum task counts that a read starting now must see.
    pub fn known(&self) -> TaskTally {
        self.reads.known()
    }

    /// Checks the counts that a read returned against the counts known `before` the read began.
    pub fn read(&mut self, at_ms: u64, before: TaskTally, seen: TaskTally) {
        let result = self.reads.check_read(before, seen);
        self.record_result(at_ms, "reads_are_linearizable", result);
    }

    /// Checks an entry that a coordinator has applied. Returns whether the entry was applied for
    /// the first time.
    pub fn applied(
        &mut self,
        at_ms: u64,
        coordinator: u32,
        index: u64,
        hash: blake3::Hash,
        cluster: &Cluster,
        batch: &WriteBatch,
    ) -> bool {
        match self.replicas.check_applied(coordinator, index, hash) {
            Ok(true) => {}
            Ok(false) => return false,
            Err(message) => {
                self.violated(at_ms, "replicas_identical_at_same_index", message);
                return false;
            }
        }

        self.check_changes(at_ms, cluster, batch);
        true
    }

    /// Checks an entry that was applied once, to the state that all coordinators share.
    pub fn applied_for_all(
        &mut self,
        at_ms: u64,
        index: u64,
        cluster: &Cluster,
        batch: &WriteBatch,
    ) {
        self.replicas.record_index(index);
        self.check_changes(at_ms, cluster, batch);
    }

    /// Checks the records that an entry has changed.
    fn check_changes(&mut self, at_ms: u64, cluster: &Cluster, batch: &WriteBatch) {
        if let Some(rows) = &mut self.rows {
            rows.record(batch);
        }
        if let Some(quota) = self.core_quota {
            let result = nodes_fit_the_quota::check(cluster, quota);
            self.record_result(at_ms, "nodes_fit_the_quota", result);
        }

        for (key, _) in batch.changed() {
            let Some((_, keys::StoreTable::Task, rest)) = keys::split(key) else { continue };
            let Ok(number) = <[u8; 8]>::try_from(rest) else { continue };
            let key = TaskKey(u64::from_be_bytes(number));

            if let Some(task) = cluster.task(key) {
                self.dependencies
                    .record_change(task, matches!(task.place, TaskPlace::Completed { .. }));
                self.record_result(at_ms, "gangs_succeed_whole", self.whole_gangs.check_task(task));
                self.record_result(at_ms, "busy_tasks_stay", self.pauses.check_task(task));
                self.record_result(at_ms, "disks_fail_no_task", disks_fail_no_task::check(task));

                let result = self.calls.check_result(cluster, task);
                self.record_result(at_ms, "borrowed_calls_run_alone", result);

                // Only a workflow has results.
                if self.rows.is_some() {
                    let result = self.retries.check_task(task);
                    self.record_result(at_ms, "finished_work_is_kept", result);
                }

                let result = self.outputs.check_task(cluster, task);
                self.record_result(at_ms, "outputs_are_the_last_attempts", result);
            }

            let result = self.results.check_task(cluster, key);
            self.record_result(at_ms, "results_are_true", result);
        }

        let result = self.acknowledged.check_ends(cluster);
        self.record_result(at_ms, "no_acknowledged_write_lost", result);
    }

    /// Checks all invariants of the state. Skips a state that is not newer than the last state
    /// checked.
    pub fn check_state(&mut self, at_ms: u64, index: u64, cluster: &Cluster) {
        if index < self.replicas.newest() {
            return;
        }

        let result = self.acknowledged.check_ends(cluster);
        self.record_result(at_ms, "no_acknowledged_write_lost", result);

        if index <= self.checked_index {
            return;
        }
        self.checked_index = index;

        self.check_outputs(at_ms, cluster);
        self.record_result(at_ms, "successes_have_their_files", self.files.check(cluster));
        let result = self.overdue_jobs.check(cluster);
        self.record_result(at_ms, "overdue_jobs_start", result);
        let result = self.borrowers.check(cluster);
        self.record_result(at_ms, "borrowers_give_way", result);
        self.record_result(
            at_ms,
            "claims_fit_their_machines",
            overdue_jobs_start::check_claims(cluster),
        );
        if let Err(violation) = self.invariants.check(cluster) {
            self.violated(at_ms, violation.invariant, violation.what);
        }
    }

    pub(crate) fn check_outputs(&mut self, at_ms: u64, cluster: &Cluster) {
        self.record_result(at_ms, "outputs_are_the_last_attempts", self.outputs.check_all(cluster));
    }

    pub(crate) fn check_wakes(&mut self, at_ms: u64, cluster: &Cluster) {
        let result = self.wakes.check(at_ms, cluster);
        self.record_result(at_ms, "jobs_wake_their_pool", result);
    }

    /// Checks the store after the user has deleted everything.
    pub(crate) fn check_rows(&mut self, at_ms: u64) {
        if let Some(rows) = &self.rows {
            self.record_result(at_ms, "deletions_leave_no_rows", rows.check());
        }
    }

    /// Samples the slots that each job owner holds. If `is_end`, also checks that all owners got
    /// equal shares.
    pub fn check_shares(&mut self, at_ms: u64, cluster: &Cluster, is_end: bool) {
        let result = self.shares.sample(at_ms, cluster);
        self.record_result(at_ms, "people_get_the_same", result);
        if is_end {
            self.record_result(at_ms, "people_get_the_same", self.shares.check());
        }
    }

    /// Compares the states of all coordinators. Each state comes with its last applied index.
    pub fn check_replicas<'a>(
        &mut self,
        at_ms: u64,
        replicas: impl Iterator<Item = (u64, &'a Cluster)>,
    ) {
        let result = replicas_identical_at_same_index::check(replicas);
        self.record_result(at_ms, "replicas_identical_at_same_index", result);
    }

    /// Runs the final checks, after all work has had time to finish.
    pub fn check_end(&mut self, at_ms: u64, cluster: &Cluster) {
        let result = self.acknowledged.check_tasks(cluster);
        self.record_result(at_ms, "no_acknowledged_write_lost", result);
        let result = targets_are_reached_or_explained::check(cluster);
        self.record_result(at_ms, "targets_are_reached_or_explained", result);

        let unfinished =
            cluster.all_tasks().find(|task| !matches!(task.place, TaskPlace::Completed { .. }));
        if let Some(task) = unfinished {
            let reason = cluster
                .explain_task(task.key)
                .map_or_else(String::new, |reason| reason.to_string());
            let count = cluster
                .all_tasks()
                .filter(|task| !matches!(task.place, TaskPlace::Completed { .. }))
                .count();
            let message = format!(
                "{count} tasks did not complete; for example, task {} is in the state {:?}: \
                 {reason}",
                task.key, task.place
            );
            self.violated(at_ms, "everything_finishes", message);
        } else if let Some(attempt) = self.live.any_attempt() {
            self.violated(
                at_ms,
                "everything_finishes",
                format!("{attempt} is still running although its task has completed"),
            );
        }
    }
}
