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

        let request = serde_json::to_value(StoreRequest { container: self.store_in.clone() })?;
        let response = client.post("/lote/storage/results", &request).await.context("--store")?;
        let grant: StoreGrant = serde_json::from_slice(&response)?;

        if self.store_in.is_none() && client.person().is_some() {
            note!("the results are stored in lote:{}", grant.container);
        }
        Ok(Some(grant.store(&client.blob_endpoint, &self.patterns)))
    }
}
