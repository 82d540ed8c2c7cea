//! The Events and Settings tabs of a job.

use super::specs::{self, SpecRedaction};
use crate::PageRequest;
use crate::format::{state, timestamp};
use crate::forms::copy_job;
use crate::page_url::link;
use crate::task_details::task_inputs;
use lote_api::wording;
use lote_coordinator::api::batch::operations::Operation;
use lote_coordinator::api::native::job_status::events::TaskEventBuffer;
use lote_core::state::{TaskEventKind, TaskLifecycleEvent};
use lote_types::model::JobId;
use maud::{Markup, html};
use serde_json::Value;

const EVENTS_MAX: usize = 200;
const SHOWN_PROPERTIES: [&str; 14] = [
    "displayName",
    "metadata",
    "poolInfo",
    "constraints",
    "maxParallelTasks",
    "allowTaskPreemption",
    "onAllTasksComplete",
    "onTaskFailure",
    "usesTaskDependencies",
    "commonEnvironmentSettings",
    "jobManagerTask",
    "jobPreparationTask",
    "jobReleaseTask",
    "networkConfiguration",
];

pub fn events(request: &PageRequest, job: &JobId) -> Markup {
    let events = request.app_data::<TaskEventBuffer>();
    let events = events
        .map(|events| events.latest(request.visitor.caller.account, job, EVENTS_MAX))
        .unwrap_or_default();

    let describe = |event: &TaskLifecycleEvent| match event.happened {
        TaskEventKind::Start | TaskEventKind::SpecialStart => ("running", "started"),
        TaskEventKind::Complete | TaskEventKind::SpecialComplete => ("done", "ended"),
        TaskEventKind::Fail => ("failed", "failed"),
        TaskEventKind::ScheduleFail => ("failed", "could not start on the node"),
        TaskEventKind::Requeue => ("waiting", "requeued"),
    };

    html! {
        h2 { "Latest events" }
        @if events.is_empty() {
            p {
                "No events. The coordinator keeps only a limited number of recent events, and \
                 discards them when it restarts."
            }
        }
        @else {
            table {
                thead { tr {
                    th { "Time" }
                    th { "Task" }
                    th { "Event" }
                    th { "Node" }
                    th.number { "Exit code" }
                    th { "Reason" }
                } }
                tbody {
                    @for event in &events {
                        @let (class, text) = describe(event);
                        tr {
                            td { (timestamp(event.at)) }
                            th scope="row" {
                                a href=(link(&["jobs", job.as_str(), event.task.as_str()])) {
                                    (task_inputs::name_by_id(
                                        request,
                                        job.as_str(),
                                        event.task.as_str(),
                                    ))
                                }
                            }
                            td { (state(class, text)) }
                            td { @if let Some(node) = &event.node { (wording::node(node)) } }
                            td.number { @if let Some(code) = event.exit_code { (code) } }
                            td { @if let Some(failure) = &event.failure { (failure.message) } }
                        }
                    }
                }
            }
        }
    }
}

pub async fn settings(request: &PageRequest, job: &JobId) -> Markup {
    let spec =
        request.perform(Operation::JobGet, &[job.as_str()], &Value::Null).await.unwrap_or_default();

    let key = request
        .console
        .api
        .engine
        .read(|cluster| Some(cluster.job_by_id(request.visitor.caller.account, job)?.key));
    let redaction = key.map_or_else(
        || SpecRedaction::for_visitor(request),
        |key| SpecRedaction::for_job(request, key),
    );
    let copy = if request.visitor.may_act { copy_job(request, job).ok() } else { None };

    html! {
        @if let Some(copy) = copy {
            h2 { "Command to submit it again" }
            @match copy.map(|job| (job.command(), job.copied)) {
                Err(obstacle) => { p { (obstacle.text()) } }
                Ok((command, copied)) => {
                    pre tabindex="0" { (redaction.redact(&command)) }
                    button type="button" data-copy=(command) { "Copy" }
                    @if let Some(note) = copied.and_then(|copied| copied.left_out_note()) {
                        p.note { (note) }
                    }
                }
            }
        }
        h2 { "Settings" }
        (specs::render(redaction, &spec, &SHOWN_PROPERTIES))
    }
}
