//! Changes to the spec of a job that exists (`jobs-and-tasks.md` §3).

use super::auto_pools::check_auto_pool_patch;
use super::retention;
use crate::state::cluster::Cluster;
use crate::state::command::Condition;
use crate::state::records::TaskPlace;
use crate::state::reply::{Outcome, Refusal, RefusalCode, Reply};
use crate::state::rows::JobChange;
use crate::state::step::Step;
use crate::state::version::ClusterVersion;
use crate::state::{keys, people};
use lote_types::model::{AllTasksAction, Demand, JobId, JobKey, JobState, TaskKey};
use lote_types::spec::JobPatch;
use std::sync::Arc;

/// Whether the patch is allowed on a completed job: it changes only who may read the job, or
/// whether the job is kept.
fn applies_after_the_end(patch: &JobPatch) -> bool {
    let Some(others) = &patch.others else { return false };
    let is_alone = *patch == JobPatch { others: Some(others.clone()), ..JobPatch::default() };
    is_alone
        && others
            .members()
            .keys()
            .all(|name| [people::SHARE, retention::KEEP].contains(&name.as_str()))
}

fn grows(before: &Demand, after: &Demand) -> bool {
    let has_other_type = after.gpu_type.is_some() && after.gpu_type != before.gpu_type;
    has_other_type || !after.resources.fit_in(&before.resources)
}

impl Cluster {
    pub(in crate::state) fn patch_job(
        &mut self,
        step: &mut Step,
        id: &JobId,
        condition: &Condition,
        patch: &JobPatch,
    ) -> Reply {
        if let Some(sent) = &patch.auto_pool {
            check_auto_pool_patch(&self.job_named(step, id)?.record.spec, sent)?;
        }

        let may_be_over = applies_after_the_end(patch) && self.version() >= ClusterVersion::V10;
        let record = match self.job_named(step, id)?.record.state {
            JobState::Completed if may_be_over => {
                let record = &self.job_named(step, id)?.record;
                condition.check(record.version)?;
                record
            }
            _ => self.job_to_change(step, id, condition)?,
        };

        let moves = patch.pool.as_ref().is_some_and(|pool| *pool != record.spec.pool);
        if moves && record.state != JobState::Disabled {
            return Err(Refusal::new(RefusalCode::OperationInvalidForCurrentState)
                .because("only a disabled job can move to another pool"));
        }

        let automatic = record.spec.on_all_tasks_complete == AllTasksAction::TerminateJob;
        if automatic && patch.on_all_tasks_complete == Some(AllTasksAction::NoAction) {
            return Err(Refusal::new(RefusalCode::InvalidPropertyValue)
                .because("onAllTasksComplete cannot go back from terminatejob to noaction"));
        }

        let key = record.key;
        if moves && record.spec.auto_pool.is_some() {
            return Err(Refusal::new(RefusalCode::OperationInvalidForCurrentState).because(
                "a job cannot leave the pool that was made for it; of that only keepAlive can \
                 change",
            ));
        }

        // Patch the pool id only if the job moves, so that an id which differs only in case does
        // not change the stored spelling.
        let mut spec = record
            .spec
            .patched(&JobPatch { pool: patch.pool.clone().filter(|_| moves), ..patch.clone() });
        people::keep_owner(&record.spec, &mut spec);
        let changes_auto_pool = spec.auto_pool != record.spec.auto_pool;

        if let Some(request) = &patch.request {
            // Refuse a new resource request once tasks are assigned or completed: tasks release the
            // amounts that the request states.
            if self
                .jobs
                .get(&key)
                .is_some_and(|job| job.used_slots > 0 || job.record.counts.completed() > 0)
            {
                return Err(Refusal::new(RefusalCode::OperationInvalidForCurrentState)
                    .because("only a job that has not started can ask for other resources"));
            }
            spec.request = Some(self.read_request(request)?);

            let before = self.job(key).and_then(|job| job.spec.request.clone()).unwrap_or_default();
            if grows(&before, request) {
                self.restart_waiting(step, key);
            }
        }

        if let Some(name) = &patch.display_name {
            self.rename_job(key, name);
        }

        let version = self.next_version(step);
        let becomes_automatic = patch.on_all_tasks_complete == Some(AllTasksAction::TerminateJob);
        // The client sets `terminatejob` as the last step of a submission, so the job is no longer
        // partial.
        spec.is_partial &= !becomes_automatic;
        self.change_job(step, key, |record| {
            record.version = version;
            record.spec = Arc::new(spec);
            if becomes_automatic && !automatic {
                // The job now ends when all its tasks have ended. Only a job that was created with
                // that setting waits for its first task.
                record.empty_grace_until = None;
            }
        });

        if patch.metadata.is_some() || patch.others.is_some() {
            self.store_job(step, key, JobChange::Description);
            self.renew_wishes(step, key);
        }
        if patch.constraints.is_some() {
            self.end_expired(step, key);
        }
        if patch.max_parallel_tasks.is_some() {
            self.recall_above_limit(step, key);
        }
        if changes_auto_pool {
            self.store_job(step, key, JobChange::KeepAlive);
        }

        Ok(Outcome::Record(version))
    }

    /// Restarts the waiting time of a job that has grown. Otherwise a small job could become
    /// overdue, and then take a large job's room.
    pub(in crate::state) fn restart_waiting(&mut self, step: &mut Step, key: JobKey) {
        if self.version() >= ClusterVersion::V12
            && let Some(job) = self.jobs.get_mut(&key)
        {
            step.put(keys::ready_since(job.record.account, key), job.ready_since.insert(step.now));
            step.jobs.insert(key);
        }
    }

    pub(super) fn store_job(&mut self, step: &mut Step, key: JobKey, change: JobChange) {
        if let Some(job) = self.jobs.get_mut(&key) {
            job.store(step, change);
        }
    }

    /// Asks nodes to return assigned but unstarted tasks while the job exceeds `maxParallelTasks`.
    /// Stops early if the command's record budget runs out.
    fn recall_above_limit(&mut self, step: &mut Step, key: JobKey) {
        let Some(job) = self.jobs.get(&key) else { return };
        let Ok(limit) = u64::try_from(job.record.spec.max_parallel_tasks) else { return };

        let above =
            usize::try_from(job.live.saturating_sub(limit)).unwrap_or(usize::MAX).min(step.budget);
        let waits = |task: &TaskKey| {
            let task = self.tasks.get(*task);
            task.is_some_and(|t| {
                matches!(t.place, TaskPlace::Assigned { .. }) && t.ending.is_none()
            })
        };
        let held: Vec<TaskKey> = job.held.iter().collect();
        let tasks: Vec<TaskKey> = held.into_iter().rev().filter(waits).take(above).collect();

        for task in tasks {
            if step.spend() {
                self.recall_task(step, task);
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
    fn only_a_job_that_grows_waits_anew() {
        let cores = |cores| {
            let demand = Demand {
                resources: Resources { cores, ..Resources::default() },
                ..Demand::default()
            };
            let patch =
                Box::new(JobPatch { request: Some(Box::new(demand)), ..JobPatch::default() });
            Action::JobPatch { job: job_id("j"), condition: Condition::default(), patch }
        };
        let time = |seconds| Action::TaskPut {
            job: job_id("j"),
            task: TaskId::of_number(1),
            condition: Condition::default(),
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
