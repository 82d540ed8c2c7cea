//! The coordinator's debug lines about the life of tasks. They have only ids and codes, because
//! specs and the messages of failures may hold secrets.

use lote_core::state::{Action, TaskEventKind, TaskLifecycleEvent};

/// Logs the jobs and tasks that an action submits. The state may still refuse them.
pub fn submission(action: &Action) {
    match action.bare() {
        Action::JobAdd { spec } => tracing::debug!(job = %spec.id, "a job was submitted"),
        Action::JobsMake { jobs } => {
            jobs.iter().for_each(|job| tracing::debug!(job = %job.spec.id, "a job was submitted"));
        }
        Action::TasksAdd { job, .. } | Action::ArrayAdd { job, .. } => {
            tracing::debug!(%job, "tasks were submitted");
        }
        _ => {}
    }
}

pub fn event(event: &TaskLifecycleEvent) {
    let TaskLifecycleEvent { job, task, attempt, node, exit_code, .. } = event;
    let what = match event.happened {
        TaskEventKind::Start | TaskEventKind::SpecialStart => "is running",
        TaskEventKind::Complete | TaskEventKind::SpecialComplete => "has completed",
        TaskEventKind::Fail => "has failed",
        TaskEventKind::ScheduleFail | TaskEventKind::Requeue => "is queued again",
    };
    let failure = event.failure.as_ref().map(|failure| &failure.code);
    tracing::debug!(%job, %task, attempt, node, exit_code, failure, "recorded that a task {what}");
}
