//! Tells an attempt which of its files the cluster's storage has too, and later asks the cluster
//! whether it still has them.

use super::{ClusterStore, Exchange, StorageClient, StorageRoute, convert_error};
use crate::transfer::cluster_copy::{ClusterCopy, FileRole, TransferObserver, pieces_of};
use crate::transfer::{Error, redact_url};
use lote_shared::chunks::{Manifest, fetch};
use lote_shared::protocol_io::data::{self, DataRequest};
use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

/// Removing a shorter file would gain less than one block of the disk.
const NOTED_BYTES_MIN: u64 = 4_096;
/// Smaller transfers fit into the space that is kept free in any case.
const ROOM_BYTES_MIN: u64 = 256 * 1024;
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether the cluster has a task's output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Confirmation {
    /// The blob has the same bytes, and all its copies.
    Stored,
    /// The blob was deleted or replaced.
    Gone,
    LacksCopies,
    NoAnswer,
}

impl ClusterStore {
    /// Returns the store for the transfers of one attempt.
    pub(crate) fn observed_by(&self, observer: Arc<dyn TransferObserver>) -> ClusterStore {
        let http = self.http.counting_into(Arc::clone(&observer.tracker().outside_bytes));
        ClusterStore { observer: Some(observer), http, ..self.clone() }
    }

    /// Adds the bytes that this clone pulls from other workers to `counter`.
    pub(crate) fn counting_into(mut self, counter: Arc<AtomicU64>) -> ClusterStore {
        self.swarm.bytes_from_workers = counter;
        self
    }

    pub(super) async fn make_room(&self, bytes: u64) -> bool {
        match &self.observer {
            Some(observer) if bytes >= ROOM_BYTES_MIN => observer.make_room(bytes).await,
            _ => false,
        }
    }

    fn observer_of(&self, content: &Manifest) -> Option<&Arc<dyn TransferObserver>> {
        self.observer.as_ref().filter(|_| content.length >= NOTED_BYTES_MIN)
    }

    /// The content must still be in the cache.
    pub(super) async fn note_input(&self, route: &StorageRoute, content: Manifest, path: &Path) {
        let Some(observer) = self.observer_of(&content) else { return };

        let mut copy = cluster_copy(FileRole::Input, route, content);
        if content.content_id().is_none() {
            let cache = self.cache.clone();
            let listing = tokio::task::spawn_blocking(move || pieces_of(&cache, &content));
            // A file that is not noted is merely kept.
            let Ok(Ok(pieces)) = listing.await else { return };
            copy.pieces = pieces;
        }
        observer.on_transferred(path.to_owned(), copy);
    }

    pub(super) fn note_output(&self, route: &StorageRoute, content: Manifest, file: &File) {
        let Some(observer) = self.observer_of(&content) else { return };

        // This is where the file really is, even if the task's pattern has matched a link to it.
        if let Ok(path) = fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())) {
            observer.on_transferred(path, cluster_copy(FileRole::Output, route, content));
        }
    }

    /// Asks the cluster about an output. This takes no permit, because transfers that wait for disk
    /// space depend on the answer.
    pub(crate) async fn confirm(&self, copy: &ClusterCopy) -> Confirmation {
        let request = DataRequest::IsStored { url: copy.url.clone(), manifest: copy.content };
        let ask = async |client: &mut StorageClient| match client.send_acknowledged(&request).await
        {
            Ok(()) => Ok(Confirmation::Stored),
            Err(fetch::Error::Refused(data::Error::BlobNotFound | data::Error::NotOurs)) => {
                Ok(Confirmation::Gone)
            }
            Err(fetch::Error::Refused(_)) => Ok(Confirmation::LacksCopies),
            Err(error) => Err::<_, Error>(convert_error(error)),
        };

        let peers = self.endpoints.peers();
        let asking = self.exchange(Exchange::Query, &peers, ask);
        match tokio::time::timeout(CONFIRMATION_TIMEOUT, asking).await {
            Ok((_, Ok(confirmation))) => confirmation,
            Ok((_, Err(_))) | Err(_) => Confirmation::NoAnswer,
        }
    }
}

fn cluster_copy(role: FileRole, route: &StorageRoute, content: Manifest) -> ClusterCopy {
    let url = redact_url(&route.url);
    ClusterCopy { role, url, blob: route.blob.clone(), content, pieces: Vec::new() }
}
