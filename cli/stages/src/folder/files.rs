//! The only way in which the rules see the disk.

use super::record::Content;
use crate::local_selection::LocalSelection;
use lote_reads::journal::{Sighting, SizeAndTime};
use lote_types::model::Timestamp;
use std::collections::BTreeSet;

/// What the file system notes about a path, and no program can preserve.
#[derive(Debug, Clone, Copy)]
pub struct Inode {
    pub number: u64,
    /// The last change of its content, its name or its metadata.
    pub changed: Timestamp,
}

/// A path may have another state only after [`FolderFiles::forget`].
pub trait FolderFiles {
    fn content(&self, path: &[u8]) -> Content;

    /// Returns `None` unless the path is a file.
    fn size_and_time(&self, path: &[u8]) -> Option<SizeAndTime>;

    fn inode(&self, path: &[u8]) -> Option<Inode>;

    /// The names in a folder; none if it cannot be listed.
    fn list(&self, folder: &[u8]) -> Vec<Vec<u8>>;

    /// See [`LocalSelection::select_in`].
    fn select(&self, selection: &LocalSelection) -> anyhow::Result<BTreeSet<String>>;

    /// The text in which the names of variables and modules are searched; `None` for code that cannot
    /// be read.
    fn text(&self, path: &[u8]) -> Option<Vec<u8>>;

    fn is_python_module(&self, path: &[u8]) -> bool;

    /// The program that a `PATH` gives for a name.
    fn find_program(&self, name: &[u8], search_path: &str) -> Option<Vec<u8>>;

    /// Must be called for a path that Lote has changed.
    fn forget(&self, path: &[u8]);

    fn is_empty_file(&self, path: &[u8]) -> bool {
        self.size_and_time(path).is_some_and(|file| file.bytes == 0)
    }

    /// What a path had when an observer saw it, as far as that can still be known.
    fn content_at(&self, path: &[u8], sighting: &Sighting) -> Content {
        let file = match sighting {
            Sighting::Missing => return Content::Missing,
            Sighting::Folder => return Content::Folder,
            Sighting::Link(target) => return Content::Link(target.clone()),
            Sighting::File(file) => file,
        };

        let today = self.content(path);
        match file.hash {
            Some(hash) => {
                let is_program = matches!(today, Content::File { is_program: true, .. });
                Content::File { hash: shorten_hash(hash), is_program }
            }
            None if self.size_and_time(path) == Some(file.size_and_time) => today,
            None => Content::Unknown,
        }
    }
}

/// Half of a hash tells versions apart, and halves the record.
pub fn shorten_hash(hash: [u8; 32]) -> [u8; 16] {
    std::array::from_fn(|index| hash[index])
}
