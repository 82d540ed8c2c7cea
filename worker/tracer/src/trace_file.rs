//! The file from which the worker reads a task's [`Trace`]. It is overwritten in place, because
//! ext4 syncs a file that is truncated or replaced.

use lote_reads::trace::Trace;
use rustix::fs::FallocateFlags;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;

/// Room for most traces, which is taken at the start in case the disk fills up.
const RESERVED_BYTES: u64 = 256 << 10;

pub struct TraceFile {
    file: File,
    has_trace: bool,
}

impl TraceFile {
    pub fn new(descriptor: OwnedFd) -> TraceFile {
        let _ = rustix::fs::fallocate(&descriptor, FallocateFlags::KEEP_SIZE, 0, RESERVED_BYTES);
        TraceFile { file: descriptor.into(), has_trace: false }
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
