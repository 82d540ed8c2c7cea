//! The output of a task that its node has stored in the cluster, read like the files that the node
//! had. What the node has not stored is [`Error::NodeUnavailable`].

use super::host_requests::{NodeFileContent, NodeFileListRequest};
use super::{HostFiles, explain_failed_read};
use futures::{StreamExt, TryStreamExt};
use lote_core::state::jobs::results::ArchivedOutput;
use lote_shared::chunks::{self, Manifest};
use lote_types::model::{AttemptRef, NodeKey};
use lote_types::protocol::codec;
use lote_types::protocol::files::{AttemptRecord, Error, NodeFileEntry, NodeFileProperties};
use lote_types::protocol::output_archives::{
    ArchivedContent, ArchivedFile, ArchivedName, INDEX_BYTES_MAX, INDEX_VERSION, OutputPart,
    WORKING_FOLDER,
};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;

const RECENT_INDEXES_MAX: usize = 8;

/// The files of a task, each with its archive.
type MergedIndex = BTreeMap<ArchivedName, (Manifest, ArchivedFile)>;

/// Saves a download of many files from reading their index for each of them.
#[derive(Debug, Default)]
pub(super) struct RecentIndexes(Mutex<VecDeque<(Vec<ArchivedOutput>, Arc<MergedIndex>)>>);

#[derive(Debug)]
pub struct ArchivedFiles {
    hosts: HostFiles,
    index: Arc<MergedIndex>,
    /// The largest part that is stored.
    part: OutputPart,
}

impl ArchivedFiles {
    pub(super) async fn of_directory(
        hosts: &HostFiles,
        node: NodeKey,
        attempt: AttemptRef,
    ) -> Result<ArchivedFiles, Error> {
        let mut output = hosts.engine.read(|cluster| cluster.archived_output(node, attempt.task));
        output.retain(|archived| archived.task.attempt == attempt);
        ArchivedFiles::load(hosts, output).await
    }

    /// Like [`HostFiles::read_record`].
    pub async fn read_record(
        hosts: &HostFiles,
        node: NodeKey,
        attempt: AttemptRef,
        record: AttemptRecord,
    ) -> Result<Vec<u8>, Error> {
        let mut output = hosts.engine.read(|cluster| cluster.archived_output(node, attempt.task));
        output.retain(|archived| archived.part == OutputPart::Logs);
        let files = ArchivedFiles::load(hosts, output).await?;

        let found = files.index.get(&ArchivedName::Record(attempt.attempt, record));
        match found.ok_or(Error::NodeUnavailable)? {
            (archive, ArchivedFile { content: ArchivedContent::At(start), properties, .. }) => {
                let length = properties.length.min(AttemptRecord::BYTES_MAX);
                read_whole(hosts, *archive, *start, length).await
            }
            _ => Err(Error::NodeUnavailable),
        }
    }

    async fn load(hosts: &HostFiles, output: Vec<ArchivedOutput>) -> Result<ArchivedFiles, Error> {
        let part = output.iter().map(|archived| archived.part).max();
        let part = part.ok_or(Error::NodeUnavailable)?;
        let recent = &hosts.recent_indexes.0;
        if let Some((_, index)) = recent.lock().iter().find(|(known, _)| *known == output) {
            return Ok(ArchivedFiles { hosts: hosts.clone(), index: Arc::clone(index), part });
        }

        let mut index = MergedIndex::new();
        for &ArchivedOutput { archive, task, .. } in &output {
            let length = task.index_bytes.min(INDEX_BYTES_MAX);
            let bytes = read_whole(hosts, archive, task.index_start, length).await?;
            let files: Vec<ArchivedFile> = codec::decode(INDEX_VERSION, &bytes, INDEX_BYTES_MAX)
                .map_err(|error| Error::Io(format!("the stored output is damaged: {error}")))?;
            index.extend(files.into_iter().map(|file| (file.name.clone(), (archive, file))));
        }

        let index = Arc::new(index);
        let mut recent = recent.lock();
        recent.truncate(RECENT_INDEXES_MAX - 1);
        recent.push_front((output, Arc::clone(&index)));
        Ok(ArchivedFiles { hosts: hosts.clone(), index, part })
    }

    fn is_visible(&self, file: &ArchivedFile) -> bool {
        self.hosts.is_for_owner || !file.is_for_owner
    }

    /// `path` is relative to the task's directory.
    fn find(&self, path: &str) -> Result<&(Manifest, ArchivedFile), Error> {
        let is_known_missing =
            self.part == OutputPart::AllFiles && path.split('/').next() == Some(WORKING_FOLDER);
        let missing = if is_known_missing { Error::NotFound } else { Error::NodeUnavailable };

        let found = self.index.get(&ArchivedName::Path(path.to_owned()));
        found.filter(|(_, file)| self.is_visible(file)).ok_or(missing)
    }

    pub fn stat(&self, path: &str) -> Result<NodeFileProperties, Error> {
        Ok(self.find(path)?.1.properties.clone())
    }

    pub fn read(&self, path: &str, start: u64, end: Option<u64>) -> Result<NodeFileContent, Error> {
        let (archive, file) = self.find(path)?;
        let offset = match &file.content {
            ArchivedContent::At(offset) => *offset,
            ArchivedContent::Removed(file) => {
                return self.hosts.read_removed(file.clone(), start, end);
            }
        };

        let properties = file.properties.clone();
        let is_whole_file = start == 0 && end.is_none();
        let end = end.unwrap_or(u64::MAX).min(properties.length);
        if start >= end && !is_whole_file {
            return Err(Error::InvalidRange { length: properties.length });
        }

        let store = self.hosts.chunks.clone().ok_or(Error::NodeUnavailable)?;
        let range = offset.saturating_add(start)..offset.saturating_add(end);
        let bytes = chunks::read::stream(store, *archive, range).map_err(io::Error::other);
        Ok(NodeFileContent { properties, start, length: end - start, bytes: bytes.boxed() })
    }

    /// Lists `subdirectory` of the task's directory, which is empty or ends with a slash.
    pub fn list(
        &self,
        subdirectory: &str,
        listing: &NodeFileListRequest,
    ) -> Result<(Vec<NodeFileEntry>, bool), Error> {
        let prefix = format!("{subdirectory}{}", listing.prefix);
        // An empty list would claim that the task has written no files.
        if self.part == OutputPart::Logs && !prefix.is_empty() {
            self.find(&prefix)?;
        }

        let after = listing.after.as_deref();
        let first = format!("{subdirectory}{}", after.unwrap_or_default()).max(prefix.clone());
        let matching =
            self.index.range(ArchivedName::Path(first)..).map_while(|(name, (_, file))| {
                let ArchivedName::Path(path) = name else { return None };
                path.starts_with(&prefix).then(|| (&path[subdirectory.len()..], file))
            });
        let mut entries = matching
            .filter(|(name, _)| Some(*name) != after && (listing.recursive || !name.contains('/')))
            .filter(|(_, file)| self.is_visible(file))
            .map(|(name, file)| NodeFileEntry {
                name: name.to_owned(),
                properties: file.properties.clone(),
            });

        let page = entries.by_ref().take(listing.max as usize).collect();
        Ok((page, entries.next().is_some()))
    }
}

async fn read_whole(
    hosts: &HostFiles,
    archive: Manifest,
    start: u64,
    length: u64,
) -> Result<Vec<u8>, Error> {
    let store = hosts.chunks.clone().ok_or(Error::NodeUnavailable)?;
    let pieces = chunks::read::stream(store, archive, start..start.saturating_add(length));
    let bytes = pieces.map_ok(Vec::from).try_concat().await;
    bytes.map_err(|error| explain_failed_read(&hosts.losses, &error))
}
