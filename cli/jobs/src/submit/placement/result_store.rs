//! Gets a job the right to store its results in the cluster.

use crate::submit::LocalJob;
use anyhow::Context;
use lote_api::errors::Code;
use lote_api::job_control::submission::{ResultUpload, StoreGrant, StoreRequest};
use lote_api::routes;
use lote_client::Client;
use lote_client::reporting::error_report::cluster_error;
use lote_terminal::note;
use lote_types::spec::stored_job::{STORAGE_PREFIX, StoredFolder};

/// Returns the right to store the results of the job `id`, and their folder. `patterns` are
/// those of `--store`, and refer to columns by number.
pub(in crate::submit) async fn request(
    client: &Client,
    job: &LocalJob,
    id: &str,
    patterns: &[String],
) -> anyhow::Result<Option<(ResultUpload, StoredFolder)>> {
    if job.store.is_empty() {
        return Ok(None);
    }

    let named = job.store.store_in.as_deref().map(StoredFolder::parse);
    if let Some(folder) = &named
        && !job.is_stored
        && !folder.prefix.is_empty()
    {
        let message = format!(
            "--store-in names a folder, which only a job with `{STORAGE_PREFIX}` paths can \
                 have; write --store-in {folder}"
        );
        return Err(cluster_error(Code::InvalidPropertyValue, message));
    }

    let grant = match &named {
        // A dry run creates no container.
        Some(folder) if job.settings.dry_run => {
            StoreGrant { container: folder.container.clone(), query: String::new() }
        }
        _ => request_grant(client, named.as_ref()).await?,
    };
    // A command that waits names the folder at its end.
    if named.is_none() && !job.waits && client.person().is_some() {
        note!("the results are stored in lote:{}", grant.container);
    }

    let upload = grant.store(&client.blob_endpoint, patterns);
    let folder = named
        .filter(|_| job.is_stored)
        .unwrap_or_else(|| StoredFolder { container: grant.container, prefix: format!("{id}/") });
    Ok(Some((upload, folder)))
}

async fn request_grant(
    client: &Client,
    folder: Option<&StoredFolder>,
) -> anyhow::Result<StoreGrant> {
    let container = folder.map(|folder| folder.container.clone());
    client.ask(routes::GRANT_STORE.body(&StoreRequest { container })?).await.context("--store")
}

/// The warning for a new ordinary job whose folder has the results of an earlier job with its id.
pub(in crate::submit) async fn check_occupied(
    client: &Client,
    folder: &StoredFolder,
) -> Option<String> {
    match client.has_blobs(&folder.container, &folder.prefix).await {
        Ok(false) => None,
        Ok(true) => Some(format!(
            "{folder} already has files, and this job's results will be mixed with them; for a \
             clean folder, choose another --id, or delete the old files with `lote storage rm`"
        )),
        Err(error) => Some(format!("could not check whether {folder} has older files: {error:#}")),
    }
}
