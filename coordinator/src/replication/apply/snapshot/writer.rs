//! Writes one snapshot file in pieces. An unfinished file has a temporary name, and is deleted when
//! its writer is dropped.

use super::{END_MARKER, Error, HashingStream, MAGIC, VERSION};
use crate::private_file;
use crate::replication::apply::applied_position::Applied;
use crate::replication::data_dir::disk_space::DiskSpaceCheck;
use crate::replication::data_dir::log::disk::sync_folder;
use crate::sled_store::Row;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write as _};
use std::path::{Path, PathBuf};

/// Bytes written between two checks of the free disk space.
const SPACE_CHECK_INTERVAL_BYTES: u64 = 4 * 1024 * 1024;

/// Writes one snapshot file.
pub struct SnapshotWriter {
    folder: PathBuf,
    temporary: PathBuf,
    path: PathBuf,
    out: HashingStream<BufWriter<File>>,
    rows: u64,
    /// Bytes that may be written before the next check of the free disk space.
    bytes_until_check: u64,
    disk_space: DiskSpaceCheck,
    is_finished: bool,
}

impl SnapshotWriter {
    pub(super) fn create(
        folder: &Path,
        temporary: PathBuf,
        path: PathBuf,
        position: &Applied,
        disk_space: DiskSpaceCheck,
    ) -> Result<SnapshotWriter, Error> {
        if !disk_space.has_space_for(SPACE_CHECK_INTERVAL_BYTES) {
            return Err(Error::NoRoom { path });
        }

        let file = private_file::create(&temporary).map_err(|error| Error::io(&path, error))?;
        let out = HashingStream {
            inner: BufWriter::with_capacity(1 << 20, file),
            hasher: blake3::Hasher::new(),
        };
        let folder = folder.to_owned();
        let bytes_until_check = SPACE_CHECK_INTERVAL_BYTES;
        let mut writer = SnapshotWriter {
            folder,
            temporary,
            path,
            out,
            rows: 0,
            bytes_until_check,
            disk_space,
            is_finished: false,
        };

        let position = position.encode().map_err(|error| writer.error(io::Error::other(error)))?;
        let mut header = Vec::from(MAGIC);
        header.extend_from_slice(&VERSION.to_le_bytes());
        header.extend_from_slice(&(position.len() as u32).to_le_bytes());
        header.extend_from_slice(&position);
        writer.out.write_all(&header).map_err(|error| writer.error(error))?;
        Ok(writer)
    }

    fn error(&self, source: io::Error) -> Error {
        Error::io(&self.path, source)
    }

    /// Appends rows, which must come in key order.
    pub fn write(&mut self, rows: &[Row]) -> Result<(), Error> {
        for (key, value) in rows {
            self.write_row(key, value).map_err(|error| self.error(error))?;

            let size = (key.len() + value.len() + 8) as u64;
            if size > self.bytes_until_check {
                if !self.disk_space.has_space_for(size + SPACE_CHECK_INTERVAL_BYTES) {
                    return Err(Error::NoRoom { path: self.path.clone() });
                }
                self.bytes_until_check = size + SPACE_CHECK_INTERVAL_BYTES;
            }
            self.bytes_until_check -= size;
        }
        Ok(())
    }

    fn write_row(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.rows += 1;
        self.out.write_all(&(key.len() as u32).to_le_bytes())?;
        self.out.write_all(&(value.len() as u32).to_le_bytes())?;
        self.out.write_all(key)?;
        self.out.write_all(value)
    }

    /// Completes the file and renames it. The file is durable under its final name when this
    /// returns.
    pub fn finish(mut self) -> Result<PathBuf, Error> {
        let mut complete = || -> io::Result<()> {
            self.out.write_all(&END_MARKER.to_le_bytes())?;
            self.out.write_all(&self.rows.to_le_bytes())?;
            let hash = self.out.hasher.finalize();
            self.out.inner.write_all(hash.as_bytes())?;
            self.out.inner.flush()?;
            self.out.inner.get_ref().sync_all()?;
            fs::rename(&self.temporary, &self.path)?;
            sync_folder(&self.folder)
        };

        let result = complete();
        result.map_err(|error| self.error(error))?;
        self.is_finished = true;
        Ok(self.path.clone())
    }
}

impl Drop for SnapshotWriter {
    fn drop(&mut self) {
        if !self.is_finished {
            let _ = fs::remove_file(&self.temporary);
        }
    }
}
