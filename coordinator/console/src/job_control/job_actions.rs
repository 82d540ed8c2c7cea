//! The buttons for `lote job hold`, `release`, `cancel`, `delete` and `set --priority`.

use crate::PageRequest;
use crate::button_actions::{ActionOutcome, SubmittedForm, with_notes};
use crate::job_control::task_selection;
use crate::job_status::job_labels;
use crate::page_url::link;
use lote_api::actions::{self, ActionTarget, JobDeletion, outcomes};
use lote_coordinator::api::batch::lookup;
use lote_coordinator::api::batch::operations::Operation;
use lote_coordinator::api::error::Error;
use lote_coordinator::api::native::job_control::start_conditions;
use lote_coordinator::auth::rights::Right;
use lote_types::spec::{StartChange, StartConditions};
use serde_json::{Value, json};

fn report(request: &PageRequest, job: &str, outcome: &str) -> Result<ActionOutcome, Error> {
    ActionOutcome::message(&format!("Job {} {outcome}.", job_labels::label(request, job)))
}

/// Returns the conditions that the job had before.
async fn change_start(
    request: &PageRequest,
    job: &str,
    change: StartChange,
) -> Result<StartConditions, Error> {
    request.check(Right::Change, job)?;
    start_conditions::change(&request.console.api, request.visitor.caller.account, job, change)
        .await
}

pub async fn hold(request: &PageRequest, job: &str) -> Result<ActionOutcome, Error> {
    change_start(request, job, StartChange::Hold(Vec::new())).await?;
    report(request, job, &outcomes::job_held("press “Release”"))
}

/// Ends a hold. A second `lote job release` would remove the job's other conditions, but a second
/// click, or a click on an outdated page, must not.
pub async fn release(request: &PageRequest, job: &str) -> Result<ActionOutcome, Error> {
    let before = change_start(request, job, StartChange::Release(Vec::new())).await?;
    if !before.has_hold() {
        return report(request, job, "was not on hold");
    }
    report_release(request, job, &before)
}

pub async fn start_now(request: &PageRequest, job: &str) -> Result<ActionOutcome, Error> {
    let before = change_start(request, job, StartChange::Proceed).await?;
    report_release(request, job, &before)
}

fn report_release(
    request: &PageRequest,
    job: &str,
    before: &StartConditions,
) -> Result<ActionOutcome, Error> {
    let label = |awaited: &str| job_labels::label(request, awaited);
    let outcome = outcomes::job_released(before, label, "“Start now” ends that wait");
    report(request, job, &outcome)
}

pub async fn cancel(request: &PageRequest, job: &str) -> Result<ActionOutcome, Error> {
    report(request, job, actions::cancel_job(request, job).await?)
}

pub async fn cancel_tasks(
    request: &PageRequest,
    form: &SubmittedForm,
    job: &str,
) -> Result<ActionOutcome, Error> {
    let selected = task_selection::selected_tasks(request, form, job).await?;
    let cancelled = task_selection::cancel(request, job, &selected).await?;
    if cancelled == 0 {
        return ActionOutcome::message("Nothing was cancelled, because these tasks have ended.");
    }

    let label = job_labels::label(request, job);
    ActionOutcome::message(&format!("Lote is {}.", outcomes::tasks_cancelled(cancelled, &label)))
}

pub async fn set_priority(
    request: &PageRequest,
    form: &SubmittedForm,
    job: &str,
) -> Result<ActionOutcome, Error> {
    let patch = json!({ "priority": form.number("priority")? });
    for run in &request.job_view(job).await?.runs {
        actions::patch_run(request, run, &patch, &Value::Null).await?;
    }
    report(request, job, "has been updated")
}

pub async fn delete(request: &PageRequest, job: &str) -> Result<ActionOutcome, Error> {
    let retries = request.job_view(job).await?.retry_ids();
    let is_stored_job = request.console.api.engine.read(|cluster| {
        let key = lookup::job_key(cluster, request.visitor.caller.account, job)?;
        Ok::<_, Error>(cluster.job(key).is_some_and(|job| job.spec.stored.is_some()))
    })?;
    let outcome = format!("Job {} {}.", job_labels::label(request, job), outcomes::JOB_DELETED);

    // A refusal must not leave the job with only some of its runs.
    let deletion = JobDeletion::plan(job, &retries, is_stored_job);
    deletion.deleted.iter().try_for_each(|run| request.check(Right::Change, run))?;

    let mut notes = Vec::new();
    for run in deletion.deleted {
        notes.extend(delete_run(request, run).await?);
    }
    notes.extend(deletion.remaining.iter().map(|retry| outcomes::retry_remains(job, retry)));
    ActionOutcome::redirect(&with_notes(request, outcome, &notes), link(&[]))
}

/// Deletes a run with the files that were sent with it. Returns a note if its results remain.
async fn delete_run(request: &PageRequest, run: &str) -> Result<Option<String>, Error> {
    // The run has just been deleted.
    let Ok(view) = request.job_view(run).await else { return Ok(None) };
    let label = job_labels::label(request, run);

    request.perform(Operation::JobDelete, &[run], &Value::Null).await?;
    Ok(view.results_wait.then(|| outcomes::results_remain(&label, view.key())))
}
