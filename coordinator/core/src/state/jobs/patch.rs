//! Changes to the spec of a job that exists (`jobs-and-tasks.md` §3).

use super::auto_pools::check_auto_pool_patch;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::applying::stored_message::StoredMessage;
use crate::state::cluster::Cluster;
use crate::state::cluster_version::ClusterVersion;
use crate::state::command::Precondition;
use crate::state::persistence::spec_rows::JobRowChange;
use crate::state::records::{JobRecord, TaskPlace};
use crate::state::reply::{CommandOutcome, Refusal, RefusalCode, Reply};
use crate::state::stored_formats::since;
use lote_types::model::{AllTasksAction, JobId, JobKey, JobState, TaskKey, TaskResources};
use lote_types::spec::{JobPatch, JobProperties};
use std::sync::Arc;

/// Whether the patch is allowed on a completed job: it changes only who may read the job, or
/// whether the job is kept.
fn applies_to_completed_job(patch: &JobPatch) -> bool {
    let Some(properties) = &patch.others else { return false };
    let changes_only_properties =
        *patch == JobPatch { others: Some(properties.clone()), ..JobPatch::default() };
    changes_only_properties && JobProperties::changes_only_share_or_keep(properties)
}

/// Refuses the changes that the job's state or its spec forbids.
fn check_patch(
    record: &JobRecord,
    patch: &JobPatch,
    changes_pool: bool,
    version: ClusterVersion,
) -> Result<(), Refusal> {
    if changes_pool && record.state != JobState::Disabled {
        return Err(Refusal::new(RefusalCode::OperationInvalidForCurrentState)
            .because("only a disabled job can move to another pool"));
    }

    let was_automatic = record.spec.on_all_tasks_complete == AllTasksAction::TerminateJob;
    if was_automatic && patch.on_all_tasks_complete == Some(AllTasksAction::NoAction) {
        return Err(Refusal::new(RefusalCode::InvalidPropertyValue)
            .because("onAllTasksComplete cannot go back from terminatejob to noaction"));
    }

    if changes_pool && record.spec.auto_pool.is_some() {
        return Err(Refusal::new(RefusalCode::OperationInvalidForCurrentState)
            .because(StoredMessage::AutoPoolFixed.text(version)));
    }

    Ok(())
}

fn request_grows(before: &TaskResources, after: &TaskResources) -> bool {
    let has_other_type = after.gpu_type.is_some() && after.gpu_type != before.gpu_type;
    has_other_type || !after.resources.fit_in(&before.resources)
}

impl Cluster {
    pub(in crate::state) fn patch_job(
        &mut self,
        context: &mut ApplyContext,
        id: &JobId,
        condition: &Precondition,
        patch: &JobPatch,
    ) -> Reply {
        if let Some(requested) = &patch.auto_pool {
            let spec = &self.find_job(context, id)?.record.spec;
            check_auto_pool_patch(spec, requested, context.version)?;
        }

        let record = self.job_to_patch(context, id, condition, patch)?;
        let changes_pool = patch.pool.as_ref().is_some_and(|pool| *pool != record.spec.pool);
        check_patch(record, patch, changes_pool, context.version)?;

        let key = record.key;
        let was_automatic = record.spec.on_all_tasks_complete == AllTasksAction::TerminateJob;

        // Patch the pool id only if the job moves, so that an id which differs only in case does
        // not change the stored spelling.
        let mut spec = record.spec.patched(&JobPatch {
            pool: patch.pool.clone().filter(|_| changes_pool),
            ..patch.clone()
        })?;
        // A job's owner never changes.
        spec.set_owner(record.spec.owner().as_ref());
        let changes_hosts_or_start = spec.others.hosts() != record.spec.others.hosts()
            || spec.others.enable_at() != record.spec.others.enable_at();
        let changes_auto_pool = spec.auto_pool != record.spec.auto_pool;

        if let Some(request) = &patch.request {
            spec.request = Some(self.accept_new_request(context, key, request)?);
        }

        if let Some(name) = &patch.display_name {
            self.jobs.rename(key, name);
        }

        let version = self.next_version(context);
        let becomes_automatic = patch.on_all_tasks_complete == Some(AllTasksAction::TerminateJob);
        // The client sets `terminatejob` as the last step of a submission, so the job is no longer
        // partial.
        spec.is_partial &= !becomes_automatic;
        self.change_job(context, key, |record| {
            record.version = version;
            record.spec = Arc::new(spec);
            if becomes_automatic && !was_automatic {
                // The job now ends when all its tasks have ended. Only a job that was created with
                // that setting waits for its first task.
                record.empty_grace_until = None;
            }
        });

        if patch.metadata.is_some() || patch.others.is_some() {
            self.jobs.store(context, key, JobRowChange::Description);
        }
        if changes_hosts_or_start {
            context.dispatch.extend(self.pool_of(key));
        }
        if patch.constraints.is_some() {
            self.terminate_if_expired(context, key);
        }
        if patch.max_parallel_tasks.is_some() {
            self.recall_above_limit(context, key);
        }
        if changes_auto_pool {
            self.jobs.store(context, key, JobRowChange::KeepAlive);
        }

        Ok(CommandOutcome::Record(version))
    }

    /// Finds the job and checks the precondition. Refuses a job that has ended, unless it is
    /// completed and the patch is allowed on a completed job.
    fn job_to_patch(
        &mut self,
        context: &ApplyContext,
        id: &JobId,
        condition: &Precondition,
        patch: &JobPatch,
    ) -> Result<&JobRecord, Refusal> {
        let may_be_completed =
            applies_to_completed_job(patch) && self.version() >= since::COMPLETED_JOB_PATCHES;
        match self.find_job(context, id)?.record.state {
            JobState::Completed if may_be_completed => {
                let record = &self.find_job(context, id)?.record;
                condition.check(record.version)?;
                Ok(record)
            }
            _ => self.job_to_change(context, id, condition),
        }
    }

    /// Checks a job's new resource request and returns it for the spec. Restarts the job's waiting
    /// time if the request has grown.
    fn accept_new_request(
        &mut self,
        context: &mut ApplyContext,
        key: JobKey,
        request: &TaskResources,
    ) -> Result<Box<TaskResources>, Refusal> {
        // Refuse a new resource request once tasks are assigned or completed: tasks release the
        // amounts that the request states.
        if self
            .jobs
            .get(&key)
            .is_some_and(|job| job.used_slots > 0 || job.record.counts.completed() > 0)
        {
            return Err(Refusal::new(RefusalCode::OperationInvalidForCurrentState)
                .because(StoredMessage::RequestAfterStart.text(self.version())));
        }
        let accepted = self.read_request(request)?;

        let before = self.job(key).and_then(|job| job.spec.request.clone()).unwrap_or_default();
        if request_grows(&before, request) {
            self.restart_waiting(context, key);
        }
        Ok(accepted)
    }

    /// Restarts the waiting time of a job that has grown. Otherwise a small job could become
    /// overdue, and then take a large job's room.
    pub(in crate::state) fn restart_waiting(&mut self, context: &mut ApplyContext, key: JobKey) {
        if self.version() >= since::ELIGIBLE_TIMES && self.jobs.contains_key(&key) {
            self.jobs.begin_waiting(context, key);
            context.jobs.insert(key);
        }
    }

    /// Asks nodes to return assigned but unstarted tasks while the job exceeds `maxParallelTasks`.
    /// Stops early if the command's record budget runs out.
    fn recall_above_limit(&mut self, context: &mut ApplyContext, key: JobKey) {
        let Some(job) = self.jobs.get(&key) else { return };
        let Ok(limit) = u64::try_from(job.record.spec.max_parallel_tasks) else { return };

        let excess = usize::try_from(job.live.saturating_sub(limit))
            .unwrap_or(usize::MAX)
            .min(context.budget);
        let is_unstarted = |task: &TaskKey| {
            let task = self.tasks.get(*task);
            task.is_some_and(|task| {
                matches!(task.place, TaskPlace::Assigned { .. }) && task.ending.is_none()
            })
        };
        let held: Vec<TaskKey> = job.held.iter().collect();
        let tasks: Vec<TaskKey> =
            held.into_iter().rev().filter(is_unstarted).take(excess).collect();

        for task in tasks {
            if context.spend() {
                self.recall_task(context, task);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::command::Action;
    use crate::state::testing::*;
    use lote_types::model::{Resources, Span, TaskId};

    #[test]
    fn only_a_job_that_grows_waits_again() {
        let cores = |cores| {
            let demand = TaskResources {
                resources: Resources { cores, ..Resources::default() },
                ..TaskResources::default()
            };
            let patch =
                Box::new(JobPatch { request: Some(Box::new(demand)), ..JobPatch::default() });
            Action::JobPatch { job: job_id("j"), condition: Precondition::default(), patch }
        };
        let time = |seconds| Action::TaskPut {
            job: job_id("j"),
            task: TaskId::of_number(1),
            condition: Precondition::default(),
            max_wall_clock: Span::from_secs(seconds),
            retention: Span::UNLIMITED,
            max_retry_count: None,
        };

        let mut w = World::new();
        w.pool("p", 1, 1);
        w.job_with(job_spec("j", "p"));
        w.task("j", "1");
        let since = |w: &World| w.cluster.jobs.get(&w.job_record("j").key).unwrap().waiting_since();

        for (change, restarts) in
            [(cores(4), true), (cores(2), false), (time(60), false), (time(90), true)]
        {
            let before = since(&w);
            w.pass_ms(1_000);
            w.ok(change);
            assert_eq!(since(&w) > before, restarts);
            assert_eq!(w.reload().digest(), w.cluster.digest());
        }
    }
}
