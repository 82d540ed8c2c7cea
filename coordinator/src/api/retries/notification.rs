//! A retry notifies as its job did: the job that reported the first end runs again, after the
//! retry.

use super::Retrier;
use super::clone_specs::SpecCopier;
use super::task_selection::{RetryScope, TasksToRetry};
use crate::api::error::{Code, Error};
use crate::api::native::job_control::submission::specs::notified_end;
use crate::auth::rights::{Right, is_allowed};
use lote_api::job_control::retry::RetryRequest;
use lote_api::job_control::submission::Notification;
use lote_core::state::{Cluster, JobRecord};
use lote_types::model::{AFTER_VARIABLE, JobId, NOTIFY_METADATA};
use lote_types::spec::folder_snapshot::AwaitedResults;
use lote_types::spec::{
    DependencyEvent, DependencyTarget, JobDependency, JobSpec, StartConditions,
};

impl Retrier<'_> {
    /// Arranges the notification for `retry`, a new job that runs tasks of `job`.
    pub(super) async fn notify_again(&self, job: &JobRecord, retry: &JobId) -> Result<(), Error> {
        let engine = &self.api.engine;
        let Some(notifier) = engine.read(|cluster| self.notifier_to_repeat(cluster, job).cloned())
        else {
            return Ok(());
        };

        // The retry's other options, such as its size, do not apply to the notification.
        let request = RetryRequest {
            id: (!self.is_same_job).then(|| Notification::id(retry.as_str())),
            user: self.request.user,
            snapshot: self.request.snapshot.clone(),
            ..RetryRequest::default()
        };
        let retrier = Retrier { request: &request, ..*self };
        let selected =
            TasksToRetry::select(engine, &notifier, notifier.key, RetryScope::All).await?;
        retrier.check_authors(&notifier, &selected)?;

        let task = selected.tasks.first().ok_or(Code::TaskNotFound)?;
        let process = engine.task_spec(job.account, task.key)?.and_then(|spec| spec.process);
        let end = notified_end(process.and_then(|process| process.mails_about).as_deref());
        let original_id = engine.read(|cluster| {
            Some(cluster.job(cluster.job_by_id(job.account, retry)?.first_run())?.id.clone())
        });

        let copier = SpecCopier::new(&retrier, &notifier, &selected);
        let mut spec = copier.job_spec(retrier.new_id(&notifier)?, RetryScope::All)?;
        report_on(&mut spec, original_id.as_ref().unwrap_or(retry), end.into());
        retrier.create(&notifier, spec, &copier).await
    }

    fn notifier_to_repeat<'a>(
        &self,
        cluster: &'a Cluster,
        job: &JobRecord,
    ) -> Option<&'a JobRecord> {
        let submitted = if job.spec.is_resumed { job } else { cluster.job(job.first_run())? };
        let id = JobId::new(&Notification::id(submitted.id.as_str())).ok()?;
        let notifier = cluster.job_by_id(job.account, &id)?;
        let owner = notifier.spec.owner();

        // Another user may have taken the id, or it may be left from a deleted job of the same id.
        let belongs_to_job = notifier.key > submitted.key
            && owner == submitted.spec.owner()
            && notifier.spec.metadata.iter().any(|item| item.name == NOTIFY_METADATA);

        // A notification that still waits for the job also waits for its retries.
        let run = cluster.current_run(notifier);
        let covers_retry =
            self.is_same_job && run.takes_tasks().is_ok() && !cluster.awaited_jobs(run).is_empty();

        // The address is its owner's secret, even if the job is shared.
        let is_allowed = is_allowed(self.principal, Right::Change, owner.as_ref(), false);

        (belongs_to_job && is_allowed && !covers_retry).then_some(notifier)
    }
}

/// Makes the copy of a notification job wait for `job`.
fn report_on(spec: &mut JobSpec, job: &JobId, until: DependencyEvent) {
    let after = vec![JobDependency::new(DependencyTarget::Id(job.clone()), until)];
    spec.start = StartConditions { after, ..StartConditions::default() }.for_spec();
    spec.environment.retain(|variable| variable.name != AFTER_VARIABLE);

    for item in spec.metadata.iter_mut().filter(|item| item.name == NOTIFY_METADATA) {
        item.value = job.to_string();
    }
    if let Some(snapshot) = &mut spec.snapshot {
        snapshot.after = vec![AwaitedResults { job: job.clone(), is_each: false }];
    }
}
