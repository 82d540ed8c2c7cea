//! Snapshot files: all rows of the state at one position of the log.
//!
//! ```text
//! magic │ version u32 │ position: length u32, bytes
//! rows: key length u32, value length u32, key, value │ …
//! end: u32::MAX, row count u64 │ blake3 of everything before, 32 bytes       (little-endian)
//! ```
//! A file is written under a temporary name, synced, renamed, and its name synced ([`writer`]): a
//! file with the final name is whole. It is still verified in full before anything is taken from
//! it. Only the newest is kept ([`folder`]).

mod folder;
mod writer;

#[cfg(test)]
mod tests;

pub use folder::{SnapshotFile, Snapshots};
pub use writer::SnapshotWriter;

use super::applied_position::Applied;
use crate::replication::DAMAGE_REMEDY;
use crate::replication::data_dir::disk_space::DiskSpaceCheck;
use crate::sled_store::{self, Row, RowStore, RowWrite};
use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::path::{Path, PathBuf};

const MAGIC: [u8; 8] = *b"LOTESNP\n";
const VERSION: u32 = 1;
const END_MARKER: u32 = u32::MAX;
/// Maximum length of a key. A greater length means that the file is damaged.
const KEY_MAX: u32 = 64 * 1024;
/// Maximum length of a value. A greater length means that the file is damaged.
const VALUE_MAX: u32 = 64 * 1024 * 1024;
const POSITION_MAX: u32 = 4 * 1024 * 1024;
const HASH_SIZE: usize = 32;
/// Rows are loaded in batches of about this many bytes.
const BATCH_BYTES: usize = 1024 * 1024;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("could not read or write snapshot `{path}`: {source}")]
    Io { path: PathBuf, source: io::Error },
    #[error("snapshot `{path}` is damaged: {why}; {DAMAGE_REMEDY}")]
    Damaged { path: PathBuf, why: String },
    #[error(
        "snapshot `{path}` has format version {found}, but this build of Lote supports only \
         versions up to {VERSION}"
    )]
    NewerFormat { path: PathBuf, found: u32 },
    #[error(transparent)]
    Store(#[from] sled_store::Error),
    /// The disk is too full. Existing snapshots are unchanged, and the caller may retry.
    #[error("there is no room on the disk for snapshot `{path}`")]
    NoRoom { path: PathBuf },
}

impl Error {
    fn io(path: &Path, source: io::Error) -> Error {
        let path = path.to_owned();
        match source.kind() {
            io::ErrorKind::StorageFull
            | io::ErrorKind::QuotaExceeded
            | io::ErrorKind::FileTooLarge => Error::NoRoom { path },
            _ => Error::Io { path, source },
        }
    }
}

/// Verifies a snapshot's hash and returns its position. This runs at every start, so it does not
/// parse the rows.
pub fn verify(file: &SnapshotFile) -> Result<Applied, Error> {
    let SnapshotReader { path, mut input, position, .. } = SnapshotReader::open(&file.path)?;
    let mut hash_matches = || -> io::Result<bool> {
        let length = input.inner.get_ref().metadata()?.len();
        let rest = length.saturating_sub(input.hasher.count() + HASH_SIZE as u64);
        input.hasher.update_reader(input.inner.by_ref().take(rest))?;
        let mut hash = [0; HASH_SIZE];
        input.inner.read_exact(&mut hash)?;
        Ok(input.hasher.finalize() == hash)
    };

    if hash_matches().map_err(|error| read_error(&path, error))? {
        Ok(position)
    } else {
        Err(Error::Damaged { path, why: "its checksum does not match".to_owned() })
    }
}

/// Fills an empty store with a snapshot's rows. After a failure the store must be discarded.
pub fn load(file: &SnapshotFile, store: &dyn RowStore) -> Result<Applied, Error> {
    load_with_space_check(file, store, &DiskSpaceCheck::unlimited())
}

/// Like [`load`], but fails when disk space runs low.
pub fn load_with_space_check(
    file: &SnapshotFile,
    store: &dyn RowStore,
    disk_space: &DiskSpaceCheck,
) -> Result<Applied, Error> {
    let mut reader = SnapshotReader::open(&file.path)?;
    let mut batch: Vec<RowWrite> = Vec::new();
    let mut bytes = 0;
    while let Some((key, value)) = reader.next_row()? {
        bytes += key.len() + value.len();
        batch.push((key, Some(value)));
        if bytes > BATCH_BYTES {
            if !disk_space.has_space_for(bytes as u64) {
                return Err(Error::NoRoom { path: file.path.clone() });
            }
            store.write(&batch)?;
            batch.clear();
            bytes = 0;
        }
    }

    store.write(&batch)?;
    store.flush()?;
    Ok(reader.position)
}

struct HashingStream<T> {
    inner: T,
    hasher: blake3::Hasher,
}

impl<T: Write> HashingStream<T> {
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.hasher.update(bytes);
        self.inner.write_all(bytes)
    }
}

impl<T: Read> HashingStream<T> {
    fn read_exact(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        self.inner.read_exact(buffer)?;
        self.hasher.update(buffer);
        Ok(())
    }

    fn read_u32(&mut self) -> io::Result<u32> {
        let mut bytes = [0; 4];
        self.read_exact(&mut bytes)?;
        Ok(u32::from_le_bytes(bytes))
    }
}

struct SnapshotReader {
    path: PathBuf,
    input: HashingStream<BufReader<File>>,
    position: Applied,
    rows: u64,
}

impl SnapshotReader {
    fn open(path: &Path) -> Result<SnapshotReader, Error> {
        let path = path.to_owned();
        let file = File::open(&path).map_err(|source| Error::Io { path: path.clone(), source })?;
        let mut input = HashingStream {
            inner: BufReader::with_capacity(1 << 20, file),
            hasher: blake3::Hasher::new(),
        };

        let mut magic = [0; 8];
        let mut read_header = || -> io::Result<(u32, u32)> {
            input.read_exact(&mut magic)?;
            Ok((input.read_u32()?, input.read_u32()?))
        };
        let (version, length) = read_header().map_err(|error| read_error(&path, error))?;

        let damaged = |reason: &str| Error::Damaged { path: path.clone(), why: reason.to_owned() };
        if magic != MAGIC {
            return Err(damaged("it does not start with a snapshot header"));
        }
        if version > VERSION {
            return Err(Error::NewerFormat { path, found: version });
        }
        if length > POSITION_MAX {
            return Err(damaged("the log position in its header is unreadable"));
        }

        let mut position = vec![0; length as usize];
        input.read_exact(&mut position).map_err(|error| read_error(&path, error))?;
        let position = Applied::decode(&position).map_err(|error| damaged(&error.to_string()))?;
        Ok(SnapshotReader { path, input, position, rows: 0 })
    }

    /// Returns the next row, or `None` at the end once the trailer is verified.
    fn next_row(&mut self) -> Result<Option<Row>, Error> {
        let path = self.path.clone();
        let key_length = self.input.read_u32().map_err(|error| read_error(&path, error))?;
        if key_length == END_MARKER {
            return self.check_trailer().map(|()| None);
        }

        let value_length = self.input.read_u32().map_err(|error| read_error(&path, error))?;
        if key_length > KEY_MAX || value_length > VALUE_MAX {
            return Err(Error::Damaged {
                path,
                why: format!("row {} has an invalid size", self.rows),
            });
        }

        let mut key = vec![0; key_length as usize];
        let mut value = vec![0; value_length as usize];
        self.input
            .read_exact(&mut key)
            .and_then(|()| self.input.read_exact(&mut value))
            .map_err(|error| read_error(&path, error))?;
        self.rows += 1;
        Ok(Some((key, value)))
    }

    fn check_trailer(&mut self) -> Result<(), Error> {
        let to_error = |error| read_error(&self.path, error);
        let mut rows = [0; 8];
        self.input.read_exact(&mut rows).map_err(to_error)?;
        let expected = self.input.hasher.finalize();
        let mut hash = [0; HASH_SIZE];
        self.input.inner.read_exact(&mut hash).map_err(to_error)?;
        let trailing_bytes = self.input.inner.read(&mut [0]).map_err(to_error)?;

        let damaged =
            |reason: &str| Err(Error::Damaged { path: self.path.clone(), why: reason.to_owned() });
        if hash != *expected.as_bytes() {
            return damaged("its checksum does not match");
        }
        if u64::from_le_bytes(rows) != self.rows || trailing_bytes > 0 {
            return damaged("it has the wrong number of rows, or extra data at the end");
        }
        Ok(())
    }
}

fn read_error(path: &Path, source: io::Error) -> Error {
    if source.kind() == io::ErrorKind::UnexpectedEof {
        Error::Damaged { path: path.to_owned(), why: "the file is truncated".to_owned() }
    } else {
        Error::Io { path: path.to_owned(), source }
    }
}
