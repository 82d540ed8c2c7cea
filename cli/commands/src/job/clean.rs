//! `lote job clean`: lists the caller's ended jobs that match some filters, and deletes them after
//! a confirmation. The coordinator decides which of them are still needed.

use super::list::{self, JobListFilter, fetch_newest};
use super::terminal_table;
use anyhow::ensure;
use clap::builder::NonEmptyStringValueParser;
use lote_api::job_control::job_cleanup::{CleanRequest, CleanResponse, JOBS_MAX, SpareReason};
use lote_api::job_status::job_names::name_contains;
use lote_api::job_status::job_views::{JobStatus, JobView};
use lote_api::job_status::jobs::LISTED_JOBS_MAX;
use lote_api::routes;
use lote_client::Client;
use lote_client::common_options::{ClientOptions, client};
use lote_shared::clock;
use lote_terminal::output::{self, OutputFormat};
use lote_terminal::{confirmation, errln, note, outln};
use lote_types::model::Timestamp;
use lote_types::parse::duration::Seconds;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal;

const ENDED: [JobStatus; 5] = [
    JobStatus::Done,
    JobStatus::Failed,
    JobStatus::Cancelled,
    JobStatus::Skipped,
    JobStatus::TimedOut,
];
/// Maximum number of spared jobs that are named for each reason.
const NAMED_JOBS_MAX: usize = 10;

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("filters").multiple(true))]
pub struct CleanArguments {
    /// Only jobs in these states: done, failed, cancelled, timeout, skipped
    #[arg(long, value_delimiter = ',', value_parser = parse_ended_status, group = "filters")]
    state: Vec<JobStatus>,
    /// Only jobs whose name contains this text
    #[arg(long, value_name = "TEXT", group = "filters")]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    name: Option<String>,
    /// Only jobs whose name or command contains this text
    #[arg(long, value_name = "TEXT", group = "filters")]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    search: Option<String>,
    /// Only jobs that ended more than this long ago, e.g. 12h or 30d
    #[arg(long, value_name = "TIME", group = "filters")]
    older_than: Option<Seconds>,
    /// Delete without asking for confirmation; requires at least one filter
    #[arg(long, short, requires = "filters")]
    yes: bool,
    #[command(flatten)]
    common: ClientOptions,
}

fn parse_ended_status(text: &str) -> Result<JobStatus, String> {
    let status = text.parse().ok().filter(|status| ENDED.contains(status));
    status.ok_or_else(|| {
        let names = ENDED.map(JobStatus::word).join(", ");
        format!("`{text}` is not one of the states in which a job can end; choose from: {names}")
    })
}

impl CleanArguments {
    fn filter(&self) -> JobListFilter {
        let before = |Seconds(age): Seconds| {
            Timestamp(clock::wall().0.saturating_sub(age.saturating_mul(1_000)))
        };
        JobListFilter {
            mine: true,
            name: self.name.clone(),
            search: self.search.clone(),
            ended_before: self.older_than.map(before),
            with_overview: true,
            ..JobListFilter::of(if self.state.is_empty() { &ENDED } else { &self.state })
        }
    }
}

pub(super) async fn main(arguments: &CleanArguments) -> anyhow::Result<()> {
    let client = client(&arguments.common)?;
    let output = arguments.common.output;
    let filter = arguments.filter();

    let (matching, more) = fetch_matching(&client, &filter).await?;
    let numbers: Vec<u32> = matching.iter().map(JobView::key).collect();
    let plan = clean(&client, &numbers, true).await?;
    let mut chosen: BTreeSet<u32> = plan.deleted.iter().copied().collect();

    if !chosen.is_empty() {
        let listed: Vec<JobView> =
            matching.iter().filter(|job| chosen.contains(&job.key())).cloned().collect();
        match output {
            OutputFormat::Text => outln!("{}", list::render(&listed)),
            OutputFormat::Json => errln!("{}", list::render(&listed)),
        }
    }
    report_spared(&plan);

    if !chosen.is_empty() && !arguments.yes {
        confirm(chosen.len())?;
        // A job may have been retried while the question was open.
        let (current, _) = fetch_matching(&client, &filter).await?;
        chosen = current.iter().map(JobView::key).filter(|job| chosen.contains(job)).collect();
    }

    let mut outcome = clean(&client, &Vec::from_iter(chosen), false).await?;
    report_spared(&outcome);
    if more > 0 {
        note!("{more} older jobs match too; run the command again to delete them");
    }

    let text = match outcome.deleted.len() {
        0 => "there are no jobs to delete".to_owned(),
        count => format!("jobs deleted: {count}"),
    };
    outcome.spared.extend(plan.spared);
    output::print_result(output, &outcome_json(&outcome, &matching), &text)
}

/// Lists the matching jobs, and counts the older ones that exceed the size of a list.
async fn fetch_matching(
    client: &Client,
    filter: &JobListFilter,
) -> anyhow::Result<(Vec<JobView>, u64)> {
    let (mut jobs, more) = fetch_newest(client, filter, LISTED_JOBS_MAX).await?;

    // The list's own filter also matches the random digits of an id.
    let has_name = |job: &JobView, text: &str| {
        let name = job.overview.as_deref().and_then(|overview| terminal_table::name(job, overview));
        name_contains(&job.id, name.map(String::as_str), text)
    };
    jobs.retain(|job| !job.is_retry && filter.name.as_ref().is_none_or(|text| has_name(job, text)));
    Ok((jobs, more))
}

async fn clean(client: &Client, jobs: &[u32], dry_run: bool) -> anyhow::Result<CleanResponse> {
    let mut total = CleanResponse::default();
    for chunk in jobs.chunks(JOBS_MAX) {
        let request = CleanRequest { jobs: chunk.to_vec(), dry_run };
        let response = client.ask(routes::CLEAN_JOBS.body(&request)?).await?;

        total.deleted.extend(response.deleted);
        total.spared.extend(response.spared);
    }
    Ok(total)
}

fn confirm(count: usize) -> anyhow::Result<()> {
    ensure!(
        std::io::stdin().is_terminal(),
        "nothing was deleted, because there is no terminal to ask for confirmation; pass --yes and \
         a filter to delete the matching jobs ({count} in total)"
    );

    let question = format!(
        "lote: delete the matching jobs ({count} in total), including their retries and logs?"
    );
    ensure!(confirmation::ask(&question)?, "nothing was deleted");
    Ok(())
}

fn report_spared(response: &CleanResponse) {
    let mut by_reason: BTreeMap<SpareReason, Vec<String>> = BTreeMap::new();
    for job in &response.spared {
        by_reason.entry(job.reason).or_default().push(format!("@{}", job.number));
    }

    for (reason, jobs) in by_reason {
        let named = jobs[..jobs.len().min(NAMED_JOBS_MAX)].join(", ");
        match jobs.len().saturating_sub(NAMED_JOBS_MAX) {
            0 => note!("not deleting {named}: {reason}"),
            more => note!("not deleting {named} and {more} more: {reason}"),
        }
    }
}

/// The result for programs, which know jobs by their ids.
fn outcome_json(outcome: &CleanResponse, jobs: &[JobView]) -> Value {
    let ids: BTreeMap<u32, &str> = jobs.iter().map(|job| (job.key(), job.id.as_str())).collect();
    let deleted: Vec<_> = outcome.deleted.iter().filter_map(|number| ids.get(number)).collect();
    let spared = outcome
        .spared
        .iter()
        .map(|job| json!({ "job": ids.get(&job.number), "reason": job.reason }));
    json!({ "deleted": deleted, "spared": Vec::from_iter(spared) })
}
