//! What a task does with files, and the trait of those that record it.

use crate::resolve::Resolver;
use libc::pid_t;
use lote_reads::trace::Trace;

/// A call that is about to be made, and may yet fail. Its paths are absolute.
#[derive(Debug, Clone, Copy)]
pub enum Operation<'a> {
    Look(&'a [u8], Access),
    /// A look that asks whether the task may read the path.
    TestReading(&'a [u8]),
    Open(&'a [u8], OpenFlags),
    /// The path is the kernel's name for a descriptor.
    EmptyOpenFile(&'a [u8]),
    /// Creates a link or a special file.
    MakeName(&'a [u8]),
    MakeFolder(&'a [u8]),
    Remove(&'a [u8]),
    SetMode(&'a [u8]),
    Link {
        source: &'a [u8],
        target: &'a [u8],
    },
    Rename {
        source: &'a [u8],
        target: &'a [u8],
    },
    /// `folder` has no links in it.
    List {
        folder: &'a [u8],
        is_import: bool,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    Look,
    /// Does not follow a link at the end of the path.
    Link,
    Execute,
}

/// The flags of `open`.
#[derive(Debug, Clone, Copy)]
pub struct OpenFlags(pub i32);

/// Keeps what one task does.
pub trait Witness {
    /// The task waits until this returns.
    fn record(&mut self, thread: pid_t, operation: Operation<'_>);

    fn resolver(&mut self) -> &mut Resolver;

    /// Grows whenever there may be more to save.
    fn version(&self) -> u64;

    /// Is called when a process ends, from the task's first one on, and returns the trace for the
    /// worker. `blindness` says why operations were missed.
    fn save(&mut self, blindness: Option<&str>) -> Trace;

    /// Whether the record of `lote make` has to look empty to the task.
    fn hides_record(&self) -> bool {
        false
    }
}

impl OpenFlags {
    pub const REPLACE: OpenFlags = OpenFlags(libc::O_WRONLY | libc::O_CREAT | libc::O_TRUNC);
    pub const AMEND: OpenFlags = OpenFlags(libc::O_WRONLY);

    fn has(self, flag: i32) -> bool {
        self.0 & flag != 0
    }

    pub fn access(self) -> Access {
        if self.has(libc::O_NOFOLLOW) { Access::Link } else { Access::Look }
    }

    pub fn opens_content(self) -> bool {
        !self.has(libc::O_DIRECTORY | libc::O_PATH)
    }

    /// Whether the task can read what the file has now.
    pub fn reads(self) -> bool {
        self.opens_content() && !self.empties() && !self.only_writes()
    }

    /// Whether the call needs the right to read a file or to list a folder.
    pub fn needs_reading(self) -> bool {
        !self.has(libc::O_PATH) && self.0 & 0b11 != libc::O_WRONLY
    }

    pub fn writes(self) -> bool {
        self.opens_content() && self.0 & 0b11 != libc::O_RDONLY
    }

    pub fn only_writes(self) -> bool {
        self.opens_content() && self.0 & 0b11 == libc::O_WRONLY
    }

    pub fn empties(self) -> bool {
        self.opens_content() && self.has(libc::O_TRUNC)
    }

    pub fn appends(self) -> bool {
        self.has(libc::O_APPEND)
    }

    pub fn creates(self) -> bool {
        self.has(libc::O_CREAT)
    }

    /// Whether the call fails if the file exists.
    pub fn is_exclusive(self) -> bool {
        self.creates() && self.has(libc::O_EXCL)
    }
}
