//! An attempt's span and debug lines. They have only ids and codes, because the message of a
//! failure may quote the task's command.

use super::AttemptSubject;
use crate::attempt::state_machine::{AttemptEvent, ProcessEnd};
use tracing::{Span, debug, error_span};

pub(super) fn span(subject: &AttemptSubject) -> Span {
    let (job, task, attempt) = match subject {
        AttemptSubject::Task(work) => (&work.job.job_id, &work.launch.spec.id, work.launch.attempt),
        AttemptSubject::Start { run, .. } => {
            return error_span!(target: "lote_span", "attempt", start_task = run);
        }
    };
    error_span!(target: "lote_span", "attempt", %job, %task, attempt = attempt.attempt.0)
}

pub(super) fn event(event: &AttemptEvent) {
    match event {
        AttemptEvent::Fetched(Ok(())) => debug!("fetched a task's inputs"),
        AttemptEvent::Prepared(Err(failure)) | AttemptEvent::Fetched(Err(failure)) => {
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
