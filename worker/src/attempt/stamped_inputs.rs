//! Checks that a task of a stored job gets the very inputs that its stamp describes. The leader
//! computes the stamp when it sends the task, which may be long before the task fetches anything.

use crate::transfer::cluster_store::ClusterStore;
use crate::transfer::{ContainerListPage, DownloadSource, Error, FileToFetch};
use futures::future::BoxFuture;
use lote_shared::chunks::Manifest;
use lote_types::model::files::result_stamp::{Digest, DigestHasher};
use lote_types::model::{ResourceFile, ResourceSource};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

/// Pairs the inputs with their digests. `expected` has an element for each of the last `inputs`.
pub(super) fn with_digests<'a>(
    inputs: &'a [ResourceFile],
    expected: &'a [Option<Digest>],
) -> impl Iterator<Item = (&'a ResourceFile, Option<Digest>)> {
    let first = inputs.len().saturating_sub(expected.len());
    let expected = &expected[expected.len().saturating_sub(inputs.len())..];
    inputs.iter().zip(std::iter::repeat_n(None, first).chain(expected.iter().copied()))
}

/// Downloads from the cluster, and compares what it sees on the way. It needs no further request.
pub(super) struct CheckedSource {
    store: ClusterStore,
    /// The expected digest of each file, by its URL.
    files: BTreeMap<String, Digest>,
    /// The same for each folder, by the URL of its container and its prefix.
    folders: BTreeMap<(String, String), Digest>,
    /// Hashes the folder that is being listed; `None` if its listing has no manifests.
    listing: Mutex<Option<DigestHasher>>,
    has_changed: AtomicBool,
}

impl CheckedSource {
    /// See [`with_digests`] for the arguments.
    pub fn new(store: ClusterStore, inputs: &[ResourceFile], expected: &[Option<Digest>]) -> Self {
        let mut files = BTreeMap::new();
        let mut folders = BTreeMap::new();
        for (input, digest) in with_digests(inputs, expected) {
            match (&input.source, digest) {
                (ResourceSource::HttpUrl(url), Some(digest)) => {
                    files.insert(url.clone(), digest);
                }
                (ResourceSource::ContainerUrl { url, prefix }, Some(digest)) => {
                    folders.insert((url.clone(), prefix.clone()), digest);
                }
                _ => {}
            }
        }

        let has_changed = AtomicBool::new(false);
        CheckedSource { store, files, folders, listing: Mutex::default(), has_changed }
    }

    pub fn has_changed(&self) -> bool {
        self.has_changed.load(Ordering::Relaxed)
    }

    fn compare(&self, expected: Digest, found: Option<Digest>) {
        if found.is_some_and(|found| found != expected) {
            self.has_changed.store(true, Ordering::Relaxed);
        }
    }

    fn add_page(&self, page: &ContainerListPage, is_first: bool, expected: Digest) {
        let mut listing = self.listing.lock();
        if is_first {
            *listing = Some(DigestHasher::default());
        }

        for blob in &page.blobs {
            match (listing.as_mut(), &blob.content) {
                (Some(hasher), Some(content)) => _ = hasher.add_file(&blob.name, content),
                _ => *listing = None,
            }
        }
        if page.next.is_none() {
            self.compare(expected, listing.as_ref().map(DigestHasher::finish));
        }
    }
}

impl DownloadSource for CheckedSource {
    fn gather(&self, files: Vec<FileToFetch>) -> BoxFuture<'_, Vec<FileToFetch>> {
        self.store.gather(files)
    }

    fn find_manifest<'a>(&'a self, url: &'a str) -> BoxFuture<'a, Result<Option<Manifest>, Error>> {
        self.store.find_manifest(url)
    }

    fn fetch<'a>(
        &'a self,
        file: &'a FileToFetch,
        target: &'a Path,
        mode: u32,
    ) -> BoxFuture<'a, Result<u64, Error>> {
        let Some(expected) = self.files.get(&file.url) else {
            return self.store.fetch(file, target, mode);
        };

        Box::pin(async move {
            let content = self.store.manifest_of(file).await?;
            self.compare(*expected, content.as_ref().map(Digest::of_file));
            self.store.fetch(&FileToFetch { url: file.url.clone(), content }, target, mode).await
        })
    }

    fn list<'a>(
        &'a self,
        container: &'a str,
        prefix: &'a str,
        marker: Option<&'a str>,
    ) -> BoxFuture<'a, Result<ContainerListPage, Error>> {
        Box::pin(async move {
            let page = self.store.list(container, prefix, marker).await?;
            if let Some(expected) = self.folders.get(&(container.to_owned(), prefix.to_owned())) {
                self.add_page(&page, marker.is_none(), *expected);
            }
            Ok(page)
        })
    }

    fn free_disk(&self) -> BoxFuture<'_, bool> {
        self.store.free_disk()
    }

    fn blob_url(&self, container: &str, name: &str) -> Result<String, Error> {
        self.store.blob_url(container, name)
    }
}
