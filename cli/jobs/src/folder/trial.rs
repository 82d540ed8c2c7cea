//! A temporary folder that travels like a project, for `lote doctor`. Unlike a project it takes no
//! environment along, and leaves no records.

use super::snapshot::Listed;
use super::{hashes, look, scan, upload};
use anyhow::Context;
use lote_api::folder::{Sights, deleted_results_path};
use lote_api::submission::Submission;
use lote_client::person::Person;
use lote_client::{Client, status_of};
use lote_types::spec::folder::Snapshot;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

pub struct TrialFolder {
    folder: TempDir,
    /// The container with the snapshot, once the upload has begun.
    container: Option<String>,
    blobs: Vec<String>,
}

/// Asks the job's hosts whether they have the folder, and waits for slow answers.
pub async fn look_at(
    client: &Client,
    person: Option<&Person>,
    job: &Submission,
    folder: &Path,
) -> anyhow::Result<Sights> {
    look::ask_patiently(
        client,
        person,
        job,
        folder.to_str().context("the folder's name is not UTF-8")?,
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
            scan::check(folder.path()).map(|()| folder)
        };

        let folder = create_in(".".into())
            .or_else(|_| create_in(std::env::temp_dir()))
            .context("creating a test folder")?;
        Ok(TrialFolder { folder, container: None, blobs: Vec::new() })
    }

    pub fn path(&self) -> &Path {
        self.folder.path()
    }

    /// Uploads the folder, and makes the job run in that snapshot.
    pub async fn send(
        &mut self,
        client: &Client,
        person: Option<&Person>,
        job: &mut Submission,
    ) -> anyhow::Result<()> {
        let sights = look_at(client, person, job, self.path()).await?;
        self.container.clone_from(&sights.container);
        self.blobs.push(upload::working_blob(self.path()));

        // Equal folders would share one stored tree, which the first trial to end would delete.
        std::fs::write(self.path().join("job"), &job.id)?;
        let (snapshot, _) = Listed::alone(self.path())?.send(client, &sights).await?;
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
            unless_missing(client.delete(&deleted_results_path(job)).await)?;
            for blob in &self.blobs {
                unless_missing(client.delete_blob(container, blob).await)?;
            }
        }

        hashes::forget(self.path());
        Ok(self.folder.close()?)
    }
}

fn unless_missing<T>(deletion: anyhow::Result<T>) -> anyhow::Result<()> {
    match deletion {
        Err(error) if status_of(&error) != Some(404) => Err(error),
        _ => Ok(()),
    }
}
