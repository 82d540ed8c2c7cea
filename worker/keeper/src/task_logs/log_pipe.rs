//! One log of an attempt: the pipe to which its processes write, and the file that gets the bytes.
//!
//! The task inherits the read end too, so that its writers block if the keeper dies, instead of
//! acting on SIGPIPE before they are killed. One descriptor for both directions would not do:
//! `tail -f` and Python's asyncio take a readable standard output for a broken pipe.
//!
//! `splice` empties the pipe without blocking, whatever flags the task has set. It holds the pipe's
//! lock only while it moves pages, so the task writes on during the copy.
//!
//! Node.js sets `O_NONBLOCK` on the write end, which all processes of the task share. Programs then
//! drop what does not fit into the pipe, so each copy clears that flag. It comes too late for a
//! program that has filled the pipe already and exits, which [`LogPipe::finish`] reports.

use super::pipe_allowance::LARGE_PIPE_BYTES;
use crate::attempt_table::SIGKILL_EXIT_CODE;
use crate::launch::descriptor_limit;
use crate::process::ProcessSpec;
use lote_types::format::size;
use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl, fstatvfs};
use rustix::pipe::{PipeFlags, SpliceFlags, fcntl_setpipe_size, pipe_with, splice};
use std::fs::{File, OpenOptions, Permissions};
use std::io::{self, PipeReader, PipeWriter, Read, Write};
use std::num::NonZeroU64;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, fchown};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

/// The most that is copied at once.
const BATCH_BYTES_MAX: usize = 256 << 10;
/// A batch of this size shows that the writer is fast.
const LARGE_BATCH_BYTES: usize = 32 << 10;
/// The pause after a small batch of a long log. Without it, each write would wake a copier.
const BATCH_PAUSE: Duration = Duration::from_micros(50);
/// A log waits for a full disk this long, because the worker may be making room.
const FULL_DISK_PAUSE: Duration = Duration::from_millis(100);
const FULL_DISK_TRIES: u32 = 600;
/// A log may always take this part of the reserve, so that a disk which others have filled does not
/// fail every task that prints.
const RESERVE_DIVISOR: u64 = 32;

/// Why a task fails because of its log.
#[derive(Debug, thiserror::Error)]
pub(super) enum LogFailure {
    #[error(
        "the task's log has reached its limit of {}, which depends on the disk's free space; \
         print less, or redirect the output to a file on another disk",
        size(*.limit_bytes)
    )]
    TooLarge { limit_bytes: u64 },
    #[error("the task's log cannot be written: {0}")]
    NotWritten(#[from] io::Error),
    #[error(
        "the end of the task's log is probably missing: a program exited without waiting for its \
         output to be read, as Node.js does in `process.exit`; write the output to a file with \
         --stdout or --stderr"
    )]
    Cut,
}

impl LogFailure {
    /// The exit code that replaces a 0.
    pub fn exit_code(&self) -> i32 {
        match self {
            // The task would have been killed if it had run any longer.
            LogFailure::TooLarge { .. } | LogFailure::NotWritten(_) => SIGKILL_EXIT_CODE,
            LogFailure::Cut => libc::EXIT_FAILURE,
        }
    }
}

/// A copy has failed. [`LogPipe::copy_rest`] returns the reason.
pub(super) struct CopyFailed;

pub(super) struct LogPipe {
    pub reader: Arc<File>,
    /// It stays open, so that the end of the task's processes wakes no copier.
    pub writer: Arc<File>,
    waits_for_room: AtomicBool,
    /// Locked from the read of a batch until it is written, which keeps the batches in order.
    log: Mutex<LogFile>,
}

struct LogFile {
    file: File,
    reserved_disk_bytes: Option<NonZeroU64>,
    copied_bytes: u64,
    has_open_line: bool,
    has_fast_writer: bool,
    /// How many bytes had been written when the pipe was last found full and non-blocking.
    refused_at_bytes: Option<u64>,
    first_failure: Option<LogFailure>,
}

/// What a copier thread needs to take bytes out of a pipe.
pub(super) struct CopyBuffer {
    reader: PipeReader,
    writer: PipeWriter,
    bytes: Vec<u8>,
}

/// Creates a new file, so that nothing is written through a symlink or pipe at that path.
pub(super) fn create_file(spec: &ProcessSpec, path: &str) -> io::Result<File> {
    // The file is the task's, which may append to it or empty it.
    let mut options = OpenOptions::new();
    options.append(true).create_new(true).mode(0o644);
    let file = match options.open(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            std::fs::remove_file(path)?;
            options.open(path)?
        }
        opened => opened?,
    };

    give_to_user(spec, &file)?;
    Ok(file)
}

fn give_to_user(spec: &ProcessSpec, file: &File) -> io::Result<()> {
    spec.credentials.map_or(Ok(()), |owner| fchown(file, Some(owner.user), Some(owner.group)))
}

impl LogPipe {
    pub fn open(spec: &ProcessSpec, file: File) -> io::Result<LogPipe> {
        let (reader, writer) = pipe_with(PipeFlags::CLOEXEC)?;
        let reader = Arc::new(File::from(reader));
        let writer = Arc::new(File::from(writer));
        descriptor_limit::raise_if_near(&writer);

        // The process must be able to open the pipe as `/dev/stdout`. A keeper without privileges
        // cannot give it to a user of a node's system, but only its holders can reach it anyway.
        give_to_user(spec, &writer)?;
        if spec.system.is_some() {
            writer.set_permissions(Permissions::from_mode(0o666))?;
        }

        let log = LogFile {
            file,
            reserved_disk_bytes: spec.reserved_disk_bytes,
            copied_bytes: 0,
            has_open_line: false,
            has_fast_writer: false,
            refused_at_bytes: None,
            first_failure: None,
        };
        Ok(LogPipe { reader, writer, waits_for_room: AtomicBool::new(true), log: Mutex::new(log) })
    }

    /// Does not block.
    pub fn is_full(&self) -> bool {
        let mut pipe = [PollFd::new(&self.writer, PollFlags::OUT)];
        poll(&mut pipe, Some(&Timespec::default())) == Ok(0)
    }

    /// Does not block.
    pub fn stop_waiting_for_room(&self) {
        self.waits_for_room.store(false, Ordering::Relaxed);
    }

    /// If the kernel refuses, the pipe keeps its size.
    pub fn enlarge(&self) {
        let _ = fcntl_setpipe_size(&self.reader, LARGE_PIPE_BYTES);
    }

    /// Copies some bytes, unless the log has reached its limit. Calls `on_fast_writer` after the
    /// first large batch.
    pub fn copy_batch(
        &self,
        buffer: &mut CopyBuffer,
        on_fast_writer: impl FnOnce(),
    ) -> Result<(), CopyFailed> {
        let mut log = self.log.lock();
        let copied = log.check_limit().and_then(|()| Ok(self.copy(&mut log, buffer)?));
        let batch_bytes = copied.map_err(|failure| log.fail(failure))?;

        let is_large = batch_bytes >= LARGE_BATCH_BYTES;
        if is_large && !std::mem::replace(&mut log.has_fast_writer, true) {
            on_fast_writer();
        }

        let is_long = log.copied_bytes > LARGE_BATCH_BYTES as u64;
        drop(log);
        if is_long && !is_large {
            thread::sleep(BATCH_PAUSE);
        }
        Ok(())
    }

    pub fn discard_batch(&self, buffer: &mut CopyBuffer) {
        let _ = buffer.take(&self.reader);
    }

    /// Copies what is in the pipe now, whatever the limit. Returns the log's first failure.
    pub fn copy_rest(&self, buffer: &mut CopyBuffer) -> Option<LogFailure> {
        let mut log = self.log.lock();

        // A service may write on, so the pipe need not become empty.
        let mut rest_bytes = rustix::io::ioctl_fionread(&self.reader).unwrap_or(0);
        while rest_bytes > 0 {
            match self.copy(&mut log, buffer).map_err(|error| log.fail(error.into())) {
                Ok(0) | Err(CopyFailed) => break,
                Ok(batch_bytes) => rest_bytes = rest_bytes.saturating_sub(batch_bytes as u64),
            }
        }
        log.first_failure.take()
    }

    /// Like [`LogPipe::copy_rest`], when no writer is left.
    pub fn finish(&self, buffer: &mut CopyBuffer) -> Option<LogFailure> {
        let failure = self.copy_rest(buffer);

        let log = self.log.lock();
        let is_cut = log.refused_at_bytes == Some(log.copied_bytes);
        failure.or(is_cut.then_some(LogFailure::Cut))
    }

    /// Ignores an error, because the worker notices a full or faulty disk itself.
    pub fn append_line(&self, line: &str) {
        let mut log = self.log.lock();
        let separator = if log.has_open_line { "\n" } else { "" };
        let _ = log.file.write_all(format!("{separator}{line}\n").as_bytes());
    }

    /// Returns the size of the batch; 0 if the pipe is empty.
    fn copy(&self, log: &mut LogFile, buffer: &mut CopyBuffer) -> io::Result<usize> {
        self.make_blocking(log)?;

        let batch = buffer.take(&self.reader)?;
        let mut rest = batch;
        let mut tries = 0;
        while !rest.is_empty() {
            match log.file.write(rest) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written_bytes) => rest = &rest[written_bytes..],
                Err(error) if tries < FULL_DISK_TRIES && self.may_wait_after(&error) => {
                    tries += 1;
                    thread::sleep(FULL_DISK_PAUSE);
                }
                Err(error) => return Err(error),
            }
        }

        log.copied_bytes += batch.len() as u64;
        log.has_open_line = batch.last().map_or(log.has_open_line, |byte| *byte != b'\n');
        Ok(batch.len())
    }

    /// Clears `O_NONBLOCK`, and notes whether the pipe may have refused a write.
    fn make_blocking(&self, log: &mut LogFile) -> io::Result<()> {
        let flags = fcntl_getfl(&self.writer)?;
        if !flags.contains(OFlags::NONBLOCK) {
            return Ok(());
        }

        // In this order, no write can be refused after the check.
        fcntl_setfl(&self.writer, flags - OFlags::NONBLOCK)?;
        if self.is_full() {
            let waiting_bytes = rustix::io::ioctl_fionread(&self.reader)?;
            log.refused_at_bytes = Some(log.copied_bytes + waiting_bytes);
        }
        Ok(())
    }

    fn may_wait_after(&self, error: &io::Error) -> bool {
        error.kind() == io::ErrorKind::StorageFull && self.waits_for_room.load(Ordering::Relaxed)
    }
}

impl LogFile {
    fn fail(&mut self, failure: LogFailure) -> CopyFailed {
        self.first_failure.get_or_insert(failure);
        CopyFailed
    }

    fn check_limit(&self) -> Result<(), LogFailure> {
        let Some(reserved_bytes) = self.reserved_disk_bytes.map(u64::from) else { return Ok(()) };
        if self.copied_bytes <= reserved_bytes / RESERVE_DIVISOR {
            return Ok(());
        }

        // The file's length counts, because someone may have emptied it.
        let log_bytes = self.file.metadata()?.len();
        let Ok(disk) = fstatvfs(&self.file) else { return Ok(()) };
        let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);

        let limit_bytes = limit_bytes(log_bytes, free_bytes, reserved_bytes);
        if log_bytes > limit_bytes {
            return Err(LogFailure::TooLarge { limit_bytes });
        }
        Ok(())
    }
}

/// Half of the room that the disk would have above its reserve without the log. Each of several
/// logs therefore leaves as much free as it takes.
fn limit_bytes(log_bytes: u64, free_bytes: u64, reserved_bytes: u64) -> u64 {
    let room_bytes = free_bytes.saturating_add(log_bytes).saturating_sub(reserved_bytes);
    (room_bytes / 2).max(reserved_bytes / RESERVE_DIVISOR)
}

impl CopyBuffer {
    pub fn new() -> io::Result<CopyBuffer> {
        let (reader, writer) = io::pipe()?;
        // A small pipe only makes the batches smaller.
        let _ = fcntl_setpipe_size(&writer, BATCH_BYTES_MAX);
        Ok(CopyBuffer { reader, writer, bytes: vec![0; BATCH_BYTES_MAX] })
    }

    /// Takes a batch out of `pipe`. It is empty if the pipe is.
    fn take(&mut self, pipe: &File) -> io::Result<&[u8]> {
        let moved = splice(pipe, None, &self.writer, None, BATCH_BYTES_MAX, SpliceFlags::NONBLOCK);
        let batch = match moved {
            Err(rustix::io::Errno::AGAIN) => return Ok(&[]),
            moved => &mut self.bytes[..moved?],
        };

        // Pages that a task has spliced from a broken file cannot be read. They must not stay here
        // for the next log.
        if let Err(error) = self.reader.read_exact(batch) {
            (self.reader, self.writer) = io::pipe()?;
            return Err(error);
        }
        Ok(batch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RESERVED_BYTES: u64 = 3_200;

    /// Lets `count` logs grow side by side. Returns the size of each, and the free space.
    fn grow_logs(count: u64, mut free_bytes: u64) -> (u64, u64) {
        let mut log_bytes = 0;
        while log_bytes < limit_bytes(log_bytes, free_bytes, RESERVED_BYTES) {
            log_bytes += 1;
            free_bytes -= count;
        }
        (log_bytes, free_bytes)
    }

    #[test]
    fn logs_leave_as_much_room_above_the_reserve_as_each_takes() {
        assert_eq!(grow_logs(1, RESERVED_BYTES + 1_000), (500, RESERVED_BYTES + 500));
        assert_eq!(grow_logs(4, RESERVED_BYTES + 1_000), (200, RESERVED_BYTES + 200));
    }

    #[test]
    fn a_short_log_fits_on_a_disk_that_others_have_filled() {
        assert_eq!(grow_logs(1, 1_000), (100, 900));
    }
}
