//! `--store`: results that outlive their node.

use anyhow::Context;
use lote_api::submission::{ResultUpload, StoreGrant, StoreRequest};
use lote_client::Client;
use lote_terminal::note;

#[derive(Debug, Clone, Default, clap::Args)]
pub struct StoreArguments {
    /// When a task ends, upload its matching files, e.g. `out/*.png`, to `JOB/TASK/` in the
    /// cluster's storage
    #[arg(long = "store", value_name = "PATTERN")]
    patterns: Vec<String>,
    /// Storage container for --store; it is created if necessary [default: results; for a signed-in
    /// user, lote-results-ID, where ID is the user id]
    #[arg(long, value_name = "CONTAINER")]
    store_in: Option<String>,
}

impl StoreArguments {
    pub fn is_empty(&self) -> bool {
        self.patterns.is_empty()
    }

    /// Requests storage access for `--store`, and returns the settings with which each task uploads
    /// its output files.
    pub async fn request_store(&self, client: &Client) -> anyhow::Result<Option<ResultUpload>> {
        if self.is_empty() {
            return Ok(None);
        }

        let grant = self.request_grant(client).await?;
        if self.store_in.is_none() && client.person().is_some() {
            note!("the results are stored in lote:{}", grant.container);
        }
        Ok(Some(grant.store(&client.blob_endpoint, &self.patterns)))
    }

    async fn request_grant(&self, client: &Client) -> anyhow::Result<StoreGrant> {
        let request = serde_json::to_value(StoreRequest { container: self.store_in.clone() })?;
        let response = client.post("/lote/storage/results", &request).await.context("--store")?;
        Ok(serde_json::from_slice(&response)?)
    }

    /// Warns if the finished job has stored no file, because its tasks succeed all the same.
    pub(super) async fn warn_if_nothing_is_stored(&self, client: &Client, job: &str) {
        if self.is_empty() {
            return;
        }

        match self.has_results(client, job).await {
            Ok(true) => {}
            Ok(false) => note!(
                "warning: no file matched --store `{}`, so the job has stored no results",
                self.patterns.join("` or `")
            ),
            Err(error) => note!("could not check whether the job has stored results: {error:#}"),
        }
    }

    async fn has_results(&self, client: &Client, job: &str) -> anyhow::Result<bool> {
        // Only the cluster knows the caller's default container.
        let container = self.request_grant(client).await?.container;
        client.has_blobs(&container, &format!("{job}/")).await
    }
}
