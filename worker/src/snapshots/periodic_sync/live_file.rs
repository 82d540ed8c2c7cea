//! Reads a file as it was at a round's moment, although the task may still write it. Blocking.

use crate::snapshots::upper_layer::UpperLayer;
use lote_shared::snapshots::index::{EntryContent, as_path, modified_ns};
use std::collections::BTreeSet;
use std::fs::{File, Metadata};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

pub struct LiveFile {
    pub layer: Arc<UpperLayer>,
    pub path: Vec<u8>,
    /// The file's metadata at the moment.
    pub found: Metadata,
    /// The file's content shortly before the moment. Only a file that was hashed may grow.
    pub hashed: Option<EntryContent>,
    /// Keeps the file readable if the task deletes or replaces it.
    pub descriptor: Option<File>,
}

/// The task changed these files while a round read them. Travels inside an [`io::Error`].
#[derive(Debug, thiserror::Error)]
#[error(
    "{} is changing faster than it can be uploaded; make the task save it less often",
    self.first_name()
)]
pub struct Spoiled(pub BTreeSet<Vec<u8>>);

impl LiveFile {
    /// Copies the file up to its length at the moment. Fails with [`Spoiled`] unless those bytes
    /// are the file's content at the moment.
    pub fn copy_to(&self, mut output: &mut dyn Write) -> io::Result<EntryContent> {
        let mut file = self.open()?;
        let hashed_length = self.hashed.as_ref().map_or(0, EntryContent::length);
        if hashed_length > self.found.len() || !self.allows(&file.metadata()?) {
            return Err(self.spoiled());
        }

        file.rewind()?;
        let mut reader = PrefixHasher {
            reader: (&file).take(self.found.len()),
            prefix: blake3::Hasher::new(),
            prefix_length: hashed_length,
        };
        let content = EntryContent::copy(&mut reader, &mut output)?;
        let prefix = EntryContent::File {
            length: reader.prefix.count(),
            hash: reader.prefix.finalize().into(),
        };

        let is_valid = content.length() == self.found.len()
            && self.hashed.as_ref().is_none_or(|hashed| *hashed == prefix)
            && self.allows(&file.metadata()?);
        if is_valid { Ok(content) } else { Err(self.spoiled()) }
    }

    /// Whether the metadata already shows that [`LiveFile::copy_to`] would fail.
    pub fn is_spoiled(&self) -> bool {
        !self.open().and_then(|file| file.metadata()).is_ok_and(|current| self.allows(&current))
    }

    /// Whether the file at the path is still as it was at the moment.
    pub fn is_unchanged(&self) -> bool {
        let current = self.layer.file(&self.path).and_then(|file| file.metadata());
        current.is_ok_and(|current| self.is_same_version(&current))
    }

    fn open(&self) -> io::Result<File> {
        match &self.descriptor {
            Some(file) => file.try_clone(),
            None => self.layer.file(&self.path).map_err(|error| match error.kind() {
                io::ErrorKind::NotFound => self.spoiled(),
                _ => error,
            }),
        }
    }

    /// Every content begins with an empty file, so the growth of one does not show that the task
    /// only appended.
    fn allows(&self, current: &Metadata) -> bool {
        let may_grow = self.hashed.as_ref().is_some_and(|hashed| hashed.length() > 0);
        let has_grown = current.ino() == self.found.ino() && current.len() > self.found.len();
        self.is_same_version(current) || (may_grow && has_grown)
    }

    fn is_same_version(&self, current: &Metadata) -> bool {
        let version = |metadata: &Metadata| (metadata.ino(), metadata.len(), modified_ns(metadata));
        version(current) == version(&self.found)
    }

    fn spoiled(&self) -> io::Error {
        Spoiled([self.path.clone()].into()).into()
    }
}

/// Hashes the first bytes that pass through it.
struct PrefixHasher<R> {
    reader: R,
    prefix: blake3::Hasher,
    prefix_length: u64,
}

impl<R: Read> Read for PrefixHasher<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.reader.read(buffer)?;
        let missing = self.prefix_length - self.prefix.count();
        self.prefix.update(&buffer[..missing.min(count as u64) as usize]);
        Ok(count)
    }
}

impl Spoiled {
    /// Fails if there is any path.
    pub fn unless_empty(paths: BTreeSet<Vec<u8>>) -> io::Result<()> {
        if paths.is_empty() { Ok(()) } else { Err(Spoiled(paths).into()) }
    }

    pub fn inside(error: &io::Error) -> Option<&Spoiled> {
        error.get_ref()?.downcast_ref()
    }

    fn first_name(&self) -> String {
        self.0.first().map(|path| as_path(path).display().to_string()).unwrap_or_default()
    }
}

impl From<Spoiled> for io::Error {
    fn from(spoiled: Spoiled) -> io::Error {
        io::Error::other(spoiled)
    }
}
