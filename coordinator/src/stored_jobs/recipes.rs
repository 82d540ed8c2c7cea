//! Stores the recipes of stored jobs, and deletes each once its job and its results are gone.
//!
//! They are blobs of an internal container of the operator's account, which no request can name,
//! and which backups include. A blob is named `ACCOUNT/CONTAINER/JOB/FOLDER`, after its results.

use super::private_containers::PrivateContainer;
use super::{BATCH_BLOBS, StorageReader, read_lists, stamp_of};
use crate::api::error::{Code, Error};
use crate::chunks::storage::FileStorage;
use crate::engine::{Engine, Unavailable};
use lote_api::stored_jobs::plan::REQUEST_BYTES_MAX;
use lote_api::stored_jobs::recipe::{Recipe, StageId};
use lote_core::state::blobs::{BlobAction, BlobContainer, Headers};
use lote_core::state::reply::RecordVersion;
use lote_core::state::{Action, Cluster, CommandOutcome, JobRecord, Precondition};
use lote_shared::chunks::{ChunkStore, FileWriter, read};
use lote_types::model::{AccountId, JobId, JobKey, JobState};
use lote_types::spec::stored_job::StoredFolder;
use serde::{Deserialize, Serialize};

const CONTAINER: &str = "#recipes";
/// A recipe also lists the tasks of earlier submissions.
const RECIPE_BYTES_MAX: u64 = 2 * REQUEST_BYTES_MAX as u64;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SavedRecipe {
    /// The job's first run. Another job may get its id later.
    pub job: JobKey,
    /// The run of the submission.
    pub run: JobKey,
    pub recipe: Recipe,
    /// The ETag of the blob.
    #[serde(skip)]
    pub serial: u64,
}

fn container(cluster: &Cluster) -> Option<&BlobContainer> {
    cluster.blobs().container(cluster.operator()?, CONTAINER).ok()
}

pub(super) fn blob_name(account: AccountId, stage: &StageId) -> String {
    let StoredFolder { container, prefix } = stage.folder.clone().unwrap_or_default();
    format!("{}/{container}/{}/{prefix}", account.0, stage.job)
}

fn parse_blob_name(name: &str) -> Option<(AccountId, StageId)> {
    let [account, container, job, prefix] = name.splitn(4, '/').collect::<Vec<_>>()[..] else {
        return None;
    };

    let folder = StoredFolder { container: container.to_owned(), prefix: prefix.to_owned() };
    let stage = StageId { job: job.to_owned(), folder: (!container.is_empty()).then_some(folder) };
    Some((AccountId(account.parse().ok()?), stage))
}

/// The job that has this id today.
pub(crate) fn find_job<'c>(
    cluster: &'c Cluster,
    account: AccountId,
    id: &str,
) -> Option<&'c JobRecord> {
    cluster.job_by_id(account, &JobId::new(id).ok()?).filter(|job| job.state != JobState::Deleting)
}

/// The job that has the id of a recipe today, unless another user has taken that id.
pub(crate) fn find_job_of<'c>(
    cluster: &'c Cluster,
    account: AccountId,
    recipe: &Recipe,
) -> Option<&'c JobRecord> {
    find_job(cluster, account, &recipe.job.id).filter(|job| job.spec.owner() == recipe.owner)
}

/// The stage of a file that has the stamp of `job`: the innermost folder above the file for which
/// the job has a recipe.
pub(crate) fn stage_of(
    storage: &StorageReader<'_>,
    job: &str,
    container: &str,
    name: &str,
) -> Option<StageId> {
    let in_folder = |prefix: &str| StageId {
        job: job.to_owned(),
        folder: Some(StoredFolder { container: container.to_owned(), prefix: prefix.to_owned() }),
    };
    let prefixes = name.rmatch_indices('/').map(|(end, _)| &name[..=end]).chain([""]);

    storage.engine.read(|cluster| {
        let operator = cluster.operator()?;
        prefixes.map(in_folder).find(|stage| {
            cluster.blobs().blob(operator, CONTAINER, &blob_name(storage.account, stage)).is_ok()
        })
    })
}

/// Lists the account's stages that have a recipe. Does not check read permissions.
pub(super) fn list(storage: &StorageReader<'_>, limit: usize) -> Vec<StageId> {
    storage.engine.read(|cluster| {
        let Some(container) = container(cluster) else { return Vec::new() };
        let blobs = container.blobs_from(format!("{}/", storage.account.0), "").take(limit);
        blobs.filter_map(|(name, _)| parse_blob_name(name)).map(|(_, stage)| stage).collect()
    })
}

/// Lists the stages with a recipe for a folder of this container. Does not check read permissions.
pub(super) fn list_in_container(storage: &StorageReader<'_>, name: &str) -> Vec<StageId> {
    let prefix = format!("{}/{name}/", storage.account.0);
    let mut stages = Vec::new();
    let mut next = Some(String::new());
    while let Some(from) = next {
        next = storage.engine.read(|cluster| {
            let mut blobs = container(cluster)?.blobs_from(prefix.clone(), &from);
            let batch =
                blobs.by_ref().take(BATCH_BLOBS).filter_map(|(name, _)| parse_blob_name(name));
            stages.extend(batch.map(|(_, stage)| stage));
            blobs.next().map(|(name, _)| name.to_owned())
        });
    }
    stages
}

/// Reads a recipe without checking its owner. This call blocks.
pub(crate) fn load(
    storage: &StorageReader<'_>,
    chunks: &ChunkStore,
    stage: &StageId,
) -> std::io::Result<Option<SavedRecipe>> {
    let name = blob_name(storage.account, stage);
    let found = storage.engine.read(|cluster| {
        let blob = cluster.blobs().blob(cluster.operator()?, CONTAINER, &name).ok()?;
        Some((blob.content, blob.version.etag))
    });
    let Some((content, serial)) = found else { return Ok(None) };

    let text = read::read_all(chunks, &content, RECIPE_BYTES_MAX).map_err(std::io::Error::other)?;
    Ok(Some(SavedRecipe { serial, ..serde_json::from_slice(&text)? }))
}

/// Replaces the recipe of the job's folder, and returns the new serial.
pub(crate) async fn save(
    engine: &Engine,
    files: &FileStorage,
    account: AccountId,
    saved: SavedRecipe,
) -> Result<u64, Error> {
    let not_stored = |error: &dyn std::error::Error| {
        Error::new(Code::ServerBusy).because(format!("The recipe could not be stored: {error}."))
    };
    let operator = engine.read(Cluster::operator).ok_or(Code::InternalError)?;
    if engine.read(|cluster| container(cluster).is_none()) {
        let create = BlobAction::ContainerCreate { name: CONTAINER.into(), metadata: Vec::new() };
        // A refusal means that another request has just created it.
        engine.propose(operator, Action::Blob(Box::new(create))).await.map(drop)?;
    }

    // The guard protects the new chunks until the blob refers to them.
    let _hold = files.chunks.hold();
    let blob = blob_name(account, &StageId::of(&saved.recipe.job));
    let writer = FileWriter::new(&files.chunks, ());
    let write = move || {
        let text = serde_json::to_vec(&saved).map_err(|error| not_stored(&error))?;
        writer.copy_from(text.as_slice()).map_err(|error| not_stored(&error))
    };
    let (content, ()) = files
        .chunks
        .run_blocking(move |_| Ok(write()))
        .await
        .map_err(|error| not_stored(&error))??;

    let put = BlobAction::Put {
        container: CONTAINER.to_owned(),
        blob,
        condition: Precondition::default(),
        content,
        headers: Headers::default(),
        metadata: Vec::new(),
        composed: None,
    };
    match files.propose(operator, put, None).await.map_err(|error| not_stored(&error))?? {
        CommandOutcome::Blob(version) => Ok(version.etag),
        _ => Err(Code::InternalError.into()),
    }
}

/// Deletes the recipes whose jobs and results are gone, with their mirrors and lists.
pub(crate) async fn sweep(engine: &Engine) -> Result<(), Unavailable> {
    let Some(operator) = engine.read(Cluster::operator) else { return Ok(()) };

    let mut previous = String::new();
    while let Some((name, version)) = engine.read(|cluster| next_blob(cluster, &previous)) {
        if let Some((account, stage)) = parse_blob_name(&name)
            && !is_needed(&StorageReader { engine, account, person: None }, &stage).await
        {
            let if_match = Some(vec![version.etag_text()]);
            let delete = BlobAction::Delete {
                container: CONTAINER.to_owned(),
                blob: name.clone(),
                condition: Precondition { if_match, ..Precondition::default() },
            };
            // A refusal means that the job has just been submitted again.
            if engine.propose(operator, Action::Blob(Box::new(delete))).await?.is_ok() {
                let storage = StorageReader { engine, account, person: None };
                delete_mirrors(&storage, &stage.job).await?;
                read_lists::delete(&storage, &stage).await?;
            }
        }

        previous = name;
        tokio::task::yield_now().await;
    }
    Ok(())
}

/// Deletes the mirrors of a job that is gone, unless it has a recipe for another folder.
async fn delete_mirrors(storage: &StorageReader<'_>, job: &str) -> Result<(), Unavailable> {
    let mirror = PrivateContainer::Mirror;
    let names: Vec<String> = storage.engine.read(|cluster| {
        let containers = cluster.blobs().containers_with(storage.account, mirror.prefix());
        let own =
            containers.filter(|found| *found.name == mirror.name(job, found.owner().as_ref()));
        own.map(|container| container.name.to_string()).collect()
    });
    if names.is_empty() || list(storage, usize::MAX).iter().any(|stage| stage.job == job) {
        return Ok(());
    }

    for name in names {
        let delete = BlobAction::ContainerDelete { name, condition: Precondition::default() };
        // A refusal means that the user has just deleted or leased it.
        storage.engine.propose(storage.account, Action::Blob(Box::new(delete))).await.map(drop)?;
    }
    Ok(())
}

fn next_blob(cluster: &Cluster, previous: &str) -> Option<(String, RecordVersion)> {
    let mut blobs = container(cluster)?.blobs_from(String::new(), previous);
    blobs.find(|(name, _)| *name != previous).map(|(name, blob)| (name.to_owned(), blob.version))
}

async fn is_needed(storage: &StorageReader<'_>, stage: &StageId) -> bool {
    if storage.engine.read(|cluster| find_job(cluster, storage.account, &stage.job).is_some()) {
        return true;
    }
    let Some(folder) = &stage.folder else { return false };

    let mut has_result = false;
    let mut next = Some(String::new());
    while !has_result && let Some(from) = next {
        next = storage.visit_batch(folder, &from, &mut |_, blob| {
            has_result = has_result || stamp_of(blob).is_some_and(|own| own.task.job == stage.job);
        });
        tokio::task::yield_now().await;
    }
    has_result
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If this test fails, saved recipes are no longer found.
    #[test]
    fn a_recipe_is_named_after_its_results() {
        for (folder, name) in
            [(Some("out/a/b"), "7/out/job/a/b/"), (Some("out"), "7/out/job/"), (None, "7//job/")]
        {
            let stage = StageId { job: "job".to_owned(), folder: folder.map(StoredFolder::parse) };
            assert_eq!(blob_name(AccountId(7), &stage), name);
            assert_eq!(parse_blob_name(name), Some((AccountId(7), stage)));
        }
    }
}
