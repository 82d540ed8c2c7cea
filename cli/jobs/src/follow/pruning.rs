//! `--prune`: deletes the obsolete results that the coordinator lists, with the user's rights.

use anyhow::Context;
use futures::{StreamExt, stream};
use lote_api::job_files::count_files;
use lote_api::routes;
use lote_api::stored_jobs::pruning::{ObsoleteFile, PrunePlan, PruneRequest, needs_confirmation};
use lote_client::Client;
use lote_client::outage_retry::with_retries;
use lote_terminal::output::one_line;
use lote_terminal::{Output, confirmation, note};
use lote_types::spec::stored_job::StoredFolder;
use std::collections::BTreeSet;
use std::io::IsTerminal;

const CONCURRENT_DELETIONS_MAX: usize = 64;

/// A submission that has asked for pruning.
pub(crate) struct Pruning {
    pub request: PruneRequest,
    /// The number of the job's results before the submission.
    pub results_before: u64,
}

impl Pruning {
    /// Call this when the job has ended.
    pub async fn run(&self, client: &Client) -> anyhow::Result<()> {
        let Some(folder) = &self.request.stage.folder else { return Ok(()) };
        let Some((mut files, kept)) = self.fetch_obsolete(client).await? else { return Ok(()) };

        if !files.is_empty() && needs_confirmation(self.results_before, kept) {
            if !self.confirm(kept)? {
                return Ok(());
            }

            // Much may have happened while the question was open.
            let Some((still_obsolete, _)) = self.fetch_obsolete(client).await? else {
                return Ok(());
            };
            let still_obsolete = BTreeSet::from_iter(still_obsolete);
            files.retain(|file| still_obsolete.contains(file));
        }
        delete(client, folder, &files).await
    }

    /// Returns the files and the number of other results, or warns that nothing may be deleted.
    async fn fetch_obsolete(
        &self,
        client: &Client,
    ) -> anyhow::Result<Option<(Vec<ObsoleteFile>, u64)>> {
        let request = routes::PLAN_PRUNING.body(&self.request)?;
        let answer = with_retries(|| client.call(request.clone())).await;

        match answer.context("--prune")?.read()? {
            PrunePlan::Delete { files, kept } => Ok(Some((files, kept))),
            PrunePlan::Refuse(obstacle) => {
                note!("warning: --prune keeps the obsolete results, because {obstacle}");
                Ok(None)
            }
        }
    }

    fn confirm(&self, kept: u64) -> anyhow::Result<bool> {
        let before = self.results_before;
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

/// Deletes the files that are still unchanged, and names each of them.
pub(crate) async fn delete(
    client: &Client,
    folder: &StoredFolder,
    files: &[ObsoleteFile],
) -> anyhow::Result<()> {
    let delete = |ObsoleteFile { name, etag }| async move {
        let deleted = client.delete_blob_if_unchanged(&folder.container, &name, &etag).await;
        (one_line(&folder.path_of(&name)), deleted)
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
