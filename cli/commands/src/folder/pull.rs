//! Makes sure that a job's results are in the submitter's folder, and reports them. Used by `lote job pull` and by every command that waits
//! for a job.
//!
//! If this machine's worker copies the results into the folder, the command only waits for the worker. A second writer could restore a file
//! that the user has deleted in between.

use super::{is_own, shown};
use crate::client::{Client, code_of, part, status_of};
use crate::common::{Common, client};
use crate::output::{self, plain};
use crate::submit::send::NO_ROUTE;
use anyhow::{Context, bail, ensure};
use lote_api::folder::{Results, TaskResult, result_path, results_path};
use lote_shared::folders::write_back::write_back;
use lote_shared::model::JobId;
use lote_shared::protocol::folder::{Delivery, Tally};
use lote_shared::spec::folder::Snapshot;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::Duration;

const LOOK_FIRST: Duration = Duration::from_millis(10);
const LOOK_EVERY: Duration = Duration::from_millis(300);

#[derive(Debug, clap::Args)]
pub struct Pull {
    /// Id of the job
    job: String,
    /// Write all stored results into this folder instead, also those that have come back already
    #[arg(long, value_name = "FOLDER")]
    to: Option<PathBuf>,
    #[command(flatten)]
    common: Common,
}

pub async fn main(Pull { job, to, common }: &Pull) -> anyhow::Result<()> {
    let client = client(common)?;
    let first = page(&client, job, "").await?;
    ensure!(
        !first.runs.is_empty(),
        "the folder of job `{job}` did not come along; `lote job collect` fetches files from tasks' own folders"
    );
    if let Some(to) = to {
        std::fs::create_dir_all(to).with_context(|| format!("--to {}", to.display()))?;
    }
    let is_whole = check_whole(job, &first);
    let sum = pull(&client, job, first, to.as_deref()).await?;
    let text = Some(told(&sum).join("\n")).filter(|text| !text.is_empty());
    output::say(
        common.output,
        &json!(sum),
        &text.unwrap_or_else(|| format!("job {job} has no stored results")),
    )?;
    is_whole
}

/// Copies the results of an ended job into the submitter's folder, if the job ran in a snapshot.
pub async fn finish(client: &Client, job: &str, is_quiet: bool) -> anyhow::Result<()> {
    let first = first_page(client, job).await?;
    let is_whole = check_whole(job, &first);
    let mut sum = pull(client, job, first, None).await?;
    if is_quiet {
        (sum.written, sum.removed) = Default::default();
    }
    told(&sum).iter().for_each(|line| eprintln!("lote: {line}"));
    is_whole
}

fn check_whole(job: &str, results: &Results) -> anyhow::Result<()> {
    match &results.unsaved {
        Some(why) => bail!("results of job `{job}` are missing: {}", output::one_line(why)),
        None => Ok(()),
    }
}

pub(super) async fn snapshot_of(client: &Client, job: &str) -> anyhow::Result<Option<Snapshot>> {
    let found = first_page(client, job).await?;
    Ok(found.snapshot.filter(|_| found.is_callers))
}

/// Fetches the first page of results. The page is empty for another person's job, a deleted job, or an older coordinator.
async fn first_page(client: &Client, job: &str) -> anyhow::Result<Results> {
    match page(client, job, "").await {
        Err(error) if matches!(status_of(&error), Some(403 | 404)) || NO_ROUTE.contains(&code_of(&error)) => {
            Ok(Results::default())
        }
        found => found,
    }
}

async fn page(client: &Client, job: &str, after: &str) -> anyhow::Result<Results> {
    let (path, mut pause) = (format!("{}?after={after}", results_path(&part(job))), LOOK_FIRST);
    loop {
        let page: Results = serde_json::from_value(client.get_patiently(&path).await?)?;
        if !page.is_busy {
            return Ok(page);
        }
        tokio::time::sleep(pause).await;
        pause = LOOK_EVERY.min(pause + pause / 4);
    }
}

/// Pulls the results of all runs. If `job` is a retry, the totals count only its own results and the results that this call writes.
/// `first` is the first page of `job`.
async fn pull(client: &Client, job: &str, first: Results, to: Option<&Path>) -> anyhow::Result<Delivery> {
    let mut sum = Delivery::default();
    let (runs, mut first) = (first.runs.clone(), Some(first));
    for run in &runs {
        // Only the first run reuses the page, because pulling an earlier run may make the page outdated.
        let results = match first.take().filter(|_| run.eq_ignore_ascii_case(job)) {
            Some(page) => page,
            None => first_page(client, run).await?,
        };
        let is_meant = [&runs[0], run].iter().any(|id| id.eq_ignore_ascii_case(job));
        sum.add(&pull_run(client, run, results, to, is_meant).await?);
    }
    Ok(sum)
}

async fn pull_run(
    client: &Client,
    job: &str,
    mut results: Results,
    to: Option<&Path>,
    counts_earlier: bool,
) -> anyhow::Result<Delivery> {
    let mut sum = Delivery::default();
    while let Some(snapshot) = &results.snapshot {
        let own = &snapshot.folder.path;
        for result in &results.results {
            let folder = match (to, &result.delivery) {
                (Some(to), _) => to,
                (None, Some(delivery)) => {
                    if counts_earlier {
                        sum.add(delivery);
                    }
                    continue;
                }
                (None, None) if results.is_callers && is_own(snapshot, own) => Path::new(own),
                (None, None) => bail!(
                    "the results wait for {}, which is not your folder here; `lote job pull {job} --to FOLDER` fetches them",
                    shown(own)
                ),
            };
            let written = write(client, job, result, folder, results.is_callers).await;
            sum.add(
                &written.with_context(|| {
                    format!("the results stay stored for `lote job pull {job} --to FOLDER`")
                })?,
            );
        }
        let Some(last) = results.results.last().filter(|_| results.has_more) else { break };
        results = page(client, job, &last.name).await?;
    }
    Ok(sum)
}

/// Downloads a task's result into `folder`. An operator's copy is not recorded as the delivery, so the result still reaches its owner's
/// folder.
async fn write(
    client: &Client,
    job: &str,
    result: &TaskResult,
    folder: &Path,
    is_callers: bool,
) -> anyhow::Result<Delivery> {
    let path = format!("{}?name={}", result_path(&part(job)), result.name);
    // Put the temporary file in the target folder, because `/tmp` may be too small.
    let mut tree = tempfile::tempfile_in(folder).with_context(|| shown(folder))?;
    client.get_after(&path, &mut 0, &mut tree).await?;
    let delivery = write_back(tree, folder, &JobId::new(job)?, &result.task)?;
    if is_callers && result.delivery.is_none() {
        client.post_repeatable(&path, &json!(delivery)).await?;
    }
    Ok(delivery)
}

fn told(sum: &Delivery) -> Vec<String> {
    let files = |Tally(count, path): &Tally| match path.chars().last() {
        _ if *count == 0 => None,
        None => Some(format!("{count} files")),
        Some('/') => Some(format!("{count} files in {}", plain(path))),
        Some(_) => Some(plain(path).to_string()),
    };
    let lines = [
        files(&sum.written).map(|files| format!("brought back {files}")),
        files(&sum.removed).map(|files| format!("removed {files}, as the job did")),
        files(&sum.conflicts).map(|files| {
            format!("you or another task changed the same files, and those versions stay; see {files}")
        }),
        files(&sum.kept).map(|files| format!("kept {files}, changed here and deleted by the job")),
        files(&sum.from_home).map(|files| format!("the job wrote to your home folder; see {files}")),
        (sum.dropped.0 > 0).then(|| {
            format!(
                "the job changed an environment or a folder of --with at {}; such changes do not come back",
                shown(&sum.dropped.1)
            )
        }),
    ];
    lines.into_iter().flatten().collect()
}
