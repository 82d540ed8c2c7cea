//! The form for a schedule whose jobs run one command each.

use super::{Field, Typed, job};
use crate::PageRequest;
use crate::address::link;
use lote_coordinator::api::batch::errors::Error;
use lote_coordinator::api::batch::operations::Operation;
use lote_coordinator::api::native::submission::specs::for_schedule;
use lote_shared::model::Timestamp;
use lote_shared::typed::duration::Seconds;
use lote_shared::typed::{moment, shell};
use maud::{Markup, html};
use serde_json::{Value, json};

/// The duration fields, each with its names in the CLI and in the Azure Batch API.
const SPANS: [(&str, &str, &str); 2] =
    [("every", "--every", "recurrenceInterval"), ("window", "--window", "startWindow")];
const TIMES: [(&str, &str, &str); 2] =
    [("start_after", "--start-after", "doNotRunUntil"), ("end", "--end", "doNotRunAfter")];

pub fn fields(ask: &PageRequest, typed: &Typed) -> Markup {
    let field = |name, label, hint| Field { name, label, hint, ..Field::default() }.shown(typed);
    html! {
        (field("id", "Name", "Its jobs are called NAME:job-1, NAME:job-2, …"))
        (job::first_fields(ask, typed))
        (field("every", "Every", "From one job to the next, e.g. 10m, 1h or 1d; one job if empty"))
        div.row {
            (field("start_after", "First job", "2026-12-24T02:00Z, or 8h from now; now if empty"))
            (field("end", "No jobs after", "2026-12-31, or 30d from now"))
        }
        details open[job::has_more(typed, &["window"])] {
            summary { "More" }
            (field("window", "Skip if late", "Skip a job that could not start within this time, e.g. 5m, because the one before still ran"))
            (job::last_fields(typed))
        }
    }
}

/// Builds the schedule's timing in the Azure Batch API's format.
fn times(typed: &mut Typed, now: Timestamp) -> Value {
    let mut times = json!({});
    for (name, _, member) in SPANS {
        if let Some(Seconds(seconds)) = typed.read(name) {
            times[member] = json!(format!("PT{seconds}S"));
            if seconds < 60 {
                typed.refuse(name, "it must be a minute or more");
            }
        }
    }
    for (name, _, member) in TIMES {
        match typed.get(name).to_owned().as_str() {
            "" => {}
            text => match moment::coming(text, now) {
                Ok(at) => times[member] = json!(at.to_string()),
                Err(why) => typed.refuse(name, why),
            },
        }
    }
    times
}

pub fn command(typed: &mut Typed, now: Timestamp) -> String {
    let job = job::one(typed);
    times(typed, now);
    let mut words = ["lote", "schedule", "create"].map(str::to_owned).to_vec();
    words.push(typed.needed("id", "What is it called?"));
    for (name, option, _) in SPANS.into_iter().chain(TIMES) {
        if !typed.get(name).is_empty() {
            words.extend([option.to_owned(), typed.get(name).to_owned()]);
        }
    }
    words.extend(job.options());
    words.push("--".to_owned());
    words.extend(job.words);
    shell::pasted(&words)
}

pub async fn make(ask: &PageRequest, typed: &mut Typed) -> Result<Option<String>, Error> {
    let job = job::one(typed);
    let id = typed.needed("id", "What is it called?");
    let times = times(typed, (ask.console.api.clock)());
    if !typed.is_good() {
        return Ok(None);
    }
    // `submission` cannot fail here: it only rejects invalid task numbers, and a schedule's job has a single task.
    let specification = for_schedule(&job.submission("", None).unwrap_or_default());
    let body = json!({ "id": id, "schedule": times, "jobSpecification": specification });
    ask.perform(Operation::ScheduleAdd, &[], &body).await?;
    Ok(Some(link(&["schedules", &id])))
}
