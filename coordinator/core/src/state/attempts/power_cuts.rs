//! Fails the successes whose files a power cut may have lost (`task-execution.md` §15.7). Since
//! cluster version 20.
//!
//! A success is durable when it is reported, but the task's files are not. So a worker syncs in the
//! background, and marks on its disk up to which time the successes are safe. It names that time
//! when it first joins after a boot. After a clean stop, no success is later.
//!
//! The state keeps no list of recent successes, which would cost each task a write. A long
//! operation searches the jobs that had not ended by that time instead. Then it reopens the
//! dependencies that those successes have met.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::command::CursorKey;
use crate::state::events::TaskEventKind;
use crate::state::records::{JobRecord, TaskPlace, TaskRecord};
use crate::state::stored_formats::since::POWER_CUTS;
use crate::state::subjects::jobs::indexed_job::IndexedJob;
use crate::state::subjects::operations::cursors::{CursorOperation, CursorRecord, UnsyncedPeriod};
use lote_types::model::{
    FailureInfo, HostKey, JobKey, JobState, NodeKey, TaskKey, TaskResult, Timestamp,
};
use lote_types::spec::{DependencyEvent, JobDependency, StartConditions};

/// The most tasks that one command examines.
const EXAMINED_MAX: usize = if cfg!(test) { 300 } else { 4_000 };

impl TaskRecord {
    pub(in crate::state) fn is_hit_by_power_cut(&self) -> bool {
        self.failure.as_ref().is_some_and(|failure| failure.code == FailureInfo::POWER_CUT)
    }
}

/// Whether the job may have had successes from `since` on whose results exist only on a worker.
/// Azure's jobs keep Azure's rule, by which a success is final.
fn is_exposed(job: &JobRecord, since: Timestamp) -> bool {
    let spec = &job.spec;
    let has_results_in_cluster = spec.snapshot.is_some()
        || spec.stored.is_some()
        || spec.store.as_ref().is_some_and(|store| store.takes_all_results);

    spec.faults.is_native()
        && !has_results_in_cluster
        && job.state != JobState::Deleting
        && job.ended.is_none_or(|ended| ended >= since)
}

fn needs_success(dependency: &JobDependency) -> bool {
    matches!(dependency.until, DependencyEvent::Succeeded | DependencyEvent::Each)
}

/// Successes.
impl Cluster {
    pub(in crate::state) fn fail_unsynced_successes(
        &mut self,
        context: &mut ApplyContext,
        host: HostKey,
        since: Timestamp,
    ) {
        if self.version() >= POWER_CUTS {
            let key = CursorKey::PowerCut(host);
            let work = CursorOperation::PowerCut(UnsyncedPeriod { since });
            self.advance_cursor(context, CursorRecord { key, position: 0, work });
        }
    }

    /// Handles the next batch of tasks, and after the last one the dependent jobs. Returns true
    /// when all is done.
    pub(in crate::state) fn power_cut_slice(
        &mut self,
        context: &mut ApplyContext,
        host: HostKey,
        since: Timestamp,
        position: &mut u64,
    ) -> bool {
        let tasks = self.next_exposed_tasks(since, TaskKey(*position));
        for &task in &tasks {
            if self.is_unsynced_success(task, host, since, context.now) {
                if !context.spend() {
                    return false;
                }
                self.fail_success(context, task);
            }
            *position = task.0;
        }

        tasks.len() < EXAMINED_MAX && self.reopen_dependencies(context, host)
    }

    /// Lists tasks by job and id. If `previous` has been deleted, the list begins again.
    fn next_exposed_tasks(&self, since: Timestamp, previous: TaskKey) -> Vec<TaskKey> {
        let previous = self.task(previous);
        let first_job = previous.map_or(JobKey::default(), |task| task.job);

        let jobs = self.jobs.range(first_job..).filter(|job| is_exposed(&job.record, since));
        let tasks = jobs.flat_map(|job| {
            job.tasks.after(previous.filter(|task| task.job == job.record.key).map(|task| &task.id))
        });
        tasks.map(|(_, task)| task).take(EXAMINED_MAX).collect()
    }

    fn is_unsynced_success(
        &self,
        key: TaskKey,
        host: HostKey,
        since: Timestamp,
        now: Timestamp,
    ) -> bool {
        let Some(task) = self.task(key) else { return false };
        // An end in the future is from before a correction of the clock.
        let is_recent = task.ended.is_some_and(|ended| (since..=now).contains(&ended));
        let subtask_nodes = self.subtasks_of(key).map(|subtask| subtask.node);
        let mut nodes = task.last_node.into_iter().chain(subtask_nodes);

        task.place == TaskPlace::Completed { result: TaskResult::Success }
            && is_recent
            // A borrowed call has stored its result, and its worker has not seen it end.
            && self.tasks.ran_in(key).is_none()
            && nodes.any(|node| self.is_on_host(node, host))
    }

    fn is_on_host(&self, node: NodeKey, host: HostKey) -> bool {
        self.host_of_node(node).is_some_and(|record| record.key == host)
    }

    fn fail_success(&mut self, context: &mut ApplyContext, key: TaskKey) {
        let Some(task) = self.task(key) else { return };
        let job = task.job;
        let attempt = task.attempt_ref();

        let version = self.next_version(context);
        self.change_task(context, key, |task| {
            task.version = version;
            task.place = TaskPlace::Completed { result: TaskResult::Failure };
            task.exit_code = None;
            task.failure = Some(Box::new(FailureInfo::power_cut()));
        });

        self.emit_task_event(context, key, TaskEventKind::Fail);
        self.record_failure(context, attempt, "");
        self.count_failure(context, key);
        self.notify_of_job_end(context, job);
    }
}

/// Dependent jobs.
impl Cluster {
    /// Keeps the dependencies that are about to leave a job's start conditions.
    pub(in crate::state) fn remember_met_dependencies(
        &mut self,
        context: &mut ApplyContext,
        job: JobKey,
        StartConditions { after, after_any, if_never, .. }: StartConditions,
    ) {
        if self.version() >= POWER_CUTS {
            let is_revocable = after.iter().any(needs_success);
            let met = StartConditions { after, after_any, if_never, ..StartConditions::default() };
            self.change_job(context, job, |record| {
                record.spec_mut().met_dependencies = is_revocable.then(|| Box::new(met));
            });
        }
    }

    /// Returns false if further jobs have to wait for the next command.
    fn reopen_dependencies(&mut self, context: &mut ApplyContext, host: HostKey) -> bool {
        let open_jobs = self.jobs.values().filter(|job| job.record.takes_tasks().is_ok());
        let reopened: Vec<(JobKey, StartConditions)> = open_jobs
            .filter_map(|job| Some((job.record.key, self.reopened_conditions(job, host)?)))
            .take(context.budget + 1)
            .collect();

        for (job, start) in reopened {
            if !context.spend() {
                return false;
            }
            self.change_job(context, job, |record| record.spec_mut().met_dependencies = None);
            self.set_start_conditions(context, job, Some(start));
        }
        true
    }

    /// The job's start conditions with its revoked dependencies; `None` if they stay as they are.
    fn reopened_conditions(&self, job: &IndexedJob, host: HostKey) -> Option<StartConditions> {
        let spec = &job.record.spec;
        let waiting = spec.start.as_deref().filter(|start| !start.after.is_empty());
        let conditions = waiting.or(spec.met_dependencies.as_deref())?;

        let mut after = conditions.after.clone();
        let mut has_changed = false;
        for dependency in &mut after {
            let was_met = dependency.is_met || waiting.is_none();
            // A failed dependency on a whole job would cancel the tasks that run elsewhere.
            let is_reopened = was_met
                && self.is_revoked(dependency)
                && (dependency.until == DependencyEvent::Each || !self.runs_elsewhere(job, host));

            dependency.is_met = was_met && !is_reopened && !conditions.after_any;
            has_changed |= is_reopened;
        }

        let is_met = |dependency| self.dependency_verdict(dependency) == Some(true);
        if !has_changed || (conditions.after_any && after.iter().any(is_met)) {
            return None;
        }

        let StartConditions { after_any, if_never, .. } = *conditions;
        let others = self.start_conditions(&job.record).into_owned();
        Some(StartConditions { after, after_any, if_never, ..others })
    }

    /// Whether a power cut has taken a success that the dependency needs.
    fn is_revoked(&self, dependency: &JobDependency) -> bool {
        let mut failures = dependency.found.into_iter().flat_map(|job| self.failure_groups(job));
        let unmet = JobDependency { is_met: false, ..dependency.clone() };

        needs_success(dependency)
            && failures.any(|(_, group, _)| group.code == FailureInfo::POWER_CUT)
            && self.dependency_verdict(&unmet) != Some(true)
    }

    fn runs_elsewhere(&self, job: &IndexedJob, host: HostKey) -> bool {
        let mut nodes = job.held.iter().filter_map(|task| self.task(task)?.held_by());
        nodes.any(|node| !self.is_on_host(node, host))
    }
}

#[cfg(test)]
mod tests;
