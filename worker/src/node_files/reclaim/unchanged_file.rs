//! Makes sure that a file is nothing but a copy of a blob, and unlinks it. Blocking.
//!
//! The file must be inside its task's own directory, with no link and no other file system on the
//! way. Its bytes are compared, because a task can restore a file's size and times.

use crate::disk::layout::{TaskLayout, safe_relative_path};
use crate::disk::safe_open::open_beneath;
use crate::node_files::cluster_files::{PLACEHOLDER_TARGET, RecordedFile, TaskRecords};
use crate::node_files::{READ_FLAGS, properties};
use crate::snapshots::copied_up::CopyFinder;
use lote_shared::chunks::ChunkStore;
use lote_shared::snapshots::open_writers::is_open_elsewhere;
use lote_types::protocol::files::NodeFileProperties;
use rustix::fs::{
    AtFlags, CWD, FileType, OFlags, Stat, fstat, linkat, renameat, statat, symlinkat, unlinkat,
};
use rustix::io::Errno;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use tokio_util::sync::CancellationToken;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WhyKept {
    /// The file is changed, foreign or gone.
    ForGood,
    /// The file is open, or could not be examined this time.
    ForNow,
}

impl From<Errno> for WhyKept {
    fn from(error: Errno) -> WhyKept {
        match error {
            Errno::MFILE | Errno::NFILE | Errno::NOMEM | Errno::AGAIN | Errno::NOSPC => {
                WhyKept::ForNow
            }
            _ => WhyKept::ForGood,
        }
    }
}

/// An open file that had the bytes of its blob when it was verified.
#[derive(Debug)]
pub(super) struct UnchangedFile {
    folder: OwnedFd,
    name: OsString,
    file: File,
    /// From before the file was read.
    stat: Stat,
}

impl UnchangedFile {
    pub fn verify(
        task: &TaskRecords,
        recorded: &RecordedFile,
        finder: &CopyFinder,
        cache: &ChunkStore,
        cancel: &CancellationToken,
    ) -> Result<UnchangedFile, WhyKept> {
        let below_task = safe_relative_path(&recorded.path).ok_or(WhyKept::ForGood)?;
        let found = UnchangedFile::open(&task.node_root, &task.task_path.join(below_task))?;

        // Another name would keep the bytes on the disk, and shows that they are still wanted.
        let has_length = u64::try_from(found.stat.st_size) == Ok(recorded.copy.content.length);
        if !has_length || found.stat.st_nlink != 1 {
            return Err(WhyKept::ForGood);
        }

        // A removed file is served to all readers of its job, which a project's file must not be.
        let layout = TaskLayout { directory: task.node_root.join(&task.task_path) };
        if let Some(copies) = finder.copies_of(&layout).map_err(|_| WhyKept::ForNow)?
            && copies.may_include(found.file.as_fd()).map_err(|_| WhyKept::ForNow)?
        {
            return Err(WhyKept::ForGood);
        }

        cache.stop_borrowing_from(&found.file.metadata().map_err(|_| WhyKept::ForNow)?);
        found.check_not_open()?;
        match recorded.copy.matches(CancellableReader { file: &found.file, cancel }) {
            Ok(true) => Ok(found),
            Ok(false) => Err(WhyKept::ForGood),
            Err(_) => Err(WhyKept::ForNow),
        }
    }

    /// Opens a regular file one component at a time.
    fn open(node_root: &Path, path: &Path) -> Result<UnchangedFile, WhyKept> {
        let (parent, name) = path.parent().zip(path.file_name()).ok_or(WhyKept::ForGood)?;
        let mut folder = OwnedFd::from(File::open(node_root).map_err(|_| WhyKept::ForNow)?);
        let device = fstat(&folder)?.st_dev;

        let folder_flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW;
        for component in parent {
            folder = open_beneath(folder.as_fd(), Path::new(component), folder_flags)?;
            if fstat(&folder)?.st_dev != device {
                return Err(WhyKept::ForGood);
            }
        }

        // Even opening a device can have an effect.
        let is_regular =
            |stat: &Stat| FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile;
        if !is_regular(&statat(&folder, name, AtFlags::SYMLINK_NOFOLLOW)?) {
            return Err(WhyKept::ForGood);
        }

        let file = open_beneath(folder.as_fd(), Path::new(name), READ_FLAGS | OFlags::NOFOLLOW)?;
        let stat = fstat(&file)?;
        if !is_regular(&stat) {
            return Err(WhyKept::ForGood);
        }
        Ok(UnchangedFile { folder, name: name.to_owned(), file: file.into(), stat })
    }

    pub fn properties(&self) -> NodeFileProperties {
        properties(&self.stat)
    }

    /// A file of which that cannot be known stays.
    fn check_not_open(&self) -> Result<(), WhyKept> {
        match is_open_elsewhere(&self.file) {
            Some(false) => Ok(()),
            Some(true) => Err(WhyKept::ForNow),
            None => Err(WhyKept::ForGood),
        }
    }

    /// Unlinks the file, unless it was opened, changed or replaced since it was verified. The space
    /// is freed when this value is dropped.
    pub fn unlink(&self) -> Result<(), WhyKept> {
        self.check_untouched()?;
        Ok(unlinkat(&self.folder, &self.name, AtFlags::empty())?)
    }

    /// Like [`UnchangedFile::unlink`], but the task's placeholder takes over the name atomically.
    pub fn replace_with_placeholder(&self, task: &TaskRecords) -> Result<(), WhyKept> {
        let temporary = format!(".lote-placeholder-{}", self.stat.st_ino);
        // A hard link needs no inode, which may be what the disk lacks. Their number is limited.
        linkat(CWD, task.placeholder(), &self.folder, &temporary, AtFlags::empty())
            .or_else(|_| symlinkat(PLACEHOLDER_TARGET, &self.folder, &temporary))?;

        let replaced = self
            .check_untouched()
            .and_then(|()| Ok(renameat(&self.folder, &temporary, &self.folder, &self.name)?));
        if replaced.is_err() {
            let _ = unlinkat(&self.folder, &temporary, AtFlags::empty());
        }
        replaced
    }

    fn check_untouched(&self) -> Result<(), WhyKept> {
        self.check_not_open()?;

        // No program can restore the time of the last change of an inode.
        let identity = |stat: &Stat| (stat.st_dev, stat.st_ino, stat.st_ctime, stat.st_ctime_nsec);
        let named = statat(&self.folder, &self.name, AtFlags::SYMLINK_NOFOLLOW)?;
        if identity(&named) != identity(&self.stat) {
            return Err(WhyKept::ForGood);
        }
        Ok(())
    }
}

struct CancellableReader<'a> {
    file: &'a File,
    cancel: &'a CancellationToken,
}

impl Read for CancellableReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.cancel.is_cancelled() {
            return Err(io::Error::other("the space is no longer needed"));
        }
        self.file.read(buffer)
    }
}
