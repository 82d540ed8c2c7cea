//! Finds local inputs that have changed since they were copied. Only a submission updates the
//! copies, so a retry would give its tasks the old contents.

use crate::sent_files::origin_record::{load_for_container, save_for_container};
use crate::submit::checksums::Checksums;
use anyhow::Context;
use lote_client::connection::outage_retry::with_retries;
use lote_client::{BlobFingerprint, Client};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// Where the copies in a mirror come from. The record stays on this machine.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct InputOrigin {
    stage: String,
    folder: PathBuf,
}

impl InputOrigin {
    /// Records that the `mirror` of this stage holds files of the current folder.
    pub fn remember(client: &Client, mirror: &str, stage: &str) {
        if let Ok(folder) = std::env::current_dir() {
            save_for_container(client, mirror, &InputOrigin { stage: stage.to_owned(), folder });
        }
    }

    /// A file that is gone has not changed, because its copy is all that a retry could use. Blocks.
    fn find_changed(
        &self,
        copies: impl Iterator<Item = (String, BlobFingerprint)>,
    ) -> anyhow::Result<Option<PathBuf>> {
        let mut checksums = Checksums::open_in(&self.folder, &self.stage, super::CHECKSUM_KIND);
        for (name, copy) in copies {
            let path = self.folder.join(&name);
            let Some(metadata) = path.metadata().ok().filter(|file| file.is_file()) else {
                continue;
            };
            if metadata.len() != copy.length || checksums.of(Path::new(&name), &metadata)? != copy {
                return Ok(Some(path));
            }
        }
        Ok(None)
    }
}

/// A local input that differs from its copy in `mirror`. Only the machine that has made the copies
/// can find one.
pub async fn find_changed_input(client: &Client, mirror: &str) -> anyhow::Result<Option<PathBuf>> {
    let Some(origin) = load_for_container::<InputOrigin>(client, mirror) else { return Ok(None) };

    let listing = with_retries(|| client.intact_blobs_from(mirror, "")).await;
    let copies = listing.context("could not list the inputs' copies")?.unwrap_or_default();
    let copies = copies.into_iter().filter_map(|(name, (_, content))| Some((name, content?)));

    let changed = tokio::task::spawn_blocking(move || origin.find_changed(copies)).await?;
    changed.context("could not compare the local inputs with their copies")
}
