//! Retries tasks of a job from the console. A browser can neither prove a Unix identity nor take a
//! new snapshot, so tasks that ran as a user or in a snapshot need `lote job retry`.

use crate::PageRequest;
use crate::button_actions::{ActionOutcome, SubmittedForm, with_notes};
use crate::format::counted;
use crate::job_control::task_selection;
use crate::job_status::job_labels;
use crate::page_url::link;
use lote_api::actions::{self, outcomes};
use lote_api::job_control::retry::{RetryRequest, RetrySelection};
use lote_coordinator::actors::job_retention::uploaded_container;
use lote_coordinator::api::batch::lookup;
use lote_coordinator::api::error::{Code, Error};
use lote_coordinator::api::retries;
use lote_coordinator::auth::rights::Right;
use lote_coordinator::membership::members;
use lote_core::state::{Cluster, JobRecord};
use lote_types::model::{JobId, JobState, TaskId, TaskKey, UserIdentity};
use lote_types::spec::TaskSpec;
use maud::{Markup, html};
use std::time::Duration;

/// How long to wait for a task to end before running it again.
const TASK_END_TIMEOUT: Duration = Duration::from_secs(20);

/// Retries one failure group, or else all tasks that `lote retry` would.
pub async fn retry_failed(
    request: &PageRequest,
    form: &SubmittedForm,
    job: &str,
) -> Result<ActionOutcome, Error> {
    let selection = form.get("group").parse().map_or(RetrySelection::Failed, RetrySelection::Group);
    retry(request, job, selection).await
}

pub async fn retry_selected(
    request: &PageRequest,
    form: &SubmittedForm,
    job: &str,
) -> Result<ActionOutcome, Error> {
    let selected = task_selection::selected_tasks(request, form, job).await?;
    let ids = selected.iter().map(ToString::to_string).collect();
    retry(request, job, RetrySelection::Tasks(ids)).await
}

/// Cancels the task if it is running, and then runs it again.
pub async fn restart_task(
    request: &PageRequest,
    run: &str,
    task: &str,
) -> Result<ActionOutcome, Error> {
    check_retryable(request, run)?;
    actions::cancel_task(request, run, task).await?;

    let account = request.visitor.caller.account;
    let ids = JobId::new(run).ok().zip(TaskId::new(task).ok());
    let has_ended = |cluster: &Cluster| {
        let record = ids
            .as_ref()
            .and_then(|(job, task)| cluster.task_by_id(cluster.job_by_id(account, job)?.key, task));
        record.is_none_or(|task| task.ended.is_some())
    };

    if !members::wait_until(&request.console.api.engine, TASK_END_TIMEOUT, has_ended).await {
        return ActionOutcome::message(
            "The task is still being stopped. Retry it once it has stopped.",
        );
    }
    retry(request, run, RetrySelection::Tasks(vec![task.to_owned()])).await
}

async fn retry(
    request: &PageRequest,
    job: &str,
    which: RetrySelection,
) -> Result<ActionOutcome, Error> {
    check_retryable(request, job)?;
    let PageRequest { console, visitor, .. } = request;
    let retry_request = RetryRequest { job: job.to_owned(), which, ..RetryRequest::default() };
    let retried = retries::retry(&console.api, &visitor.caller, &retry_request, None).await?;
    if retried.tasks == 0 {
        let reason = outcomes::nothing_to_retry(&job_labels::label(request, job));
        return ActionOutcome::message(&format!("Nothing was retried: {reason}."));
    }

    let (first_run, has_sent_files) = console.api.engine.read(|cluster| {
        let run = cluster.job(lookup::job_key(cluster, visitor.caller.account, job)?);
        let run = run.ok_or(Code::JobNotFound)?;
        let has_sent_files = uploaded_container(cluster, run).is_some();
        Ok::<_, Error>((cluster.listed_job(run).id.to_string(), has_sent_files))
    })?;

    let mut notes = retried.notes();
    if retried.has_text {
        notes.push(outcomes::RETRY_KEEPS_INPUT.to_owned());
    }
    if has_sent_files {
        notes.push(format!(
            "the tasks get the files that were sent with the job; `lote job retry {first_run}` \
             sends their current versions"
        ));
    }

    let outcome = format!("{} will run again.", counted(retried.tasks, "task"));
    let text = with_notes(request, outcome, &notes);
    if retried.job == job {
        return ActionOutcome::message(&text);
    }

    // Only the page of the first run has all tasks and all results.
    ActionOutcome::redirect(&text, format!("{}?state=all", link(&["jobs", &first_run])))
}

/// Refuses a job that the visitor may not change, and a job of `lote.Executor`.
fn check_retryable(request: &PageRequest, job: &str) -> Result<(), Error> {
    request.check(Right::Change, job)?;

    let engine = &request.console.api.engine;
    let account = request.visitor.caller.account;
    let task =
        engine.read(|cluster| cluster.first_task(lookup::job_key(cluster, account, job).ok()?));
    let Some(task) = task else { return Ok(()) };

    let spec = engine.task_spec(account, task)?;
    if spec.is_some_and(|spec| actions::runs_python_call(&spec.command_line)) {
        let reason = outcomes::python_retry_refused(&job_labels::label(request, job));
        return Err(Error::new(Code::OperationInvalidForCurrentState).because(reason));
    }
    Ok(())
}

/// Which tasks of a job the visitor can retry in the browser.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retryable {
    All,
    /// The tasks run as the visitor. Failed ones start again in their open job, which needs no new
    /// proof of identity.
    Failed,
    /// Only `lote retry` can.
    None,
    /// The job belongs to a stage in its user's folder, so only `lote make` can.
    OnlyByStage,
}

impl Retryable {
    pub fn includes_failed(self) -> bool {
        matches!(self, Retryable::All | Retryable::Failed)
    }

    /// Judges by the first task of each run, because all tasks of one submission run as the same
    /// user. Reads from disk.
    pub fn for_job(request: &PageRequest, job: &str) -> Retryable {
        let engine = &request.console.api.engine;
        let caller = &request.visitor.caller;
        let runs = engine.read(|cluster| {
            let job = cluster.job_by_id(caller.account, &JobId::new(job).ok()?)?;
            let with_task = |run: &JobRecord| (run.clone(), cluster.first_task(run.key));
            (job.state != JobState::Deleting)
                .then(|| cluster.runs(job.key).map(with_task).collect::<Vec<_>>())
        });
        let Some(runs) = runs else { return Retryable::None };

        let read_spec = |task: &Option<TaskKey>| engine.task_spec(caller.account, (*task)?).ok()?;
        let specs: Vec<Option<TaskSpec>> = runs.iter().map(|(_, task)| read_spec(task)).collect();
        if specs.iter().flatten().flat_map(|spec| &spec.process).any(|it| it.journal.is_some()) {
            return Retryable::OnlyByStage;
        }

        // The tasks would run with the old files, although the user has probably corrected them.
        if runs.iter().any(|(run, _)| run.spec.snapshot.is_some()) {
            return Retryable::None;
        }

        for ((run, _), spec) in runs.iter().zip(specs) {
            if let Some(spec) = spec
                && !spec.is_person_optional
                && let UserIdentity::Person(person) = spec.user_identity
            {
                let is_visitor = caller.person_name() == Some(person.name.as_str());
                let is_open = runs.len() == 1 && run.takes_tasks().is_ok();
                return if is_visitor && is_open { Retryable::Failed } else { Retryable::None };
            }
        }

        Retryable::All
    }
}

/// Renders the command that takes the place of a Retry button. `arguments` begin with the job.
pub fn render_command_hint(request: &PageRequest, arguments: &str) -> Markup {
    let command = format!("lote retry {arguments}");
    html! {
        @if request.visitor.may_act {
            p.instead {
                "Retry from a terminal, so that the tasks run as you and with your current files: "
                code { (command) } " "
                button type="button" data-copy=(command) { "Copy" }
            }
        }
    }
}
