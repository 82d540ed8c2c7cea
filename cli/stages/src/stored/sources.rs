//! The local files that a stage was sent. They are in its fingerprint and not in the lists of what
//! its tasks have read, so a later stage compares them through this record.

use lote_api::routes;
use lote_api::stored_jobs::recipe::{SentFiles, StageId};
use lote_api::stored_jobs::stage_setup::SetupRequest;
use lote_client::Client;
use lote_client::connection::outage_retry::with_retries;
use lote_files::checksums::Checksums;
use lote_files::local_inputs::changes::find_changed_input;
use lote_files::local_records::RecordEntry;
use lote_files::sent_files::origin_record::FileOrigins;
use lote_types::model::files::result_stamp::Digest;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

const CHECKSUM_KIND: &str = "sources";

#[derive(Serialize, Deserialize)]
pub(super) struct StageSources {
    /// The scripts, programs and files of `--file`, with their digests as in [`SentFiles`].
    files: BTreeMap<PathBuf, Digest>,
    has_local_inputs: bool,
}

impl StageSources {
    pub fn new(sent: &SentFiles, origins: &FileOrigins, has_local_inputs: bool) -> StageSources {
        let with_path =
            |(name, digest): (&String, &Digest)| Some((origins.path_of(name)?.to_owned(), *digest));
        StageSources { files: sent.iter().filter_map(with_path).collect(), has_local_inputs }
    }

    pub fn remember(&self, client: &Client, stage: &StageId) {
        RecordEntry::for_stage(client, &stage.job).save(self);
    }

    /// A sent file or local input that has changed since `stage` was last made in `folder`.
    pub async fn find_changed(
        client: &Client,
        stage: &StageId,
        folder: &Path,
    ) -> anyhow::Result<Option<PathBuf>> {
        let Some(sources) = RecordEntry::for_stage(client, &stage.job).load::<Self>()? else {
            return Ok(None);
        };
        let changed = sources.find_changed_file(&stage.job, folder)?;
        if changed.is_some() || !sources.has_local_inputs {
            return Ok(changed);
        }

        let request = SetupRequest { stage: stage.clone(), creates_mirror: false };
        let request = routes::SET_UP_STAGE.body(&request)?;
        let setup = with_retries(|| client.ask(request.clone())).await?;
        Ok(find_changed_input(client, &setup.mirror).await?.map(|input| input.path.into()))
    }

    /// As for local inputs, a file that is gone has not changed. Blocks.
    fn find_changed_file(&self, job: &str, folder: &Path) -> anyhow::Result<Option<PathBuf>> {
        let mut checksums = Checksums::open_in(folder, job, CHECKSUM_KIND);
        for (path, digest) in &self.files {
            if let Ok(metadata) = path.metadata()
                && metadata.is_file()
                && Digest::of([checksums.of(path, &metadata)?.md5]) != *digest
            {
                return Ok(Some(path.clone()));
            }
        }
        checksums.save();
        Ok(None)
    }
}
