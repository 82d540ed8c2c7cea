//! `lote schedule`: jobs that are created at set times.

use crate::times::{self, FutureTime};
use anyhow::{Context, ensure};
use lote_api::job_control::schedule::{ScheduleSubmission, ScheduleTimes};
use lote_api::job_status::job_filter::{QueueFilter, TaskDetail};
use lote_api::job_status::job_views::JobStatus;
use lote_api::routes::Route;
use lote_client::batch_types::{BatchSchedule, WithJson, add_members};
use lote_client::common_options::{ClientOptions, choose_wording, client, print_json_value};
use lote_client::{Client, azure_routes};
use lote_jobs::local_time;
use lote_jobs::submit::{self, SubmitArguments};
use lote_terminal::output::{self, OutputFormat, TableColumn, one_line, or_dash};
use lote_terminal::{note, outln};
use lote_types::parse::duration::Seconds;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::process::ExitCode;

const JOBS_SHOWN_MAX: usize = 10;
/// The ids are part of a URL, whose length is limited.
const IDS_PER_QUERY: usize = 50;
const COLUMNS: [TableColumn<'_>; 6] = [
    TableColumn::Name("SCHEDULE"),
    TableColumn::Whole("STATE"),
    TableColumn::Words("POOL"),
    TableColumn::Whole("EVERY"),
    TableColumn::Whole("NEXT JOB"),
    TableColumn::Name("LATEST JOB"),
];

#[derive(Debug, clap::Subcommand)]
pub enum ScheduleCommand {
    /// Create a schedule. Each of its jobs runs one command, and starts only after the previous job
    /// has ended.
    Create(Box<ScheduleCreateArguments>),
    /// List the schedules, and when each creates its next job.
    List {
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Show a schedule and its latest jobs.
    Show(ScheduleIdArguments),
    /// Change when a schedule creates jobs. To change its command, use `create --replace`.
    Change {
        /// Id of the schedule
        schedule: String,
        #[command(flatten)]
        times: ScheduleTimeOptions,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Pause a schedule until `lote schedule enable`; a running job continues.
    Disable(ScheduleIdArguments),
    /// Resume a paused schedule at its next scheduled time.
    Enable(ScheduleIdArguments),
    /// End a schedule permanently and stop its running job. The records of the schedule's jobs are
    /// kept.
    End(ScheduleIdArguments),
    /// Delete a schedule with all of its jobs, their tasks and files.
    Delete(ScheduleIdArguments),
}

#[derive(Debug, clap::Args)]
pub struct ScheduleIdArguments {
    /// Id of the schedule
    schedule: String,
    #[command(flatten)]
    common: ClientOptions,
}

#[derive(Debug, Clone, Copy, clap::Args)]
pub struct ScheduleTimeOptions {
    /// Interval between jobs, at least a minute, e.g. 10m, 1h, 1d [default: only one job]
    #[arg(long, value_name = "TIME")]
    every: Option<Seconds>,
    /// When to create the first job, e.g. 02:00 (local time), 2026-12-24T02:00Z, or 8h from now
    /// [default: now]
    #[arg(long, value_name = "TIME")]
    start_after: Option<FutureTime>,
    /// Create no more jobs after this time, e.g. 2026-12-31, or 30d from now
    #[arg(long, value_name = "TIME")]
    end: Option<FutureTime>,
    /// Skip a job if it cannot be created within this time of being due, e.g. because the previous
    /// job is still running [default: until the next job is due]
    #[arg(long, value_name = "TIME")]
    window: Option<Seconds>,
}

#[derive(Debug, clap::Args)]
pub struct ScheduleCreateArguments {
    /// Id of the schedule; its jobs are called SCHEDULE:job-1, SCHEDULE:job-2, …
    schedule: String,
    #[command(flatten)]
    times: ScheduleTimeOptions,
    /// Replace the times and command of an existing schedule; its jobs are kept
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    submit: SubmitArguments,
}

impl From<ScheduleTimeOptions> for ScheduleTimes {
    fn from(times: ScheduleTimeOptions) -> ScheduleTimes {
        ScheduleTimes {
            every_s: times.every.map(|Seconds(seconds)| seconds),
            window_s: times.window.map(|Seconds(seconds)| seconds),
            start_after: times.start_after.map(|FutureTime(at)| at),
            end: times.end.map(|FutureTime(at)| at),
        }
    }
}

impl ScheduleTimeOptions {
    /// Writes the given options into the schedule, and keeps its other values.
    fn apply(self, schedule: &mut Value) {
        let span = |Seconds(seconds)| format!("PT{seconds}S");
        let time = |FutureTime(at)| at.to_string();
        let given = json!({
            "recurrenceInterval": self.every.map(span),
            "startWindow": self.window.map(span),
            "doNotRunUntil": self.start_after.map(time),
            "doNotRunAfter": self.end.map(time),
        });
        add_members(schedule, given);
    }
}

pub fn main(command: ScheduleCommand) -> anyhow::Result<ExitCode> {
    lote_client::async_runtime::block_on(async move {
        match command {
            ScheduleCommand::Create(arguments) => self::create(*arguments).await?,
            ScheduleCommand::List { common } => list(&common).await?,
            ScheduleCommand::Show(arguments) => self::show_schedule(&arguments).await?,
            ScheduleCommand::Change { schedule, times, common } => {
                let client = client(&common)?;
                let current = client.ask(azure_routes::SCHEDULE.at([&schedule])).await?;
                let mut settings = current.schedule.json.clone();
                times.apply(&mut settings);
                ensure!(
                    settings != current.schedule.json,
                    "nothing to change: give --every, --start-after, --end or --window"
                );

                let patch = json!({ "schedule": settings });
                client.call(azure_routes::PATCH_SCHEDULE.at([&schedule]).body(&patch)?).await?;
                report_next_job(&client, &schedule, common.output).await?;
            }
            ScheduleCommand::Disable(arguments) => {
                let text =
                    "is disabled and will not create jobs until you run `lote schedule enable`";
                arguments.send_action(azure_routes::DISABLE_SCHEDULE, "disabled", text).await?;
            }
            ScheduleCommand::Enable(arguments) => {
                let text = "is enabled and will create jobs again";
                arguments.send_action(azure_routes::ENABLE_SCHEDULE, "enabled", text).await?;
            }
            ScheduleCommand::End(arguments) => {
                let text = "is being ended, and its running job is being cancelled";
                arguments.send_action(azure_routes::TERMINATE_SCHEDULE, "ended", text).await?;
            }
            ScheduleCommand::Delete(ScheduleIdArguments { schedule, common }) => {
                client(&common)?.call(azure_routes::DELETE_SCHEDULE.at([&schedule])).await?;

                let text = format!("schedule {schedule} is being removed with its jobs");
                output::print_result(common.output, &json!({ "deleting": schedule }), &text)?;
            }
        }

        Ok(ExitCode::SUCCESS)
    })?
}

impl ScheduleIdArguments {
    async fn send_action(
        &self,
        route: Route<(), (), 1>,
        json_key: &str,
        outcome: &str,
    ) -> anyhow::Result<()> {
        let ScheduleIdArguments { schedule, common } = self;
        client(common)?.call(route.at([schedule])).await?;
        output::print_result(
            common.output,
            &json!({ json_key: schedule }),
            &format!("schedule {schedule} {outcome}"),
        )
    }
}

async fn create(arguments: ScheduleCreateArguments) -> anyhow::Result<()> {
    let ScheduleCreateArguments { schedule, times, replace, submit } = arguments;
    let output = submit.common.output;
    let client = client(&submit.common)?;
    let request = ScheduleSubmission {
        id: schedule.clone(),
        times: times.into(),
        replaces: replace,
        ..Default::default()
    };
    let receipt = submit::schedule::send(&client, submit, request).await?;

    if let Some(FutureTime(at)) = times.start_after {
        note!("the schedule starts at {}", local_time::format_local(at));
        let is_in_days = times.every.is_some_and(|Seconds(every)| every % (24 * 3_600) == 0);
        if is_in_days && local_time::has_clock_change(at) {
            note!("the interval is fixed, so the local time shifts with daylight saving time");
        }
    } else if !replace && output == OutputFormat::Text {
        note!("the first job starts now, because there is no --start-after");
    }
    for warning in &receipt.warnings {
        note!("{warning}");
    }

    report_next_job(&client, &schedule, output).await
}

/// Prints when the schedule creates its next job.
async fn report_next_job(
    client: &Client,
    schedule: &str,
    output: OutputFormat,
) -> anyhow::Result<()> {
    let details = client.call(azure_routes::SCHEDULE.at([schedule])).await?.read_with_json()?;
    let latest = latest_job(&details)
        .map(|job| format!("; `lote logs {job}` shows the output of its latest job"))
        .unwrap_or_default();
    let next = match details.execution_info.next_run_time.as_deref() {
        None => "will not create any more jobs".to_owned(),
        next => format!("will create its next job {}", times::when(next)),
    };

    output::print_result(output, &details.json, &format!("schedule {schedule} {next}{latest}"))
}

fn latest_job(schedule: &BatchSchedule) -> Option<String> {
    schedule.execution_info.recent_job.as_ref().map(|job| one_line(&job.id))
}

async fn list(common: &ClientOptions) -> anyhow::Result<()> {
    let client = client(common)?;
    let listed = client.ask_list_with_json(azure_routes::LIST_SCHEDULES).await;
    let schedules = listed.context("could not list schedules")?;
    output::print_list(common.output, "schedules", &schedules, &COLUMNS, row)?;

    if common.output == OutputFormat::Text {
        let latest: Vec<String> =
            schedules.iter().filter_map(|schedule| latest_job(schedule)).collect();
        report_failures(&fetch_job_statuses(&client, &latest).await);
    }
    Ok(())
}

/// The status of each job by its id. Azure's answers call a job `completed` even if it has failed.
async fn fetch_job_statuses(client: &Client, ids: &[String]) -> BTreeMap<String, JobStatus> {
    let mut statuses = BTreeMap::new();
    for ids in ids.chunks(IDS_PER_QUERY) {
        let query =
            QueueFilter { ids: ids.to_vec(), ..QueueFilter::default() }.with(TaskDetail::Counts);
        match client.jobs(query).await {
            Ok(list) => statuses.extend(list.into_jobs().map(|job| (job.id.clone(), job.status()))),
            Err(error) => {
                note!("could not check whether any scheduled jobs have failed: {error:#}")
            }
        }
    }
    statuses
}

fn is_failure(status: &JobStatus) -> bool {
    matches!(status, JobStatus::Failed | JobStatus::TimedOut)
}

fn report_failures(statuses: &BTreeMap<String, JobStatus>) {
    for (job, status) in statuses {
        if is_failure(status) {
            note!("{job} has completed with a failure; `lote show {job}` shows the reason");
        }
    }
}

fn row(schedule: &WithJson<BatchSchedule>) -> Vec<String> {
    vec![
        one_line(&schedule.id),
        one_line(&schedule.state),
        or_dash(schedule.job_specification.pool_info.pool_id.as_ref()),
        times::span(schedule.schedule.recurrence_interval.as_deref()),
        times::when(schedule.execution_info.next_run_time.as_deref()),
        or_dash(latest_job(schedule)),
    ]
}

async fn show_schedule(
    ScheduleIdArguments { schedule, common }: &ScheduleIdArguments,
) -> anyhow::Result<()> {
    let client = client(common)?;
    let mut details = client.call(azure_routes::SCHEDULE.at([schedule])).await?.read_with_json()?;
    let jobs =
        client.ask_list(azure_routes::LIST_SCHEDULED_JOBS.at([schedule]), usize::MAX).await?;
    let ids: Vec<String> = jobs.iter().map(|job| job.id.clone()).collect();
    if common.output == OutputFormat::Json {
        add_members(&mut details.json, json!({ "jobs": ids }));
        return print_json_value(&details.json);
    }

    outln!("{}", output::table(&COLUMNS, &[row(&details)]));
    let recurrence = &details.schedule;
    if let Some(time) = &recurrence.do_not_run_until {
        outln!("first job: {}", one_line(time));
    }
    if let Some(time) = &recurrence.do_not_run_after {
        outln!("no jobs after: {}", one_line(time));
    }
    if let Some(window) = &recurrence.start_window {
        outln!("a job that is {} late is skipped", times::span(Some(window)));
    }
    if let Some(command) = &details.job_specification.job_manager_task.command_line {
        outln!("runs: {}", one_line(command));
    }

    let first_shown = jobs.len().saturating_sub(JOBS_SHOWN_MAX);
    let statuses = fetch_job_statuses(&client, &ids[first_shown..]).await;
    let rows: Vec<_> = jobs[first_shown..]
        .iter()
        .rev()
        .map(|job| {
            let status = statuses.get(&job.id).map(|status| status.word());
            let created = job.creation_time.as_deref();
            vec![
                one_line(&job.id),
                one_line(choose_wording(status, None).unwrap_or(job.state.as_str())),
                times::ago(created),
                times::took(created, job.execution_info.end_time.as_deref()),
            ]
        })
        .collect();

    if !rows.is_empty() {
        let columns = [
            TableColumn::Name("JOB"),
            TableColumn::Whole("STATE"),
            TableColumn::Number("CREATED"),
            TableColumn::Number("TOOK"),
        ];
        outln!("\n{}", output::table(&columns, &rows));
    }

    report_failures(&statuses);
    Ok(())
}
