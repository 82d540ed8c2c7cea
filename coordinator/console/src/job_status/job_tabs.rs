//! The Events and Settings tabs of a job.

use super::specs::{self, SpecRedaction};
use crate::PageRequest;
use crate::format::{state, timestamp};
use crate::forms::{command_of_copy, copy_job};
use crate::page_url::link;
use crate::task_details::task_inputs;
use lote_api::wording;
use lote_coordinator::api::batch::operations::Operation;
use lote_coordinator::api::native::job_status::events::TaskEventBuffer;
use lote_core::state::{TaskEventKind, TaskLifecycleEvent};
use lote_types::model::{EndCause, JobId};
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
    let caller = &request.visitor.caller;
    let runs: Vec<JobId> = request.console.api.engine.read(|cluster| {
        let job = cluster.job_by_id(caller.account, job);
        let runs = job.into_iter().flat_map(|job| cluster.runs(job.key));
        let readable = runs.filter(|run| caller.may_read(cluster, run.id.as_str()));
        readable.map(|run| run.id.clone()).collect()
    });
    let buffer = request.app_data::<TaskEventBuffer>();
    let events =
        buffer.map(|buffer| buffer.latest(caller.account, &runs, EVENTS_MAX)).unwrap_or_default();
    let redaction = SpecRedaction::for_visitor(request);

    let is_cancelled = |event: &TaskLifecycleEvent| {
        event.failure.as_ref().and_then(|failure| failure.end_cause()) == Some(EndCause::Cancelled)
    };
    let describe = |event: &TaskLifecycleEvent| match event.happened {
        TaskEventKind::Start | TaskEventKind::SpecialStart => ("running", "started"),
        TaskEventKind::Complete | TaskEventKind::SpecialComplete => ("done", "ended"),
        TaskEventKind::Fail if is_cancelled(event) => ("cancelled", "cancelled"),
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
                        @let run = event.job.as_str();
                        tr {
                            td { (timestamp(event.at)) }
                            th scope="row" {
                                a href=(link(&["jobs", run, event.task.as_str()])) {
                                    (task_inputs::name_by_id(request, run, event.task.as_str()))
                                }
                            }
                            td { (state(class, text)) }
                            td { @if let Some(node) = &event.node { (wording::node(node)) } }
                            td.number { @if let Some(code) = event.exit_code { (code) } }
                            td {
                                @if let Some(failure) = &event.failure {
                                    (redaction.redact(&failure.message))
                                }
                            }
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
            @match copy {
                Err(obstacle) => { p { (obstacle.text()) } }
                Ok(original) => {
                    @let command = command_of_copy(&original);
                    pre tabindex="0" { (redaction.redact(&command)) }
                    button type="button" data-copy=(command) { "Copy" }
                    @if let Some(note) = original.left_out_note() {
                        p.note { (note) }
                    }
                }
            }
        }
        h2 { "Settings" }
        (specs::render(redaction, &spec, &SHOWN_PROPERTIES))
    }
}
