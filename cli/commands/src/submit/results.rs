//! `--store`: results that outlive their node.

use crate::client::Client;
use anyhow::{Context, ensure};
use lote_api::submission::Store;
use lote_coordinator::api::made;
use lote_coordinator::clock;

#[derive(Debug, Clone, Default, clap::Args)]
pub struct Stored {
    /// When a task ends, store its files that match, e.g. `out/*.png`, in the cluster's storage, below `JOB/TASK/`
    #[arg(long = "store", value_name = "PATTERN")]
    patterns: Vec<String>,
    /// Container for --store, which is created if it is missing
    #[arg(long, value_name = "CONTAINER", default_value = made::RESULTS)]
    store_in: String,
}

impl Stored {
    pub fn is_nothing(&self) -> bool {
        self.patterns.is_empty()
    }

    /// The output files of each task of this job.
    pub async fn files(&self, client: &Client, job: &str) -> anyhow::Result<Option<Store>> {
        if self.is_nothing() {
            return Ok(None);
        }
        ensure!(
            client.person().is_none(),
            "--store needs the account's key; `lote job collect {job}` downloads results without it"
        );
        client.ensure_container(&self.store_in).await.context("--store-in")?;
        let key = client.identity();
        let url =
            made::store_url(&client.blob_endpoint, (&client.account, &key), &self.store_in, clock::wall());
        Ok(Some(Store { url, patterns: self.patterns.clone() }))
    }
}
