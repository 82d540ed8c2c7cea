//! Jobs whose tasks are still being submitted.
//!
//! A job whose submission takes several commands is *partial* until the last command. Its tasks do
//! not start before then, and the cluster deletes the job if the commands stop arriving. So an
//! incomplete job never runs, even if the client or a coordinator fails.

use super::EMPTY_GRACE_MS;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::reply::{CommandOutcome, RefusalCode, Reply};
use lote_types::model::{AllTasksAction, JobKey, Timestamp};
use lote_types::spec::JobSpec;

/// How long a partial job waits for more tasks before it is deleted. The actual wait may be as
/// short as half of this timeout; clients retry a request for 30 s.
const PARTIAL_TIMEOUT_MS: u64 = 180_000;

/// The deadline by which a new job must receive tasks; `None` if it has no such deadline.
pub(super) fn first_task_deadline(spec: &JobSpec, now: Timestamp) -> Option<Timestamp> {
    if spec.is_partial {
        Some(now.plus_ms(PARTIAL_TIMEOUT_MS))
    } else {
        (spec.on_all_tasks_complete == AllTasksAction::TerminateJob)
            .then(|| now.plus_ms(EMPTY_GRACE_MS))
    }
}

impl Cluster {
    /// Called after tasks were added: clears an empty job's deadline for its first task, or extends
    /// a partial job's deadline.
    pub(in crate::state) fn on_tasks_added(&mut self, context: &mut ApplyContext, key: JobKey) {
        let Some((job, deadline)) =
            self.job(key).and_then(|job| Some((job, job.empty_grace_until?)))
        else {
            return;
        };

        // Extend a partial job's deadline only when less than half of the timeout remains, because
        // each extension writes the job's row.
        if !job.spec.is_partial || deadline.since_ms(context.now) < PARTIAL_TIMEOUT_MS / 2 {
            let deadline = job.spec.is_partial.then(|| context.now.plus_ms(PARTIAL_TIMEOUT_MS));
            self.change_job(context, key, |record| record.empty_grace_until = deadline);
        }
    }

    /// Handles the expiry of a job's deadline for receiving tasks. Refuses if the deadline has not
    /// passed.
    pub(in crate::state) fn check_empty_job(
        &mut self,
        context: &mut ApplyContext,
        key: JobKey,
    ) -> Reply {
        let job = self
            .job(key)
            .filter(|job| job.empty_grace_until.is_some_and(|until| until <= context.now));
        if job.ok_or(RefusalCode::Fenced)?.spec.is_partial {
            self.begin_delete(context, key, false);
        } else {
            self.on_tasks_added(context, key);
        }
        Ok(CommandOutcome::Done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::command::{Action, Precondition};
    use crate::state::query::WaitReason;
    use crate::state::testing::*;
    use lote_types::spec::JobPatch;

    fn partial_job(w: &mut World) -> JobKey {
        w.pool("p", 1, 4);
        w.ok(Action::JobAdd { spec: Box::new(JobSpec { is_partial: true, ..job_spec("j", "p") }) });
        w.job_record("j").key
    }

    #[test]
    fn the_tasks_of_a_partial_job_start_after_its_last_step() {
        let mut w = World::new();
        let job = partial_job(&mut w);
        let first = w.task("j", "0");
        for id in ["1", "2", "3"] {
            w.pass_ms(PARTIAL_TIMEOUT_MS / 2 - 1);
            assert_eq!(code(w.act(Action::JobCheckComplete { job })), RefusalCode::Fenced);
            w.task("j", id);
        }
        assert_eq!(w.cluster.explain_task(first), Some(WaitReason::Submitting));
        assert_eq!(w.reload().digest(), w.cluster.digest());
        let patch = Box::new(JobPatch {
            on_all_tasks_complete: Some(AllTasksAction::TerminateJob),
            ..JobPatch::default()
        });
        w.ok(Action::JobPatch { job: job_id("j"), condition: Precondition::default(), patch });
        w.pass_ms(PARTIAL_TIMEOUT_MS);
        assert_eq!(code(w.act(Action::JobCheckComplete { job })), RefusalCode::Fenced);
        w.run(w.nodes("p")[0], first);
    }

    #[test]
    fn a_partial_job_whose_steps_stop_is_deleted() {
        let mut w = World::new();
        let job = partial_job(&mut w);
        w.task("j", "0");
        w.pass_ms(PARTIAL_TIMEOUT_MS);
        w.ok(Action::JobCheckComplete { job });
        assert!(w.cluster.job(job).is_none());
    }
}
