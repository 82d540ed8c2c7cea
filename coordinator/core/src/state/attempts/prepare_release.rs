//! Chores: the preparation and release tasks of jobs on nodes (`task-execution.md` §11, §12).
//!
//! A chore is bound to its node and takes no slot. As for a task, reports with an outdated attempt
//! number are ignored. A job's preparation begins on a node when the job's first task is assigned
//! to that node. That task is *preparing*, holds its slots, and is sent to the host when the
//! preparation has succeeded. If the preparation fails permanently, the job may no longer use the
//! node and its tasks there are requeued. After a successful preparation a release task is pending
//! (*owed*); it is launched once the job and its tasks have ended. The job is completed or removed
//! once no release task is pending or unfinished.

use super::attempt_ends::backoff_ms;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::command::CursorKey;
use crate::state::events::{StateEvent, TaskEventKind};
use crate::state::pools::nodes::is_broken;
use crate::state::records::{ChoreKind, ChorePlace, ChoreRecord, HostState, TaskPlace};
use crate::state::stored_formats::since;
use crate::state::subjects::jobs::indexed_job::IndexedJob;
use crate::state::subjects::operations::cursors::{CursorOperation, CursorRecord};
use crate::state::subjects::pools::indexed_node::IndexedNode;
use lote_types::model::{
    Attempt, AttemptOutcome, FailureInfo, JobKey, NodeKey, TaskKey, TaskResult, Timestamp,
    may_retry,
};
use lote_types::protocol::host::{AttemptReport, KillReason, TaskDirectory};
use std::ops::Bound;

/// Whether a job's preparation task allows the job's tasks to start on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::state) enum PreparationStatus {
    /// Tasks may start.
    Ready,
    /// Tasks wait for a preparation that is in progress.
    Underway,
    /// The preparation still has to run; `waits` is true if tasks wait for it.
    Needed { waits: bool },
    /// The job may not use the node, or the preparation failed there.
    Barred,
}

impl Cluster {
    /// Returns whether the node is prepared for the tasks of the job.
    pub(in crate::state) fn preparation_status(
        &self,
        job: &IndexedJob,
        node: &IndexedNode,
    ) -> PreparationStatus {
        if !self.may_use_node(job, node) || !self.has_gpu_type(job, node) {
            return PreparationStatus::Barred;
        }

        let Some(preparation) = job.record.spec.preparation.as_deref() else {
            return PreparationStatus::Ready;
        };

        let waits = preparation.wait_for_success;
        let chore = job.chores.get(&(ChoreKind::Preparation, node.record.key));
        let Some(chore) = chore.and_then(|key| self.tasks.chore(*key)) else {
            return PreparationStatus::Needed { waits };
        };

        // Check that neither the host nor the node has restarted since the preparation was
        // assigned.
        let same_boot =
            self.hosts.get(&node.record.host).is_some_and(|host| host.record.boot == chore.boot)
                && node.record.booted.is_none_or(|booted| booted <= chore.given);

        match chore.place {
            ChorePlace::Gone => PreparationStatus::Needed { waits },
            _ if chore.is_open() && waits => PreparationStatus::Underway,
            ChorePlace::Completed { result: TaskResult::Success }
                if !same_boot && preparation.rerun_on_reboot =>
            {
                PreparationStatus::Needed { waits }
            }
            ChorePlace::Completed { result: TaskResult::Failure } if !same_boot => {
                PreparationStatus::Needed { waits }
            }
            ChorePlace::Completed { result: TaskResult::Failure } if waits => {
                PreparationStatus::Barred
            }
            _ => PreparationStatus::Ready,
        }
    }

    /// Launches the next attempt of a job's preparation or release task, with its retry count
    /// reset. Creates the chore if needed.
    pub(in crate::state) fn launch_chore(
        &mut self,
        context: &mut ApplyContext,
        job: JobKey,
        node: NodeKey,
        kind: ChoreKind,
    ) {
        self.launch_chore_attempt(context, job, node, kind, 0, None);
    }

    fn launch_chore_attempt(
        &mut self,
        context: &mut ApplyContext,
        job: JobKey,
        node: NodeKey,
        kind: ChoreKind,
        retry_count: u32,
        last_retry: Option<Timestamp>,
    ) {
        let existing_key =
            self.jobs.get(&job).and_then(|job| job.chores.get(&(kind, node))).copied();
        let Some(node_entry) = self.pools.node(node) else { return };
        let Some(boot) = self.hosts.get(&node_entry.record.host).map(|host| host.record.boot)
        else {
            return;
        };
        let Some(pool) = self.pools.get(&node_entry.record.pool).map(|pool| pool.record.id.clone())
        else {
            return;
        };
        let account = node_entry.record.account;
        let node_id = node_entry.record.id.clone();

        let earlier = existing_key.and_then(|key| self.tasks.chore(key));
        let attempt = earlier.map_or(Attempt(0), |chore| chore.attempt);
        // If earlier tasks on this node need a release task, it must still run, even if the
        // repeated preparation fails.
        let owes_release = self.version() >= since::OWED_RELEASE_TASKS
            && earlier.is_some_and(|chore| chore.owes_release);

        let key = existing_key.unwrap_or_else(|| self.counters.issue_task());
        let record = ChoreRecord {
            key,
            account,
            job,
            node,
            kind,
            pool,
            node_id,
            boot,
            place: ChorePlace::Assigned,
            attempt: Attempt(attempt.0.saturating_add(1)),
            retry_count,
            last_retry,
            given: context.now,
            started: None,
            ended: None,
            exit_code: None,
            failure: None,
            owes_release,
        };

        let attempt_ref = record.attempt_ref();
        self.store_chore(context, record);
        context.event(StateEvent::Launch { node, attempts: vec![attempt_ref] });
    }

    /// Stores the record of a preparation or release task and updates the indexes.
    fn store_chore(&mut self, context: &mut ApplyContext, record: ChoreRecord) {
        self.jobs.index_chore(&record);
        self.pools.index_chore(&record, record.is_open());
        context.jobs.insert(record.job);
        context.nodes.insert(record.node);
        self.tasks.store_chore(context, record);
    }

    fn change_chore(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
        change: impl FnOnce(&mut ChoreRecord),
    ) {
        let Some(mut record) = self.tasks.chore(key).cloned() else { return };
        let was_started = record.started.is_some();
        change(&mut record);

        if !was_started && record.last_retry.is_some() {
            // Replace the retry's due time in `last_retry` with its actual start time.
            record.last_retry = record.started.or(record.last_retry);
        }

        self.store_chore(context, record);
    }

    fn emit_chore_event_by_key(
        &self,
        context: &mut ApplyContext,
        key: TaskKey,
        event_kind: TaskEventKind,
    ) {
        if let Some(chore) = self.tasks.chore(key) {
            self.emit_chore_event(context, chore, event_kind);
        }
    }

    /// Applies a node's report to a preparation or release task (chore). The caller has checked
    /// that the attempt is current.
    pub(super) fn report_chore(&mut self, context: &mut ApplyContext, report: &AttemptReport) {
        let Some(chore) = self.tasks.chore(report.attempt.task) else { return };
        let key = chore.key;
        let now = context.now;
        let started = report.started.map(|at| at.max(chore.given).min(now)).or(chore.started);

        let Some(end) = &report.end else {
            self.change_chore(context, key, |chore| {
                chore.place = ChorePlace::Running;
                chore.started = started.or(Some(now));
            });
            self.emit_chore_event_by_key(context, key, TaskEventKind::SpecialStart);
            return;
        };

        self.change_chore(context, key, |chore| chore.started = started);
        match &end.outcome {
            AttemptOutcome::Exited { exit_code: 0, .. } => {
                self.complete_chore(context, key, Some(0), None)
            }
            AttemptOutcome::Exited { exit_code, .. }
            | AttemptOutcome::OverMemory { exit_code, .. } => {
                self.chore_failed(context, key, *exit_code)
            }
            AttemptOutcome::SetupFailed(failure) => {
                self.chore_failed(context, key, failure.exit_code)
            }
            AttemptOutcome::NotStarted(failure) => {
                self.complete_chore(context, key, None, Some(*failure.clone()));
            }
            AttemptOutcome::WallClock { exit_code } => {
                self.complete_chore(context, key, *exit_code, Some(FailureInfo::wall_clock()));
            }
            // The release task is launched again after the node has rebooted.
            AttemptOutcome::Killed { .. }
            | AttemptOutcome::Lost { .. }
            | AttemptOutcome::Interrupted { .. } => {
                if !self.waits_for_reboot(key) {
                    self.chore_gone(context, key);
                }
            }
        }
    }

    fn chore_failed(&mut self, context: &mut ApplyContext, key: TaskKey, exit_code: i32) {
        let Some(chore) = self.tasks.chore(key) else { return };
        let preparation =
            self.jobs.get(&chore.job).and_then(|job| job.record.spec.preparation.as_deref());
        let max_retries = match chore.kind {
            ChoreKind::Preparation => {
                preparation.map_or(0, |task| task.constraints.max_retry_count)
            }
            ChoreKind::Release => 0,
        };

        let retry = chore.retry_count.saturating_add(1);
        if !may_retry(max_retries, chore.retry_count) {
            self.complete_chore(
                context,
                key,
                Some(exit_code),
                Some(FailureInfo::exit_code(exit_code)),
            );
            return;
        }

        let until = context.now.plus_ms(backoff_ms(retry));
        self.change_chore(context, key, |chore| {
            chore.retry_count = retry;
            chore.last_retry = Some(until);
            chore.place = ChorePlace::Waiting { until };
        });

        if until <= context.now {
            self.retry_chore_if_due(context, key);
        } else {
            context.event(StateEvent::RetryAt { task: key, at: until });
        }
    }

    /// Retries a preparation or release task (chore) if its back-off has expired.
    pub(in crate::state) fn retry_chore_if_due(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
    ) {
        let now = context.now;
        let is_due = |chore: &&ChoreRecord| {
            matches!(
                chore.place,
                ChorePlace::Waiting { until } if until <= now
            )
        };
        let Some(chore) = self.tasks.chore(key).filter(is_due) else { return };

        let ChoreRecord { job, node, kind, retry_count, last_retry, .. } = *chore;
        self.launch_chore_attempt(context, job, node, kind, retry_count, last_retry);
    }

    fn complete_chore(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
        exit_code: Option<i32>,
        failure: Option<FailureInfo>,
    ) {
        let Some(chore) = self.tasks.chore(key) else { return };
        let job = chore.job;
        let node = chore.node;
        let kind = chore.kind;

        let spec = self.job(job).map(|job| &job.spec);
        let waits = spec
            .and_then(|spec| spec.preparation.as_ref())
            .is_some_and(|task| task.wait_for_success);
        let succeeded = failure.is_none();
        // The release task must run on every node where the job's tasks may have run.
        let owes_release = kind == ChoreKind::Preparation
            && spec.is_some_and(|spec| spec.release.is_some())
            && (succeeded || !waits);

        let now = context.now;
        self.change_chore(context, key, |chore| {
            let result = if succeeded { TaskResult::Success } else { TaskResult::Failure };
            chore.place = ChorePlace::Completed { result };
            chore.ended = Some(now);
            chore.exit_code = exit_code;
            chore.failure = failure.map(Box::new);
            chore.owes_release |= owes_release;
        });

        self.emit_chore_event_by_key(context, key, TaskEventKind::SpecialComplete);
        if kind == ChoreKind::Preparation {
            self.finish_preparation(context, job, node, succeeded || !waits);
        }
    }

    /// Handles a preparation or release task (chore) that was lost with its node or killed
    /// unexpectedly. A preparation counts as not run; a release task runs again if the node can
    /// still take work.
    pub(super) fn chore_gone(&mut self, context: &mut ApplyContext, key: TaskKey) {
        let Some(chore) = self.tasks.chore(key).filter(|chore| chore.is_open()) else { return };
        let job = chore.job;
        let node = chore.node;
        let kind = chore.kind;
        self.change_chore(context, key, |chore| chore.place = ChorePlace::Gone);
        if kind == ChoreKind::Preparation {
            self.finish_preparation(context, job, node, false);
        }
    }

    /// Launches the tasks that waited for a preparation if `ready`; otherwise requeues them.
    fn finish_preparation(
        &mut self,
        context: &mut ApplyContext,
        job: JobKey,
        node: NodeKey,
        ready: bool,
    ) {
        let Some(node_entry) = self.pools.node(node) else { return };
        let held: Vec<TaskKey> = node_entry.held.iter().collect();
        self.finish_gang_preparation(context, job, node, ready);

        let mut launched = Vec::new();
        for key in held {
            if self.tasks.is_gang(key) {
                continue;
            }

            let Some(task) = self.tasks.get(key).filter(|task| task.job == job) else { continue };
            let TaskPlace::Preparing { at, launched: false, .. } = task.place else { continue };
            if ready {
                launched.push(task.attempt_ref());
                self.change_task(context, key, |task| {
                    task.place = TaskPlace::Preparing { node, at, launched: true };
                });
            } else {
                self.emit_preparation_failed(context, key);
                self.requeue_attempt(context, key, None, false, |_| ());
            }
        }

        if !launched.is_empty() {
            context.event(StateEvent::Launch { node, attempts: launched });
        }
    }

    /// Emits the event for a task that could not run on its node because the preparation did not
    /// succeed.
    pub(in crate::state) fn emit_preparation_failed(
        &self,
        context: &mut ApplyContext,
        key: TaskKey,
    ) {
        self.emit_task_event_with(context, key, TaskEventKind::ScheduleFail, |event| {
            let message = "The job preparation task did not succeed on the node";
            event.failure = Some(FailureInfo::user("JobPreparationTaskFailed", message));
        });
    }

    /// Whether `key` is a job release task on a node that is rebooting.
    pub(super) fn waits_for_reboot(&self, key: TaskKey) -> bool {
        let release = self.tasks.chore(key).filter(|chore| chore.kind == ChoreKind::Release);
        release.is_some_and(|chore| self.is_rebooting(chore.node))
    }

    /// Ends the preparation tasks of a job that is ending. Returns false if the command reached its
    /// limit of changed records.
    pub(in crate::state) fn end_preparations(
        &mut self,
        context: &mut ApplyContext,
        job: JobKey,
    ) -> bool {
        let Some(open) = self.jobs.get(&job).map(|job| (*job.open_chores).clone()) else {
            return true;
        };

        for key in open {
            let Some(chore) = self.tasks.chore(key) else { continue };
            if chore.kind != ChoreKind::Preparation {
                continue;
            }
            if !context.spend() {
                return false;
            }

            let node = chore.node;
            let attempt = chore.attempt_ref();
            let is_in_flight = chore.is_in_flight();
            let now = context.now;
            self.change_chore(context, key, |chore| {
                chore.place = ChorePlace::Completed { result: TaskResult::Failure };
                chore.ended = Some(now);
                chore.failure = Some(Box::new(FailureInfo::ended_by_user()));
            });

            if is_in_flight {
                context.event(StateEvent::Kill { node, attempt, reason: KillReason::Ended });
            }
        }

        true
    }

    /// Whether the job must wait before it ends: a release task is pending, or a preparation or
    /// release task is unfinished.
    pub(in crate::state) fn has_unfinished_chores(&self, job: &IndexedJob) -> bool {
        !job.owed_releases.is_empty() || !job.open_chores.is_empty()
    }

    /// Launches a job's pending release tasks, once its ordinary tasks have ended.
    pub(in crate::state) fn begin_releases(&mut self, context: &mut ApplyContext, job: JobKey) {
        let key = CursorKey::Releases(job);
        let owed = self.jobs.get(&job).is_some_and(|job| !job.owed_releases.is_empty());
        if owed && !self.operations.is_unfinished(key) {
            self.advance_cursor(
                context,
                CursorRecord { key, position: 0, work: CursorOperation::Release },
            );
        }
    }

    pub(in crate::state) fn release_slice(
        &mut self,
        context: &mut ApplyContext,
        key: JobKey,
    ) -> bool {
        while let Some(job) = self.jobs.get(&key) {
            let Some(node) = job.owed_releases.first().copied() else { return true };
            if !context.spend() {
                return false;
            }

            let Some(chore) = job.chores.get(&(ChoreKind::Preparation, node)).copied() else {
                return true;
            };
            let may_run = self.may_release(node);
            self.change_chore(context, chore, |chore| chore.owes_release = false);
            if may_run {
                self.launch_chore(context, key, node, ChoreKind::Release);
            }
        }

        true
    }

    /// Whether a release task can run on the node. It cannot if the node is missing, broken, on a
    /// lost host, or leaving (except to reboot).
    fn may_release(&self, node: NodeKey) -> bool {
        let can_work = |node: &&IndexedNode| {
            let record = &node.record;
            let is_broken = is_broken(record.phase, &record.errors, self.version());
            (record.leaving.is_none() || self.is_rebooting(record.key)) && !is_broken
        };
        let Some(node) = self.pools.node(node).filter(can_work) else { return false };
        self.hosts.get(&node.record.host).is_some_and(|host| host.record.state != HostState::Lost)
    }

    /// Removes the preparation and release tasks of a job that is being removed. Returns false if
    /// the command reached its record limit.
    pub(in crate::state) fn forget_chores(
        &mut self,
        context: &mut ApplyContext,
        key: JobKey,
    ) -> bool {
        while let Some(chore) =
            self.jobs.get(&key).and_then(|job| job.chores.values().next().copied())
        {
            if !context.spend() {
                return false;
            }

            let Some(record) = self.tasks.remove_chore(context, chore) else { break };
            self.jobs.unindex_chore(&record);
            self.pools.index_chore(&record, false);
            self.withdraw_from_node(context, &record);
        }
        true
    }

    /// Tells a removed chore's node to kill it, and to delete its directory.
    fn withdraw_from_node(&self, context: &mut ApplyContext, chore: &ChoreRecord) {
        let node = chore.node;
        if !self.pools.has_node(node) {
            return;
        }

        context.nodes.insert(node);
        if chore.is_in_flight() {
            let attempt = chore.attempt_ref();
            context.event(StateEvent::Kill { node, attempt, reason: KillReason::Fenced });
        }
        if let Some(directory) =
            self.jobs.get(&chore.job).and_then(|job| chore_directory(job, chore))
        {
            context.event(StateEvent::Clean { node, directory });
        }
    }

    /// Looks up a job preparation or release task (chore) by its key.
    pub fn chore(&self, key: TaskKey) -> Option<&ChoreRecord> {
        self.tasks.chore(key)
    }

    /// All job preparation and release tasks (chores), in the order of their first assignment.
    pub fn all_chores(&self) -> impl Iterator<Item = &ChoreRecord> {
        self.tasks.chores()
    }

    /// Lists a job's preparation and release task for each node that was given a preparation, in
    /// node order, starting after `position`. A recreated node appears only once: any new
    /// preparation hides the old preparation.
    pub fn prepared_nodes(
        &self,
        job: JobKey,
        position: Option<NodeKey>,
    ) -> impl Iterator<Item = (&ChoreRecord, Option<&ChoreRecord>)> + use<'_> {
        let kind = ChoreKind::Preparation;
        let after = position
            .map_or(Bound::Included((kind, NodeKey(0))), |node| Bound::Excluded((kind, node)));
        let range = (after, Bound::Excluded((ChoreKind::Release, NodeKey(0))));
        let job = self.jobs.get(&job);
        let preparations = job.map(|job| job.chores.range(range)).into_iter().flatten();

        let is_latest = move |node: NodeKey, chore: &ChoreRecord| {
            let pool = self.pool_by_id(chore.account, &chore.pool);
            let current_node = pool
                .and_then(|pool| self.node_by_id(pool.key, &chore.node_id))
                .map(|node| node.key);
            let has_preparation = |current_node| {
                job.is_some_and(|job| job.chores.contains_key(&(kind, current_node)))
            };
            !current_node
                .is_some_and(|current_node| current_node != node && has_preparation(current_node))
        };

        preparations.filter_map(move |((_, node), key)| {
            let preparation = self.tasks.chore(*key).filter(|chore| is_latest(*node, chore))?;
            let release = job.and_then(|job| job.chores.get(&(ChoreKind::Release, *node)));
            Some((preparation, release.and_then(|key| self.tasks.chore(*key))))
        })
    }
}

/// The directory of a preparation or release task (chore) on its node.
pub(in crate::state) fn chore_directory(
    job: &IndexedJob,
    chore: &ChoreRecord,
) -> Option<TaskDirectory> {
    let task_id = match chore.kind {
        ChoreKind::Preparation => &job.record.spec.preparation.as_deref()?.spec.id,
        ChoreKind::Release => &job.record.spec.release.as_deref()?.spec.id,
    };

    let job_id = job.record.id.as_str().to_owned();
    let task_id = task_id.as_str().to_owned();
    Some(TaskDirectory { job_id, task_id, task: chore.key })
}
