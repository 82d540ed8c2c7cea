//! The form for a schedule whose jobs run one command each.

use super::equivalent_command::CommandWords;
use super::{FormValues, TextField, job, job_fields};
use crate::PageRequest;
use crate::page_url::link;
use lote_api::job_control::schedule::{ScheduleSubmission, ScheduleTimes};
use lote_coordinator::api::error::Error;
use lote_coordinator::api::native::job_control::submission::schedule;
use lote_types::model::Timestamp;
use lote_types::parse::duration::Seconds;
use lote_types::parse::timestamp;
use maud::{Markup, html};

/// The fields for times, each with its option of `lote schedule create`.
const TIME_OPTIONS: [(&str, &str); 4] = [
    ("every", "--every"),
    ("window", "--window"),
    ("start_after", "--start-after"),
    ("end", "--end"),
];

pub fn fields(request: &PageRequest, values: &FormValues) -> Markup {
    let field =
        |name, label, hint| TextField { name, label, hint, ..TextField::default() }.render(values);
    html! {
        (field("id", "Name", "Its jobs are called NAME:job-1, NAME:job-2, …"))
        (job::command_fields(request, values))
        (field(
            "every",
            "Every",
            "The interval between jobs, e.g. 10m, 1h or 1d; if empty, only one job is created"
        ))
        div.row data-moments {
            (field(
                "start_after",
                "First job",
                "A time such as 02:00 or 2030-12-24T02:00Z, or a delay such as 8h; if empty, the \
                 first job starts now"
            ))
            (field(
                "end",
                "No jobs after",
                "A time such as 2030-12-31T23:59Z, or a period from now such as 30d; a date alone \
                 means the start of that day in UTC"
            ))
        }
        (job::size_fields(values))
        details open[job::has_advanced_input(values, &["window"])] {
            summary { "More" }
            (field(
                "window",
                "Skip if late",
                "Skip a job that could not start within this time, e.g. 5m, because the previous \
                 job was still running",
            ))
            (job::advanced_fields(values))
        }
    }
}

fn parse_times(values: &mut FormValues, now: Timestamp) -> ScheduleTimes {
    let start_after = parse_time(values, "start_after", now);
    let end = parse_time(values, "end", now);
    if end.is_some_and(|end| end <= now.max(start_after.unwrap_or_default())) {
        values.add_error("end", "this time is before the first job, so no job would run");
    }

    ScheduleTimes {
        every_s: parse_seconds(values, "every"),
        window_s: parse_seconds(values, "window"),
        start_after,
        end,
    }
}

fn parse_seconds(values: &mut FormValues, name: &'static str) -> Option<u64> {
    let Seconds(seconds) = values.parse(name)?;
    if seconds < 60 {
        values.add_error(name, "the duration must be at least one minute");
    }
    Some(seconds)
}

fn parse_time(values: &mut FormValues, name: &'static str, now: Timestamp) -> Option<Timestamp> {
    let text: String = values.parse(name)?;
    timestamp::parse_future_time(&text, now).map_err(|reason| values.add_error(name, reason)).ok()
}

pub fn command(values: &mut FormValues, now: Timestamp) -> String {
    let job = job_fields::parse_common(values, None);
    parse_times(values, now);

    let mut words = CommandWords(["lote", "schedule", "create"].map(str::to_owned).into());
    words.0.push(values.require("id", "Enter a name"));
    for (name, option) in TIME_OPTIONS {
        words.add(option, Some(values.get(name)).filter(|time| !time.is_empty()));
    }

    words.add_pool(&job.settings);
    words.add_field_options(&job);
    words.add_command(&job.tasks.command, Vec::new());
    words.text()
}

pub async fn create(
    request: &PageRequest,
    values: &mut FormValues,
) -> Result<Option<String>, Error> {
    let description = job_fields::parse_common(values, None);
    let id = values.require("id", "Enter a name");
    let times = parse_times(values, (request.console.api.clock)());
    let expanded = description.tasks.expand().map_err(|reason| values.add_error("command", reason));
    let Some(expanded) = expanded.ok().filter(|_| values.is_valid()) else { return Ok(None) };

    let context = job::new_context(&expanded);
    let job = description.submission(expanded, context);
    let submission = ScheduleSubmission { id, times, replaces: false, job };

    schedule::submit(&request.console.api, &request.visitor.caller, &submission, None).await?;
    Ok(Some(link(&["schedules", &submission.id])))
}
