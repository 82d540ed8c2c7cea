//! Makes sure that a job's results are in the submitter's folder, and reports them. Used by
//! `lote job pull` and by every command that waits for a job.
//!
//! If this machine's worker copies the results into the folder, the command only waits for the
//! worker. A second writer could restore a file that the user has deleted in between.

use super::{is_own, sent, shown};
use anyhow::{Context, bail, ensure};
use lote_api::folder::{Results, TaskResult, deleted_results_path, results_path};
use lote_client::jobs::reference;
use lote_client::options::{ClientOptions, client};
use lote_client::refused::NO_ROUTE;
use lote_client::{Client, code_of, part, status_of};
use lote_shared::clock;
use lote_shared::folders::write_back::{LedgerCache, WriteBack};
use lote_shared::sparse::SparseWriter;
use lote_terminal::output::{self, one_line};
use lote_types::model::JobId;
use lote_types::protocol::delivery::Delivery;
use lote_types::protocol::results::DeliveryTarget;
use lote_types::spec::folder::Snapshot;
use lote_types::versions::delivery::unknown_origin;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::Duration;

const LOOK_FIRST: Duration = Duration::from_millis(10);
const LOOK_EVERY: Duration = Duration::from_millis(300);

#[derive(Debug, clap::Args)]
pub struct Pull {
    /// Id of the job, @NUMBER or @last; the job may be deleted
    job: String,
    /// Write all stored results into this folder instead, also those that have come back already
    #[arg(long, value_name = "FOLDER")]
    to: Option<PathBuf>,
    /// Bring back this file or folder as the job got it, instead of the results; replaces nothing
    #[arg(long, value_name = "PATH")]
    restore: Vec<PathBuf>,
    /// Delete the stored results that have not come back
    #[arg(long, conflicts_with_all = ["to", "restore"])]
    discard: bool,
    #[command(flatten)]
    common: ClientOptions,
}

/// The stored results of a job, or of one of its retries.
struct RunResults {
    id: String,
    /// The route that lists them.
    path: String,
    listed: Results,
}

pub async fn main(Pull { job, to, restore, discard, common }: &Pull) -> anyhow::Result<()> {
    let client = client(common)?;
    let named = RunResults::of_any_job(&client, job).await?;
    let job = &named.id.clone();

    ensure!(
        !named.listed.runs.is_empty(),
        "the folder of job `{job}` did not come along; `lote job collect` fetches files from \
         tasks' own folders"
    );

    if *discard {
        named.discard(&client).await?;
        return output::say(
            common.output,
            &json!({ "discarded": job }),
            &format!("the waiting results of job {job} are deleted"),
        );
    }

    if let Some(to) = to {
        std::fs::create_dir_all(to).with_context(|| format!("--to {}", to.display()))?;
    }

    let (sum, missing) = if restore.is_empty() {
        pull(&client, named, to.as_deref()).await?
    } else {
        let snapshot = named
            .listed
            .snapshot
            .as_ref()
            .with_context(|| format!("job `{job}` has no snapshot"))?;
        let (folder, target) = named.destination(to.as_deref())?;
        (sent::restore(&client, snapshot, restore, (folder, target)).await?, None)
    };

    let lines: Vec<String> =
        [sum.summary(), sum.differences()].concat().iter().map(|line| one_line(line)).collect();
    let text = if lines.is_empty() {
        format!("job {job} has no stored results")
    } else {
        lines.join("\n")
    };
    output::say(common.output, &json!(sum), &text)?;
    check_whole(job, missing)
}

/// Copies the results of an ended job into the submitter's folder, if the job ran in a snapshot.
pub async fn finish(client: &Client, job: &str, is_quiet: bool) -> anyhow::Result<()> {
    let (sum, missing) = pull(client, RunResults::if_visible(client, job).await?, None).await?;

    let summary = if is_quiet { Vec::new() } else { sum.summary() };
    for line in summary.into_iter().chain(sum.differences()) {
        eprintln!("lote: {}", one_line(&line));
    }

    check_whole(job, missing)
}

fn check_whole(job: &str, missing: Option<String>) -> anyhow::Result<()> {
    match missing {
        Some(why) => bail!("results of job `{job}` are missing: {}", one_line(&why)),
        None => Ok(()),
    }
}

pub(super) async fn snapshot_of(client: &Client, job: &str) -> anyhow::Result<Option<Snapshot>> {
    let found = RunResults::if_visible(client, job).await?.listed;
    Ok(if found.is_callers { found.snapshot } else { None })
}

/// Pulls the results of all runs, and says why some are missing. If `named` is a retry, the totals
/// count only its own results and the results that this call writes.
async fn pull(
    client: &Client,
    named: RunResults,
    to: Option<&Path>,
) -> anyhow::Result<(Delivery, Option<String>)> {
    if let Some(delay) = &named.listed.delay {
        eprintln!("lote: {}", one_line(&delay.sentence(&named.id)));
    }

    let runs = named.listed.runs.clone();
    if runs.len() <= 1 {
        return Ok((named.pull(client, to, true).await?, named.listed.unsaved));
    }

    let mut sum = Delivery::default();
    for id in &runs {
        let is_meant = [&runs[0], id].iter().any(|id| id.eq_ignore_ascii_case(&named.id));
        sum.add(&RunResults::if_visible(client, id).await?.pull(client, to, is_meant).await?);
    }

    // Only now have the machines of every retry stored their files, or failed to.
    Ok((sum, page(client, &named.path, "").await?.unsaved))
}

async fn page(client: &Client, path: &str, after: &str) -> anyhow::Result<Results> {
    let mut pause = LOOK_FIRST;
    loop {
        let page: Results =
            serde_json::from_value(client.get_patiently(&format!("{path}?after={after}")).await?)?;
        if !page.is_busy {
            return Ok(page);
        }

        tokio::time::sleep(pause).await;
        pause = LOOK_EVERY.min(pause + pause / 4);
    }
}

impl RunResults {
    /// Lists all results, in the order in which they were stored.
    async fn list(client: &Client, id: &str, path: String) -> anyhow::Result<RunResults> {
        let mut listed = page(client, &path, "").await?;
        while listed.has_more
            && let Some(last) = listed.results.last()
        {
            let next = page(client, &path, &last.name).await?;
            listed.has_more = next.has_more;
            listed.results.extend(next.results);
        }

        listed.results.sort_by_key(|result| result.serial);
        Ok(RunResults { id: id.to_owned(), path, listed })
    }

    async fn of_any_job(client: &Client, word: &str) -> anyhow::Result<RunResults> {
        let id = &match reference::exact(client, word).await {
            Ok(id) => id,
            // A deleted job's results keep its number.
            Err(error) => {
                let Ok(number) = word.trim_start_matches('@').parse::<u32>() else {
                    return Err(error);
                };
                let number = number.to_string();
                return RunResults::list(client, &number, deleted_results_path(&number))
                    .await
                    .map_err(|_| error);
            }
        };

        match RunResults::list(client, id, results_path(&part(id))).await {
            Err(error) if code_of(&error) == "JobNotFound" => {
                let of_deleted_job =
                    RunResults::list(client, id, deleted_results_path(&part(id))).await;
                of_deleted_job
                    .map_err(|other| if is_hidden_or_missing(&other) { error } else { other })
            }
            found => found,
        }
    }

    /// The list is empty for another person's job, a deleted job, or an older coordinator.
    async fn if_visible(client: &Client, id: &str) -> anyhow::Result<RunResults> {
        let path = results_path(&part(id));
        match RunResults::list(client, id, path.clone()).await {
            Err(error) if is_hidden_or_missing(&error) => {
                Ok(RunResults { id: id.to_owned(), path, listed: Results::default() })
            }
            found => found,
        }
    }

    async fn discard(&self, client: &Client) -> anyhow::Result<()> {
        client.delete(&self.path).await?;
        if let [first, retries @ ..] = &self.listed.runs[..]
            && first.eq_ignore_ascii_case(&self.id)
        {
            for retry in retries {
                client.delete(&results_path(&part(retry))).await?;
            }
        }
        Ok(())
    }

    fn destination<'a>(
        &'a self,
        to: Option<&'a Path>,
    ) -> anyhow::Result<(&'a Path, DeliveryTarget)> {
        let job = &self.id;
        let target = DeliveryTarget {
            job: JobId::new(job)?,
            identity: None,
            home: None,
            now: clock::wall(),
        };

        if let Some(to) = to {
            return Ok((to, target));
        }

        let remedy = format!("`lote job pull {job} --to FOLDER` fetches them");
        let snapshot =
            self.listed.snapshot.as_ref().with_context(|| {
                format!("job `{job}` is deleted, and has left results; {remedy}")
            })?;
        let folder = &snapshot.folder.path;
        ensure!(
            self.listed.is_callers && is_own(snapshot, folder),
            "the results wait for {}, which is not your folder here; {remedy}",
            shown(folder)
        );

        // A coordinator of release 7732dae does not say who wrote a result, which the record of
        // deliveries needs.
        let has_origins = self.listed.results.iter().all(|result| result.origin.is_some());
        let home = if has_origins { snapshot.home.clone() } else { None };
        Ok((Path::new(folder), DeliveryTarget { identity: snapshot.identity, home, ..target }))
    }

    async fn pull(
        &self,
        client: &Client,
        to: Option<&Path>,
        counts_earlier: bool,
    ) -> anyhow::Result<Delivery> {
        let mut sum = Delivery::default();
        let mut wanted = Vec::new();
        for result in &self.listed.results {
            match (to, &result.delivery) {
                (None, Some(delivery)) if counts_earlier => sum.add(delivery),
                (None, Some(_)) => {}
                _ => wanted.push(result),
            }
        }

        if wanted.is_empty() {
            return Ok(sum);
        }

        let (folder, target) = self.destination(to)?;
        let written = self.write(client, &wanted, folder, &target).await;
        sum.add(&written.with_context(|| {
            format!("the results stay stored for `lote job pull {} --to FOLDER`", self.id)
        })?);
        Ok(sum)
    }

    /// Downloads results into `folder`. An operator's copy is not recorded as the delivery, so the
    /// results still reach their owner's folder.
    async fn write(
        &self,
        client: &Client,
        results: &[&TaskResult],
        folder: &Path,
        target: &DeliveryTarget,
    ) -> anyhow::Result<Delivery> {
        let snapshot = match &self.listed.snapshot {
            Some(snapshot) if self.listed.is_callers => sent::index(client, snapshot).await?,
            _ => None,
        };

        let mut ledger = LedgerCache::default();
        let mut destination = WriteBack::open(folder, target, snapshot.as_ref(), &mut ledger)?;

        let mut sum = Delivery::default();
        for result in results {
            let path = format!("{}/result?name={}", self.path, result.name);
            // Put the temporary file in the target folder, because `/tmp` may be too small.
            let tree = tempfile::tempfile_in(folder).with_context(|| shown(folder))?;
            client.get_after(&path, &mut 0, &mut SparseWriter(&tree)).await?;

            let origin =
                result.origin.clone().unwrap_or_else(|| unknown_origin(result.task.clone()));
            let delivery = destination.write(tree, &origin)?;
            if self.listed.is_callers && result.delivery.is_none() {
                destination.sync()?;
                client.post_repeatable(&path, &json!(delivery)).await?;
            }

            sum.add(&delivery);
        }
        Ok(sum)
    }
}

fn is_hidden_or_missing(error: &anyhow::Error) -> bool {
    matches!(status_of(error), Some(403 | 404)) || NO_ROUTE.contains(&code_of(error))
}
