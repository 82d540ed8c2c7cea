//! Finds the stages whose delivered folders a job reads, so that they are checked like the stages
//! that it reads as `lote:NAME/`.

use super::observation::earlier_stages;
use anyhow::bail;
use lote_api::stored_jobs::problems::Problem;
use lote_api::stored_jobs::recipe::StageId;
use lote_client::common_options::client;
use lote_client::connection::outage_retry::with_retries;
use lote_client::{Client, error_status};
use lote_files::result_folder::{self, DeliveryRecord};
use lote_jobs::follow::stored_files;
use lote_jobs::submit::LocalJob;
use lote_types::spec::stored_job::StoredFolder;
use std::collections::BTreeSet;
use std::path::Path;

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
        if !job.as_is.contains(stage)
            && let Some(reason) = find_missing_results(client, &folder, &record).await?
        {
            bail!("nothing was submitted, because {reason}");
        }
    }
    Ok(stages)
}

/// For a stage in the user's folder that has read these files, says why a stored job that has
/// delivered some of them is not current.
pub(crate) async fn find_problem(
    job: &LocalJob,
    files: &BTreeSet<String>,
) -> anyhow::Result<Option<String>> {
    for folder in result_folder::find_marked(files.iter()) {
        let record = DeliveryRecord::read(&folder)?;
        let stage = &record.stage;
        if job.as_is.contains(stage) {
            continue;
        }

        let client = &client(&job.common)?;
        let mut check = match stored_files::fetch_with_stages(client, stage).await {
            // The folder may come from another cluster, or from another user.
            Err(error) if matches!(error_status(&error), Some(403 | 404)) => continue,
            files => files?.check.unwrap_or_default(),
        };
        let results = Some(StoredFolder::parse(stage));
        check.observed.push(StageId { job: stage.clone(), folder: results });
        earlier_stages::complete(client, &mut check).await?;

        check.problems.retain(|problem| !job.as_is.contains(&problem.job));
        if let Some(Problem { message, remedy, .. }) = check.problems.last() {
            return Ok(Some(format!("{message}; {remedy}, or add --as-is {stage}")));
        }
        if let Some(reason) = find_missing_results(client, &folder, &record).await? {
            return Ok(Some(reason));
        }
    }
    Ok(None)
}

async fn find_missing_results(
    client: &Client,
    folder: &Path,
    record: &DeliveryRecord,
) -> anyhow::Result<Option<String>> {
    // The folder may come from another cluster, or from another user.
    let stage = &record.stage;
    let results = match with_retries(|| client.blobs_from(stage, "")).await {
        Err(error) if error_status(&error) == Some(403) => None,
        listing => listing?,
    };
    let Some(results) = results.filter(|results| !results.is_empty()) else { return Ok(None) };

    let has_all = results
        .iter()
        .all(|(name, (_, content))| content.is_none_or(|content| record.has_only(name, content)));
    if has_all && results.len() == record.files.len() {
        return Ok(None);
    }
    Ok(Some(format!(
        "./{} lacks the latest results of job `{stage}`. `--as-is {stage}` accepts the folder as \
         it is; otherwise, repeat the `lote make` of `{stage}`",
        folder.display()
    )))
}
