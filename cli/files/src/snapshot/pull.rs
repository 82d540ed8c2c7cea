//! Makes sure that a job's results are in the submitter's folder, and reports them. Used by
//! `lote job pull` and by every command that waits for a job.
//!
//! If this machine's worker copies the results into the folder, the command only waits for the
//! worker. A second writer could restore a file that the user has deleted in between.

use super::{display_path, is_callers_folder, stored_snapshot};
use anyhow::{Context, ensure};
use futures::future::LocalBoxFuture;
use lote_api::command_codes::CommandCode;
use lote_api::errors::Code;
use lote_api::file_storage::submitter_folder::{FolderResults, FolderTaskResult};
use lote_api::routes::{self, ByteStream, Route};
use lote_client::jobs::{labels, reference, views};
use lote_client::reporting::error_report::{CodedMessage, command_error};
use lote_client::{Client, error_status, has_code};
use lote_shared::clock;
use lote_shared::snapshots::write_back::{LedgerCache, WriteBack};
use lote_shared::sparse::SparseWriter;
use lote_terminal::note;
use lote_terminal::output::{self, OutputFormat, one_line};
use lote_types::model::{JobId, TaskId};
use lote_types::protocol::results_delivery::{Delivery, FileTally, Remark};
use lote_types::protocol::snapshot_results::{DeliveryTarget, ResultKind};
use lote_types::spec::folder_snapshot::Snapshot;
use lote_types::stored_formats::delivery::unknown_origin;
use serde_json::json;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(10);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(300);

/// What a user wants done with the stored results of a job.
#[derive(Debug)]
pub struct PullRequest {
    /// A reference to the job, which may have been deleted.
    pub job: String,
    /// The folder that gets all results, in place of the job's own.
    pub to: Option<PathBuf>,
    /// If there are any, these paths are restored from the snapshot instead.
    pub restore: Vec<PathBuf>,
    /// Whether the results are deleted instead.
    pub discard: bool,
}

/// The stored results of a job, or of one of its retries.
struct RunResults {
    id: String,
    routes: &'static ResultRoutes,
    listing: FolderResults,
}

/// The routes to a run's results. Those of a deleted job have routes of their own.
struct ResultRoutes {
    list: Route<(), FolderResults, 1>,
    discard: Route<(), (), 1>,
    download: Route<(), ByteStream, 1>,
    record_delivery: Route<Delivery, (), 1>,
}

const EXISTING_JOB: &ResultRoutes = &ResultRoutes {
    list: routes::LIST_RESULTS,
    discard: routes::DISCARD_RESULTS,
    download: routes::DOWNLOAD_RESULT,
    record_delivery: routes::RECORD_DELIVERY,
};
const DELETED_JOB: &ResultRoutes = &ResultRoutes {
    list: routes::LIST_DELETED_RESULTS,
    discard: routes::DISCARD_DELETED_RESULTS,
    download: routes::DOWNLOAD_DELETED_RESULT,
    record_delivery: routes::RECORD_DELETED_DELIVERY,
};

/// The runs of a job that had ended before a resume. The files that they brought back may have been
/// deleted since, so the resume does not name them.
#[derive(Debug, Default)]
pub struct EndedRuns(Vec<String>);

impl EndedRuns {
    pub async fn fetch(client: &Client, job: &str) -> EndedRuns {
        // The resume itself reports a job that cannot be read.
        let Ok(view) = views::job(client, job).await else { return EndedRuns::default() };
        let has_open_tasks = view.active + view.running > 0;

        let ended = view.runs.into_iter().filter(|run| !(run.is_current && has_open_tasks));
        EndedRuns(ended.map(|run| run.id).collect())
    }

    fn contains(&self, run: &str) -> bool {
        self.0.iter().any(|id| id.eq_ignore_ascii_case(run))
    }
}

#[derive(Default)]
struct PulledResults {
    totals: Delivery,
    /// For each task, whether files of its latest success became conflict copies.
    has_conflict: BTreeMap<TaskId, bool>,
}

impl PulledResults {
    fn add(&mut self, result: &FolderTaskResult, delivery: &Delivery) {
        self.totals.add(delivery);
        if result.origin.as_ref().is_some_and(|origin| origin.facts.kind == ResultKind::Succeeded) {
            let is_blocked = delivery.remarks.0.contains_key(&Remark::Blocked);
            self.has_conflict.insert(result.task.clone(), is_blocked || delivery.conflicts.0 > 0);
        }
    }
}

pub async fn perform(
    client: &Client,
    request: &PullRequest,
    format: OutputFormat,
) -> anyhow::Result<()> {
    let PullRequest { job, to, restore, discard } = request;
    let run = RunResults::list_including_deleted(client, job, !*discard).await?;
    let job = &run.id.clone();

    if run.listing.runs.is_empty() {
        let message = format!(
            "the folder of job `{job}` was not copied to other machines; `lote job collect` \
             fetches files from the tasks' own folders"
        );
        return Err(command_error(CommandCode::NoSnapshot, message));
    }

    if *discard {
        run.discard(client).await?;
        return output::print_result(
            format,
            &json!({ "discarded": job }),
            &format!("deleted the stored results of job {}", labels::label(job)),
        );
    }

    if let Some(to) = to {
        std::fs::create_dir_all(to).with_context(|| format!("--to {}", to.display()))?;
    }

    let (totals, missing) = if restore.is_empty() {
        let (pulled, missing) =
            pull_all_runs(client, run, to.as_deref(), &EndedRuns::default()).await?;
        (pulled.totals, missing)
    } else {
        let snapshot = run
            .listing
            .snapshot
            .as_ref()
            .with_context(|| format!("job `{job}` has no snapshot"))?;
        let (folder, target) = run.destination(to.as_deref())?;
        (stored_snapshot::restore(client, snapshot, restore, folder, target).await?, None)
    };

    let lines: Vec<String> = [totals.summary(), totals.differences()]
        .concat()
        .iter()
        .map(|line| one_line(line))
        .collect();
    let text = if lines.is_empty() {
        format!("job {} has no stored results", labels::label(job))
    } else {
        lines.join("\n")
    };
    output::print_result(format, &json!(totals), &text)?;
    ensure_complete(job, missing)
}

/// Copies the results of an ended job into the submitter's folder, if the job ran in a snapshot.
/// `is_quiet` is for Slurm's commands, which neither list the files nor fail at a conflict.
pub async fn pull_and_report(client: &Client, job: &str, is_quiet: bool) -> anyhow::Result<()> {
    let conflict = pull_and_report_new(client, job, is_quiet, &EndedRuns::default()).await?;
    ensure_complete(job, conflict.filter(|_| !is_quiet))
}

/// Like [`pull_and_report`], for a resumed job. If a successful task's final files became conflict
/// copies, it returns the reason for [`ensure_complete`].
pub fn pull_and_report_new<'a>(
    client: &'a Client,
    job: &'a str,
    is_quiet: bool,
    earlier_runs: &'a EndedRuns,
) -> LocalBoxFuture<'a, anyhow::Result<Option<String>>> {
    Box::pin(async move {
        let run = RunResults::list_if_visible(client, job).await?;
        let (PulledResults { totals, has_conflict }, missing) =
            pull_all_runs(client, run, None, earlier_runs).await?;

        let summary = if is_quiet { Vec::new() } else { totals.summary() };
        for line in summary.into_iter().chain(totals.differences()) {
            note!("{}", one_line(&line));
        }

        ensure_complete(job, missing)?;
        let conflict = has_conflict.into_iter().find(|(_, has_conflict)| *has_conflict);
        Ok(conflict
            .map(|(task, _)| format!("files of task {task} were saved only as conflict copies")))
    })
}

/// The note for a submitter whose folder no worker writes to.
pub fn note_pull_needed(job: &str) -> CodedMessage<'static> {
    let message = format!(
        "no worker on this machine can write files as you; `lote job wait {job}` or `lote job pull \
         {job}` copies the results back"
    );
    CodedMessage::new(CommandCode::ResultsNeedPull, message)
}

pub fn ensure_complete(job: &str, missing: Option<String>) -> anyhow::Result<()> {
    match missing {
        Some(reason) => {
            let message = format!("results of job `{job}` are missing: {}", one_line(&reason));
            Err(command_error(CommandCode::ResultsMissing, message))
        }
        None => Ok(()),
    }
}

pub(super) async fn fetch_snapshot(client: &Client, job: &str) -> anyhow::Result<Option<Snapshot>> {
    let listing = RunResults::list_if_visible(client, job).await?.listing;
    Ok(if listing.is_callers { listing.snapshot } else { None })
}

/// Pulls the results of all runs, and says why some are missing. If `run` is a retry, the totals
/// count only its own results and the results that this call writes.
fn pull_all_runs<'a>(
    client: &'a Client,
    mut run: RunResults,
    to: Option<&'a Path>,
    earlier_runs: &'a EndedRuns,
) -> LocalBoxFuture<'a, anyhow::Result<(PulledResults, Option<String>)>> {
    Box::pin(async move {
        if let Some(delay) = &run.listing.delay {
            note!("{}", one_line(&delay.sentence(&run.id)));
        }

        let mut pulled = PulledResults::default();
        let run_ids = run.listing.runs.clone();
        if run_ids.len() <= 1 {
            run.forget_files_of(earlier_runs);
            run.pull(client, to, true, &mut pulled).await?;
            return Ok((pulled, run.listing.unsaved));
        }

        for id in &run_ids {
            let is_requested = [&run_ids[0], id].iter().any(|id| id.eq_ignore_ascii_case(&run.id));
            let mut results = RunResults::list_if_visible(client, id).await?;
            results.forget_files_of(earlier_runs);
            results.pull(client, to, is_requested, &mut pulled).await?;
        }

        // Only now have the machines of every retry stored their files, or failed to.
        Ok((pulled, fetch_page(client, run.routes, &run.id, "").await?.unsaved))
    })
}

async fn fetch_page(
    client: &Client,
    routes: &ResultRoutes,
    run: &str,
    after: &str,
) -> anyhow::Result<FolderResults> {
    let mut pause = FIRST_POLL_INTERVAL;
    loop {
        let page = client.ask_patiently(routes.list.at([run]).query("after", &after)).await?;
        if !page.is_busy {
            return Ok(page);
        }

        tokio::time::sleep(pause).await;
        pause = POLL_INTERVAL_MAX.min(pause + pause / 4);
    }
}

impl RunResults {
    /// Lists all results, in the order in which they were stored.
    async fn list(
        client: &Client,
        id: &str,
        routes: &'static ResultRoutes,
    ) -> anyhow::Result<RunResults> {
        let mut listing = fetch_page(client, routes, id, "").await?;
        while listing.has_more
            && let Some(last) = listing.results.last()
        {
            let next = fetch_page(client, routes, id, &last.name).await?;
            listing.has_more = next.has_more;
            listing.results.extend(next.results);
        }

        listing.results.sort_by_key(|result| result.serial);
        Ok(RunResults { id: id.to_owned(), routes, listing })
    }

    async fn list_including_deleted(
        client: &Client,
        job: &str,
        takes_names: bool,
    ) -> anyhow::Result<RunResults> {
        let resolved = if takes_names {
            reference::resolve_exact_or_name(client, job).await
        } else {
            reference::resolve_exact(client, job).await
        };
        let id = &match resolved {
            Ok(id) => id,
            // A deleted job's results keep its number.
            Err(error) => {
                let Ok(number) = job.trim_start_matches('@').parse::<u32>() else {
                    return Err(error);
                };
                let number = number.to_string();
                return RunResults::list(client, &number, DELETED_JOB).await.map_err(|_| error);
            }
        };

        match RunResults::list(client, id, EXISTING_JOB).await {
            Err(error) if has_code(&error, Code::JobNotFound) => {
                let deleted_results = RunResults::list(client, id, DELETED_JOB).await;
                deleted_results
                    .map_err(|other| if is_hidden_or_missing(&other) { error } else { other })
            }
            result => result,
        }
    }

    /// The list is empty for another person's job, and for a deleted job.
    async fn list_if_visible(client: &Client, id: &str) -> anyhow::Result<RunResults> {
        match RunResults::list(client, id, EXISTING_JOB).await {
            Err(error) if is_hidden_or_missing(&error) => Ok(RunResults {
                id: id.to_owned(),
                routes: EXISTING_JOB,
                listing: FolderResults::default(),
            }),
            result => result,
        }
    }

    /// Keeps only the conflicts and remarks of an earlier run's deliveries, because the user may
    /// not have seen those yet. They no longer fail a command, because they may have been resolved.
    fn forget_files_of(&mut self, earlier_runs: &EndedRuns) {
        if !earlier_runs.contains(&self.id) {
            return;
        }
        for result in &mut self.listing.results {
            let Some(delivery) = &mut result.delivery else { continue };
            delivery.written = FileTally::default();
            delivery.removed = FileTally::default();
            if let Some(origin) = &mut result.origin {
                origin.facts.kind = ResultKind::default();
            }
        }
    }

    async fn discard(&self, client: &Client) -> anyhow::Result<()> {
        client.call(self.routes.discard.at([&self.id])).await?;
        if let [first, retries @ ..] = &self.listing.runs[..]
            && first.eq_ignore_ascii_case(&self.id)
        {
            for retry in retries {
                client.call(routes::DISCARD_RESULTS.at([retry])).await?;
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
        let snapshot = self.listing.snapshot.as_ref().with_context(|| {
            format!("job `{job}` has been deleted, but its results are still stored; {remedy}")
        })?;
        let folder = &snapshot.folder.path;
        ensure!(
            self.listing.is_callers && is_callers_folder(snapshot, folder),
            "the results belong in {}, but you did not submit the job from that folder on this \
             machine; {remedy}",
            display_path(folder)
        );

        // A coordinator of version 11 does not say who wrote a result, which the record of
        // deliveries needs.
        let has_origins = self.listing.results.iter().all(|result| result.origin.is_some());
        let home = if has_origins { snapshot.home.clone() } else { None };
        Ok((Path::new(folder), DeliveryTarget { identity: snapshot.identity, home, ..target }))
    }

    async fn pull(
        &self,
        client: &Client,
        to: Option<&Path>,
        counts_earlier: bool,
        pulled: &mut PulledResults,
    ) -> anyhow::Result<()> {
        let mut pending = Vec::new();
        for result in &self.listing.results {
            match (to, &result.delivery) {
                (None, Some(delivery)) if counts_earlier => pulled.add(result, delivery),
                (None, Some(_)) => {}
                _ => pending.push(result),
            }
        }

        if pending.is_empty() {
            return Ok(());
        }

        let (folder, target) = self.destination(to)?;
        let written = self.write(client, &pending, folder, &target, pulled).await;
        written.with_context(|| {
            format!(
                "could not copy the results back (they are still stored, and `lote job pull {} \
                 --to FOLDER` fetches them)",
                self.id
            )
        })
    }

    /// Downloads results into `folder`. An operator's copy is not recorded as the delivery, so the
    /// results still reach their owner's folder.
    async fn write(
        &self,
        client: &Client,
        results: &[&FolderTaskResult],
        folder: &Path,
        target: &DeliveryTarget,
        pulled: &mut PulledResults,
    ) -> anyhow::Result<()> {
        let snapshot = match &self.listing.snapshot {
            Some(snapshot) if self.listing.is_callers => {
                stored_snapshot::fetch_index(client, snapshot).await?
            }
            _ => None,
        };

        let mut ledger = LedgerCache::default();
        let mut destination = WriteBack::open(folder, target, snapshot.as_ref(), &mut ledger)?;

        for result in results {
            let download = self.routes.download.at([&self.id]).query("name", &result.name);
            // Put the temporary file in the target folder, because `/tmp` may be too small.
            let tree = tempfile::tempfile_in(folder).with_context(|| display_path(folder))?;
            client.get_after(&download, &mut 0, &mut SparseWriter(&tree)).await?;

            let origin =
                result.origin.clone().unwrap_or_else(|| unknown_origin(result.task.clone()));
            let delivery = destination.write(tree, &origin)?;
            if self.listing.is_callers && result.delivery.is_none() {
                destination.sync()?;
                let record = self.routes.record_delivery.at([&self.id]).query("name", &result.name);
                client.call(record.body(&delivery)?).await?;
            }

            pulled.add(result, &delivery);
        }
        Ok(())
    }
}

pub(super) fn is_hidden_or_missing(error: &anyhow::Error) -> bool {
    matches!(error_status(error), Some(403 | 404))
}
