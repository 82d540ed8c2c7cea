//! Finds the stages whose delivered folders a job reads, so that they are checked like the stages
//! that it reads as `lote:NAME/`.

use anyhow::ensure;
use lote_client::connection::outage_retry::with_retries;
use lote_client::{Client, error_status};
use lote_files::result_folder::{self, DeliveryRecord};
use lote_jobs::submit::LocalJob;
use std::collections::BTreeSet;

/// `files` are the job's local inputs and sent files. Refuses a folder that lacks the latest
/// results of its stage, which the cluster cannot see.
pub(super) async fn find_stages(
    client: &Client,
    job: &LocalJob,
    files: impl Iterator<Item = &String>,
) -> anyhow::Result<BTreeSet<String>> {
    let mut stages = BTreeSet::new();
    for folder in result_folder::find_marked(files) {
        let record = DeliveryRecord::read(&folder)?;
        let stage = &record.stage;
        stages.insert(stage.clone());
        if job.as_is.contains(stage) {
            continue;
        }

        // The folder may come from another cluster, or from another user.
        let results = match with_retries(|| client.blobs_from(stage, "")).await {
            Err(error) if error_status(&error) == Some(403) => None,
            listing => listing?,
        };
        let Some(results) = results.filter(|results| !results.is_empty()) else { continue };
        let has_all = results.iter().all(|(name, (_, content))| {
            content.is_none_or(|content| record.has_only(name, content))
        });
        ensure!(
            has_all && results.len() == record.files.len(),
            "nothing was submitted, because ./{} lacks the latest results of job `{stage}`. \
             `--as-is {stage}` accepts the folder as it is; otherwise, repeat the `lote make` \
             of `{stage}`",
            folder.display()
        );
    }
    Ok(stages)
}
