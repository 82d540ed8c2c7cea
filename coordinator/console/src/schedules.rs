//! Schedule pages: when each schedule creates its next job, and which jobs it has created.

use super::actions::{Form, Said};
use super::address::link;
use super::layout::{FormAction, Page, button};
use super::specs::SpecRedaction;
use super::words::{moment, state};
use super::{PageRequest, jobs};
use lote_coordinator::api::batch::access::AccessProperties;
use lote_coordinator::api::batch::errors::{Code, Error};
use lote_coordinator::api::batch::operations::Operation;
use lote_coordinator::auth::rights::{Right, may};
use lote_core::state::JobRecord;
use lote_types::model::{JobId, Span, Timestamp};
use lote_types::typed::duration::Seconds;
use lote_types::words::duration;
use maud::{Markup, html};
use serde_json::{Value, json};

/// Maximum number of jobs listed on a schedule's page.
const JOBS_SHOWN: usize = 100;

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn standing(schedule: &Value) -> Markup {
    match text(&schedule["state"]) {
        "active" => state("running", "active"),
        "disabled" => state("waiting", "paused"),
        "completed" => state("done", "ended"),
        other => state("waiting", other),
    }
}

fn time(value: &Value) -> Markup {
    html! { @if let Some(at) = value.as_str().and_then(Timestamp::parse) { (moment(at)) } }
}

fn span(value: &Value) -> Option<String> {
    value
        .as_str()
        .and_then(Span::parse)
        .and_then(Span::as_limit_ms)
        .map(|ms| Seconds(ms / 1_000).to_string())
}

pub async fn page(ask: &PageRequest) -> Page {
    let found = ask.perform(Operation::ScheduleList, &[], &Value::Null).await;
    let html = html! {
        div.head {
            h1 { "Schedules" }
            @if ask.may_add() { div.deeds { a.button.main href=(link(&["new", "schedule"])) { "New schedule" } } }
        }
        @match found {
            Err(error) => { p.warning { (error.text()) } }
            Ok(found) => { (listed(found["value"].as_array().map(Vec::as_slice).unwrap_or_default())) }
        }
    };
    Page::new("Schedules", vec![("schedules", html)])
}

fn listed(schedules: &[Value]) -> Markup {
    html! {
        @if schedules.is_empty() { p { "None. A schedule creates jobs at set times." } }
        @else {
            table {
                thead { tr { th { "Schedule" } th { "State" } th { "Pool" } th { "Every" } th { "Next job" } th { "Latest job" } } }
                tbody { @for schedule in schedules { tr {
                    @let (id, info) = (text(&schedule["id"]), &schedule["executionInfo"]);
                    th scope="row" { a href=(link(&["schedules", id])) { (id) } }
                    td { (standing(schedule)) }
                    td { (text(&schedule["jobSpecification"]["poolInfo"]["poolId"])) }
                    td { (span(&schedule["schedule"]["recurrenceInterval"]).unwrap_or_default()) }
                    td { (time(&info["nextRunTime"])) }
                    td { @if let Some(job) = info["recentJob"]["id"].as_str() { a href=(link(&["jobs", job])) { (job) } } }
                } } }
            }
        }
    }
}

/// Whether the visitor may change this schedule.
fn may_change(ask: &PageRequest, schedule: &Value) -> bool {
    let caller = &ask.visitor.caller;
    let id = schedule["id"].as_str().unwrap_or_default();
    let (who, subject) = ask.console.api.engine.read(|cluster| {
        (caller.who(cluster), AccessProperties::of_schedule(cluster, caller.account, id))
    });
    ask.may_add() && may(&who, Right::Change, subject.unwrap_or_default().owner.as_ref(), false)
}

pub async fn one(ask: &PageRequest, id: &str) -> Option<Page> {
    let schedule = ask.perform(Operation::ScheduleGet, &[id], &Value::Null).await.ok()?;
    let mut ask = ask.clone();
    ask.visitor.may_act = may_change(&ask, &schedule);
    let ask = &ask;

    let names = [("schedule", id)];
    let deed = |what, asks| FormAction { what, names: &names, asks };
    let times = &schedule["schedule"];
    let info = &schedule["executionInfo"];
    let command = text(&schedule["jobSpecification"]["jobManagerTask"]["commandLine"]);
    let is_over = !["active", "disabled"].contains(&text(&schedule["state"]));

    let head = html! {
        div.head {
            h1 { (id) }
            p.note {
                (standing(&schedule))
                @if let Some(every) = span(&times["recurrenceInterval"]) { " · every " (every) }
                @if !info["nextRunTime"].is_null() { " · next job " (time(&info["nextRunTime"])) }
                @if !times["doNotRunAfter"].is_null() { " · no jobs after " (time(&times["doNotRunAfter"])) }
                @if let Some(window) = span(&times["startWindow"]) { " · skips a job that is " (window) " late" }
            }
            div.deeds {
                @if schedule["state"] == "active" { (button(ask, "Pause", &deed("schedule-pause", None))) }
                @if schedule["state"] == "disabled" { (button(ask, "Resume", &deed("schedule-resume", None))) }
                @if !is_over { (button(ask, "End …", &deed("schedule-end", Some("End the schedule for ever, and its running job?")))) }
                (button(ask, "Delete …", &deed("schedule-delete", Some("Delete the schedule with all of its jobs, their tasks and files?"))))
            }
        }
        @if !command.is_empty() { h2 { "Each job runs" } pre tabindex="0" { (SpecRedaction::of(ask).text(command)) } }
    };

    Some(Page::new(id, vec![("head", head), ("jobs", made(ask, id).await)]))
}

/// The latest jobs of a schedule.
async fn made(ask: &PageRequest, id: &str) -> Markup {
    let found = ask.perform(Operation::ScheduleJobs, &[id], &Value::Null).await.unwrap_or_default();
    let ids = found["value"].as_array().into_iter().flatten().rev().take(JOBS_SHOWN);
    let account = ask.visitor.caller.account;
    let row = |job: &Value| {
        let id = JobId::new(text(&job["id"])).ok()?;
        ask.console.api.engine.read(|cluster| {
            let job: &JobRecord = cluster.job_by_id(account, &id)?;
            Some(html! { tr {
                th scope="row" { a href=(link(&["jobs", id.as_str()])) { (id) } }
                td { (jobs::standing(cluster, job)) }
                td { (moment(job.created)) }
                td { @if let Some(ended) = job.ended { (duration(ended.since_ms(job.created))) } }
            } })
        })
    };

    html! {
        h2 { "Latest jobs" }
        table {
            thead { tr { th { "Job" } th { "State" } th { "Created" } th { "Took" } } }
            tbody { @for row in ids.filter_map(row) { (row) } }
        }
    }
}

/// Handles the buttons of a schedule's page.
pub async fn carry_out(ask: &PageRequest, form: &Form) -> Result<Said, Error> {
    let schedule = form.get("schedule");
    let (operation, text) = match form.get("what") {
        "schedule-pause" => {
            (Operation::ScheduleDisable, "It creates no more jobs. A running job continues.")
        }
        "schedule-resume" => (Operation::ScheduleEnable, "It creates jobs again."),
        "schedule-end" => (Operation::ScheduleTerminate, "It ends, and its running job with it."),
        "schedule-delete" => {
            ask.perform(Operation::ScheduleDelete, &[schedule], &Value::Null).await?;
            return Said::away("It is being deleted.", link(&["schedules"]));
        }
        _ => return Err(Code::InvalidRequestBody.into()),
    };

    ask.perform(operation, &[schedule], &json!({})).await?;
    Said::here(text)
}
