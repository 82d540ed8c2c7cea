//! `lote job list`: the status of jobs, newest first.

use crate::client::{Client, code_of, part};
use crate::common::{Common, client};
use crate::output::{self, Column, Output, cell};
use crate::times::{self, Since};
use anyhow::{Context, bail, ensure};
use futures::{StreamExt, stream};
use lote_coordinator::api::native::jobs::{JobStatus, JobStatusInputs, SHOWN_MAX};
use lote_shared::model::Timestamp;
use lote_shared::words;
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt::Write;

/// Maximum number of concurrent requests of a command.
pub const CALLS_AT_ONCE: usize = 4;
const COLUMNS: [Column<'_>; 9] = [
    Column::Name("JOB"),
    Column::Words("STATE"),
    Column::Words("POOL"),
    Column::Number("WAITING"),
    Column::Number("RUNNING"),
    Column::Number("DONE"),
    Column::Number("FAILED"),
    Column::Number("AGE"),
    Column::Number("TOOK"),
];

const NO_PEOPLE: &str = "the coordinator is of an earlier build, which knows no owners of jobs; upgrade it";

/// The options that select jobs.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct Filter {
    /// Only your own jobs; with a key of the account, the jobs that no person owns
    #[arg(long)]
    pub mine: bool,
    /// Only jobs of this person
    #[arg(long, value_name = "USER", conflicts_with = "mine")]
    pub owner: Option<String>,
    /// Only jobs that were created since then: 2026-12-01, or how long ago, e.g. 12h or 7d
    #[arg(long, value_name = "TIME")]
    pub since: Option<Since>,
    /// Only jobs with this in their id or name
    #[arg(long, value_name = "TEXT")]
    pub name: Option<String>,
    #[arg(skip)]
    pub standing: Vec<JobStatus>,
}

impl Filter {
    pub fn of(standing: &[JobStatus]) -> Filter {
        Filter { standing: standing.to_vec(), ..Filter::default() }
    }

    /// Whether any condition is set.
    fn is_something(&self) -> bool {
        self.needs_people() || self.since.is_some() || self.name.is_some() || !self.standing.is_empty()
    }

    /// Whether the filter needs a coordinator that records the owners of jobs.
    fn needs_people(&self) -> bool {
        self.mine || self.owner.is_some()
    }

    fn query(&self) -> String {
        let standing: Vec<&str> = self.standing.iter().map(|one| one.as_str()).collect();
        let mut query = format!("standing={}&mine={}", standing.join(","), self.mine);
        let since = self.since.map(|Since(at)| at.0.to_string());
        for (name, value) in [("owner", &self.owner), ("since", &since), ("name", &self.name)] {
            if let Some(value) = value {
                let _ = write!(query, "&{name}={}", value.replace('&', "%26"));
            }
        }
        query
    }

    /// Applies the filter on the client, for answers from a coordinator of an earlier build.
    fn passes(&self, job: &Value) -> bool {
        let name = self.name.as_deref().unwrap_or_default().to_lowercase();
        let created = job["created"].as_str().and_then(Timestamp::parse).unwrap_or_default();
        (self.standing.is_empty() || self.standing.iter().any(|one| job["standing"] == one.as_str()))
            && self.since.is_none_or(|Since(since)| created >= since)
            && cell(&job["job"]).to_lowercase().contains(&name)
    }
}

#[derive(Debug, clap::Args)]
pub struct List {
    /// Only jobs in these states: running, waiting, done, failed, cancelled, timeout, skipped, idle, held
    #[arg(long, value_delimiter = ',')]
    state: Vec<JobStatus>,
    /// Show only this many of the newest [default: all; in a terminal, as many as fit]
    #[arg(long, value_name = "COUNT")]
    limit: Option<usize>,
    #[command(flatten)]
    filter: Filter,
    #[command(flatten)]
    common: Common,
}

pub async fn main(list: &List) -> anyhow::Result<()> {
    let client = client(&list.common)?;
    let in_sight = output::rows_in_sight().filter(|_| list.common.output == Output::Text);
    let most = list.limit.or(in_sight).unwrap_or(SHOWN_MAX);
    let filter = Filter { standing: list.state.clone(), ..list.filter.clone() };
    let (mut jobs, more) = newest(&client, &filter, most).await?;
    if list.common.output == Output::Json {
        let is_part = filter.is_something() || list.limit.is_some();
        if more > 0 && list.limit.is_none_or(|limit| limit > SHOWN_MAX) {
            let what = if is_part { "are not shown" } else { "have no task counts" };
            eprintln!("lote: {more} older ones {what}; `--state` shows those in one state");
        }
        let jobs = whole(&client, &jobs, is_part).await?;
        return output::say(Output::Json, &json!({ "jobs": jobs }), "");
    }
    let listed = jobs.len() as u64;
    // Hide retries, because the row of the original job includes them.
    jobs.retain(|job| job["isRetry"] != true);
    println!("{}", if jobs.is_empty() { "no jobs".to_owned() } else { table(&jobs) });
    if more > 0 {
        let all = listed + more;
        let next = match all <= SHOWN_MAX as u64 {
            true => format!("`--limit {all}` shows all"),
            false => "`--state` shows those in one state".to_owned(),
        };
        eprintln!("lote: {more} older ones are not shown; {next}");
    }
    Ok(())
}

/// The status of the newest jobs, in the format of `/lote/inspect/jobs`, and the number of jobs left out.
pub async fn newest(client: &Client, only: &Filter, most: usize) -> anyhow::Result<(Vec<Value>, u64)> {
    let path = format!("/lote/inspect/jobs?most={most}&{}", only.query());
    let mut found = match client.get(&path).await {
        Err(error) if code_of(&error) == "InvalidUri" => return one_by_one(client, only, most).await,
        found => found.context("listing jobs")?,
    };
    let Value::Array(mut jobs) = found["jobs"].take() else { bail!("the coordinator's answer has no jobs") };
    // A coordinator of an earlier build filters by state only.
    if jobs.iter().any(|job| job.get("owner").is_none()) {
        ensure!(!only.needs_people(), NO_PEOPLE);
        jobs.retain(|job| only.passes(job));
    }
    Ok((jobs, found["more"].as_u64().unwrap_or(0)))
}

/// Fallback of [`newest`] for a coordinator of an earlier build, which needs one request per job for the task counts.
async fn one_by_one(client: &Client, only: &Filter, most: usize) -> anyhow::Result<(Vec<Value>, u64)> {
    ensure!(!only.needs_people(), NO_PEOPLE);
    let mut jobs = client.list("/jobs", usize::MAX).await.context("listing jobs")?;
    jobs.sort_by_cached_key(|job| Reverse(job["creationTime"].as_str().and_then(Timestamp::parse)));
    let all = jobs.len();
    if !only.is_something() {
        jobs.truncate(most);
    }
    let asked = stream::iter(&jobs).map(|job| async move {
        let id = part(job["id"].as_str().unwrap_or_default());
        // A job that has been deleted since it was listed has no counts.
        let counts = client.get(&format!("/jobs/{id}/taskcounts")).await.unwrap_or_default();
        let held = job["state"] == "disabled";
        let details = if held { client.get(&format!("/lote/inspect/jobs/{id}")).await.ok() } else { None };
        stood(job, &counts["taskCounts"], &details.unwrap_or_default()["awaits"])
    });
    let mut shown: Vec<Value> = asked.buffered(CALLS_AT_ONCE).collect().await;
    shown.retain(|job| only.passes(job));
    let found = if only.is_something() { shown.len() } else { all };
    shown.truncate(most);
    let more = found.saturating_sub(shown.len());
    Ok((shown, more as u64))
}

fn stood(job: &Value, counts: &Value, awaits: &Value) -> Value {
    let (info, count) = (&job["executionInfo"], |name: &str| counts[name].as_u64().unwrap_or(0));
    let facts = JobStatusInputs {
        state: job["state"].as_str().unwrap_or_default(),
        terminate_reason: info["terminateReason"].as_str().unwrap_or_default(),
        waits_for_jobs: awaits[0].is_string(),
        active: count("active"),
        running: count("running"),
        failed: count("failed"),
        ended: 0,
    };
    json!({
        "job": job["id"], "standing": facts.standing().as_str(), "waitsFor": awaits[0], "pool": info["poolId"],
        "active": counts["active"], "running": counts["running"], "succeeded": counts["succeeded"],
        "failed": counts["failed"], "created": job["creationTime"], "ended": info["endTime"],
    })
}

/// The jobs in the format and order of the Batch API, with their task counts added.
async fn whole(client: &Client, shown: &[Value], is_part: bool) -> anyhow::Result<Vec<Value>> {
    let mut jobs = client.list("/jobs", usize::MAX).await.context("listing jobs")?;
    let shown: BTreeMap<&str, &Value> =
        shown.iter().filter_map(|job| Some((job["job"].as_str()?, job))).collect();
    let find = |job: &Value| shown.get(job["id"].as_str()?).copied();
    jobs.retain(|job| !is_part || find(job).is_some());
    for job in &mut jobs {
        let Some(found) = find(job).filter(|found| found["active"].is_u64()) else { continue };
        let count = |name: &str| found[name].as_u64().unwrap_or(0);
        for name in ["owner", "place", "startsInMs"].into_iter().filter(|name| !found[*name].is_null()) {
            job[name] = found[name].clone();
        }
        job["taskCounts"] = json!({
            "active": count("active"), "running": count("running"), "succeeded": count("succeeded"),
            "failed": count("failed"), "completed": count("succeeded") + count("failed"),
        });
    }
    Ok(jobs)
}

/// Formats the job table. The columns `OWNER` and `QUEUE` appear only if some job has a value for them.
pub fn table(jobs: &[Value]) -> String {
    let mut columns = COLUMNS.to_vec();
    let mut rows: Vec<Vec<String>> = jobs.iter().map(row).collect();
    type CellText = fn(&Value) -> String;
    let (turns, owners): (CellText, CellText) = (turn, |job| cell(&job["owner"]));
    for (at, member, heading, shown) in
        [(columns.len(), "place", "QUEUE", turns), (1, "owner", "OWNER", owners)]
    {
        if jobs.iter().any(|job| !job[member].is_null()) {
            columns.insert(at, Column::Words(heading));
            rows.iter_mut().zip(jobs).for_each(|(row, job)| row.insert(at, shown(job)));
        }
    }
    output::table(&columns, &rows)
}

/// A waiting job's position in the queue, with the estimated wait for a slot if finished tasks allow an estimate.
fn turn(job: &Value) -> String {
    let Some(place) = job["place"].as_u64() else { return "-".to_owned() };
    match job["startsInMs"].as_u64() {
        Some(ms) => format!("{place}, in ~{}", words::age(ms)),
        None => place.to_string(),
    }
}

/// Translates a job's `standing` from JSON into its name in text.
pub fn state_word(standing: &Value) -> String {
    let text = cell(standing);
    text.parse().map_or(text, |status: JobStatus| status.word().to_owned())
}

/// A job as a row of [`COLUMNS`].
fn row(job: &Value) -> Vec<String> {
    let state = match job["waitsFor"].as_str() {
        Some(other) => format!("waiting for {other}"),
        // The status from an early build has no `standing`.
        None if job["standing"].is_null() => cell(&job["state"]),
        None => state_word(&job["standing"]),
    };
    // An ended job has no waiting tasks, although some of its tasks may never have run.
    let is_over = !job["ended"].is_null();
    let waiting = if is_over && job["active"] != 0 { "-".to_owned() } else { cell(&job["active"]) };
    let took = if is_over { times::took(&job["created"], &job["ended"]) } else { "-".to_owned() };
    vec![
        cell(&job["job"]),
        state,
        cell(&job["pool"]),
        waiting,
        cell(&job["running"]),
        cell(&job["succeeded"]),
        cell(&job["failed"]),
        times::age(&job["created"]),
        took,
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[test]
    fn a_job_says_how_it_stands() {
        let job = |state: &str, reason: &str| json!({ "id": "j", "state": state, "executionInfo": { "poolId": "p", "terminateReason": reason } });
        let counts = json!({ "active": 5, "running": 0, "succeeded": 2, "failed": 0 });
        let state = |job: &Value, awaits: &Value| row(&stood(job, &counts, awaits))[1].clone();
        assert_eq!(state(&job("disabled", ""), &json!(["align"])), "waiting for align");
        assert_eq!(state(&job("disabled", ""), &Value::Null), "held");
        assert_eq!(state(&job("active", ""), &Value::Null), "waiting");
        let mut cancelled = stood(&job("completed", "UserTerminate"), &counts, &Value::Null);
        cancelled["ended"] = json!("2026-12-22T18:46:35Z");
        assert_eq!(row(&cancelled)[1..7], ["cancelled", "p", "-", "0", "2", "0"]);
    }

    #[test]
    fn owners_and_turns_are_shown_where_there_are_some() {
        let job = |more: Value| {
            let mut job = json!({ "job": "j", "standing": "waiting", "pool": "p", "active": 1 });
            job.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            job
        };
        assert!(!table(&[job(json!({}))]).contains("OWNER"));
        let shared =
            table(&[job(json!({ "owner": "anna", "place": 3, "startsInMs": 240_000 })), job(json!({}))]);
        let heading = shared.lines().next().unwrap();
        assert!(
            heading.starts_with("JOB  OWNER  STATE") && heading.trim_end().ends_with("QUEUE"),
            "{shared}"
        );
        assert!(shared.contains("anna") && shared.contains("3, in ~4 min"), "{shared}");
    }

    #[test]
    fn a_filter_is_one_query() {
        let filter =
            Filter { owner: Some("a&b c".to_owned()), ..Filter::of(&[JobStatus::Done, JobStatus::Failed]) };
        assert_eq!(filter.query(), "standing=done,failed&mine=false&owner=a%26b c");
        assert!(filter.needs_people() && !Filter::default().is_something());
    }
    #[tokio::test]
    async fn a_coordinator_of_an_earlier_build_is_asked_for_each_job() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = crate::client::tests::client_of(&listener);
        let made = |id: &str, second: u32| json!({ "id": id, "state": "active", "creationTime": format!("2026-12-22T18:46:{second}Z") });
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
            let names = |(jobs, more): (Vec<Value>, u64)| {
                (jobs.iter().map(|job| cell(&job["job"])).collect::<Vec<_>>().join(" "), more)
            };
            assert_eq!(names(newest(&client, &Filter::default(), 2).await.unwrap()), ("b c".to_owned(), 1));
            assert_eq!(
                names(newest(&client, &Filter::of(&[JobStatus::Waiting]), 9).await.unwrap()),
                ("c a".to_owned(), 0)
            );
        };
        tokio::select! { () = asked => {}, () = serve => unreachable!() }
    }
}
