//! The facts of a task's latest attempt that steer its scheduling.

use super::gangs::{Division, GangEnd};
use super::index_entry::TaskIndexEntry;
use super::{TaskChange, TaskRunTimes, Tasks};
use crate::state::applying::apply_context::ApplyContext;
use crate::state::persistence::keys;
use crate::state::records::{AwaitedEnd, TaskRecord};
use crate::state::subjects::ensure;
use lote_types::model::{AccountId, Attempt, AttemptRef, IdleReport, IdleSpan, TaskKey, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What is known about a task's latest attempt beyond the task's record. Each fact has a row of its
/// own.
#[derive(Debug, Clone, Default)]
pub(super) struct AttemptFacts {
    /// The attempt, if it has given up its slots and only stores its results.
    pub storing: Option<Attempt>,
    /// The attempt, if it has declared itself warm.
    pub warm: Option<Attempt>,
    pub idle_parts: IdleParts,
    pub gang_end: Option<Box<GangEnd>>,
    pub division: Option<Division>,
}

impl AttemptFacts {
    fn is_empty(&self) -> bool {
        let AttemptFacts { storing, warm, idle_parts, gang_end, division } = self;
        storing.is_none()
            && warm.is_none()
            && idle_parts.is_empty()
            && gang_end.is_none()
            && division.is_none()
    }
}

/// The idle parts of one running task.
pub type IdleParts = BTreeMap<AttemptRef, IdlePart>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdlePart {
    pub span: IdleSpan,
    /// The time of the last question that the worker has answered.
    pub confirmed: Option<Timestamp>,
}

impl Tasks {
    /// The caller must set a fact, because a task without facts has no entry.
    pub(super) fn facts_mut(&mut self, task: TaskKey) -> &mut AttemptFacts {
        self.attempts.entry(task).or_default()
    }

    /// Takes one fact out of a task's entry, and drops the entry with its last fact.
    pub(super) fn take_fact<T>(
        &mut self,
        task: TaskKey,
        take: impl FnOnce(&mut AttemptFacts) -> Option<T>,
    ) -> Option<T> {
        let facts = self.attempts.get_mut(&task)?;
        let fact = take(facts);
        if facts.is_empty() {
            self.attempts.remove(&task);
        }
        fact
    }

    /// The task's attempt that has given up its slots, and only stores its results.
    pub fn storing_attempt(&self, task: TaskKey) -> Option<Attempt> {
        self.attempts.get(&task)?.storing
    }

    pub fn is_warm(&self, attempt: AttemptRef) -> bool {
        self.attempts.get(&attempt.task).is_some_and(|facts| facts.warm == Some(attempt.attempt))
    }

    /// The task's idle parts; `None` if all are busy.
    pub fn idle_parts(&self, task: TaskKey) -> Option<&IdleParts> {
        Some(&self.attempts.get(&task)?.idle_parts).filter(|parts| !parts.is_empty())
    }

    pub fn with_idle_parts(&self) -> impl Iterator<Item = &TaskRecord> {
        self.idle.iter().filter_map(|task| self.get(task))
    }

    /// Lets the task's latest attempt give up its slots; `None` if it has done so already.
    pub fn begin_storing(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
    ) -> Option<TaskChange> {
        let task = self.get(key).filter(|_| self.storing_attempt(key).is_none())?;
        let TaskRecord { account, job, attempt, .. } = *task;
        let change = TaskChange {
            account,
            job,
            before: TaskIndexEntry::new(task, None),
            after: TaskIndexEntry::new(task, Some(attempt)),
            run: TaskRunTimes::from_task(task, task.started),
            became_ready: false,
            has_stored: false,
        };

        self.facts_mut(key).storing = Some(attempt);
        context.put(keys::storing(account, key), &attempt);
        Some(change)
    }

    pub fn forget_storing(
        &mut self,
        context: &mut ApplyContext,
        account: AccountId,
        task: TaskKey,
    ) {
        if self.take_fact(task, |facts| facts.storing.take()).is_some() {
            context.delete(keys::storing(account, task));
        }
    }

    /// Records that an attempt of the command's account has declared itself warm.
    pub fn mark_warm(
        &mut self,
        context: &mut ApplyContext,
        AttemptRef { task, attempt }: AttemptRef,
    ) {
        if self.facts_mut(task).warm.replace(attempt) != Some(attempt) {
            context.put(keys::warm_attempt(context.account, task), &attempt);
        }
    }

    /// Forgets that a task was warm or ran in another.
    pub fn forget_warm_facts(
        &mut self,
        context: &mut ApplyContext,
        account: AccountId,
        task: TaskKey,
    ) {
        if self.take_fact(task, |facts| facts.warm.take()).is_some() {
            context.delete(keys::warm_attempt(account, task));
        }
        self.past.forget_ran_in(context, account, task);
    }

    /// Records that a part of a task is idle, or that it is busy again.
    pub fn record_idleness(
        &mut self,
        context: &mut ApplyContext,
        account: AccountId,
        task: TaskKey,
        report: &IdleReport,
    ) {
        self.idle.insert(task);
        let parts = &mut self.facts_mut(task).idle_parts;
        let confirmed = report.answers.map(|question| question.asked);
        match report.idle {
            Some(span) => parts.insert(report.attempt, IdlePart { span, confirmed }),
            None => parts.remove(&report.attempt),
        };

        if parts.is_empty() {
            self.forget_idle(context, account, task);
        } else {
            context.put(keys::idle(account, task), &*parts);
        }
    }

    pub fn forget_idle(&mut self, context: &mut ApplyContext, account: AccountId, task: TaskKey) {
        if self.idle.remove(&task) {
            self.take_fact(task, |facts| Some(std::mem::take(&mut facts.idle_parts)));
            context.delete(keys::idle(account, task));
        }
    }

    /// Deletes the facts of a removed task's latest attempt. Those that only a multi-node task has
    /// go with [`Tasks::remove_gang`].
    pub fn forget_latest_attempt(&mut self, context: &mut ApplyContext, task: &TaskRecord) {
        self.forget_idle(context, task.account, task.key);
        self.forget_storing(context, task.account, task.key);
        self.forget_warm_facts(context, task.account, task.key);
    }

    /// Checks that no fact has outlived its task, and that only current attempts are storing. A
    /// mark that outlived its attempt would stay for ever, or let a command run uncounted.
    pub fn check_attempts(&self) -> Result<(), String> {
        for (key, facts) in &self.attempts {
            let task = self.get(key).ok_or_else(|| format!("{facts:?} has outlived task {key}"))?;
            ensure(!facts.is_empty(), || format!("task {key} has an entry without facts"))?;
            ensure(self.idle.contains(key) != facts.idle_parts.is_empty(), || {
                format!("the index of idle tasks is wrong about task {key}")
            })?;

            let is_current = |attempt| {
                task.attempt == attempt
                    && (task.held_by().is_some() || task.ending == Some(AwaitedEnd::Lost))
            };
            ensure(facts.storing.is_none_or(is_current), || {
                format!("task {key} is marked as storing after its attempt")
            })?;
        }
        Ok(())
    }
}
