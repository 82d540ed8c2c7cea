//! The start conditions of a job: hold, begin time and dependencies.
//!
//! The conditions are in the job's spec, and the job's state follows from them:
//! [`Cluster::settle_start`] removes the met conditions, keeps the job disabled while any condition
//! blocks it, and skips the job if its dependencies can no longer be met. `job_dependencies`
//! evaluates the dependencies, and `gates` applies the conditions that concern single tasks.
//!
//! A job whose spec has no `start` field follows the rules of older releases, which represent all
//! three conditions by the state `disabled`. The field is added when a condition first changes.

use super::job_dependencies::REASON_SKIPPED;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::applying::stored_message::StoredMessage;
use crate::state::cluster::Cluster;
use crate::state::cluster_version::ClusterVersion;
use crate::state::command::{CursorKey, Precondition};
use crate::state::records::JobRecord;
use crate::state::reply::{CommandOutcome, Refusal, RefusalCode, Reply};
use crate::state::tasks::wait_reason::WaitReason;
use lote_types::model::{DisableTasks, JobId, JobKey, JobState, TaskId, Timestamp};
use lote_types::spec::{
    ClusterHold, DependencyEvent, IfNever, JobDependency, StartChange, StartConditions, UserHold,
};
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;

/// Maximum number of tasks that are held or released individually. Their ids are in the job's row.
pub const HOLD_EXCEPTIONS_MAX: usize = 1_000;

/// The start condition that keeps a task from starting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StartObstacle {
    /// A user has put this task on hold, but not its whole job.
    Held,
    HeldByCluster(ClusterHold),
    NotBefore(Timestamp),
    /// The task waits for a job, or for one task of that job.
    Awaits {
        job: JobId,
        task: Option<TaskId>,
        until: DependencyEvent,
    },
    /// The dependencies can no longer be met; the text gives the outcome of the other job.
    Never(String),
    /// A change of the start conditions is still being applied to the job's tasks.
    Changing,
}

impl fmt::Display for StartObstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StartObstacle::Held => f.write_str("it is held"),
            StartObstacle::HeldByCluster(ClusterHold::Restored) => f.write_str(
                "its job was restored from a backup and is held, because it may already have run; \
                 run `lote job release` to start it",
            ),
            StartObstacle::HeldByCluster(ClusterHold::PrologFailed(_)) => f.write_str(
                "its job is held, because the prolog failed on two machines; run `lote job \
                 release` to try again",
            ),
            StartObstacle::NotBefore(at) => write!(f, "its job begins at {at}"),
            StartObstacle::Awaits { job, task: Some(task), until: DependencyEvent::Each } => {
                write!(f, "task `{task}` of job `{job}` has not succeeded yet")
            }
            StartObstacle::Awaits { job, task, until } => {
                let task =
                    task.as_ref().map_or_else(String::new, |task| format!("task `{task}` of "));
                let event = if *until == DependencyEvent::Started { "started" } else { "ended" };
                write!(f, "{task}job `{job}` has not {event} yet")
            }
            StartObstacle::Never(outcome) => write!(
                f,
                "its dependency cannot be met ({outcome}); retry that job, or start this one \
                 anyway with `lote job release`"
            ),
            StartObstacle::Changing => {
                f.write_str("the start conditions of its job are being changed")
            }
        }
    }
}

impl JobRecord {
    fn is_disabled(&self) -> bool {
        matches!(self.state, JobState::Disabling | JobState::Disabled)
    }
}

pub(super) fn check_hold(hold: &UserHold, version: ClusterVersion) -> Result<(), Refusal> {
    let invalid = |reason: String| Refusal::new(RefusalCode::InvalidPropertyValue).because(reason);
    if hold.except.len() > HOLD_EXCEPTIONS_MAX {
        return Err(invalid(
            StoredMessage::TooManyHeldTasks { max: HOLD_EXCEPTIONS_MAX }.text(version),
        ));
    }

    let invalid_id = hold.except.iter().find_map(|task| TaskId::new(task.as_str()).err());
    invalid_id
        .map_or(Ok(()), |error| Err(invalid(format!("A held task has an invalid id: {error}."))))
}

impl Cluster {
    /// The conditions that keep a job from starting, also for a job created by an older release. A
    /// job that has ended has none.
    pub fn start_conditions<'a>(&self, job: &'a JobRecord) -> Cow<'a, StartConditions> {
        match job.spec.start.as_deref() {
            Some(start) if job.takes_tasks().is_ok() => Cow::Borrowed(start),
            _ if !job.is_disabled() => Cow::default(),
            _ => {
                let after: Vec<JobDependency> =
                    job.awaited.iter().map(JobDependency::from).collect();
                let not_before = job.spec.others.enable_at();
                let hold = UserHold::of_job(after.is_empty() && not_before.is_none());
                Cow::Owned(StartConditions {
                    hold,
                    not_before,
                    after,
                    ..StartConditions::default()
                })
            }
        }
    }

    /// Returns the unfinished jobs that `job` waits for, without duplicates.
    pub fn awaited_jobs(&self, job: &JobRecord) -> Vec<&JobRecord> {
        let mut seen = BTreeSet::new();
        let start = self.start_conditions(job);
        let awaited = start.unmet().filter_map(|dependency| self.job(dependency.found?));
        awaited
            .filter(|other| {
                self.current_run(other).state != JobState::Completed && seen.insert(other.key)
            })
            .collect()
    }

    /// The wait reason for a job's tasks while the job is not active, or the cluster holds it.
    pub(in crate::state) fn inactive_wait_reason(&self, job: &JobRecord) -> WaitReason {
        let start = self.start_conditions(job);
        if let Some(hold) = start.cluster_hold {
            return WaitReason::Start(StartObstacle::HeldByCluster(hold));
        }
        if !job.is_disabled() || start.hold.is_whole() {
            return WaitReason::JobNotActive { state: job.state };
        }

        let is_undecided = |dependency: &&JobDependency| {
            dependency.until != DependencyEvent::Each
                && self.dependency_verdict(dependency).is_none()
        };
        let awaits = start.unmet().filter(is_undecided).find_map(|dependency| {
            let job = self.job(dependency.found?)?.id.clone();
            Some(StartObstacle::Awaits {
                job,
                task: dependency.task.clone(),
                until: dependency.until,
            })
        });

        let never = self
            .find_failed_dependency(&start)
            .map(|dependency| StartObstacle::Never(self.describe_outcome(dependency)));
        let obstacle = never.or(awaits).or(start.not_before.map(StartObstacle::NotBefore));
        WaitReason::Start(obstacle.unwrap_or(StartObstacle::Changing))
    }

    pub(in crate::state) fn change_start(
        &mut self,
        context: &mut ApplyContext,
        id: &JobId,
        change: &StartChange,
    ) -> Reply {
        let key = self.job_to_change(context, id, &Precondition::default())?.key;
        let mut start = self.owned_start_conditions(key);

        match change {
            StartChange::Hold(tasks) | StartChange::Release(tasks) => {
                self.check_tasks_exist(key, tasks)?;
                // A user's release takes over the cluster's hold, so that releasing some tasks
                // leaves the others held.
                if matches!(change, StartChange::Release(_)) && start.cluster_hold.take().is_some()
                {
                    start.hold = UserHold::of_job(true);
                }
                start.hold.set(tasks, matches!(change, StartChange::Hold(_)));
                check_hold(&start.hold, context.version)?;
            }
            StartChange::Proceed if !start.has_hold() => start = StartConditions::default(),
            StartChange::Proceed => {
                start.hold = UserHold::default();
                start.cluster_hold = None;
            }
            StartChange::NotBefore(at) => start.not_before = *at,
            StartChange::After { jobs, any } => {
                start.after = self.resolve_dependencies(context, jobs, *any, &[])?;
                start.after_any = *any;
                self.check_cycle(key, id, &start.after)?;
            }
        }

        let may_close_gates = matches!(change, StartChange::Hold(_) | StartChange::After { .. });
        self.replace_start_conditions(context, key, start);
        self.recheck_gates_now(context, key);

        // Disable the job until all its tasks have been rechecked, so that a newly blocked task
        // cannot start first.
        let is_active = self.job(key).is_some_and(|job| job.state == JobState::Active);
        if may_close_gates && is_active && self.operations.is_unfinished(CursorKey::Gates(key)) {
            self.begin_disable(context, key, DisableTasks::Wait);
        }

        Ok(CommandOutcome::Done)
    }

    pub(super) fn owned_start_conditions(&self, key: JobKey) -> StartConditions {
        self.job(key).map(|job| self.start_conditions(job).into_owned()).unwrap_or_default()
    }

    /// Refuses an id that no task of the job has, and that no array has reserved.
    pub(super) fn check_tasks_exist(&self, key: JobKey, tasks: &[TaskId]) -> Result<(), Refusal> {
        let Some(job) = self.jobs.get(&key) else { return Ok(()) };
        let missing = tasks
            .iter()
            .find(|task| !job.tasks.contains(task) && !self.is_reserved_by_array(key, task));
        missing.map_or(Ok(()), |task| {
            let reason = format!("The job `{}` has no task `{task}`.", job.record.id);
            Err(Refusal::new(RefusalCode::TaskNotFound).because(reason))
        })
    }

    /// Sets a job's conditions, and removes their equivalents in the format of older releases.
    pub(super) fn replace_start_conditions(
        &mut self,
        context: &mut ApplyContext,
        key: JobKey,
        start: StartConditions,
    ) {
        self.set_awaited(context, key, Vec::new());
        self.clear_enable_at(context, key);
        self.set_start_conditions(context, key, Some(start));
    }

    pub(in crate::state) fn set_start_conditions(
        &mut self,
        context: &mut ApplyContext,
        key: JobKey,
        start: Option<StartConditions>,
    ) {
        let Some(old) = self.job(key).map(|job| job.spec.start.as_deref()) else { return };
        if old == start.as_ref() {
            return;
        }

        if [old, start.as_ref()].into_iter().flatten().any(StartConditions::blocks_tasks) {
            context.gated_jobs.insert(key);
        }

        let version = self.next_version(context);

        self.change_job(context, key, |record| {
            record.version = version;
            record.spec_mut().start = start.map(Box::new);
        });
    }

    /// Records Azure's `disable` as a hold, so that the job stays disabled when its other start
    /// conditions are met.
    pub(super) fn hold_disabled(&mut self, context: &mut ApplyContext, key: JobKey) {
        if let Some(start) = self.job(key).and_then(|job| job.spec.start.as_deref()) {
            let start = StartConditions { hold: UserHold::of_job(true), ..start.clone() };
            self.set_start_conditions(context, key, Some(start));
        }
    }

    /// Removes all of a job's start conditions, as Azure's `enable` requires.
    pub(super) fn clear_start_conditions(&mut self, context: &mut ApplyContext, key: JobKey) {
        if self.job(key).is_some_and(|job| job.spec.start.is_some()) {
            self.set_start_conditions(context, key, Some(StartConditions::default()));
        }
    }

    /// Triggers a check of the job's conditions because its begin time has come. Refused if that
    /// time has not come.
    pub(in crate::state) fn begin_job(&mut self, context: &mut ApplyContext, key: JobKey) -> Reply {
        if self.job(key).and_then(JobRecord::begins_at).is_none_or(|at| at > context.now) {
            return Err(RefusalCode::Fenced.into());
        }

        context.jobs.insert(key);
        Ok(CommandOutcome::Done)
    }

    /// Makes the next change that a job's start conditions require. Returns true if the job changed
    /// and must be checked again.
    pub(super) fn settle_start(&mut self, context: &mut ApplyContext, key: JobKey) -> bool {
        let Some(job) = self.job(key).filter(|job| job.takes_tasks().is_ok()) else { return false };
        let Some(start) = job.spec.start.as_deref() else { return false };

        if start.not_before.is_some_and(|at| at <= context.now) {
            let start = StartConditions { not_before: None, ..start.clone() };
            self.set_start_conditions(context, key, Some(start));
            return true;
        }

        if let Some((after, outcomes)) = self.reevaluate_dependencies(job, start) {
            let met = after.is_empty().then(|| start.clone());
            let start = StartConditions { after, ..start.clone() };
            if let Some(met) = met {
                self.remember_met_dependencies(context, key, met);
            }
            self.append_outcomes_to_environment(context, key, &outcomes);
            self.set_start_conditions(context, key, Some(start));
            return true;
        }

        // Do not skip the job until all its array tasks exist: they may still run if the awaited
        // job is retried.
        let may_skip = start.if_never != IfNever::Wait
            && !self.operations.is_unfinished(CursorKey::Array(key));
        if may_skip && let Some(dependency) = self.find_failed_dependency(start) {
            let outcome = self.describe_outcome(dependency);
            self.append_outcomes_to_environment(context, key, &[outcome]);
            self.begin_terminate(context, key, REASON_SKIPPED, false);
            return true;
        }

        let is_gating = self.operations.is_unfinished(CursorKey::Gates(key));
        match (job.is_disabled(), start.blocks_job()) {
            (false, true) => drop(self.begin_disable(context, key, DisableTasks::Wait)),
            (true, false) if !is_gating => drop(self.begin_enable(context, key)),
            (false, false) if !is_gating && start.is_empty() => {
                self.set_start_conditions(context, key, None)
            }
            _ => return false,
        }

        true
    }
}
