//! Opens, reads and appends to a task's output files with the rights of its user.

use super::permissions::acting_with_groups;
use super::{TaskUser, user_process};
use crate::disk::safe_open::open_without_magic;
use rustix::fs::{OFlags, PROC_SUPER_MAGIC, fstatfs};
use rustix::io::Errno;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};

/// How much of a stream's end is searched. A long stack trace may follow the reason.
const TAIL_BYTES: u64 = 32 * 1_024;

/// Opens a path that a user has named. Refuses `/dev/stderr` and `/proc`, which would show this
/// process instead of the task.
pub fn open_user_path(path: &str, flags: OFlags) -> io::Result<File> {
    // Do not block on a pipe without a reader, or acquire a controlling terminal.
    let file = open_without_magic(path.as_ref(), flags | OFlags::NONBLOCK | OFlags::NOCTTY)?;
    if fstatfs(&file)?.f_type == PROC_SUPER_MAGIC {
        return Err(Errno::LOOP.into());
    }
    Ok(file.into())
}

/// Reads the end of a task's output, if that is a regular file. Blocking.
pub fn read_tail(path: &str, user: Option<&TaskUser>) -> io::Result<String> {
    if let Some(user) = user {
        return user_process::read_tail(user, path);
    }
    let file = open_user_path(path, OFlags::RDONLY)?;
    if file.metadata()?.is_file() {
        read_file_tail(file)
    } else {
        Err(io::ErrorKind::InvalidInput.into())
    }
}

pub fn read_file_tail(mut file: File) -> io::Result<String> {
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(TAIL_BYTES)))?;
    let mut tail = Vec::new();
    file.take(TAIL_BYTES).read_to_end(&mut tail)?;
    Ok(String::from_utf8_lossy(&tail).into_owned())
}

/// Adds a line to an output file that exists. Blocking.
pub fn append(path: &str, user: Option<&TaskUser>, line: &str) -> io::Result<()> {
    if let Some(user) = user {
        return user_process::append(user, path, line);
    }
    let mut file = open_user_path(path, OFlags::WRONLY | OFlags::APPEND)?;
    if file.metadata()?.is_file() { file.write_all(line.as_bytes()) } else { Ok(()) }
}

/// Runs `work` with the file permissions of `user`, or of the worker if `user` is `None`.
pub fn as_user<T>(user: Option<&TaskUser>, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    match user {
        Some(user) => acting_with_groups(user.credentials, &user.groups, work)?,
        None => work(),
    }
}
