//! The file from which the worker reads a task's [`Trace`]. It is overwritten in place, because
//! ext4 syncs a file that is truncated or replaced.

use lote_reads::trace::Trace;
use rustix::fs::FallocateFlags;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;

/// Room for most traces, which is taken in advance in case the disk fills up.
const RESERVED_BYTES: u64 = 256 << 10;
/// A task gets only this much at first, because tmpfs clears every page that it reserves.
const FIRST_RESERVED_BYTES: u64 = 8 << 10;
/// The rest is reserved after this many changes of the trace.
const SMALL_TRACE_CHANGES_MAX: u64 = 32;

pub struct TraceFile {
    file: File,
    has_trace: bool,
    reserved_bytes: u64,
}

impl TraceFile {
    pub fn new(descriptor: OwnedFd) -> TraceFile {
        let mut file = TraceFile { file: descriptor.into(), has_trace: false, reserved_bytes: 0 };
        file.reserve_for(0);
        file
    }

    /// Makes room for a trace that has changed this often. A failure shows when it is written.
    pub fn reserve_for(&mut self, changes: u64) {
        let is_small = changes <= SMALL_TRACE_CHANGES_MAX;
        let bytes = if is_small { FIRST_RESERVED_BYTES } else { RESERVED_BYTES };
        if bytes > self.reserved_bytes {
            let _ = rustix::fs::fallocate(&self.file, FallocateFlags::KEEP_SIZE, 0, bytes);
            self.reserved_bytes = bytes;
        }
    }

    pub fn write(&mut self, trace: &Trace) -> io::Result<()> {
        let too_large = || Trace::Blind("it uses too many files".to_owned()).encode();
        let bytes = trace.encode().or_else(|_| too_large()).map_err(io::Error::other)?;
        self.has_trace = true;
        self.file.write_all_at(&bytes, 0)
    }

    /// Makes the worker reject a trace that is no longer complete, by overwriting its length.
    pub fn withdraw(&mut self) -> io::Result<()> {
        if std::mem::take(&mut self.has_trace) {
            self.file.write_all_at(&u64::MAX.to_le_bytes(), 0)?;
        }
        Ok(())
    }
}
