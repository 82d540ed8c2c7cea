//! Retries tasks of a job from the console. A browser can neither prove a Unix identity nor take a
//! new snapshot, so tasks that ran as a user or in a snapshot need `lote job retry`.

use crate::PageRequest;
use lote_api::job_control::retry::{RetryRequest, RetryResponse, RetrySelection};
use lote_coordinator::api::error::Error;
use lote_coordinator::api::retries;
use lote_coordinator::auth::rights::Right;
use lote_core::state::JobRecord;
use lote_types::model::{JobId, JobState, UserIdentity};
use maud::{Markup, html};

pub async fn retry_tasks(
    request: &PageRequest,
    job: &str,
    which: RetrySelection,
) -> Result<RetryResponse, Error> {
    request.check(Right::Change, job)?;
    let retry_request = RetryRequest { job: job.to_owned(), which, ..RetryRequest::default() };
    retries::retry(&request.console.api, &request.visitor.caller, &retry_request, None).await
}

/// Which tasks of a job the visitor can retry in the browser.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retryable {
    All,
    /// The tasks run as the visitor. Failed ones start again in their open job, which needs no new
    /// proof of identity.
    Failed,
    None,
}

impl Retryable {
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

        // The tasks would run with the old files, although the user has probably corrected them.
        if runs.iter().any(|(run, _)| run.spec.snapshot.is_some()) {
            return Retryable::None;
        }

        for (run, task) in &runs {
            let spec = task.and_then(|task| engine.task_spec(caller.account, task).ok()?);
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
