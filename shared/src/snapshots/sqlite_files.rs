//! The files of an SQLite database, which are only valid together. Pure.
//!
//! A database without its journal may be damaged or lack commits, and a journal beside another
//! version of the database corrupts that version.

use super::index::TreeEntry;

/// The first bytes of every database.
pub const HEADER: &[u8; 16] = b"SQLite format 3\0";

const WAL_SUFFIX: &[u8] = b"-wal";
const JOURNAL_SUFFIXES: [&[u8]; 2] = [b"-journal", WAL_SUFFIX];
const SHARED_MEMORY_SUFFIX: &[u8] = b"-shm";
const PAGE_BYTES_MIN: u64 = 512;

/// The paths of a database's rollback journal and write-ahead log.
pub(crate) fn journals_of(database: &[u8]) -> [Vec<u8>; 2] {
    JOURNAL_SUFFIXES.map(|suffix| [database, suffix].concat())
}

/// The path of the database, if `path` has the name of a journal.
pub fn database_of(path: &[u8]) -> Option<&[u8]> {
    let database = JOURNAL_SUFFIXES.iter().find_map(|suffix| path.strip_suffix(*suffix))?;
    database.last().is_some_and(|last| *last != b'/').then_some(database)
}

/// The paths of the database to which `path` would belong, and of its journals.
pub fn group_of(path: &[u8]) -> [Vec<u8>; 3] {
    let database = database_of(path).unwrap_or(path);
    let [journal, log] = journals_of(database);
    [database.to_vec(), journal, log]
}

/// Whether `path` is the shared memory of a write-ahead log that exists. SQLite rebuilds that file
/// from the log.
pub fn is_shared_memory(path: &[u8], exists: impl Fn(&[u8]) -> bool) -> bool {
    path.strip_suffix(SHARED_MEMORY_SUFFIX)
        .is_some_and(|database| exists(&[database, WAL_SUFFIX].concat()))
}

/// Whether a file has the length of a database, which consists of whole pages. This spares a
/// delivery the search for journals beside nearly all other files.
pub(crate) fn may_be_database(entry: &TreeEntry) -> bool {
    entry.length() > 0 && entry.length().is_multiple_of(PAGE_BYTES_MIN)
}
