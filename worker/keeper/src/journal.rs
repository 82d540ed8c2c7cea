//! A small append-only file of records, each with length, checksum and bincode body. Each batch
//! takes one `write` and no fsync: the file need only survive a process crash, because a machine
//! crash loses the tasks anyway.
//!
//! Reading ends at the first torn or damaged record, and the file is cut there.

use lote_types::protocol::codec;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::marker::PhantomData;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

const VERSION: u8 = 1;
/// The maximum size of a record; a longer record counts as corrupt.
const RECORD_LIMIT_BYTES: u32 = 1024 * 1024;

#[derive(Debug)]
pub struct Journal<T> {
    file: File,
    length: u64,
    /// Whether a partly written batch may follow `length`.
    is_torn: bool,
    records: PhantomData<fn(T)>,
}

impl<T: Serialize + DeserializeOwned> Journal<T> {
    /// Opens or makes the file and returns the records in it.
    pub fn open(path: &Path) -> io::Result<(Journal<T>, Vec<T>)> {
        let mut file =
            OpenOptions::new().read(true).append(true).create(true).mode(0o600).open(path)?;
        // Make the file private: it holds secrets of tasks, and an older build may have left it
        // readable for others.
        file.set_permissions(PermissionsExt::from_mode(0o600))?;

        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        let (records, length) = parse(&bytes);
        file.set_len(length)?;
        Ok((Journal { file, length, is_torn: false, records: PhantomData }, records))
    }

    /// Appends all records or none, so the call can be retried after an error.
    pub fn append(&mut self, records: &[T]) -> io::Result<()> {
        let mut frames = Vec::new();
        for record in records {
            let body = codec::encode(VERSION, record).map_err(io::Error::other)?;
            frames.extend_from_slice(
                &u32::try_from(body.len()).map_err(io::Error::other)?.to_le_bytes(),
            );
            frames.extend_from_slice(&checksum(&body));
            frames.extend_from_slice(&body);
        }

        if self.is_torn {
            self.file.set_len(self.length)?;
        }

        // Mark the file as torn until the write succeeds: a partial write on a full disk would hide
        // all later records.
        self.is_torn = true;
        if let Err(error) = self.file.write_all(&frames) {
            self.is_torn = self.file.set_len(self.length).is_err();
            return Err(error);
        }

        self.is_torn = false;
        self.length += frames.len() as u64;
        Ok(())
    }

    /// Replaces the content with these records. A crash or an error in between leaves the journal
    /// empty.
    pub fn replace(&mut self, records: &[T]) -> io::Result<()> {
        self.file.set_len(0)?;
        self.length = 0;
        self.is_torn = false;
        self.append(records)
    }

    pub fn length(&self) -> u64 {
        self.length
    }
}

pub fn checksum(body: &[u8]) -> [u8; 4] {
    let hash = blake3::hash(body);
    let mut checksum = [0; 4];
    checksum.copy_from_slice(&hash.as_bytes()[..4]);
    checksum
}

/// The whole records at the start of `bytes`, and how many bytes they take.
fn parse<T: DeserializeOwned>(bytes: &[u8]) -> (Vec<T>, u64) {
    let mut records = Vec::new();
    let mut rest = bytes;
    while let Some((header, tail)) = rest.split_first_chunk::<8>() {
        let [a, b, c, d, hash @ ..] = *header;
        let length = u32::from_le_bytes([a, b, c, d]);
        let Some((body, next)) = tail.split_at_checked(length as usize) else { break };
        if length > RECORD_LIMIT_BYTES || checksum(body) != hash {
            break;
        }

        let Ok(record) = codec::decode(VERSION, body, u64::from(RECORD_LIMIT_BYTES)) else { break };
        records.push(record);
        rest = next;
    }
    (records, (bytes.len() - rest.len()) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_read_again_up_to_a_torn_or_damaged_tail() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("exits");
        let (mut journal, found) = Journal::<String>::open(&path).unwrap();
        assert!(found.is_empty());
        journal.append(&["a".to_owned(), "b".to_owned()]).unwrap();
        drop(journal);

        let whole = std::fs::read(&path).unwrap();
        for cut in 0..whole.len() {
            std::fs::write(&path, &whole[..cut]).unwrap();
            let (_, found) = Journal::<String>::open(&path).unwrap();
            let expected: &[&str] = if cut < whole.len() / 2 { &[] } else { &["a"] };
            assert_eq!(found, expected, "cut at {cut}");
        }
        for flipped in 0..whole.len() {
            let mut bytes = whole.clone();
            bytes[flipped] ^= 0x20;
            std::fs::write(&path, &bytes).unwrap();
            let (mut journal, found) = Journal::<String>::open(&path).unwrap();
            assert!(found.len() < 2, "byte {flipped} was flipped");
            journal.append(&["c".to_owned()]).unwrap();
            let (_, again) = Journal::<String>::open(&path).unwrap();
            assert_eq!(again.last().map(String::as_str), Some("c"), "appended behind the cut");
        }
    }

    #[test]
    fn only_what_is_kept_is_read_again() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("exits");
        let (mut journal, _) = Journal::<String>::open(&path).unwrap();
        journal.append(&["a".to_owned(), "b".to_owned(), "c".to_owned()]).unwrap();
        journal.replace(&["b".to_owned()]).unwrap();
        journal.append(&["d".to_owned()]).unwrap();
        assert_eq!(journal.length(), std::fs::metadata(&path).unwrap().len());
        assert_eq!(Journal::<String>::open(&path).unwrap().1, ["b", "d"]);
    }

    #[test]
    #[ignore = "needs root"]
    fn a_full_disk_leaves_no_half_a_record_before_the_next() {
        let disk = crate::small_disk::SmallDisk::mount(64);
        let path = disk.path().join("exits");
        let (mut journal, _) = Journal::<String>::open(&path).unwrap();
        journal.append(&["first".to_owned()]).unwrap();
        // The start of this record fits into the file's last allocated page.
        let long = "x".repeat(10_000);
        disk.fill(0);
        for _ in 0..3 {
            journal.append(std::slice::from_ref(&long)).unwrap_err();
        }
        journal.append(&["short".to_owned()]).unwrap();
        disk.make_room();
        journal.append(std::slice::from_ref(&long)).unwrap();
        let (_, found) = Journal::<String>::open(&path).unwrap();
        assert_eq!(found, ["first".to_owned(), "short".to_owned(), long]);
    }
}
