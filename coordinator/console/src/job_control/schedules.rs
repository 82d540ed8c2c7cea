//! Schedule pages: when each schedule creates its next job, and which jobs it has created.

use crate::PageRequest;
use crate::button_actions::{ActionOutcome, SubmittedForm};
use crate::format::{state, timestamp};
use crate::job_status::job_labels;
use crate::job_status::shown_job::ShownJob;
use crate::job_status::specs::SpecRedaction;
use crate::layout::{FormAction, HtmlPage, button};
use crate::page_url::link;
use lote_coordinator::api::batch::access::AccessProperties;
use lote_coordinator::api::batch::operations::Operation;
use lote_coordinator::api::error::{Code, Error};
use lote_coordinator::auth::rights::{Right, is_allowed};
use lote_types::format::duration;
use lote_types::model::{JobId, Span, Timestamp};
use lote_types::parse::duration::Seconds;
use maud::{Markup, html};
use serde_json::{Value, json};

/// Maximum number of jobs listed on a schedule's page.
const JOBS_SHOWN: usize = 100;

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn render_status(schedule: &Value) -> Markup {
    match text(&schedule["state"]) {
        "active" => state("running", "active"),
        "disabled" => state("waiting", "paused"),
        "completed" => state("done", "ended"),
        other => state("waiting", other),
    }
}

fn render_time(value: &Value) -> Markup {
    html! { @if let Some(at) = value.as_str().and_then(Timestamp::parse) { (timestamp(at)) } }
}

fn format_interval(value: &Value) -> Option<String> {
    value
        .as_str()
        .and_then(Span::parse)
        .and_then(Span::as_limit_ms)
        .map(|ms| Seconds(ms / 1_000).to_string())
}

pub async fn page(request: &PageRequest) -> HtmlPage {
    let response = request.perform(Operation::ScheduleList, &[], &Value::Null).await;
    let html = html! {
        div.head {
            h1 { "Schedules" }
            @if request.may_add() {
                div.deeds { a.button.main href=(link(&["new", "schedule"])) { "New schedule" } }
            }
        }
        @match response {
            Err(error) => { p.warning { (error.text()) } }
            Ok(response) => {
                @let schedules = response["value"].as_array().map(Vec::as_slice);
                (render_list(request, schedules.unwrap_or_default()))
            }
        }
    };
    HtmlPage::new("Schedules", vec![("schedules", html)])
}

fn render_list(request: &PageRequest, schedules: &[Value]) -> Markup {
    html! {
        @if schedules.is_empty() { p { "None. A schedule creates jobs at set times." } }
        @else {
            table {
                thead {
                    tr {
                        th { "Schedule" }
                        th { "State" }
                        th { "Pool" }
                        th { "Every" }
                        th { "Next job" }
                        th { "Latest job" }
                    }
                }
                tbody { @for schedule in schedules { tr {
                    @let (id, info) = (text(&schedule["id"]), &schedule["executionInfo"]);
                    th scope="row" { a href=(link(&["schedules", id])) { (id) } }
                    td { (render_status(schedule)) }
                    td { (text(&schedule["jobSpecification"]["poolInfo"]["poolId"])) }
                    td {
                        (format_interval(&schedule["schedule"]["recurrenceInterval"])
                            .unwrap_or_default())
                    }
                    td { (render_time(&info["nextRunTime"])) }
                    td {
                        @if let Some(job) = info["recentJob"]["id"].as_str() {
                            a href=(link(&["jobs", job])) { (job_labels::label(request, job)) }
                        }
                    }
                } } }
            }
        }
    }
}

/// Whether the visitor may change this schedule.
fn may_change(request: &PageRequest, schedule: &Value) -> bool {
    let caller = &request.visitor.caller;
    let id = schedule["id"].as_str().unwrap_or_default();
    let (principal, subject) = request.console.api.engine.read(|cluster| {
        (caller.who(cluster), AccessProperties::of_schedule(cluster, caller.account, id))
    });
    request.may_add()
        && is_allowed(&principal, Right::Change, subject.unwrap_or_default().owner.as_ref(), false)
}

pub async fn detail_page(request: &PageRequest, id: &str) -> Option<HtmlPage> {
    let schedule = request.perform(Operation::ScheduleGet, &[id], &Value::Null).await.ok()?;
    let mut request = request.clone();
    request.visitor.may_act = may_change(&request, &schedule);
    let request = &request;

    let targets = [("schedule", id)];
    let action = |kind, confirmation| FormAction { kind, targets: &targets, confirmation };
    let times = &schedule["schedule"];
    let info = &schedule["executionInfo"];
    let command = text(&schedule["jobSpecification"]["jobManagerTask"]["commandLine"]);
    let is_over = !["active", "disabled"].contains(&text(&schedule["state"]));

    let head = html! {
        div.head {
            h1 { (id) }
            p.note {
                (render_status(&schedule))
                @if let Some(every) = format_interval(&times["recurrenceInterval"]) {
                    " · every " (every)
                }
                @if !info["nextRunTime"].is_null() {
                    " · next job " (render_time(&info["nextRunTime"]))
                }
                @if !times["doNotRunAfter"].is_null() {
                    " · no jobs after " (render_time(&times["doNotRunAfter"]))
                }
                @if let Some(window) = format_interval(&times["startWindow"]) {
                    " · skips a job that is " (window) " late"
                }
            }
            div.deeds {
                @if schedule["state"] == "active" {
                    (button(request, "Pause", &action("schedule-pause", None)))
                }
                @if schedule["state"] == "disabled" {
                    (button(request, "Resume", &action("schedule-resume", None)))
                }
                @if !is_over {
                    (button(
                        request,
                        "End …",
                        &action(
                            "schedule-end",
                            Some("End the schedule permanently, and cancel its running job?")
                        )
                    ))
                }
                (button(
                    request,
                    "Delete …",
                    &action(
                        "schedule-delete",
                        Some("Delete the schedule with all of its jobs, their tasks and files?")
                    )
                ))
            }
        }
        @if !command.is_empty() {
            h2 { "Command of each job" }
            pre tabindex="0" { (SpecRedaction::for_visitor(request).redact(command)) }
        }
    };

    Some(HtmlPage::new(id, vec![("head", head), ("jobs", render_jobs(request, id).await)]))
}

/// The latest jobs of a schedule.
async fn render_jobs(request: &PageRequest, id: &str) -> Markup {
    let response =
        request.perform(Operation::ScheduleJobs, &[id], &Value::Null).await.unwrap_or_default();
    let ids = response["value"].as_array().into_iter().flatten().rev().take(JOBS_SHOWN);
    let account = request.visitor.caller.account;
    let row = |job: &Value| {
        let id = JobId::new(text(&job["id"])).ok()?;
        let label = job_labels::label(request, id.as_str());
        request.console.api.engine.read(|cluster| {
            let job = ShownJob::new(request, cluster, cluster.job_by_id(account, &id)?);
            let created = Timestamp(job.view.created);
            Some(html! { tr {
                th scope="row" { a href=(link(&["jobs", id.as_str()])) { (label) } }
                td { (job.render_status(cluster)) }
                td { (timestamp(created)) }
                td {
                    @if let Some(ended) = job.view.ended {
                        (duration(Timestamp(ended).since_ms(created)))
                    }
                }
            } })
        })
    };

    html! {
        h2 { "Latest jobs" }
        table {
            thead { tr { th { "Job" } th { "State" } th { "Created" } th { "Duration" } } }
            tbody { @for row in ids.filter_map(row) { (row) } }
        }
    }
}

/// Handles the buttons of a schedule's page.
pub async fn perform_action(
    request: &PageRequest,
    form: &SubmittedForm,
) -> Result<ActionOutcome, Error> {
    let schedule = form.get("schedule");
    let (operation, message) = match form.get("what") {
        "schedule-pause" => (
            Operation::ScheduleDisable,
            "The schedule is paused and will not create jobs. Any job that is already running will \
             continue.",
        ),
        "schedule-resume" => {
            (Operation::ScheduleEnable, "The schedule has been resumed and will create jobs again.")
        }
        "schedule-end" => (
            Operation::ScheduleTerminate,
            "The schedule is ending, and its running job is being cancelled.",
        ),
        "schedule-delete" => {
            request.perform(Operation::ScheduleDelete, &[schedule], &Value::Null).await?;
            return ActionOutcome::redirect("The schedule is being deleted.", link(&["schedules"]));
        }
        _ => return Err(Code::InvalidRequestBody.into()),
    };

    request.perform(operation, &[schedule], &json!({})).await?;
    ActionOutcome::message(message)
}
