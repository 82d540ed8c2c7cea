//! Lists the containers of a stage's inputs, as far as its tasks have searched their copies.

use super::stage_lists::FetchedLists;
use anyhow::Context;
use futures::future::try_join_all;
use lote_api::stored_jobs::recipe::StageId;
use lote_client::Client;
use lote_client::connection::outage_retry::with_retries;
use lote_reads::comparison::InputSource;
use lote_shared::file_selection::FileSelection;

/// Fills [`InputSource::stored_files`], without the stage's own results. `each` is its `--each`.
pub(super) async fn list(
    client: &Client,
    stage: &StageId,
    each: Option<&str>,
    fetched: &FetchedLists,
    source: &mut InputSource,
) -> anyhow::Result<()> {
    let Some(container) = source.container.as_deref() else { return Ok(()) };
    let prefixes = source.prefixes_to_list(fetched.parts.values());
    let listings = try_join_all(prefixes.iter().map(|it| list_prefix(client, container, it))).await;
    let listings = listings.with_context(|| format!("could not list lote:{container}"))?;

    let results = stage.folder.as_ref().filter(|folder| folder.container == container);
    let is_result = |name: &String| results.is_some_and(|folder| name.starts_with(&folder.prefix));
    source.stored_files = listings.into_iter().flatten().filter(|name| !is_result(name)).collect();

    // A file that has arrived since the submission gets a task of its own in the next one.
    if let Some(selection) = each.filter(|_| source.placement.is_empty()).map(FileSelection::parse)
    {
        let others = source.stored_files.difference(&source.inputs);
        let new = others.filter(|name| selection.would_select(&format!("{container}/{name}")));
        let new = Vec::from_iter(new.cloned());
        source.inputs.extend(new);
    }
    Ok(())
}

async fn list_prefix(
    client: &Client,
    container: &str,
    prefix: &str,
) -> anyhow::Result<Vec<String>> {
    let blobs = match with_retries(|| client.blobs_from(container, prefix)).await {
        // The plan reports an input that may not be read.
        Err(error) if matches!(lote_client::error_status(&error), Some(400 | 403)) => None,
        listing => listing?,
    };
    Ok(blobs.unwrap_or_default().into_keys().collect())
}
