//! Writes tasks' output into an archive ([`lote_types::protocol::output_archives`]). It holds
//! exactly what requests for the node's files would be given. All functions block.

use super::listing::{FileListQuery, Listings};
use super::log_uploads::LOG_FILES;
use super::task_history::{self, TaskHistory};
use super::{ENTRIES_MAX, NodeFileView, Packs};
use crate::disk::layout::safe_relative_path;
use lote_shared::file_pattern::matches_pattern;
use lote_types::model::{AttemptRef, NodeKey, Timestamp};
use lote_types::protocol::codec;
use lote_types::protocol::files::{AttemptRecord, Error, NodeFileEntry, NodeFileProperties};
use lote_types::protocol::output_archives::{
    ArchivedContent, ArchivedFile, ArchivedName, ArchivedTask, INDEX_BYTES_MAX, INDEX_VERSION,
    MissingOutput, OutputPart, TaskToArchive, WORKING_FOLDER,
};
use std::io::{self, Read, Seek, Write};

/// An archive takes no further task beyond this size, so that a deadline cuts off little.
const ARCHIVE_BYTES_TARGET: u64 = 64 << 20;
const RECORDS: [AttemptRecord; 3] =
    [AttemptRecord::Stdout, AttemptRecord::Stderr, AttemptRecord::Usage];

#[derive(Debug, Default)]
pub(crate) struct WrittenArchive {
    pub tasks: Vec<ArchivedTask>,
    /// How many tasks were tried. The others belong in the next archive.
    pub tried_count: usize,
    /// Why a task was left out.
    pub failure: Option<String>,
}

/// Writes the output of the first of the `missing` tasks.
pub(crate) fn write(
    packs: &Packs,
    missing: &MissingOutput,
    out: &mut dyn Write,
) -> io::Result<WrittenArchive> {
    let mut writer = ArchiveWriter { packs, out, position: 0, index: Vec::new() };
    let mut written = WrittenArchive::default();

    for task in &missing.tasks {
        if writer.position >= ARCHIVE_BYTES_TARGET {
            break;
        }
        written.tried_count += 1;

        let added = match missing.part {
            OutputPart::Logs => writer.add_logs(task),
            OutputPart::CollectedFiles => writer.add_files(task, Some(&missing.patterns)),
            OutputPart::AllFiles => writer.add_files(task, None),
        };
        let index = std::mem::take(&mut writer.index);
        let encoded = added.and_then(|()| {
            codec::encode_within(INDEX_VERSION, &index, INDEX_BYTES_MAX).map_err(io_error)
        });

        // One unreadable file must not cost the other tasks their output.
        match encoded {
            Ok(index) => {
                let index_start = writer.position;
                writer.write_all(&index)?;
                let index_bytes = index.len() as u64;
                written.tasks.push(ArchivedTask {
                    attempt: task.attempt,
                    index_start,
                    index_bytes,
                });
            }
            Err(error) => written.failure = Some(format!("{}: {error}", task.directory)),
        }
    }
    Ok(written)
}

struct ArchiveWriter<'a> {
    packs: &'a Packs,
    out: &'a mut dyn Write,
    position: u64,
    /// The files of the current task.
    index: Vec<ArchivedFile>,
}

impl Write for ArchiveWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.out.write(bytes)?;
        self.position += count as u64;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

impl ArchiveWriter<'_> {
    fn add_logs(&mut self, task: &TaskToArchive) -> Result<(), Error> {
        if task.is_latest_here {
            LOG_FILES.iter().try_for_each(|name| self.add_path(task, name))?;
        }

        let path = safe_relative_path(&task.directory).ok_or(Error::OutsideRoot)?;
        let history = TaskHistory::new(&self.packs.root, &path, task.attempt.task);
        for attempt in history.attempts().map_err(io_error)? {
            for record in RECORDS {
                self.add_record(task, AttemptRef { attempt, ..task.attempt }, record)?;
            }
        }
        Ok(())
    }

    fn add_record(
        &mut self,
        task: &TaskToArchive,
        attempt: AttemptRef,
        record: AttemptRecord,
    ) -> Result<(), Error> {
        let view = NodeFileView::open(self.packs)?;
        let read = task_history::read(&view, &task.directory, attempt, record);
        drop(view);
        let content = match read {
            Err(Error::NotFound | Error::OutsideRoot) => return Ok(()),
            content => content?,
        };

        let length = content.len() as u64;
        let modified = Timestamp(0);
        self.index.push(ArchivedFile {
            name: ArchivedName::Record(attempt.attempt, record),
            properties: NodeFileProperties { directory: false, length, modified, mode: 0 },
            content: ArchivedContent::At(self.position),
            is_for_owner: false,
        });
        self.write_all(&content).map_err(io_error)
    }

    /// Adds the working folder, or only its files that match one of the `patterns`.
    fn add_files(
        &mut self,
        task: &TaskToArchive,
        patterns: Option<&[String]>,
    ) -> Result<(), Error> {
        let is_wanted = |entry: &NodeFileEntry| {
            patterns.is_none_or(|patterns| {
                patterns.iter().any(|pattern| matches_pattern(pattern, &entry.name))
            })
        };
        self.add_path(task, WORKING_FOLDER)?;

        let listings = Listings::default();
        let path = format!("{}/{WORKING_FOLDER}", task.directory);
        let mut query = FileListQuery { path, prefix: String::new(), recursive: true, after: None };
        loop {
            let page = self.owners_view()?.list(NodeKey(0), query.clone(), ENTRIES_MAX, &listings);
            let (entries, has_more) = match page {
                Err(Error::NotFound | Error::OutsideRoot) => return Ok(()),
                page => page?,
            };

            for entry in entries.iter().filter(|entry| is_wanted(entry)) {
                self.add_path(task, &format!("{WORKING_FOLDER}/{}", entry.name))?;
            }
            if !has_more {
                return Ok(());
            }
            query.after = entries.last().map(|entry| entry.name.clone());
        }
    }

    /// Adds a file or a directory's own entry. What the node would not serve is skipped.
    fn add_path(&mut self, task: &TaskToArchive, name: &str) -> Result<(), Error> {
        let path = format!("{}/{name}", task.directory);
        let found = self.owners_view()?.properties(&path);
        let mut properties = match found {
            Err(Error::NotFound | Error::OutsideRoot) => return Ok(()),
            properties => properties?,
        };
        let is_for_owner = NodeFileView::open(self.packs)?.properties(&path).is_err();

        let mut content = ArchivedContent::At(self.position);
        if !properties.directory {
            // No view is open during the copy, because it would hold up other requests.
            let opened = self.owners_view()?.open_file(&path);
            match opened {
                Ok((mut file, _)) => {
                    file.rewind().map_err(io_error)?;
                    let copied = io::copy(&mut file.take(properties.length), self);
                    properties.length = copied.map_err(io_error)?;
                }
                Err(Error::Removed(file)) => content = ArchivedContent::Removed(file),
                Err(Error::NotFound | Error::OutsideRoot) => return Ok(()),
                Err(error) => return Err(Error::Refused(format!("`{name}`: {error}"))),
            }
        }

        let name = ArchivedName::Path(name.to_owned());
        self.index.push(ArchivedFile { name, properties, content, is_for_owner });
        Ok(())
    }

    fn owners_view(&self) -> Result<NodeFileView<'_>, Error> {
        let mut view = NodeFileView::open(self.packs)?;
        view.root.hidden_copies = None;
        Ok(view)
    }
}

fn io_error(error: impl ToString) -> Error {
    Error::Io(error.to_string())
}
