//! A job's start conditions: a hold, a begin time and dependencies. Each is set and removed
//! separately, and the job starts when no condition is left.

use super::is_default;
use crate::model::{AwaitedJob, HostKey, JobEnd, JobId, JobKey, TaskId, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The conditions that keep a job from starting. The default is empty. The state machine removes
/// each condition once it is met.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StartConditions {
    #[serde(skip_serializing_if = "is_default")]
    pub hold: UserHold,
    /// The state machine sets this field, and ignores its value in a request.
    #[serde(skip_serializing_if = "is_default")]
    pub cluster_hold: Option<ClusterHold>,
    #[serde(skip_serializing_if = "is_default")]
    pub not_before: Option<Timestamp>,
    #[serde(skip_serializing_if = "is_default")]
    pub after: Vec<JobDependency>,
    /// Whether one satisfied dependency is enough; otherwise all dependencies must be satisfied.
    #[serde(skip_serializing_if = "is_default")]
    pub after_any: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub if_never: IfNever,
}

impl StartConditions {
    /// The value for [`JobSpec::start`](super::JobSpec::start): `None` if nothing keeps the job
    /// from starting.
    pub fn for_spec(self) -> Option<Box<StartConditions>> {
        (!self.is_empty()).then(|| Box::new(self))
    }

    pub fn is_empty(&self) -> bool {
        !self.has_hold() && self.not_before.is_none() && self.after.is_empty()
    }

    /// Whether a user or the cluster holds any task.
    pub fn has_hold(&self) -> bool {
        !self.hold.is_empty() || self.cluster_hold.is_some()
    }

    /// Whether a user or the cluster holds the whole job.
    pub fn is_held(&self) -> bool {
        self.hold.is_whole() || self.cluster_hold.is_some()
    }

    /// The dependencies that are not met yet.
    pub fn unmet(&self) -> impl Iterator<Item = &JobDependency> {
        self.after.iter().filter(|dependency| !dependency.is_met)
    }

    /// Whether the conditions keep the job disabled. The cluster's hold does not change the job's
    /// state.
    pub fn blocks_job(&self) -> bool {
        self.hold.is_whole()
            || self.not_before.is_some()
            || self.unmet().any(|dependency| dependency.until != DependencyEvent::Each)
    }

    /// Whether some tasks may have to wait while others start.
    pub fn blocks_tasks(&self) -> bool {
        !self.hold.except.is_empty()
            || self.unmet().any(|dependency| dependency.until == DependencyEvent::Each)
    }
}

/// Why the cluster itself holds a job. The hold is apart from a user's, so that lifting it releases
/// nothing that a user holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ClusterHold {
    /// The job comes from a backup, and may have run since. Its undelivered results are held too.
    Restored,
    /// The prolog failed on this host, after it had failed for the same user on another one.
    PrologFailed(HostKey),
}

/// The tasks of a job that a user has put on hold.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct UserHold {
    #[serde(skip_serializing_if = "is_default")]
    pub all: bool,
    /// The exceptions: the released tasks if `all` is set, and otherwise the held tasks.
    #[serde(skip_serializing_if = "is_default")]
    pub except: BTreeSet<TaskId>,
}

impl UserHold {
    /// Holds every task if `all` is true, and otherwise no task.
    pub fn of_job(all: bool) -> UserHold {
        UserHold { all, except: BTreeSet::new() }
    }

    pub fn is_empty(&self) -> bool {
        !self.all && self.except.is_empty()
    }

    pub fn is_whole(&self) -> bool {
        self.all && self.except.is_empty()
    }

    pub fn covers(&self, task: &TaskId) -> bool {
        self.all != self.except.contains(task)
    }

    /// Holds or releases `tasks`; the whole job if the list is empty.
    pub fn set(&mut self, tasks: &[TaskId], is_held: bool) {
        if tasks.is_empty() {
            *self = UserHold::of_job(is_held);
        } else if is_held == self.all {
            for task in tasks {
                self.except.remove(task);
            }
        } else {
            self.except.extend(tasks.iter().cloned());
        }
    }
}

/// Another job, or one of its tasks, that a job waits for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JobDependency {
    pub on: DependencyTarget,
    #[serde(default, skip_serializing_if = "is_default")]
    pub task: Option<TaskId>,
    pub until: DependencyEvent,
    /// The job that `on` names. The state machine sets this field, and ignores its value in a
    /// request.
    #[serde(default, skip_serializing_if = "is_default")]
    pub found: Option<JobKey>,
    /// Whether the dependency is met. The state machine sets this field, and ignores its value in a
    /// request.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_met: bool,
}

impl JobDependency {
    pub fn new(on: DependencyTarget, until: DependencyEvent) -> JobDependency {
        JobDependency { on, task: None, until, found: None, is_met: false }
    }
}

impl From<&AwaitedJob> for JobDependency {
    fn from(awaited: &AwaitedJob) -> JobDependency {
        let dependency =
            JobDependency::new(DependencyTarget::Id(awaited.id.clone()), awaited.end.into());
        JobDependency { found: Some(awaited.job), ..dependency }
    }
}

/// Names the job of a dependency.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum DependencyTarget {
    Id(JobId),
    /// A job number, which the state machine replaces with the job's id before storing it.
    Number(JobKey),
    /// All earlier jobs with the same name and owner. Used with [`DependencyEvent::Ended`].
    Singleton,
}

/// The event that meets a dependency.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum DependencyEvent {
    /// All tasks have started, or the job has ended.
    Started,
    Succeeded,
    /// The job or task has ended without succeeding.
    Failed,
    Ended,
    /// Each task waits for the other job's task with the same id to succeed. If there is no such
    /// task, it waits for the whole job to succeed.
    Each,
}

impl From<JobEnd> for DependencyEvent {
    fn from(end: JobEnd) -> DependencyEvent {
        match end {
            JobEnd::Any => DependencyEvent::Ended,
            JobEnd::Succeeded => DependencyEvent::Succeeded,
            JobEnd::Failed => DependencyEvent::Failed,
        }
    }
}

/// How to handle a job or task whose dependencies can no longer be met.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum IfNever {
    /// The job or task is skipped.
    #[default]
    Skip,
    /// Like `Skip`, but a new job is refused if it would be skipped at once.
    Refuse,
    /// The job or task keeps waiting, for a retry of the other job or for other dependencies.
    Wait,
}

/// A change of one start condition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self", rename_all = "camelCase")]
pub enum StartChange {
    /// Holds these tasks; the whole job if the list is empty. Running tasks continue.
    Hold(Vec<TaskId>),
    /// Releases these tasks from their hold, or the whole job if the list is empty.
    Release(Vec<TaskId>),
    /// Releases a held job. If there is no hold, removes the begin time and the dependencies.
    Proceed,
    NotBefore(Option<Timestamp>),
    /// Replaces the dependencies; an empty list lifts them.
    After {
        jobs: Vec<JobDependency>,
        #[serde(default)]
        any: bool,
    },
}
stored_as_text!(StartChange);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_are_held_and_released_one_by_one() {
        let [one, two] = [1, 2].map(TaskId::of_number);
        let covered = |hold: &UserHold| (hold.covers(&one), hold.covers(&two), hold.is_whole());
        let mut hold = UserHold::default();
        hold.set(std::slice::from_ref(&one), true);
        assert_eq!(covered(&hold), (true, false, false));
        hold.set(&[], true);
        assert_eq!(covered(&hold), (true, true, true));
        hold.set(std::slice::from_ref(&two), false);
        assert_eq!(covered(&hold), (true, false, false));
        hold.set(std::slice::from_ref(&two), true);
        assert_eq!(covered(&hold), (true, true, true));
        hold.set(&[], false);
        assert!(hold.is_empty());
    }
}
