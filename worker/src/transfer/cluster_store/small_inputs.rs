//! Small input files, which arrive with their manifests and are written only to the task's folder.
//!
//! The latest ones stay in memory, so that a file that many tasks share crosses the network once.
//! The coordinator is asked each time all the same: it checks the signature, and the blob may have
//! been replaced.

use super::{StorageClient, blocking, convert_error};
use crate::transfer::{Error, redact_url, write_from_cache};
use lote_shared::chunks::{ChunkId, Manifest};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;

/// The number of files in memory, which take at most 8 MiB.
const FILES_MAX: usize = 128;

/// The small files that were used last, the newest first. Clones share them.
#[derive(Clone, Default)]
pub(super) struct RecentInputs(Arc<Mutex<VecDeque<RecentInput>>>);

struct RecentInput {
    /// The URL without its signature, which may differ from task to task.
    location: String,
    manifest: Manifest,
    bytes: Arc<[u8]>,
}

impl RecentInputs {
    /// Resolves a URL, and remembers the bytes that come with the answer.
    pub async fn resolve(&self, client: &mut StorageClient, url: &str) -> Result<Manifest, Error> {
        if !client.is_reusable() {
            return Ok(client.resolve(url).await.map_err(convert_error)?.manifest);
        }

        let location = redact_url(url);
        let known = self.root_at(&location);
        let (manifest, bytes) = client.read(url, known).await.map_err(convert_error)?;
        if let Some(bytes) = bytes {
            self.insert(RecentInput { location, manifest, bytes: bytes.into() });
        }
        Ok(manifest)
    }

    pub fn bytes_of(&self, manifest: &Manifest) -> Option<Arc<[u8]>> {
        let files = self.0.lock();
        files.iter().find(|file| file.manifest == *manifest).map(|file| Arc::clone(&file.bytes))
    }

    /// The root that this location had when it was last read. Marks the file as used.
    fn root_at(&self, location: &str) -> Option<ChunkId> {
        let mut files = self.0.lock();
        let index = files.iter().position(|file| file.location == location)?;
        let file = files.remove(index)?;

        let root = file.manifest.root;
        files.push_front(file);
        Some(root)
    }

    fn insert(&self, file: RecentInput) {
        let mut files = self.0.lock();
        files.push_front(file);
        files.truncate(FILES_MAX);
    }
}

pub(super) async fn write(bytes: Arc<[u8]>, target: &Path, mode: u32) -> Result<(), Error> {
    let target = target.to_owned();
    let write = move || {
        let mut file = write_from_cache::create(&target, mode)?;
        file.write_all(&bytes).map_err(Error::Write)
    };
    blocking(write).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn input(location: &str, byte: u8) -> RecentInput {
        let manifest = Manifest { length: 1, root: ChunkId([byte; 32]), ..Manifest::empty() };
        RecentInput { location: location.to_owned(), manifest, bytes: Arc::from([byte]) }
    }

    #[test]
    fn a_shared_input_outlasts_those_that_are_read_once() {
        let recent = RecentInputs::default();
        recent.insert(input("shared", 1));
        recent.insert(input("shared", 2));

        for task in 0..2 * FILES_MAX {
            recent.insert(input(&task.to_string(), 3));
            assert_eq!(recent.root_at("shared"), Some(ChunkId([2; 32])));
        }

        assert_eq!(recent.0.lock().len(), FILES_MAX);
        assert_eq!(recent.bytes_of(&input("", 1).manifest), None);
        assert_eq!(recent.bytes_of(&input("", 2).manifest).unwrap().to_vec(), [2]);
    }
}
