//! The body of an upload with its checksum, in a form that can be sent again to another
//! coordinator.
//!
//! The checksum is Azure's CRC-64, which costs both sides a small fraction of an MD5.

use anyhow::Context;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use indicatif::ProgressBar;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use tokio_util::io::ReaderStream;

/// Files are read in pieces of this size.
const PIECE_BYTES: u64 = 1024 * 1024;

pub(super) struct UploadBody {
    source: BodySource,
    pub length: u64,
    /// The CRC-64 in base64.
    checksum: String,
}

enum BodySource {
    Memory(Bytes),
    File { path: PathBuf, bar: ProgressBar },
}

impl From<Bytes> for UploadBody {
    fn from(bytes: Bytes) -> UploadBody {
        let mut crc = crc64fast_nvme::Digest::new();
        crc.write(&bytes);

        let length = bytes.len() as u64;
        UploadBody::new(BodySource::Memory(bytes), length, &crc)
    }
}

impl From<Vec<u8>> for UploadBody {
    fn from(bytes: Vec<u8>) -> UploadBody {
        Bytes::from(bytes).into()
    }
}

impl UploadBody {
    fn new(source: BodySource, length: u64, crc: &crc64fast_nvme::Digest) -> UploadBody {
        UploadBody { source, length, checksum: STANDARD.encode(crc.sum64().to_le_bytes()) }
    }

    /// Computes the checksum of a file's first `length_max` bytes. A file that is shorter than a
    /// piece stays in memory, and any other is read again as it is sent. Blocks.
    pub fn of_file(path: &Path, length_max: u64, bar: ProgressBar) -> io::Result<UploadBody> {
        let file = File::open(path)?;
        let mut piece = Vec::with_capacity(file.metadata()?.len().min(PIECE_BYTES) as usize);
        let mut file = file.take(length_max);

        file.by_ref().take(PIECE_BYTES).read_to_end(&mut piece)?;
        if (piece.len() as u64) < PIECE_BYTES {
            bar.inc(piece.len() as u64);
            return Ok(piece.into());
        }

        let mut crc = crc64fast_nvme::Digest::new();
        let mut length = 0;
        while !piece.is_empty() {
            crc.write(&piece);
            length += piece.len() as u64;
            piece.clear();
            file.by_ref().take(PIECE_BYTES).read_to_end(&mut piece)?;
        }
        Ok(UploadBody::new(BodySource::File { path: path.to_owned(), bar }, length, &crc))
    }

    pub fn checksum_header(&self) -> (&str, &str) {
        ("x-ms-content-crc64", &self.checksum)
    }

    pub async fn open(&self) -> anyhow::Result<reqwest::Body> {
        match &self.source {
            BodySource::Memory(bytes) => Ok(bytes.clone().into()),
            BodySource::File { path, bar } => {
                let file = tokio::fs::File::open(path).await;
                let file = file.with_context(|| format!("could not read {}", path.display()))?;
                let reader = bar.wrap_async_read(tokio::io::AsyncReadExt::take(file, self.length));
                let pieces = ReaderStream::with_capacity(reader, PIECE_BYTES as usize);
                Ok(reqwest::Body::wrap_stream(pieces))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_has_the_checksum_of_the_bytes_that_are_sent() {
        let content: Vec<u8> = b"1234567".repeat(PIECE_BYTES as usize / 3);
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), &content).unwrap();

        for length in [0, 1, PIECE_BYTES - 1, PIECE_BYTES, 2 * PIECE_BYTES + 1] {
            let body = UploadBody::of_file(file.path(), length, ProgressBar::hidden()).unwrap();
            let expected = UploadBody::from(content[..length as usize].to_vec());
            assert_eq!((body.length, body.checksum), (length, expected.checksum));
        }
    }
}
