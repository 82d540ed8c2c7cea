//! Cancels the jobs that a filter selects.

use super::search;
use crate::api::batch::access::{self, AccessProperties};
use crate::api::batch::{BatchApi, BatchCaller, SignedJson};
use crate::api::error::{Code, Error};
use crate::auth::rights::{ResourceRef, Right};
use actix_web::web;
use futures::{StreamExt, stream};
use lote_api::job_status::job_filter::{CancelRequest, CancelResponse, QueueFilter};
use lote_core::state::command::Precondition;
use lote_core::state::{Action, Cluster, JobRecord};
use lote_types::model::{JobKey, JobState};
use lote_types::spec::slurm::ELEMENT_NUMBERS;

/// Maximum number of jobs for one request, so that the request ends within seconds.
const JOBS_MAX: usize = 20_000;
/// Number of commands proposed concurrently, so that they share one log write.
const CONCURRENT_PROPOSALS_MAX: usize = 128;
const REASONS_MAX: usize = 20;
/// Maximum number of tasks examined to distinguish an array from a job with named tasks.
const EXAMINED_TASKS_MAX: usize = 1_000;

pub(super) async fn cancel(
    caller: BatchCaller,
    api: web::Data<BatchApi>,
    SignedJson(request): SignedJson<CancelRequest>,
) -> Result<CancelResponse, Error> {
    cancel_all(&caller, request, &api).await
}

async fn cancel_all(
    caller: &BatchCaller,
    request: CancelRequest,
    api: &BatchApi,
) -> Result<CancelResponse, Error> {
    let CancelRequest { filter, after } = request;
    let filter = QueueFilter { open: true, since: 0, ..filter };
    if filter
        == (QueueFilter { open: true, with_unowned: filter.with_unowned, ..QueueFilter::default() })
    {
        let message = "The filter has no condition; specify jobs, users, names, pools or states.";
        return Err(Error::new(Code::InvalidRequestBody).because(message));
    }

    api.engine.linearize().await?;
    // Refuse the number of a single array task: it would select the whole array and cancel the
    // other tasks too.
    let is_task_number = |number: &&u64| {
        ELEMENT_NUMBERS.contains(*number)
            && api
                .engine
                .read(|cluster| cluster.job_by_slurm_number(**number))
                .is_some_and(|job| u64::from(job.0) != **number)
    };
    if let Some(number) = filter.numbers.iter().find(is_task_number) {
        return Err(Error::new(Code::InvalidRequestBody).because(format!(
            "{number} is the number of a task, not of a job; specify its job, or cancel the task \
             itself."
        )));
    }

    let (found, has_more) =
        search::find(&api.engine, caller, &filter, after.as_ref(), JOBS_MAX).await;
    let mut summary = CancelResponse {
        next: found.last().filter(|_| has_more).cloned(),
        ..CancelResponse::default()
    };

    let cancellations =
        stream::iter(found).map(|cursor| cancel_job(caller, JobKey(cursor.job), api));
    let mut outcomes = cancellations.buffered(CONCURRENT_PROPOSALS_MAX);
    while let Some(outcome) = outcomes.next().await {
        match outcome? {
            JobCancelOutcome::Cancelled(key) => {
                summary.cancelled += 1;
                let pending = api.engine.read(|cluster| id_if_files_pending(cluster, caller, key));
                summary.with_pending_files.extend(pending);
            }
            JobCancelOutcome::AlreadyEnded => {}
            JobCancelOutcome::Refused(error) => {
                summary.refused += 1;
                if summary.reasons.len() < REASONS_MAX {
                    let text = error.text();
                    let detail = text.strip_prefix(error.code.sentence()).unwrap_or(&text).trim();
                    let reason = if detail.is_empty() { text.as_str() } else { detail };
                    summary.reasons.push(format!("{reason} ({})", error.code.as_str()));
                }
            }
        }
    }

    Ok(summary)
}

enum JobCancelOutcome {
    Cancelled(JobKey),
    AlreadyEnded,
    Refused(Error),
}

/// Cancels one job. Returns an error only if the cluster cannot accept commands.
async fn cancel_job(
    caller: &BatchCaller,
    key: JobKey,
    api: &BatchApi,
) -> Result<JobCancelOutcome, Error> {
    let checked = api.engine.read(|cluster| {
        let job = cluster
            .job(key)
            .map(|job| cluster.current_run(job))
            .filter(|job| is_queued(cluster, job))?;
        let subject = AccessProperties::of_job(cluster, caller.account, job.id.as_str())?;
        let allowed = access::check(
            &caller.who(cluster),
            Right::Change,
            ResourceRef::Job(job.id.as_str()),
            &subject,
        );
        Some(allowed.map(|()| job.id.clone()))
    });
    let job = match checked {
        Some(Ok(job)) => job,
        Some(Err(error)) => return Ok(JobCancelOutcome::Refused(error)),
        None => return Ok(JobCancelOutcome::AlreadyEnded),
    };

    let action = Action::JobTerminate {
        job,
        condition: Precondition::default(),
        reason: None,
        force: false,
    };
    Ok(match api.engine.propose(caller.account, action).await? {
        Ok(_) => JobCancelOutcome::Cancelled(key),
        Err(_) if !api.engine.read(|cluster| cluster.job(key).is_some_and(is_open)) => {
            JobCancelOutcome::AlreadyEnded
        }
        Err(refusal) => JobCancelOutcome::Refused(refusal.into()),
    })
}

/// Returns the id of the caller's own job, if files of its snapshot are on their way back.
fn id_if_files_pending(cluster: &Cluster, caller: &BatchCaller, key: JobKey) -> Option<String> {
    let job = cluster.job(key)?;
    let is_pending =
        |run: &JobRecord| cluster.is_saving(run) || cluster.has_waiting_results(run, None);
    let is_callers = || cluster.exact_owner(key).as_ref() == caller.who(cluster).person();

    (cluster.runs(key).any(is_pending) && is_callers()).then(|| job.id.to_string())
}

fn is_open(job: &JobRecord) -> bool {
    !matches!(job.state, JobState::Terminating | JobState::Completed | JobState::Deleting)
}

/// Whether `squeue` lists the job; a filter must not cancel a job that its user cannot see.
/// `squeue` omits a job that stays open after its only task or its array has ended.
fn is_queued(cluster: &Cluster, job: &JobRecord) -> bool {
    let counts = cluster.task_counts(job);
    let has_named_tasks = || {
        cluster
            .tasks_of(job.key, None)
            .take(EXAMINED_TASKS_MAX)
            .any(|task| super::array_number(task).is_none())
    };

    let ended = counts.succeeded + counts.failed;
    is_open(job)
        && (counts.active + counts.running > 0 || ended == 0 || (ended > 1 && has_named_tasks()))
}
