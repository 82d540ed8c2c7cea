//! `--prune`: deletes the obsolete results that the coordinator lists, with the user's rights.

use anyhow::Context;
use futures::future::LocalBoxFuture;
use futures::{StreamExt, stream};
use lote_api::file_storage::job_files::count_files;
use lote_api::routes;
use lote_api::stored_jobs::aside;
use lote_api::stored_jobs::pruning::{ObsoleteFile, PrunePlan, PruneRequest, needs_confirmation};
use lote_client::Client;
use lote_client::connection::outage_retry::with_retries;
use lote_terminal::output::one_line;
use lote_terminal::{Output, confirmation, note};
use lote_types::spec::stored_job::StoredFolder;
use std::collections::BTreeSet;
use std::io::IsTerminal;

const CONCURRENT_DELETIONS_MAX: usize = 64;

/// A submission that has asked for pruning.
pub struct Pruning {
    pub request: PruneRequest,
    /// The number of the job's results before the submission.
    pub results_before: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PruneOutcome {
    /// The number of the files that were obsolete.
    Deleted(u64),
    /// A warning has given the reason why nothing may be deleted.
    Refused,
    /// Most of the results would be deleted, and the user has not confirmed that.
    Unconfirmed,
}

impl Pruning {
    /// Call this when the job has ended.
    pub fn run<'a>(
        &'a self,
        client: &'a Client,
    ) -> LocalBoxFuture<'a, anyhow::Result<PruneOutcome>> {
        Box::pin(async move {
            let Some(folder) = &self.request.stage.folder else {
                return Ok(PruneOutcome::Deleted(0));
            };
            let fetch = async || {
                let request = routes::PLAN_PRUNING.body(&self.request)?;
                with_retries(|| client.call(request.clone())).await.context("--prune")?.read()
            };
            self.apply(client, folder, fetch().await?, fetch).await
        })
    }

    /// Deletes the files of a plan from `folder`.
    pub async fn apply(
        &self,
        client: &Client,
        folder: &StoredFolder,
        plan: PrunePlan,
        fetch_again: impl AsyncFnOnce() -> anyhow::Result<PrunePlan>,
    ) -> anyhow::Result<PruneOutcome> {
        let Some((mut files, kept)) = read_plan(plan) else { return Ok(PruneOutcome::Refused) };

        // An earlier command may have set the files aside.
        let is_aside = self.request.stage.folder.as_ref() != Some(folder);
        let with_aside = if is_aside { kept + files.len() as u64 } else { 0 };
        let before = self.results_before.max(with_aside);

        if !files.is_empty() && needs_confirmation(before, kept) {
            if !Pruning::confirm(before, kept)? {
                return Ok(PruneOutcome::Unconfirmed);
            }

            // Much may have happened while the question was open.
            let Some((still_obsolete, _)) = read_plan(fetch_again().await?) else {
                return Ok(PruneOutcome::Refused);
            };
            let still_obsolete = BTreeSet::from_iter(still_obsolete);
            files.retain(|file| still_obsolete.contains(file));
        }

        let path_of =
            |name: &str| if is_aside { aside::original_path(name) } else { folder.path_of(name) };
        delete_and_name(client, folder, &files, path_of).await?;
        Ok(PruneOutcome::Deleted(files.len() as u64))
    }

    fn confirm(before: u64, kept: u64) -> anyhow::Result<bool> {
        let loss = format!("the job had {before} results, and would keep only {kept}");
        if std::io::stdin().is_terminal() && Output::Stderr.is_terminal() {
            return confirmation::ask(&format!("lote: {loss}; delete the obsolete ones?"));
        }

        note!(
            "warning: --prune keeps the obsolete results, because {loss}; if the inputs were \
             deleted on purpose, repeat the command in a terminal and confirm"
        );
        Ok(false)
    }
}

/// Returns the files and the number of other results, or warns that nothing may be deleted.
fn read_plan(plan: PrunePlan) -> Option<(Vec<ObsoleteFile>, u64)> {
    match plan {
        PrunePlan::Delete { files, kept } => Some((files, kept)),
        PrunePlan::Refuse(obstacle) => {
            note!("warning: --prune keeps the obsolete results, because {obstacle}");
            None
        }
    }
}

/// Deletes the files that are still unchanged, and names each of them.
pub async fn delete(
    client: &Client,
    folder: &StoredFolder,
    files: &[ObsoleteFile],
) -> anyhow::Result<()> {
    delete_and_name(client, folder, files, |name| folder.path_of(name)).await
}

/// `path_of` gives the path by which the user knows a file.
async fn delete_and_name(
    client: &Client,
    folder: &StoredFolder,
    files: &[ObsoleteFile],
    path_of: impl Fn(&str) -> String,
) -> anyhow::Result<()> {
    let path_of = &path_of;
    let delete = |ObsoleteFile { name, etag }| async move {
        let deleted = client.delete_blob_if_unchanged(&folder.container, &name, &etag).await;
        (one_line(&path_of(&name)), deleted)
    };
    let mut deletions = stream::iter(files.to_vec()).map(delete).buffered(CONCURRENT_DELETIONS_MAX);

    let mut errors = Vec::new();
    while let Some((path, deleted)) = deletions.next().await {
        match deleted {
            Ok(true) => note!("deleted the obsolete result {path}"),
            Ok(false) => note!("warning: --prune keeps {path}, because it has just changed"),
            Err(error) => errors.push(error),
        }
    }

    let failed = count_files(errors.len() as u64);
    errors.pop().map_or(Ok(()), |error| Err(error.context(format!("could not prune {failed}"))))
}
