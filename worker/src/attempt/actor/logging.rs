//! An attempt's span and log lines. They have only ids and codes, because the message of a
//! failure may quote the task's command.

use super::AttemptSubject;
use crate::attempt::state_machine::{AttemptEvent, ProcessEnd};
use lote_types::model::Assignment;
use tracing::{Span, debug, error_span, info};

pub(super) fn span(subject: &AttemptSubject) -> Span {
    let (job, task, attempt) = match subject {
        AttemptSubject::Task(work) => (&work.job.job_id, &work.launch.spec.id, work.launch.attempt),
        AttemptSubject::Start { run, .. } => {
            return error_span!(target: "lote_span", "attempt", start_task = run);
        }
    };
    error_span!(target: "lote_span", "attempt", %job, %task, attempt = attempt.attempt.0)
}

pub(super) fn restart(subject: &AttemptSubject) {
    if let AttemptSubject::Task(work) = subject
        && let Some(&Assignment { restarts, cause: Some(cause), .. }) = subject.assignment()
    {
        info!(
            job = %work.job.job_id,
            task = %work.launch.spec.id,
            restarts,
            "a task will be restarted because {cause}"
        );
    }
}

pub(super) fn event(event: &AttemptEvent) {
    match event {
        AttemptEvent::Prepared(Err(failure)) => {
            debug!(failure = failure.code, "could not prepare a task's files");
        }
        AttemptEvent::Kill(reason) => debug!(?reason, "stopping a task"),
        AttemptEvent::Process(ProcessEnd::Exited { exit_code, .. }) => {
            debug!(exit_code, "a task's process ended");
        }
        AttemptEvent::Process(_) => debug!("a task's process did not start, or was interrupted"),
        AttemptEvent::Uploaded(None) => debug!("stored a task's results"),
        AttemptEvent::Uploaded(Some(failure)) => {
            debug!(failure = failure.code, "could not store a task's results");
        }
        _ => {}
    }
}
