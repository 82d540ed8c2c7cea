//! Small input files, which arrive with their manifests and are written only to the task's folder.
//!
//! The latest ones stay in memory, so that a file that many tasks share crosses the network once.
//! The coordinator is asked each time all the same: it checks the signature, and the blob may have
//! been replaced.

use super::{ClusterStore, Exchange, StorageClient, convert_error};
use crate::transfer::{Error, redact_url, write_from_cache};
use lote_shared::chunks::fetch::small_file::{ListedAndRead, ReadBlob, SmallRead};
use lote_shared::chunks::{ChunkId, Manifest};
use lote_shared::protocol_io::data::{BATCH_FILES_MAX, ResolvedBlob};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The number of files in memory, which take at most 8 MiB.
const FILES_MAX: usize = 128;
/// The time limit for reading the inputs of queued tasks. They cannot start during the read.
const BATCH_TIMEOUT: Duration = Duration::from_secs(1);

/// A small or empty file in memory.
#[derive(Clone)]
pub(crate) struct SmallInput {
    pub manifest: Manifest,
    pub(super) bytes: Arc<[u8]>,
}

impl SmallInput {
    /// Blocks.
    pub fn write_to(&self, target: &Path, mode: u32) -> Result<(), Error> {
        write_from_cache::create(target, mode)?.write_all(&self.bytes).map_err(Error::Write)
    }
}

impl ClusterStore {
    /// Reads those of the URLs that name small files of the cluster's storage, in one try. A file
    /// that is missing from the result has to be fetched on its own, which also explains any error.
    pub(crate) async fn read_small_inputs(
        &self,
        urls: BTreeSet<&str>,
    ) -> BTreeMap<String, SmallInput> {
        let with_route = |url| Some((url, self.endpoints.route(url)?.url));
        let routed: Vec<(&str, String)> = urls.into_iter().filter_map(with_route).collect();
        let mut inputs = BTreeMap::new();
        if routed.is_empty() {
            return inputs;
        }

        let read = async |client: &mut StorageClient| {
            for batch in routed.chunks(BATCH_FILES_MAX) {
                inputs.extend(self.recent_inputs.read_batch(client, batch).await?);
            }
            Ok(())
        };
        let peers = self.endpoints.peers();
        let reading =
            tokio::time::timeout(BATCH_TIMEOUT, self.with_client(Exchange::Query, &peers, read));
        if let Err(error) = reading.await.unwrap_or(Err(Error::TimedOut)) {
            tracing::debug!(%error, "could not read the inputs of queued tasks in advance");
        }
        inputs
    }
}

/// The small files that were used last, the newest first. Clones share them.
#[derive(Clone, Default)]
pub(super) struct RecentInputs(Arc<Mutex<VecDeque<RecentInput>>>);

struct RecentInput {
    /// The URL without its signature, which may differ from task to task.
    location: String,
    manifest: Manifest,
    bytes: Arc<[u8]>,
    /// The signed URL with which a listing has just read the file.
    listed_with: Option<String>,
}

impl RecentInputs {
    /// Resolves a URL, and remembers the bytes that come with the answer.
    pub async fn resolve(&self, client: &mut StorageClient, url: &str) -> Result<Manifest, Error> {
        let location = redact_url(url);
        let known = self.root_at(&location);
        let blob = client.read(url, known).await.map_err(convert_error)?;

        let manifest = blob.manifest;
        self.remember(location, blob, None);
        Ok(manifest)
    }

    /// `urls` has each URL as the task names it, and in its normalised form.
    async fn read_batch(
        &self,
        client: &mut StorageClient,
        urls: &[(&str, String)],
    ) -> Result<Vec<(String, SmallInput)>, Error> {
        let locations: Vec<String> = urls.iter().map(|(_, url)| redact_url(url)).collect();
        let to_request = |((_, url), location): (&(&str, String), &String)| SmallRead {
            url: url.clone(),
            known: self.root_at(location),
        };
        let requests = urls.iter().zip(&locations).map(to_request).collect();
        let blobs = client.read_batch(requests).await.map_err(convert_error)?;

        let mut inputs = Vec::new();
        for (((url, _), location), blob) in urls.iter().zip(locations).zip(blobs) {
            let Ok(blob) = blob else { continue };
            let manifest = blob.manifest;
            let bytes = match manifest.length {
                0 => Some(Arc::default()),
                _ => self.remember(location, blob, None),
            };
            inputs.extend(bytes.map(|bytes| ((*url).to_owned(), SmallInput { manifest, bytes })));
        }
        Ok(inputs)
    }

    /// Lists the first page of a container. A prefix is usually the whole name of a file, so this
    /// also tries to read that file, at `url`.
    pub async fn list(
        &self,
        client: &mut StorageClient,
        container: &str,
        prefix: &str,
        url: &str,
    ) -> Result<(Vec<(String, ResolvedBlob)>, Option<String>), Error> {
        let location = redact_url(url);
        let known = self.root_at(&location);
        let ListedAndRead { blobs, next, read } =
            client.list_and_read(container, prefix, url, known).await.map_err(convert_error)?;

        // If a refusal matters, the file's own fetch reports it.
        if let Ok(blob) = read {
            self.remember(location, blob, Some(url));
        }
        Ok((blobs, next))
    }

    /// Whether a listing has just read this URL, which proves the right to read. It is true only
    /// once, because a right can be revoked.
    pub fn take_read_proof(&self, url: &str) -> bool {
        let mut files = self.0.lock();
        files.iter_mut().any(|file| file.listed_with.take_if(|listed| *listed == url).is_some())
    }

    pub fn bytes_of(&self, manifest: &Manifest) -> Option<Arc<[u8]>> {
        let files = self.0.lock();
        files.iter().find(|file| file.manifest == *manifest).map(|file| Arc::clone(&file.bytes))
    }

    /// The root that this location had when it was last read.
    fn root_at(&self, location: &str) -> Option<ChunkId> {
        self.0.lock().iter().find(|file| file.location == location).map(|file| file.manifest.root)
    }

    /// Returns the blob's bytes, if they came with it or were known.
    fn remember(
        &self,
        location: String,
        blob: ReadBlob,
        listed_with: Option<&str>,
    ) -> Option<Arc<[u8]>> {
        let manifest = blob.manifest;
        let bytes = blob.bytes.map(Arc::<[u8]>::from).or_else(|| self.bytes_of(&manifest))?;
        let listed_with = listed_with.map(str::to_owned);

        let mut files = self.0.lock();
        files.retain(|file| file.location != location);
        files.push_front(RecentInput { location, manifest, bytes: bytes.clone(), listed_with });
        files.truncate(FILES_MAX);
        Some(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blob(byte: u8) -> ReadBlob {
        let manifest = Manifest { length: 1, root: ChunkId([byte; 32]), ..Manifest::empty() };
        ReadBlob { manifest, bytes: Some(vec![byte]) }
    }

    #[test]
    fn a_shared_input_outlasts_those_that_are_read_once() {
        let recent = RecentInputs::default();
        recent.remember("shared".to_owned(), blob(1), None);
        recent.remember("shared".to_owned(), blob(2), None);

        for task in 0..2 * FILES_MAX {
            recent.remember(task.to_string(), blob(3), None);
            assert_eq!(recent.root_at("shared"), Some(ChunkId([2; 32])));
            recent.remember("shared".to_owned(), ReadBlob { bytes: None, ..blob(2) }, None);
        }

        assert_eq!(recent.0.lock().len(), FILES_MAX);
        assert_eq!(recent.bytes_of(&blob(1).manifest), None);
        assert_eq!(recent.bytes_of(&blob(2).manifest).unwrap().to_vec(), [2]);
    }

    #[test]
    fn a_listing_proves_the_right_to_read_once_and_for_its_own_signature() {
        let recent = RecentInputs::default();
        recent.remember("file".to_owned(), blob(1), Some("file?sig=a"));

        assert!(!recent.take_read_proof("file?sig=b"));
        assert!(recent.take_read_proof("file?sig=a"));
        assert!(!recent.take_read_proof("file?sig=a"));
    }
}
