//! The form for a schedule whose jobs run one command each.

use super::{Field, Typed, job};
use crate::PageRequest;
use crate::address::link;
use lote_api::schedule::{ScheduleSubmission, ScheduleTimes};
use lote_api::submission::Submission;
use lote_coordinator::api::batch::errors::Error;
use lote_coordinator::api::native::submission::schedule;
use lote_types::model::Timestamp;
use lote_types::typed::duration::Seconds;
use lote_types::typed::{moment, shell};
use maud::{Markup, html};

/// The fields for times, each with its option of `lote schedule create`.
const TIME_OPTIONS: [(&str, &str); 4] = [
    ("every", "--every"),
    ("window", "--window"),
    ("start_after", "--start-after"),
    ("end", "--end"),
];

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
        (job::size_fields(typed))
        details open[job::has_more(typed, &["window"])] {
            summary { "More" }
            (field("window", "Skip if late", "Skip a job that could not start within this time, e.g. 5m, because the one before still ran"))
            (job::last_fields(typed))
        }
    }
}

fn times(typed: &mut Typed, now: Timestamp) -> ScheduleTimes {
    ScheduleTimes {
        every_s: seconds(typed, "every"),
        window_s: seconds(typed, "window"),
        start_after: time(typed, "start_after", now),
        end: time(typed, "end", now),
    }
}

fn seconds(typed: &mut Typed, name: &'static str) -> Option<u64> {
    let Seconds(seconds) = typed.read(name)?;
    if seconds < 60 {
        typed.refuse(name, "it must be a minute or more");
    }
    Some(seconds)
}

fn time(typed: &mut Typed, name: &'static str, now: Timestamp) -> Option<Timestamp> {
    let text: String = typed.read(name)?;
    moment::coming(&text, now).map_err(|why| typed.refuse(name, why)).ok()
}

pub fn command(typed: &mut Typed, now: Timestamp) -> String {
    let job = job::one(typed);
    times(typed, now);

    let mut words = ["lote", "schedule", "create"].map(str::to_owned).to_vec();
    words.push(typed.needed("id", "What is it called?"));
    for (name, option) in TIME_OPTIONS {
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

    // `submission` cannot fail here: it only rejects invalid task numbers, and a schedule's job has
    // a single task.
    let job = Submission {
        key: uuid::Uuid::new_v4().simple().to_string(),
        ..job.submission("", None).unwrap_or_default()
    };
    let request = ScheduleSubmission { id, times, replaces: false, job };

    schedule::submit(&ask.console.api, &ask.visitor.caller, &request, None).await?;
    Ok(Some(link(&["schedules", &request.id])))
}
