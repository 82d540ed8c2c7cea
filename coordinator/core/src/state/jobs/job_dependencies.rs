//! Job dependencies: which jobs wait for which, and whether a dependency is met.
//!
//! A met dependency stays met, because its job may be deleted before the other awaited jobs end.
//! Only a power cut reopens it (`attempts::power_cuts`). A failed dependency is re-evaluated each
//! time, because a retry of its job may succeed. The module `start` acts on the results.
//!
//! Before cluster version 11 the awaited jobs are in the job's record instead, and a job that was
//! made then keeps them there. Such a job is enabled once all have ended as required, and
//! terminated as soon as one ends otherwise.

use super::start_conditions::check_hold;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::applying::stored_message::StoredMessage;
use crate::state::cluster::Cluster;
use crate::state::cluster_version::ClusterVersion;
use crate::state::command::{CursorKey, Precondition};
use crate::state::persistence::spec_rows::JobRowChange;
use crate::state::records::{JobRecord, TaskPlace};
use crate::state::reply::{CommandOutcome, Refusal, RefusalCode, Reply};
use crate::state::stored_formats::since;
use crate::state::subjects::jobs::followers::Interest;
use crate::state::{JobFilter, NOT_ENDED};
use lote_types::model::{
    AFTER_VARIABLE, AwaitedJob, DisableTasks, EnvironmentSetting, JobEnd, JobId, JobKey, JobState,
    TaskId, TaskResult, TaskState,
};
use lote_types::spec::{
    DependencyEvent, DependencyTarget, IfNever, JobDependency, StartConditions, UserHold,
};
use std::collections::BTreeSet;

/// Maximum number of jobs that one job may wait for.
pub const AWAITED_MAX: usize = 100;
/// The terminate reason of a job whose dependencies can no longer be met.
pub(super) const REASON_SKIPPED: &str = "JobDependencyFailed";

impl JobRecord {
    /// The ids or numbers of the jobs whose end this job has waited for. A dependency that is met
    /// leaves no other trace than its line from [`Cluster::describe_outcome`].
    pub fn past_dependencies(&self) -> impl Iterator<Item = &str> {
        let outcomes =
            self.spec.environment.iter().filter(|setting| setting.name == AFTER_VARIABLE);
        let lines = outcomes.flat_map(|setting| setting.value.lines());
        lines.filter_map(|line| Some(line.split_once(": ")?.0))
    }
}

fn invalid(reason: impl Into<String>) -> Refusal {
    Refusal::new(RefusalCode::InvalidPropertyValue).because(reason.into())
}

/// Converts dependencies from the form used in the commands of older releases.
pub(super) fn dependencies_from_ends(awaited_ends: &[(JobId, JobEnd)]) -> Vec<JobDependency> {
    awaited_ends
        .iter()
        .map(|(id, end)| JobDependency::new(DependencyTarget::Id(id.clone()), (*end).into()))
        .collect()
}

/// Converts the `resolved` dependencies to the format that job records use before cluster
/// version 11.
pub(super) fn to_awaited_jobs(
    awaited_ends: &[(JobId, JobEnd)],
    resolved: Vec<JobDependency>,
) -> Vec<AwaitedJob> {
    let to_awaited = |((_, end), dependency): (&(JobId, JobEnd), JobDependency)| match dependency.on
    {
        DependencyTarget::Id(id) => Some(AwaitedJob { job: dependency.found?, id, end: *end }),
        _ => None,
    };
    awaited_ends.iter().zip(resolved).filter_map(to_awaited).collect()
}

fn check_awaited_count(
    count: usize,
    minimum: usize,
    version: ClusterVersion,
) -> Result<(), Refusal> {
    if (minimum..=AWAITED_MAX).contains(&count) {
        return Ok(());
    }
    Err(invalid(StoredMessage::InvalidDependencyCount { max: AWAITED_MAX, count }.text(version)))
}

impl Cluster {
    /// Makes a job wait for `awaited_ends`, replacing the jobs that it waited for before. Its
    /// running tasks are requeued.
    pub(in crate::state) fn follow_jobs(
        &mut self,
        context: &mut ApplyContext,
        id: &JobId,
        awaited_ends: &[(JobId, JobEnd)],
    ) -> Reply {
        let record = self.job_to_change(context, id, &Precondition::default())?;
        let key = record.key;
        let version = record.version;
        let is_active = record.state == JobState::Active;
        let is_legacy_form = record.spec.start.is_none();

        check_awaited_count(awaited_ends.len(), 1, context.version)?;
        let after =
            self.resolve_dependencies(context, &dependencies_from_ends(awaited_ends), false, &[])?;
        self.check_cycle(key, id, &after)?;

        if self.version() >= since::START_CONDITIONS {
            let mut start =
                StartConditions { after, after_any: false, ..self.owned_start_conditions(key) };
            if is_legacy_form {
                // Clear the hold: clients disable a job while they add its tasks, and expect this
                // command to let the job start.
                start.hold = UserHold::default();
            }
            self.replace_start_conditions(context, key, start);
        } else {
            self.set_awaited(context, key, to_awaited_jobs(awaited_ends, after));
        }

        context.jobs.insert(key);
        let version = if is_active {
            self.begin_disable(context, key, DisableTasks::Requeue)
        } else {
            version
        };
        Ok(CommandOutcome::Record(version))
    }

    /// Validates a new job's start conditions and returns their stored form. `new_jobs` lists the
    /// jobs that the same command creates.
    pub(super) fn admit_start_conditions(
        &mut self,
        context: &ApplyContext,
        start: StartConditions,
        new_jobs: &[(JobId, JobKey)],
    ) -> Result<StartConditions, Refusal> {
        check_hold(&start.hold, context.version)?;
        let start = StartConditions {
            after: self.resolve_dependencies(context, &start.after, start.after_any, new_jobs)?,
            cluster_hold: None,
            ..start
        };

        match self.find_failed_dependency(&start).filter(|_| start.if_never == IfNever::Refuse) {
            Some(dependency) => Err(Refusal::new(RefusalCode::JobDependencyFailed)
                .because(self.describe_outcome(dependency))),
            None => Ok(start),
        }
    }

    /// Checks dependencies, and finds the jobs that they name.
    pub(super) fn resolve_dependencies(
        &mut self,
        context: &ApplyContext,
        requested: &[JobDependency],
        after_any: bool,
        new_jobs: &[(JobId, JobKey)],
    ) -> Result<Vec<JobDependency>, Refusal> {
        check_awaited_count(requested.len(), 0, context.version)?;

        let mut resolved = Vec::new();
        for JobDependency { on, task, until, .. } in requested {
            if *until == DependencyEvent::Each
                && (task.is_some() || (after_any && requested.len() > 1))
            {
                return Err(invalid(StoredMessage::InvalidTaskByTask.text(context.version)));
            }

            let missing = |name: String| {
                Refusal::new(RefusalCode::JobNotFound)
                    .because(format!("There is no job {name} to wait for."))
            };
            let (id, key) = match on {
                DependencyTarget::Singleton
                    if task.is_some() || *until != DependencyEvent::Ended =>
                {
                    return Err(invalid(StoredMessage::InvalidSingleton.text(context.version)));
                }
                DependencyTarget::Singleton => {
                    resolved.push(JobDependency::new(
                        DependencyTarget::Singleton,
                        DependencyEvent::Ended,
                    ));
                    continue;
                }
                DependencyTarget::Number(number) => {
                    let job = self.job(*number).filter(|job| job.account == context.account);
                    job.map(|job| (job.id.clone(), job.key))
                        .ok_or_else(|| missing(number.0.to_string()))?
                }
                DependencyTarget::Id(other) => match new_jobs.iter().find(|(id, _)| id == other) {
                    Some(new_jobs) => new_jobs.clone(),
                    None => {
                        let job = self.find_job(context, other);
                        let reason = format!("There is no job `{other}` to wait for.");
                        let job = &job.map_err(|refusal| refusal.because(reason))?.record;
                        (job.id.clone(), job.key)
                    }
                },
            };

            if let Some(task) = task {
                TaskId::new(task.as_str()).map_err(|error| invalid(error.to_string()))?;

                // A task that `--resume` has added exists only in a later run of the job.
                let is_in_any_run = self.version() >= since::RESUMED_DEPENDENCIES
                    && self.latest_task(key, task).is_some();
                if !is_in_any_run {
                    self.check_tasks_exist(key, std::slice::from_ref(task))?;
                }
            }

            let dependency = JobDependency::new(DependencyTarget::Id(id), *until);
            resolved.push(JobDependency { task: task.clone(), found: Some(key), ..dependency });
        }

        Ok(resolved)
    }

    /// Refuses dependencies by which a job would wait for itself, directly or through other jobs.
    pub(super) fn check_cycle(
        &self,
        key: JobKey,
        id: &JobId,
        after: &[JobDependency],
    ) -> Result<(), Refusal> {
        let mut pending: Vec<JobKey> =
            after.iter().filter_map(|dependency| dependency.found).collect();
        let mut seen = BTreeSet::new();

        while let Some(other) = pending.pop() {
            for run in self.runs(other).filter(|run| seen.insert(run.key)) {
                if run.key == key {
                    return Err(invalid(format!("Job `{id}` would wait for itself.")));
                }
                pending.extend(
                    self.start_conditions(run).unmet().filter_map(|dependency| dependency.found),
                );
            }
        }

        Ok(())
    }

    pub(in crate::state) fn set_awaited(
        &mut self,
        context: &mut ApplyContext,
        key: JobKey,
        awaited: Vec<AwaitedJob>,
    ) {
        if awaited.is_empty() && self.job(key).is_none_or(|job| job.awaited.is_empty()) {
            return;
        }

        self.jobs.change(context, key, JobRowChange::Awaited, |job| job.awaited = awaited);
    }

    /// Returns `job` and, if it is a retry, the original job. A change of `job` affects the jobs
    /// that wait for either.
    fn job_and_original(&self, job: JobKey) -> impl Iterator<Item = JobKey> + use<> {
        [job].into_iter().chain(self.job(job).and_then(|job| job.spec.retry_of))
    }

    /// Marks the jobs that wait for `job` for a recheck, because `job` has ended or its outcome has
    /// changed.
    pub(in crate::state) fn notify_of_job_end(&self, context: &mut ApplyContext, job: JobKey) {
        for job in self.job_and_original(job) {
            self.notify_followers(context, job);
        }
    }

    pub(super) fn notify_followers(&self, context: &mut ApplyContext, job: JobKey) {
        context.jobs.extend(self.jobs.followers().waiting_for(job));
        context.gated_jobs.extend(self.jobs.followers().with_interest(job, Interest::EachTask));
    }

    /// Once `job` has no waiting task left, marks the jobs that wait for its start for a recheck.
    pub(in crate::state) fn notify_of_job_start(&self, context: &mut ApplyContext, job: JobKey) {
        if self.job(job).is_some_and(|job| self.latest_counts(job).active == 0) {
            context.jobs.extend(self.jobs.followers().with_interest(job, Interest::Start));
        }
    }

    /// Marks the jobs that wait for this task, or for the start of its job, for a recheck.
    pub(in crate::state) fn notify_of_task_change(
        &self,
        context: &mut ApplyContext,
        job: JobKey,
        id: &TaskId,
    ) {
        for job in self.job_and_original(job) {
            context
                .jobs
                .extend(self.jobs.followers().with_interest(job, Interest::Task(id.clone())));
            self.notify_of_job_start(context, job);
            for follower in self.jobs.followers().with_interest(job, Interest::EachTask) {
                let open_job =
                    self.jobs.get(&follower).filter(|job| job.record.takes_tasks().is_ok());
                match open_job.and_then(|job| job.tasks.get(id)) {
                    Some(task) if context.spend() => context.gates.insert(task),
                    Some(_) => context.gated_jobs.insert(follower),
                    None => {}
                }
            }
        }
    }

    /// Marks the jobs that wait for `job` for a recheck, because deleting one of its tasks may
    /// change its outcome.
    pub(in crate::state) fn notify_of_task_removal(
        &self,
        context: &mut ApplyContext,
        job: JobKey,
        id: &TaskId,
    ) {
        match self
            .job(job)
            .filter(|_| context.version >= since::START_CONDITIONS)
            .map(|job| job.state)
        {
            None | Some(JobState::Deleting) => {}
            Some(JobState::Completed) => self.notify_of_job_end(context, job),
            Some(_) => self.notify_of_task_change(context, job, id),
        }
    }

    /// Returns `Some(true)` if the dependency is met, `Some(false)` if it can no longer be met, and
    /// `None` if it is undecided. For a per-task dependency (`each`), the result covers all tasks.
    pub(in crate::state) fn dependency_verdict(&self, dependency: &JobDependency) -> Option<bool> {
        let awaited_job = dependency.found.unwrap_or_default();
        match (&dependency.task, dependency.until) {
            _ if dependency.is_met => Some(true),
            // Leave a `singleton` dependency undecided: `reevaluate_dependencies` checks whether an
            // earlier job of the same name remains.
            _ if dependency.on == DependencyTarget::Singleton => None,
            // The awaited job does not exist yet, because the command being validated creates it.
            _ if awaited_job > self.counters.last_job() => None,
            (Some(task), until) => self.task_verdict(awaited_job, task, until),
            (None, DependencyEvent::Each) => {
                self.job_verdict(awaited_job, DependencyEvent::Succeeded).filter(|is_met| *is_met)
            }
            (None, until) => self.job_verdict(awaited_job, until),
        }
    }

    pub(super) fn job_verdict(&self, key: JobKey, until: DependencyEvent) -> Option<bool> {
        let Some(job) = self.job(key).filter(|job| job.state != JobState::Deleting) else {
            // The outcome is unknown once deletion removes the job's tasks, so only dependencies on
            // its start or end are met.
            return Some(matches!(until, DependencyEvent::Started | DependencyEvent::Ended));
        };

        let counts = self.latest_counts(job);
        if self.runs(key).any(|run| run.state != JobState::Completed) {
            let has_all_tasks = !self.operations.is_unfinished(CursorKey::Array(key));
            let has_started =
                has_all_tasks && counts.active == 0 && counts.running + counts.completed() > 0;
            return (until == DependencyEvent::Started && has_started).then_some(true);
        }

        // A terminated job with unfinished tasks has not succeeded: those tasks will never run.
        Some(is_met_by_end(until, counts.failed + counts.active + counts.running == 0))
    }

    /// The unfinished jobs with a dependency that can no longer be met once `job` is deleted.
    pub fn jobs_that_need(&self, job: JobKey) -> Vec<&JobRecord> {
        let needs_outcome = |dependency: &JobDependency| {
            dependency.found == Some(job)
                && !matches!(dependency.until, DependencyEvent::Started | DependencyEvent::Ended)
        };
        let is_needed_by = |follower: &&JobRecord| {
            let Some(start) = &follower.spec.start else { return false };
            let has_alternative = start.after_any && start.after.len() > 1;
            follower.takes_tasks().is_ok() && !has_alternative && start.unmet().any(needs_outcome)
        };

        let followers = self.jobs.followers().waiting_for(job).into_iter();
        followers.filter_map(|key| self.job(key)).filter(is_needed_by).collect()
    }

    pub(super) fn task_verdict(
        &self,
        job: JobKey,
        id: &TaskId,
        until: DependencyEvent,
    ) -> Option<bool> {
        let job_exists = self.job(job).is_some_and(|job| job.state != JobState::Deleting);
        let Some(task) = self.latest_task(job, id).filter(|_| job_exists) else {
            return self
                .job_verdict(job, DependencyEvent::Ended)
                .map(|_| matches!(until, DependencyEvent::Started | DependencyEvent::Ended));
        };

        match task.place {
            // Wait until the node confirms the end: a cancelled task's processes may run until
            // then.
            TaskPlace::Completed { result } if task.held_by().is_none() => {
                Some(is_met_by_end(until, result == TaskResult::Success))
            }
            _ if until == DependencyEvent::Started && task.state() != TaskState::Active => {
                Some(true)
            }
            _ => self
                .job(task.job)
                .filter(|run| run.state == JobState::Completed)
                .map(|_| is_met_by_end(until, false)),
        }
    }

    /// Returns a failed dependency if the dependencies as a whole can no longer be met.
    pub(in crate::state) fn find_failed_dependency<'a>(
        &self,
        start: &'a StartConditions,
    ) -> Option<&'a JobDependency> {
        let has_failed =
            |dependency: &JobDependency| self.dependency_verdict(dependency) == Some(false);
        let failed = start.after.iter().find(|dependency| has_failed(dependency));
        failed.filter(|_| !start.after_any || start.after.iter().all(has_failed))
    }

    /// Re-evaluates a job's dependencies. If a dependency was met or a singleton now waits for
    /// another job, returns the new dependency list and the outcomes of the met dependencies. The
    /// list is empty once the job no longer has to wait.
    pub(in crate::state) fn reevaluate_dependencies(
        &self,
        job: &JobRecord,
        start: &StartConditions,
    ) -> Option<(Vec<JobDependency>, Vec<String>)> {
        let mut changed = Vec::new();
        let mut outcomes = Vec::new();
        for (index, dependency) in
            start.after.iter().enumerate().filter(|(_, dependency)| !dependency.is_met)
        {
            if dependency.on == DependencyTarget::Singleton {
                let is_blocking = |other: JobKey| self.job(other).is_some_and(blocks_singleton);
                if !dependency.found.is_some_and(is_blocking) {
                    let found = self.earlier_job_with_same_name(job);
                    changed.push((index, found, found.is_none()));
                }
            } else if self.dependency_verdict(dependency) == Some(true) {
                changed.push((index, dependency.found, true));
                outcomes.extend(
                    (dependency.until != DependencyEvent::Started)
                        .then(|| self.describe_outcome(dependency)),
                );
            }
        }

        if changed.is_empty() {
            return None;
        }

        let mut after = start.after.clone();
        for (index, found, is_met) in changed {
            if let Some(dependency) = after.get_mut(index) {
                (dependency.found, dependency.is_met) = (found, is_met);
            }
        }

        let met_count = after.iter().filter(|dependency| dependency.is_met).count();
        if met_count == after.len() || (start.after_any && met_count > 0) {
            after.clear();
        }

        Some((after, outcomes))
    }

    /// The latest earlier job with this job's name and owner that has not ended.
    fn earlier_job_with_same_name(&self, job: &JobRecord) -> Option<JobKey> {
        let name = self.job_name(job.key)?;
        let owner = self.owner(job.key);
        let earlier = self.jobs_in(
            job.account,
            JobFilter::Named(name),
            NOT_ENDED,
            Some((NOT_ENDED, job.key)),
        );
        let mut unfinished =
            earlier.filter(|(_, other)| blocks_singleton(other)).map(|(_, other)| other.key);
        unfinished.find(|other| self.job_name(*other) == Some(name) && self.owner(*other) == owner)
    }

    /// Describes in one line how the awaited job or task ended.
    pub(super) fn describe_outcome(&self, dependency: &JobDependency) -> String {
        let id = match &dependency.on {
            DependencyTarget::Id(id) => id.to_string(),
            DependencyTarget::Number(number) => number.0.to_string(),
            DependencyTarget::Singleton => "singleton".to_owned(),
        };

        let job = dependency
            .found
            .and_then(|job| self.job(job))
            .filter(|job| job.state != JobState::Deleting);

        match (job, &dependency.task) {
            (None, _) => format!("{id}: deleted"),
            (Some(job), Some(task)) => {
                let end = match self.latest_task(job.key, task).map(|task| task.place) {
                    Some(TaskPlace::Completed { result: TaskResult::Success }) => "succeeded",
                    Some(TaskPlace::Completed { result: TaskResult::Failure }) => "failed",
                    Some(_) => "never run",
                    None => "deleted",
                };
                format!("{id}: task {task} {end}")
            }
            (Some(job), None) => {
                let counts = self.latest_counts(job);
                let never_run = counts.active + counts.running;
                let suffix =
                    if never_run > 0 { format!(", {never_run} never run") } else { String::new() };
                format!("{id}: {} succeeded, {} failed{suffix}", counts.succeeded, counts.failed)
            }
        }
    }

    /// Appends the outcomes of awaited jobs to a job's environment, for its tasks to read.
    pub(super) fn append_outcomes_to_environment(
        &mut self,
        context: &mut ApplyContext,
        key: JobKey,
        lines: &[String],
    ) {
        if lines.is_empty() {
            return;
        }

        let value = lines.join("\n");
        self.jobs.change(context, key, JobRowChange::Description, |job| {
            let environment = &mut job.spec_mut().environment;
            match environment.iter_mut().find(|setting| setting.name == AFTER_VARIABLE) {
                Some(setting) => setting.value = format!("{}\n{value}", setting.value),
                None => {
                    environment.push(EnvironmentSetting { name: AFTER_VARIABLE.to_owned(), value })
                }
            }
        });
    }

    /// Rechecks a disabled job whose record has awaited jobs: enables it if all ended as required,
    /// terminates it if one did not.
    pub(in crate::state) fn settle_follower(&mut self, context: &mut ApplyContext, key: JobKey) {
        let Some(job) = self.jobs.get(&key) else { return };

        let awaited = &job.record.awaited;
        let verdicts: Vec<Option<bool>> =
            awaited.iter().map(|other| self.dependency_verdict(&other.into())).collect();
        let outcomes = awaited.iter().zip(&verdicts).filter(|(_, verdict)| verdict.is_some());
        let outcomes: Vec<String> =
            outcomes.map(|(other, _)| self.describe_outcome(&other.into())).collect();
        let undecided: Vec<AwaitedJob> = awaited
            .iter()
            .zip(&verdicts)
            .filter(|(_, verdict)| verdict.is_none())
            .map(|(other, _)| other.clone())
            .collect();

        self.append_outcomes_to_environment(context, key, &outcomes);
        if verdicts.contains(&Some(false)) {
            self.set_awaited(context, key, Vec::new());
            self.begin_terminate(context, key, REASON_SKIPPED, false);
        } else if undecided.is_empty() {
            self.begin_enable(context, key);
        } else if undecided.len() < verdicts.len() {
            // Stop waiting for the ended jobs: they may be deleted before the rest end.
            self.set_awaited(context, key, undecided);
        }
    }
}

/// Whether the end of a job or task meets a dependency.
fn is_met_by_end(until: DependencyEvent, has_succeeded: bool) -> bool {
    match until {
        DependencyEvent::Started | DependencyEvent::Ended => true,
        DependencyEvent::Succeeded | DependencyEvent::Each => has_succeeded,
        DependencyEvent::Failed => !has_succeeded,
    }
}

/// Whether this job blocks a later singleton job with the same name.
fn blocks_singleton(job: &JobRecord) -> bool {
    !matches!(job.state, JobState::Completed | JobState::Deleting)
}

#[cfg(test)]
mod tests {
    use crate::state::command::Action;
    use crate::state::testing::*;
    use crate::state::{ClusterVersion, RefusalCode, Reply};
    use lote_types::model::*;

    fn wait(w: &mut World, job: &str, awaited_ends: &[(&str, JobEnd)]) -> Reply {
        let awaited_ends = awaited_ends.iter().map(|(other, end)| (job_id(other), *end)).collect();
        w.act(Action::JobFollow { job: job_id(job), others: awaited_ends })
    }

    fn state(w: &World, job: &str) -> JobState {
        w.job_record(job).state
    }

    /// Runs one task in the job to this exit code, then completes the job.
    fn end(w: &mut World, job: &str, exit_code: i32) {
        let task = w.task(job, "t");
        let node = w.nodes("p")[0];
        let attempt = w.run(node, task);
        w.exit(node, attempt, exit_code);
        w.terminate(job).unwrap();
        w.obey();
        assert_eq!(state(w, job), JobState::Completed);
    }

    /// Returns two clusters: the first stores awaited jobs in the job's record, the second in the
    /// job's spec.
    fn worlds() -> [World; 2] {
        let mut released = World::unsaid();
        released.ok(Action::VersionRaise { to: ClusterVersion::V10, witnesses: Vec::new() });
        [released, World::new()]
    }

    #[test]
    fn a_job_begins_when_others_have_ended_as_it_needs_them() {
        worlds().into_iter().for_each(begins_after_others);
    }

    fn begins_after_others(mut w: World) {
        w.pool("p", 1, 4);
        for job in ["good", "bad", "after", "else", "never"] {
            w.job(job, "p");
        }
        wait(&mut w, "after", &[("good", JobEnd::Succeeded), ("bad", JobEnd::Any)]).unwrap();
        wait(&mut w, "else", &[("bad", JobEnd::Failed)]).unwrap();
        wait(&mut w, "never", &[("bad", JobEnd::Succeeded)]).unwrap();
        let late = w.task("after", "late");
        assert_eq!(state(&w, "after"), JobState::Disabled);
        assert_eq!(
            w.cluster.explain_task(late).unwrap().to_string(),
            "job `good` has not ended yet"
        );
        let circle = wait(&mut w, "good", &[("after", JobEnd::Any)]);
        assert_eq!(code(circle), RefusalCode::InvalidPropertyValue);
        assert_eq!(
            code(wait(&mut w, "after", &[("nobody", JobEnd::Any)])),
            RefusalCode::JobNotFound
        );

        end(&mut w, "good", 0);
        w.delete("good").unwrap();
        w.obey();
        assert_eq!(state(&w, "after"), JobState::Disabled, "the other one still runs");
        assert_eq!(w.reload().digest(), w.cluster.digest());
        end(&mut w, "bad", 1);
        assert_eq!(state(&w, "after"), JobState::Active);
        let told = &w.job_record("after").spec.environment[0];
        let expected = "good: 1 succeeded, 0 failed\nbad: 0 succeeded, 1 failed";
        assert_eq!((told.name.as_str(), told.value.as_str()), (AFTER_VARIABLE, expected));
        assert_eq!(state(&w, "else"), JobState::Active);
        assert_eq!(state(&w, "never"), JobState::Completed);
        assert_eq!(w.job_record("never").terminate_reason.as_deref(), Some("JobDependencyFailed"));
        // A job that is deleted before its end does not count as succeeded.
        w.job("late", "p");
        w.job("busy", "p");
        let task = w.task("busy", "t");
        w.run(w.nodes("p")[0], task);
        wait(&mut w, "late", &[("busy", JobEnd::Succeeded)]).unwrap();
        assert_eq!(state(&w, "late"), JobState::Disabled);
        w.delete("busy").unwrap();
        assert_eq!(state(&w, "late"), JobState::Completed);
        assert_eq!(w.reload().digest(), w.cluster.digest());
    }

    #[test]
    fn a_job_that_is_enabled_by_hand_or_whose_others_had_ended_waits_no_longer() {
        worlds().into_iter().for_each(waits_no_longer);
    }

    fn waits_no_longer(mut w: World) {
        w.pool("p", 1, 4);
        w.job("first", "p");
        w.job("second", "p");
        wait(&mut w, "second", &[("first", JobEnd::Any)]).unwrap();
        w.enable("second").unwrap();
        w.disable("second", DisableTasks::Requeue).unwrap();
        end(&mut w, "first", 0);
        assert_eq!(state(&w, "second"), JobState::Disabled);
        wait(&mut w, "second", &[("first", JobEnd::Succeeded)]).unwrap();
        assert_eq!(state(&w, "second"), JobState::Active);
    }
}
