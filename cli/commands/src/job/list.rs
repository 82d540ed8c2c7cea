//! `lote job list`: the status of jobs, newest first.

use crate::times::{self, Since};
use anyhow::{Context, ensure};
use clap::builder::NonEmptyStringValueParser;
use futures::{StreamExt, stream};
use lote_api::errors::Code;
use lote_api::job_status::job_views::JobStatus;
use lote_api::job_status::jobs::{
    JobStatusInputs, JobSummary, LISTED_JOBS_MAX, NewestJobs, QueuePosition, ReportedTaskCounts,
};
use lote_api::routes;
use lote_client::batch_types::{BatchJob, JobTaskCounts, ResourceId, WithJson, add_members};
use lote_client::common_options::{ClientOptions, choose_wording, client, stdout_is_terminal};
use lote_client::{Client, encode_segment, has_code};
use lote_jobs::follow::progress::batch_counts;
use lote_terminal::output::{self, OutputFormat, TableColumn, one_line, or_dash};
use lote_terminal::{note, outln};
use lote_types::format;
use lote_types::model::{JobState, Timestamp};
use serde_json::json;
use std::cmp::Reverse;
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

const OWNERS_UNSUPPORTED: &str = "the coordinator runs an older build, which does not record the \
     owners of jobs; upgrade the coordinator";

const SEARCH_UNSUPPORTED: &str = "the coordinator runs an older build, which cannot search for \
     jobs by their command; upgrade the coordinator";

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
        self.needs_owners()
            || self.since.is_some()
            || self.name.is_some()
            || self.search.is_some()
            || self.ended_before.is_some()
            || !self.standing.is_empty()
    }

    /// Whether the filter needs a coordinator that records the owners of jobs.
    fn needs_owners(&self) -> bool {
        self.mine || self.owner.is_some()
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

    /// Applies the filter on the client, for answers from a coordinator of an earlier build.
    fn matches(&self, job: &JobSummary) -> bool {
        let name = self.name.as_deref().unwrap_or_default().to_lowercase();
        let created = job.created.as_deref().and_then(Timestamp::parse).unwrap_or_default();
        let status = job.standing.as_ref().and_then(|status| status.known());
        let state = job.state.known().unwrap_or_default();

        status.map_or(self.standing.is_empty(), |status| status.is_selected(state, &self.standing))
            && self.since.is_none_or(|Since(since)| created >= since)
            && job.job.to_lowercase().contains(&name)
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
pub(super) fn render(jobs: &[JobSummary]) -> String {
    if jobs.is_empty() {
        "no jobs".to_owned()
    } else if jobs.iter().any(|job| job.overview.is_some()) {
        super::terminal_table::table(jobs)
    } else {
        table(jobs)
    }
}

/// The status of the newest jobs, in the format of `/lote/inspect/jobs`, and the number of jobs
/// left out.
pub async fn fetch_newest(
    client: &Client,
    filter: &JobListFilter,
    limit: usize,
) -> anyhow::Result<(Vec<JobSummary>, u64)> {
    let request =
        routes::NEWEST_JOBS.request().query("most", &limit).query_text(&filter.query_string());
    let response = match client.call(request).await {
        Err(error) if has_code(&error, Code::InvalidUri) => {
            return fetch_newest_one_by_one(client, filter, limit).await;
        }
        response => response.context("could not list jobs")?,
    };

    let NewestJobs { mut jobs, more, is_searched } = response.read()?;
    ensure!(is_searched || filter.search.is_none(), SEARCH_UNSUPPORTED);

    // A coordinator of an earlier build filters by state only.
    if response.json()?["jobs"].get(0).is_some_and(|job| job.get("owner").is_none()) {
        ensure!(!filter.needs_owners(), OWNERS_UNSUPPORTED);
        jobs.retain(|job| filter.matches(job));
    }
    Ok((jobs, more))
}

/// Fallback of [`fetch_newest`] for a coordinator of an earlier build, which needs one request per
/// job for the task counts.
async fn fetch_newest_one_by_one(
    client: &Client,
    filter: &JobListFilter,
    limit: usize,
) -> anyhow::Result<(Vec<JobSummary>, u64)> {
    ensure!(!filter.needs_owners(), OWNERS_UNSUPPORTED);
    ensure!(filter.search.is_none(), SEARCH_UNSUPPORTED);

    let mut jobs: Vec<BatchJob> =
        client.fetch_list("/jobs", usize::MAX).await.context("could not list jobs")?;
    jobs.sort_by_cached_key(|job| Reverse(job.creation_time.as_deref().and_then(Timestamp::parse)));
    let total = jobs.len();
    if !filter.has_conditions() {
        jobs.truncate(limit);
    }

    let requests = stream::iter(&jobs).map(|job| async move {
        let id = encode_segment(&job.id);
        // A job that has been deleted since it was listed has no counts.
        let counts: JobTaskCounts =
            client.fetch(&format!("/jobs/{id}/taskcounts")).await.unwrap_or_default();
        let is_held = job.state == JobState::Disabled;
        let details =
            if is_held { client.ask(routes::INSPECT_JOB.at([&job.id])).await.ok() } else { None };
        summarize_job(job, counts.task_counts, &details.unwrap_or_default().awaits)
    });

    let mut shown: Vec<JobSummary> = requests.buffered(CONCURRENT_REQUESTS_MAX).collect().await;
    shown.retain(|job| filter.matches(job));
    let matching = if filter.has_conditions() { shown.len() } else { total };
    shown.truncate(limit);
    let more = matching.saturating_sub(shown.len());
    Ok((shown, more as u64))
}

fn summarize_job(
    job: &BatchJob,
    counts: Option<ReportedTaskCounts>,
    awaits: &[String],
) -> JobSummary {
    let info = &job.execution_info;
    let ReportedTaskCounts { active, running, failed, .. } = counts.unwrap_or_default();

    let inputs = JobStatusInputs {
        state: job.state.known().unwrap_or_default(),
        terminate_reason: info.terminate_reason.as_deref().unwrap_or_default(),
        waits_for_jobs: !awaits.is_empty(),
        active,
        running,
        failed,
        ended: 0,
    };
    JobSummary {
        job: job.id.clone(),
        standing: Some(inputs.status().into()),
        waits_for: awaits.first().cloned(),
        pool: or_dash(info.pool_id.as_ref()),
        counts,
        created: job.creation_time.clone(),
        ended: info.end_time.clone(),
        ..JobSummary::default()
    }
}

/// The jobs in the format and order of the Batch API, with their task counts added.
async fn fetch_batch_jobs(
    client: &Client,
    shown: &[JobSummary],
    is_partial: bool,
) -> anyhow::Result<Vec<WithJson<ResourceId>>> {
    let mut jobs: Vec<WithJson<ResourceId>> =
        client.fetch_list("/jobs", usize::MAX).await.context("could not list jobs")?;
    let shown: BTreeMap<&str, &JobSummary> =
        shown.iter().map(|job| (job.job.as_str(), job)).collect();
    jobs.retain(|job| !is_partial || shown.contains_key(job.id.as_str()));

    for job in &mut jobs {
        let Some(JobSummary { counts: Some(counts), number, owner, queue, results_wait, .. }) =
            shown.get(job.id.as_str()).copied()
        else {
            continue;
        };

        let additions = json!({
            "owner": owner,
            "place": queue.map(|queue| queue.place),
            "startsInMs": queue.and_then(|queue| queue.in_ms),
            "number": (*number > 0).then_some(number),
            "resultsWait": results_wait.then_some(true),
            "taskCounts": batch_counts(*counts),
        });
        add_members(&mut job.json, additions);
    }

    Ok(jobs)
}

/// Formats the table for pipes and `lote status`. The columns `OWNER` and `QUEUE` appear only if
/// some job has a value for them.
pub fn table(jobs: &[JobSummary]) -> String {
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

pub(super) fn state_label(job: &JobSummary) -> String {
    let awaited_label = job.waits_for_label.as_ref().filter(|_| stdout_is_terminal());
    match awaited_label.or(job.waits_for.as_ref()) {
        Some(other) => format!("waiting for {}", one_line(other)),
        None => one_line(&choose_wording(job.status_description(), job.status_text())),
    }
}

/// A job as a row of [`COLUMNS`].
fn row(job: &JobSummary) -> Vec<String> {
    // An ended job has no waiting tasks, although some of its tasks may never have run.
    let waiting =
        job.counts.map(|counts| counts.active).filter(|active| job.ended.is_none() || *active == 0);
    let created = job.created.as_deref();
    let label = job.label.as_ref().filter(|_| stdout_is_terminal());
    vec![
        one_line(&label.map_or_else(|| job.job.clone(), ToString::to_string)),
        state_label(job),
        one_line(&job.pool),
        or_dash(waiting),
        or_dash(job.counts.map(|counts| counts.running)),
        or_dash(job.counts.map(|counts| counts.succeeded)),
        or_dash(job.counts.map(|counts| counts.failed)),
        times::age(created),
        or_dash(job.ended.as_ref().map(|ended| times::took(created, Some(ended)))),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Deserialize;
    use serde_json::Value;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[test]
    fn a_job_says_how_it_stands() {
        let job = |state: &str, reason: &str| {
            let job = json!({
                "id": "j",
                "state": state,
                "executionInfo": { "poolId": "p", "terminateReason": reason },
            });
            BatchJob::deserialize(job).unwrap()
        };
        let counts = Some(ReportedTaskCounts { active: 5, running: 0, succeeded: 2, failed: 0 });
        let state =
            |job: &BatchJob, awaits: &[String]| row(&summarize_job(job, counts, awaits))[1].clone();
        assert_eq!(state(&job("disabled", ""), &["align".to_owned()]), "waiting for align");
        assert_eq!(state(&job("disabled", ""), &[]), "held");
        assert_eq!(state(&job("active", ""), &[]), "waiting");
        let mut cancelled = summarize_job(&job("completed", "UserTerminate"), counts, &[]);
        cancelled.ended = Some("2026-12-22T18:46:35Z".to_owned());
        assert_eq!(row(&cancelled)[1..7], ["cancelled", "p", "-", "0", "2", "0"]);
    }

    #[test]
    fn owners_and_turns_are_shown_where_there_are_some() {
        let job = |more: Value| {
            let mut job = json!({ "job": "j", "standing": "waiting", "pool": "p", "active": 1 });
            job.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            JobSummary::deserialize(job).unwrap()
        };
        assert!(!table(&[job(json!({}))]).contains("OWNER"));
        let shared = table(&[
            job(json!({ "owner": "anna", "place": 3, "startsInMs": 240_000 })),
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
        assert!(filter.needs_owners() && !JobListFilter::default().has_conditions());
    }
    #[tokio::test]
    async fn a_coordinator_of_an_earlier_build_is_asked_for_each_job() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = lote_client::testing::client_of(&listener).unwrap();
        let made = |id: &str, second: u32| {
            json!({
                "id": id,
                "state": "active",
                "creationTime": format!("2026-12-22T18:46:{second}Z"),
            })
        };
        let jobs = json!({ "value": [made("a", 10), made("b", 12), made("c", 11)] });
        let serve = async {
            while let Ok((mut connection, _)) = listener.accept().await {
                let mut request = vec![0; 4_096];
                let length = connection.read(&mut request).await.unwrap();
                let request = String::from_utf8_lossy(&request[..length]).into_owned();
                let (status, body) = match request.split([' ', '?']).nth(1).unwrap() {
                    "/lote/inspect/jobs" => ("400 Bad Request", json!({ "code": "InvalidUri" })),
                    "/jobs" => ("200 OK", jobs.clone()),
                    "/jobs/b/taskcounts" => ("200 OK", json!({ "taskCounts": { "running": 1 } })),
                    _ => ("200 OK", json!({ "taskCounts": { "active": 1 } })),
                };
                let body = body.to_string();
                let head = format!(
                    "HTTP/1.1 {status}\r\ncontent-length: {}\r\nconnection: close\r\n\r\n",
                    body.len()
                );
                connection.write_all((head + &body).as_bytes()).await.unwrap();
            }
        };
        let asked = async {
            let names = |(jobs, more): (Vec<JobSummary>, u64)| {
                (jobs.iter().map(|job| job.job.as_str()).collect::<Vec<_>>().join(" "), more)
            };
            assert_eq!(
                names(fetch_newest(&client, &JobListFilter::default(), 2).await.unwrap()),
                ("b c".to_owned(), 1)
            );
            assert_eq!(
                names(
                    fetch_newest(&client, &JobListFilter::of(&[JobStatus::Waiting]), 9)
                        .await
                        .unwrap()
                ),
                ("c a".to_owned(), 0)
            );
        };
        tokio::select! { () = asked => {}, () = serve => unreachable!() }
    }
}
