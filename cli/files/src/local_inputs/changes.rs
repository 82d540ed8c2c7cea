//! Finds local inputs that have changed since they were copied. Only a submission updates the
//! copies, so a retry would give its tasks the old contents.

use super::listing;
use super::mirror::permission_bits;
use crate::checksums::Checksums;
use crate::local_records::RecordEntry;
use anyhow::{Context, bail};
use futures::future::LocalBoxFuture;
use lote_api::job_control::retry::RetryResponse;
use lote_client::connection::outage_retry::with_retries;
use lote_client::{Client, ListedBlob};
use lote_terminal::output::one_line;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The files of a mirror.
type Copies = BTreeMap<String, ListedBlob>;

/// Where the copies in a mirror come from. The record stays on this machine.
#[derive(Debug, Serialize, Deserialize)]
pub struct InputOrigin {
    stage: String,
    /// The folder from which the job was submitted.
    base: PathBuf,
    /// The inputs that are whole folders.
    folders: Vec<String>,
}

impl InputOrigin {
    /// Records that the `mirror` of this stage holds files of the current folder.
    pub fn remember(client: &Client, mirror: &str, stage: &str, folders: &[String]) {
        if let Ok(base) = std::env::current_dir() {
            let origin = InputOrigin { stage: stage.to_owned(), base, folders: folders.to_vec() };
            RecordEntry::for_mirror(client, mirror).save(&origin);
        }
    }

    /// An input that is gone has not changed, because its copy is all that a retry could use.
    /// Blocks.
    fn find_changed(&self, copies: &Copies) -> anyhow::Result<Option<PathBuf>> {
        for folder in self.folders.iter().filter(|folder| self.base.join(folder).exists()) {
            if let Some(name) = self.added_or_removed(folder, copies)? {
                return Ok(Some(self.base.join(name)));
            }
        }

        let mut checksums = Checksums::open_in(&self.base, &self.stage, super::CHECKSUM_KIND);
        for (name, copy) in copies {
            let path = self.base.join(name);
            let file = path.metadata().ok().filter(|metadata| metadata.is_file());
            let Some((file, content)) = file.zip(copy.fingerprint) else { continue };

            let has_other_mode =
                copy.details.mode.is_some_and(|mode| mode != permission_bits(&file));
            if has_other_mode
                || file.len() != content.length
                || checksums.of(Path::new(name), &file)? != content
            {
                return Ok(Some(path));
            }
        }
        Ok(None)
    }

    /// A file that only the local `folder` has, or only its copy.
    fn added_or_removed(&self, folder: &str, copies: &Copies) -> anyhow::Result<Option<String>> {
        let local = BTreeSet::from_iter(listing::expand(&self.base, folder)?);
        let following = copies.range(folder.to_owned()..).map(|(name, _)| name.clone());
        let copied = following.take_while(|name| name.starts_with(folder)).collect();
        Ok(local.symmetric_difference(&copied).next().cloned())
    }
}

/// A local input that differs from its copy.
pub struct ChangedInput {
    /// The id with which the job is resumed.
    stage: String,
    /// It is escaped for a terminal.
    pub path: String,
}

/// Compares the copies in `mirror`. Only the machine that has made them can find a change.
pub fn find_changed_input<'a>(
    client: &'a Client,
    mirror: &'a str,
) -> LocalBoxFuture<'a, anyhow::Result<Option<ChangedInput>>> {
    Box::pin(async move {
        let Some(mut origin) = RecordEntry::for_mirror(client, mirror).load::<InputOrigin>()?
        else {
            return Ok(None);
        };
        // After a project has been moved, its user most likely works in its new folder.
        if !origin.base.exists() {
            origin.base = std::env::current_dir().context("could not find the current folder")?;
        }

        let listing = with_retries(|| client.detailed_blobs_from(mirror, "")).await;
        let copies = listing.context("could not list the inputs' copies")?;

        let stage = origin.stage.clone();
        let changed = tokio::task::spawn_blocking(move || origin.find_changed(&copies)).await?;
        let changed = changed.context("could not compare the local inputs with their copies")?;
        Ok(changed.map(|path| ChangedInput {
            stage,
            path: one_line(&path.to_string_lossy()).to_string(),
        }))
    })
}

/// Refuses the retry that `plan` describes if it would use an outdated copy.
pub async fn refuse_changed_inputs(client: &Client, plan: &RetryResponse) -> anyhow::Result<()> {
    if let Some(mirror) = &plan.inputs_container
        && let Some(ChangedInput { stage, path }) = find_changed_input(client, mirror).await?
    {
        bail!(
            "the input {path} has been changed, added or removed since the job was submitted, but \
             a retry would use the old inputs; repeat your `lote make`, or your submission with \
             `--id {stage} --resume`"
        );
    }
    Ok(())
}
