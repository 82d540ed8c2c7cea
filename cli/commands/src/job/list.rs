//! `lote job list`: the status of jobs, newest first.

use crate::times::{self, Since};
use anyhow::Context;
use clap::builder::NonEmptyStringValueParser;
use lote_api::job_status::job_views::{JobStatus, JobView};
use lote_api::job_status::jobs::{LISTED_JOBS_MAX, NewestJobs, QueuePosition};
use lote_client::batch_types::{ResourceId, WithJson, add_members};
use lote_client::common_options::{ClientOptions, choose_wording, client, stdout_is_terminal};
use lote_client::jobs::views;
use lote_client::{Client, azure_routes};
use lote_jobs::follow::progress::batch_counts;
use lote_terminal::output::{self, OutputFormat, TableColumn, one_line, or_dash};
use lote_terminal::{note, outln};
use lote_types::format;
use lote_types::model::Timestamp;
use serde_json::json;
use std::collections::BTreeMap;
use std::fmt::Write;

/// Maximum number of concurrent requests of a command.
pub const CONCURRENT_REQUESTS_MAX: usize = 4;
const COLUMNS: [TableColumn<'_>; 9] = [
    TableColumn::Name("JOB"),
    TableColumn::Words("STATE"),
    TableColumn::Words("POOL"),
    TableColumn::Number("WAITING"),
    TableColumn::Number("RUNNING"),
    TableColumn::Number("DONE"),
    TableColumn::Number("FAILED"),
    TableColumn::Number("AGE"),
    TableColumn::Number("TOOK"),
];

/// The options that select jobs.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct JobListFilter {
    /// Only your own jobs. If you authenticate with an account key, this shows the jobs that are
    /// not owned by a signed-in user
    #[arg(long)]
    pub mine: bool,
    /// Only jobs of this user
    #[arg(long, value_name = "USER", conflicts_with = "mine")]
    pub owner: Option<String>,
    /// Only jobs created since this date, e.g. 2026-12-01, or within this period, e.g. 12h or 7d
    #[arg(long, value_name = "TIME")]
    pub since: Option<Since>,
    /// Only jobs whose id or name contains this text
    #[arg(long, value_name = "TEXT")]
    pub name: Option<String>,
    /// Only jobs whose name or command contains this text. For a job with several tasks, only the
    /// command shown in the queue is searched
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    pub search: Option<String>,
    #[arg(skip)]
    pub ended_before: Option<Timestamp>,
    #[arg(skip)]
    pub standing: Vec<JobStatus>,
    // Whether to ask for the overview of each job.
    #[arg(skip)]
    pub with_overview: bool,
}

impl JobListFilter {
    pub fn of(statuses: &[JobStatus]) -> JobListFilter {
        JobListFilter { standing: statuses.to_vec(), ..JobListFilter::default() }
    }

    /// Whether any condition is set.
    fn has_conditions(&self) -> bool {
        self.mine
            || self.owner.is_some()
            || self.since.is_some()
            || self.name.is_some()
            || self.search.is_some()
            || self.ended_before.is_some()
            || !self.standing.is_empty()
    }

    fn query_string(&self) -> String {
        let statuses: Vec<&str> = self.standing.iter().map(|status| status.as_str()).collect();
        let mut query = format!("standing={}&mine={}", statuses.join(","), self.mine);
        if self.with_overview {
            query.push_str("&overview=true");
        }
        let since = self.since.map(|Since(at)| at.0.to_string());
        let ended_before = self.ended_before.map(|at| at.0.to_string());
        for (name, value) in [
            ("owner", &self.owner),
            ("since", &since),
            ("name", &self.name),
            ("search", &self.search),
            ("endedBefore", &ended_before),
        ] {
            if let Some(value) = value {
                let _ = write!(query, "&{name}={}", value.replace('&', "%26"));
            }
        }
        query
    }
}

#[derive(Debug, clap::Args)]
pub struct JobListArguments {
    /// Only jobs in these states: running, waiting, done, failed, cancelled, timeout, skipped,
    /// idle, held
    #[arg(long, value_delimiter = ',')]
    state: Vec<JobStatus>,
    /// Show at most this many jobs, newest first [default: all; in a terminal, as many as fit]
    #[arg(long, value_name = "COUNT")]
    limit: Option<usize>,
    /// Refresh the table until Ctrl-C, and also show the cores and GPUs in use on each machine
    #[arg(long)]
    watch: bool,
    #[command(flatten)]
    filter: JobListFilter,
    #[command(flatten)]
    common: ClientOptions,
}

pub async fn main(arguments: &JobListArguments) -> anyhow::Result<()> {
    let visible_rows =
        output::visible_rows().filter(|_| arguments.common.output == OutputFormat::Text);
    let limit = arguments.limit.or(visible_rows).unwrap_or(LISTED_JOBS_MAX);
    let with_overview = arguments.common.output == OutputFormat::Text && stdout_is_terminal();
    let filter = JobListFilter {
        standing: arguments.state.clone(),
        with_overview,
        ..arguments.filter.clone()
    };
    if arguments.watch {
        return super::watch::run(&arguments.common, &filter, arguments.limit).await;
    }

    let client = client(&arguments.common)?;
    let (mut jobs, more) = fetch_newest(&client, &filter, limit).await?;

    if arguments.common.output == OutputFormat::Json {
        let is_partial = filter.has_conditions() || arguments.limit.is_some();
        if more > 0 && arguments.limit.is_none_or(|limit| limit > LISTED_JOBS_MAX) {
            let consequence =
                if is_partial { "are not shown" } else { "are listed without task counts" };
            note!(
                "{more} older jobs {consequence}; use `--state` to list only the jobs in one state"
            );
        }
        let jobs = fetch_batch_jobs(&client, &jobs, is_partial).await?;
        return output::print_result(OutputFormat::Json, &json!({ "jobs": jobs }), "");
    }

    let listed = jobs.len() as u64;
    // Hide retries, because the row of the original job includes them.
    jobs.retain(|job| !job.is_retry);
    outln!("{}", render(&jobs));

    if more > 0 {
        let total = listed + more;
        let hint = if total <= LISTED_JOBS_MAX as u64 {
            format!("use `--limit {total}` to list all of them")
        } else {
            "use `--state` to list only the jobs in one state".to_owned()
        };
        note!("only the newest jobs are listed, and {more} older ones are not shown; {hint}");
    }
    Ok(())
}

/// Formats the terminal's table if the jobs have overviews, and otherwise the table for pipes.
pub(super) fn render(jobs: &[JobView]) -> String {
    if jobs.is_empty() {
        "no jobs".to_owned()
    } else if jobs.iter().any(|job| job.overview.is_some()) {
        super::terminal_table::table(jobs)
    } else {
        table(jobs)
    }
}

/// The newest jobs, and the number of jobs left out.
pub async fn fetch_newest(
    client: &Client,
    filter: &JobListFilter,
    limit: usize,
) -> anyhow::Result<(Vec<JobView>, u64)> {
    let listed = views::newest_jobs(client, &filter.query_string(), limit).await;
    let NewestJobs { jobs, more } = listed.context("could not list jobs")?;
    Ok((jobs, more))
}

/// The jobs in the format and order of the Batch API, with their task counts added.
async fn fetch_batch_jobs(
    client: &Client,
    shown: &[JobView],
    is_partial: bool,
) -> anyhow::Result<Vec<WithJson<ResourceId>>> {
    let mut jobs =
        client.ask_list_with_json(azure_routes::LIST_RUNS).await.context("could not list jobs")?;
    let shown: BTreeMap<&str, &JobView> = shown.iter().map(|job| (job.id.as_str(), job)).collect();
    jobs.retain(|job| !is_partial || shown.contains_key(job.id.as_str()));

    for job in &mut jobs {
        let Some(view) = shown.get(job.id.as_str()) else { continue };
        let additions = json!({
            "owner": view.owner,
            "place": view.queue.map(|queue| queue.place),
            "startsInMs": view.queue.and_then(|queue| queue.in_ms),
            "number": view.number,
            "resultsWait": view.results_wait.then_some(true),
            "taskCounts": batch_counts(view.counts()),
        });
        add_members(&mut job.json, additions);
    }

    Ok(jobs)
}

/// Formats the table for pipes and `lote status`. The columns `OWNER` and `QUEUE` appear only if
/// some job has a value for them.
pub fn table(jobs: &[JobView]) -> String {
    let mut columns = COLUMNS.to_vec();
    let mut rows: Vec<Vec<String>> = jobs.iter().map(row).collect();
    let positions: Vec<_> = jobs.iter().map(|job| job.queue.map(format_queue_position)).collect();
    let owners = jobs.iter().map(|job| job.owner.as_deref().map(one_line)).collect();

    for (index, heading, cells) in [(columns.len(), "QUEUE", positions), (1, "OWNER", owners)] {
        if cells.iter().any(Option::is_some) {
            columns.insert(index, TableColumn::Words(heading));
            rows.iter_mut().zip(cells).for_each(|(row, text)| row.insert(index, or_dash(text)));
        }
    }

    output::table(&columns, &rows)
}

/// A waiting job's position in the queue, with the estimated wait for a slot if finished tasks
/// allow an estimate.
pub(super) fn format_queue_position(QueuePosition { place, in_ms }: QueuePosition) -> String {
    const HOUR_MS: u64 = 3_600_000;
    match in_ms {
        None => place.to_string(),
        // Round to the nearest hour: a wait of 1 h 59 min is not one of about an hour.
        Some(ms @ HOUR_MS..) => {
            format!("{place}, in ~{}", format::age(ms.saturating_add(HOUR_MS / 2)))
        }
        Some(ms) => format!("{place}, in ~{}", format::age(ms)),
    }
}

pub(super) fn state_label(job: &JobView) -> String {
    let awaited_label = job.waits_for_label.as_ref().filter(|_| stdout_is_terminal());
    match awaited_label.or(job.waits_for.as_ref()) {
        Some(other) => format!("waiting for {}", one_line(other)),
        None => one_line(&choose_wording(job.status_description(), job.status_text())),
    }
}

/// A job as a row of [`COLUMNS`].
fn row(job: &JobView) -> Vec<String> {
    // An ended job has no waiting tasks, although some of its tasks may never have run.
    let waiting = Some(job.active).filter(|active| job.ended.is_none() || *active == 0);
    let label = if stdout_is_terminal() { job.label.to_string() } else { job.id.clone() };
    vec![
        one_line(&label),
        state_label(job),
        one_line(&job.pool),
        or_dash(waiting),
        job.running.to_string(),
        job.succeeded.to_string(),
        job.failed.to_string(),
        times::age(job.created),
        or_dash(job.ended.map(|ended| times::elapsed(job.created, Some(ended)))),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Deserialize;
    use serde_json::Value;

    #[test]
    fn a_job_says_how_it_stands() {
        let job = |standing: &str| {
            let job = json!({ "id": "j", "standing": standing, "pool": "p", "active": 5 });
            JobView::deserialize(job).unwrap()
        };
        let follower = JobView { waits_for: Some("align".to_owned()), ..job("waiting") };
        assert_eq!(row(&follower)[1], "waiting for align");
        assert_eq!(row(&job("held"))[1], "held");

        let cancelled = JobView { succeeded: 2, ended: Some(1_000), ..job("cancelled") };
        assert_eq!(row(&cancelled)[1..7], ["cancelled", "p", "-", "0", "2", "0"]);
    }

    #[test]
    fn owners_and_turns_are_shown_where_there_are_some() {
        let job = |more: Value| {
            let mut job = json!({ "id": "j", "standing": "waiting", "pool": "p", "active": 1 });
            job.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            JobView::deserialize(job).unwrap()
        };
        assert!(!table(&[job(json!({}))]).contains("OWNER"));
        let shared = table(&[
            job(json!({ "owner": "anna", "queue": { "place": 3, "startsInMs": 240_000 } })),
            job(json!({})),
        ]);
        let heading = shared.lines().next().unwrap();
        assert!(
            heading.starts_with("JOB  OWNER  STATE") && heading.trim_end().ends_with("QUEUE"),
            "{shared}"
        );
        assert!(shared.contains("anna") && shared.contains("3, in ~4 min"), "{shared}");
    }

    #[test]
    fn a_wait_of_hours_is_rounded() {
        let position = QueuePosition { place: 2, in_ms: Some(119 * 60_000) };
        assert_eq!(format_queue_position(position), "2, in ~2 h");
    }

    #[test]
    fn a_filter_is_one_query() {
        let filter = JobListFilter {
            owner: Some("a&b c".to_owned()),
            ..JobListFilter::of(&[JobStatus::Done, JobStatus::Failed])
        };
        assert_eq!(filter.query_string(), "standing=done,failed&mine=false&owner=a%26b c");
        assert!(filter.has_conditions() && !JobListFilter::default().has_conditions());
    }
}
