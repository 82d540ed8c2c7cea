//! A temporary folder that travels like a project, for `lote doctor`. Unlike a project it takes no
//! environment along, and leaves no records.

use super::take_snapshot::SnapshotListing;
use super::{hash_cache, probe_hosts, sendable, upload};
use anyhow::Context;
use lote_api::file_storage::submitter_folder::FolderProbeResults;
use lote_api::job_control::submission::Submission;
use lote_api::routes;
use lote_client::identity::run_as_submitter::VouchedSubmitter;
use lote_client::{Client, error_status};
use lote_types::spec::folder_snapshot::Snapshot;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

pub struct TrialFolder {
    folder: TempDir,
    /// The container with the snapshot, once the upload has begun.
    container: Option<String>,
    blobs: Vec<String>,
}

/// Asks the job's hosts whether they have the folder, and waits for slow answers.
pub async fn probe_folder(
    client: &Client,
    person: Option<&VouchedSubmitter>,
    job: &Submission,
    folder: &Path,
) -> anyhow::Result<FolderProbeResults> {
    probe_hosts::probe_and_wait(
        client,
        person,
        job,
        folder.to_str().context("the folder's name is not valid UTF-8")?,
    )
    .await
}

impl TrialFolder {
    /// Prefers the current folder as the parent, so that results are written to the file system of
    /// the user's projects.
    pub fn create() -> anyhow::Result<TrialFolder> {
        let create_in = |parent: PathBuf| {
            let folder = tempfile::Builder::new()
                .prefix(".lote-doctor-")
                .tempdir_in(parent.canonicalize()?)?;
            sendable::check_sendable(folder.path()).map(|()| folder)
        };

        let folder = create_in(".".into())
            .or_else(|_| create_in(std::env::temp_dir()))
            .context("could not create a test folder")?;
        Ok(TrialFolder { folder, container: None, blobs: Vec::new() })
    }

    pub fn path(&self) -> &Path {
        self.folder.path()
    }

    /// Uploads the folder, and makes the job run in that snapshot.
    pub async fn send(
        &mut self,
        client: &Client,
        person: Option<&VouchedSubmitter>,
        job: &mut Submission,
    ) -> anyhow::Result<()> {
        let probe = probe_folder(client, person, job, self.path()).await?;
        self.container.clone_from(&probe.container);
        self.blobs.push(upload::working_blob(self.path()));

        // Equal folders would share one stored tree, which the first trial to end would delete.
        std::fs::write(self.path().join("job"), &job.id)?;
        let (snapshot, _) =
            SnapshotListing::without_environments(self.path())?.upload(client, &probe).await?;
        self.blobs.push(snapshot.folder.id.clone());

        job.process.folder = Some(snapshot.folder.path.clone());
        // Without a home folder, the delivery is not recorded there.
        job.snapshot = Some(Snapshot { home: None, ..snapshot });
        Ok(())
    }

    /// Removes the folder, its snapshot, and the results that did not come back. Delete the job
    /// first.
    pub async fn remove(self, client: &Client, job: &str) -> anyhow::Result<()> {
        if let Some(container) = &self.container {
            ignore_not_found(client.call(routes::DISCARD_DELETED_RESULTS.at([job])).await)?;
            for blob in &self.blobs {
                ignore_not_found(client.delete_blob(container, blob).await)?;
            }
        }

        hash_cache::remove(self.path());
        Ok(self.folder.close()?)
    }
}

fn ignore_not_found<T>(deletion: anyhow::Result<T>) -> anyhow::Result<()> {
    match deletion {
        Err(error) if error_status(&error) != Some(404) => Err(error),
        _ => Ok(()),
    }
}
