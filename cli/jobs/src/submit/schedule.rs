//! Submits a command with the options of `lote job submit` as the job of a schedule.

use super::placement::destination::SubmitDestination;
use super::prepare::PreparedJob;
use super::{DirectiveUse, LocalJob, SubmitArguments, TasksToSubmit};
use anyhow::bail;
use futures::future::LocalBoxFuture;
use lote_api::job_control::schedule::{ScheduleReceipt, ScheduleSubmission, UnschedulableOption};
use lote_api::routes;
use lote_client::Client;
use lote_client::connection::outage_retry::with_retries;
use lote_client::identity::run_as_submitter::{VouchedSubmitter, vouched_request};
use lote_files::snapshot;
use lote_terminal::note;

/// Fills the job of `request` from the options, uploads its files, and sends the request.
pub fn send(
    client: &Client,
    arguments: SubmitArguments,
    mut request: ScheduleSubmission,
) -> LocalBoxFuture<'_, anyhow::Result<ScheduleReceipt>> {
    Box::pin(async move {
        let job = &mut arguments.into_local_job()?;
        if let Some(option) = find_unsupported_option(job) {
            bail!(option);
        }
        job.read_sources(DirectiveUse::Ignore("a schedule"))?;

        let mut destination = SubmitDestination::find(client, job, None).await?;
        // A schedule takes no snapshot, so a pool's default of --here must not send a person's jobs
        // to a folder that the machines may lack.
        if destination.person.is_some() && destination.place.is_here() && !job.place.is_here() {
            destination.person = VouchedSubmitter::signed_in(client);
            destination.place = job.place.clone();
        }

        let prepared =
            PreparedJob::build(client, job, TasksToSubmit::from_job(job)?, &destination).await?;
        request.job = prepared.submission;
        if destination.place.is_here() {
            snapshot::keep_schedule_in_place(client, prepared.person.as_ref(), &mut request.job)
                .await?;
        }

        let submit = routes::SUBMIT_SCHEDULE.request().creating(&request.id);
        let submit = vouched_request(submit, prepared.person.as_ref(), &request).await?;
        let response = with_retries(|| client.call(submit.clone())).await?;

        if destination.pool_lookup.is_err() {
            note!(
                "there is no pool `{}` yet; the schedule's jobs will wait until the pool is \
                 created",
                destination.pool
            );
        }
        response.read()
    })
}

/// Finds an option that a schedule cannot take, before any file is read or sent.
fn find_unsupported_option(job: &LocalJob) -> Option<UnschedulableOption> {
    let start = &job.when;
    let has_start_conditions =
        !job.after.is_empty() || start.after_any || start.hold || start.begin.is_some();

    let options = [
        (job.id.is_some(), UnschedulableOption::Id),
        (job.is_stored, UnschedulableOption::StoredJob),
        (job.tasks.is_sweep(), UnschedulableOption::SeveralTasks),
        (has_start_conditions, UnschedulableOption::StartConditions),
        (!job.store.is_empty(), UnschedulableOption::Store),
        (job.remote.choice(None).is_some(), UnschedulableOption::Remote),
        (job.snapshot.is_any_given(), UnschedulableOption::Snapshot),
        (job.waits || !job.collect.is_empty(), UnschedulableOption::Wait),
        (job.settings.max_parallel.is_some(), UnschedulableOption::MaxParallel),
        (job.settings.max_failures.is_some(), UnschedulableOption::MaxFailures),
        (job.wants.preemptible, UnschedulableOption::Preemptible),
        (job.settings.dry_run, UnschedulableOption::OfOtherCommands),
    ];
    options.into_iter().find_map(|(is_given, option)| is_given.then_some(option))
}
