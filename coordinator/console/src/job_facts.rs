//! The Events and Settings tabs of a job.

use super::address::link;
use super::forms::copy_of;
use super::specs::{self, SpecRedaction};
use super::words::{moment, state};
use super::{PageRequest, inputs};
use lote_api::wording;
use lote_coordinator::api::batch::operations::Operation;
use lote_coordinator::api::native::events::TaskEvents;
use lote_core::state::{TaskEvent, TaskEventKind};
use lote_types::model::JobId;
use maud::{Markup, html};
use serde_json::Value;

const EVENTS: usize = 200;
const MADE_WITH: [&str; 14] = [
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

pub fn events(ask: &PageRequest, job: &JobId) -> Markup {
    let events = ask.part::<TaskEvents>();
    let events = events
        .map(|events| events.latest(ask.visitor.caller.account, job, EVENTS))
        .unwrap_or_default();

    let happened = |event: &TaskEvent| match event.happened {
        TaskEventKind::Start | TaskEventKind::SpecialStart => ("running", "started"),
        TaskEventKind::Complete | TaskEventKind::SpecialComplete => ("done", "ended"),
        TaskEventKind::Fail => ("failed", "failed"),
        TaskEventKind::ScheduleFail => ("failed", "could not run there"),
        TaskEventKind::Requeue => ("waiting", "waits again"),
    };

    html! {
        h2 { "Latest events" }
        @if events.is_empty() {
            p { "No events. A coordinator keeps only the latest events of all jobs, and none from before its start." }
        }
        @else {
            table {
                thead { tr { th { "At" } th { "Task" } th { "Event" } th { "Node" } th.number { "Exit code" } th { "Why" } } }
                tbody {
                    @for event in &events {
                        @let (class, text) = happened(event);
                        tr {
                            td { (moment(event.at)) }
                            th scope="row" { a href=(link(&["jobs", job.as_str(), event.task.as_str()])) { (inputs::name_by_id(ask, job.as_str(), event.task.as_str())) } }
                            td { (state(class, text)) }
                            td { @if let Some(node) = &event.node { (wording::node(node)) } }
                            td.number { @if let Some(code) = event.exit_code { (code) } }
                            td { @if let Some(why) = &event.failure { (why.message) } }
                        }
                    }
                }
            }
        }
    }
}

pub async fn settings(ask: &PageRequest, job: &JobId) -> Markup {
    let spec =
        ask.perform(Operation::JobGet, &[job.as_str()], &Value::Null).await.unwrap_or_default();

    let key = ask
        .console
        .api
        .engine
        .read(|cluster| Some(cluster.job_by_id(ask.visitor.caller.account, job)?.key));
    let veil = key.map_or_else(|| SpecRedaction::of(ask), |key| SpecRedaction::of_job(ask, key));
    let again = if ask.visitor.may_act { copy_of(ask, job).ok() } else { None };

    html! {
        @if let Some(again) = again {
            h2 { "The same again" }
            @match again.map(|job| job.command()) {
                Err(obstacle) => { p { (obstacle.text()) } }
                Ok(command) => {
                    pre tabindex="0" { (veil.text(&command)) }
                    button type="button" data-copy=(command) { "Copy" }
                }
            }
        }
        h2 { "Settings" }
        (specs::shown(veil, &spec, &MADE_WITH))
    }
}
