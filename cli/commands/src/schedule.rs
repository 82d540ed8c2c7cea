//! `lote schedule`: jobs that are created at set times.

use crate::times::{self, Coming};
use anyhow::{Context, ensure};
use lote_api::filter::{JobFilter, TaskDetail};
use lote_api::schedule::{ScheduleSubmission, ScheduleTimes};
use lote_api::views::JobStatus;
use lote_client::options::{ClientOptions, client, reworded, show};
use lote_client::{Client, part};
use lote_jobs::submit::{self, Submit};
use lote_jobs::{files, local_time};
use lote_terminal::output::{self, Column, Output, cell};
use lote_types::typed::duration::Seconds;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::process::ExitCode;

const JOBS_SHOWN: usize = 10;
/// The ids are part of a URL, whose length is limited.
const IDS_PER_QUERY: usize = 50;
const COLUMNS: [Column<'_>; 6] = [
    Column::Name("SCHEDULE"),
    Column::Whole("STATE"),
    Column::Words("POOL"),
    Column::Whole("EVERY"),
    Column::Whole("NEXT JOB"),
    Column::Name("LATEST JOB"),
];

#[derive(Debug, clap::Subcommand)]
pub enum Schedule {
    /// Create a schedule. Each of its jobs runs one command, and starts when the one before has
    /// ended.
    Create(Box<Create>),
    /// List the schedules, and when each creates its next job.
    List {
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Show a schedule and its latest jobs.
    Show(One),
    /// Change when jobs are created. `create --replace` changes what they run.
    Change {
        /// Id of the schedule
        schedule: String,
        #[command(flatten)]
        times: Times,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Create no more jobs until `lote schedule enable`; a running job continues.
    Disable(One),
    /// Create jobs again, from the next time on.
    Enable(One),
    /// End a schedule for ever, and its running job; its jobs are kept.
    End(One),
    /// Delete a schedule with all of its jobs, their tasks and files.
    Delete(One),
}

#[derive(Debug, clap::Args)]
pub struct One {
    /// Id of the schedule
    schedule: String,
    #[command(flatten)]
    common: ClientOptions,
}

#[derive(Debug, Clone, Copy, clap::Args)]
pub struct Times {
    /// Interval between jobs, at least a minute, e.g. 10m, 1h, 1d [default: only one job]
    #[arg(long, value_name = "TIME")]
    every: Option<Seconds>,
    /// When the first job is created: 02:00 (local time), 2026-12-24T02:00Z, or 8h from now
    /// [default: now]
    #[arg(long, value_name = "TIME")]
    start_after: Option<Coming>,
    /// Create no more jobs after this time: 2026-12-31, or 30d from now
    #[arg(long, value_name = "TIME")]
    end: Option<Coming>,
    /// Skip a job that could not be created within this time, e.g. because the one before still
    /// runs [default: until the next]
    #[arg(long, value_name = "TIME")]
    window: Option<Seconds>,
}

#[derive(Debug, clap::Args)]
pub struct Create {
    /// Id of the schedule; its jobs are called SCHEDULE:job-1, SCHEDULE:job-2, …
    schedule: String,
    #[command(flatten)]
    times: Times,
    /// Replace the times and the command of a schedule that exists; its jobs stay
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    submit: Submit,
}

impl From<Times> for ScheduleTimes {
    fn from(times: Times) -> ScheduleTimes {
        ScheduleTimes {
            every_s: times.every.map(|Seconds(seconds)| seconds),
            window_s: times.window.map(|Seconds(seconds)| seconds),
            start_after: times.start_after.map(|Coming(at)| at),
            end: times.end.map(|Coming(at)| at),
        }
    }
}

impl Times {
    /// Writes the given options into the schedule, and keeps its other values.
    fn apply(self, schedule: &mut Value) {
        let span = |Seconds(seconds)| json!(format!("PT{seconds}S"));
        let time = |Coming(at)| json!(at.to_string());
        let members = [
            ("recurrenceInterval", self.every.map(span)),
            ("startWindow", self.window.map(span)),
            ("doNotRunUntil", self.start_after.map(time)),
            ("doNotRunAfter", self.end.map(time)),
        ];
        for (name, value) in members.into_iter().filter_map(|(name, value)| Some((name, value?))) {
            schedule[name] = value;
        }
    }
}

pub fn main(command: Schedule) -> anyhow::Result<ExitCode> {
    lote_client::runtime::block_on(async move {
        match command {
            Schedule::Create(create) => self::create(*create).await?,
            Schedule::List { common } => list(&common).await?,
            Schedule::Show(one) => self::show_one(&one).await?,
            Schedule::Change { schedule, times, common } => {
                let client = client(&common)?;
                let mut known = client.get(&path(&schedule)).await?["schedule"].take();
                let before = known.clone();
                times.apply(&mut known);
                ensure!(
                    known != before,
                    "nothing to change: give --every, --start-after, --end or --window"
                );

                client.patch(&path(&schedule), &json!({ "schedule": known })).await?;
                say(&client, &schedule, common.output).await?;
            }
            Schedule::Disable(one) => {
                let text = "creates no more jobs; `lote schedule enable` lets it continue";
                one.tell("disable", "disabled", text).await?;
            }
            Schedule::Enable(one) => one.tell("enable", "enabled", "creates jobs again").await?,
            Schedule::End(one) => {
                one.tell("terminate", "ended", "ends, and its running job with it").await?
            }
            Schedule::Delete(One { schedule, common }) => {
                let client = client(&common)?;
                let found = client.get(&path(&schedule)).await?;
                client.delete(&path(&schedule)).await?;

                if let Some(container) = files::of_job(&found["jobSpecification"]) {
                    let cleaned = files::clean_up(&client, container).await;
                    cleaned.context("removing the files that were sent with the schedule")?;
                }

                let text = format!("schedule {schedule} is being removed with its jobs");
                output::say(common.output, &json!({ "deleting": schedule }), &text)?;
            }
        }

        Ok(ExitCode::SUCCESS)
    })?
}

fn path(schedule: &str) -> String {
    format!("/jobschedules/{}", part(schedule))
}

impl One {
    async fn tell(&self, verb: &str, done: &str, text: &str) -> anyhow::Result<()> {
        let One { schedule, common } = self;
        client(common)?.post(&format!("{}/{verb}", path(schedule)), &json!({})).await?;
        output::say(
            common.output,
            &json!({ done: schedule }),
            &format!("schedule {schedule} {text}"),
        )
    }
}

async fn create(create: Create) -> anyhow::Result<()> {
    let Create { schedule, times, replace, mut submit } = create;
    let client = client(&submit.common)?;
    let request = ScheduleSubmission {
        id: schedule.clone(),
        times: times.into(),
        replaces: replace,
        ..Default::default()
    };
    let receipt = submit::schedule::send(&client, &mut submit, request).await?;

    if let Some(Coming(at)) = times.start_after {
        eprintln!("lote: the schedule starts at {}", local_time::shown(at));
    }
    for warning in &receipt.warnings {
        eprintln!("lote: {}", output::plain(warning));
    }
    if let Some(container) = &receipt.replaced_files {
        files::clean_up(&client, container)
            .await
            .context("removing the files of the old command")?;
    }

    say(&client, &schedule, submit.common.output).await
}

/// Prints when the schedule creates its next job.
async fn say(client: &Client, schedule: &str, output: Output) -> anyhow::Result<()> {
    let found = client.get(&path(schedule)).await?;
    let info = &found["executionInfo"];
    let latest = match &info["recentJob"]["id"] {
        Value::Null => String::new(),
        job => format!("; `lote job cat {}` shows what its latest job writes", cell(job)),
    };
    let next = match &info["nextRunTime"] {
        Value::Null => "creates no more jobs".to_owned(),
        next => format!("creates its next job {}", times::when(next)),
    };

    output::say(output, &found, &format!("schedule {schedule} {next}{latest}"))
}

async fn list(common: &ClientOptions) -> anyhow::Result<()> {
    let client = client(common)?;
    let schedules = client.list("/jobschedules", usize::MAX).await.context("listing schedules")?;
    output::list(common.output, "schedules", &schedules, &COLUMNS, row)?;

    if common.output == Output::Text {
        let latest: Vec<&Value> =
            schedules.iter().map(|one| &one["executionInfo"]["recentJob"]).collect();
        tell_failures(&statuses(&client, &latest).await);
    }
    Ok(())
}

/// The status of each job by its id. Azure's answers call a job `completed` even if it has failed.
async fn statuses(client: &Client, jobs: &[&Value]) -> BTreeMap<String, JobStatus> {
    let ids: Vec<String> =
        jobs.iter().filter_map(|job| job["id"].as_str().map(str::to_owned)).collect();

    let mut found = BTreeMap::new();
    for ids in ids.chunks(IDS_PER_QUERY) {
        let query =
            JobFilter { ids: ids.to_vec(), ..JobFilter::default() }.with(TaskDetail::Counts);
        match client.jobs(query).await {
            Ok(list) => found.extend(list.into_jobs().map(|job| (job.id, job.standing))),
            Err(error) => eprintln!("lote: cannot tell whether jobs have failed: {error:#}"),
        }
    }
    found
}

fn tell_failures(statuses: &BTreeMap<String, JobStatus>) {
    for (job, status) in statuses {
        if matches!(status, JobStatus::Failed | JobStatus::TimedOut) {
            eprintln!("lote: {job} has failed; `lote job show {job}` says why");
        }
    }
}

fn row(schedule: &Value) -> Vec<String> {
    let info = &schedule["executionInfo"];
    vec![
        cell(&schedule["id"]),
        cell(&schedule["state"]),
        cell(&schedule["jobSpecification"]["poolInfo"]["poolId"]),
        times::span(&schedule["schedule"]["recurrenceInterval"]),
        if info["nextRunTime"].is_null() {
            "-".to_owned()
        } else {
            times::when(&info["nextRunTime"])
        },
        cell(&info["recentJob"]["id"]),
    ]
}

async fn show_one(One { schedule, common }: &One) -> anyhow::Result<()> {
    let client = client(common)?;
    let mut found = client.get(&path(schedule)).await?;
    let jobs = client.list(&format!("{}/jobs", path(schedule)), usize::MAX).await?;
    if common.output == Output::Json {
        found["jobs"] = jobs.iter().map(|job| job["id"].clone()).collect();
        return show(&found);
    }

    println!("{}", output::table(&COLUMNS, &[row(&found)]));
    let times = &found["schedule"];
    for (name, what) in [("doNotRunUntil", "first job"), ("doNotRunAfter", "no jobs after")] {
        if !times[name].is_null() {
            println!("{what}: {}", cell(&times[name]));
        }
    }
    if !times["startWindow"].is_null() {
        println!("a job that is {} late is skipped", times::span(&times["startWindow"]));
    }

    let command = &found["jobSpecification"]["jobManagerTask"]["commandLine"];
    if !command.is_null() {
        println!("runs: {}", cell(command));
    }

    let latest: Vec<&Value> = jobs.iter().rev().take(JOBS_SHOWN).collect();
    let statuses = statuses(&client, &latest).await;
    let rows: Vec<_> = latest
        .iter()
        .map(|job| {
            let info = &job["executionInfo"];
            let status = statuses.get(&cell(&job["id"])).map(|status| status.word().to_owned());
            vec![
                cell(&job["id"]),
                reworded(status, None).unwrap_or_else(|| cell(&job["state"])),
                times::ago(&job["creationTime"]),
                times::took(&job["creationTime"], &info["endTime"]),
            ]
        })
        .collect();

    if !rows.is_empty() {
        let columns = [
            Column::Name("JOB"),
            Column::Whole("STATE"),
            Column::Number("CREATED"),
            Column::Number("TOOK"),
        ];
        println!("\n{}", output::table(&columns, &rows));
    }

    tell_failures(&statuses);
    Ok(())
}
