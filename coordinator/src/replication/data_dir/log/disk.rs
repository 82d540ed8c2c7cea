//! The log's minimal interface to one folder of files, so that a simulated disk can replace the
//! real one (see [`super::simulated`]).

use crate::private_file;
use std::fmt::Debug;
use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A folder of log files. Methods take plain file names, not paths.
pub trait LogDisk: Debug + Send + Sync + 'static {
    fn list(&self) -> io::Result<Vec<String>>;
    /// Creates an empty file, or truncates an existing file of that name.
    fn create(&self, name: &str) -> io::Result<Arc<dyn LogFile>>;
    fn open(&self, name: &str) -> io::Result<Arc<dyn LogFile>>;
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Syncs the folder, which makes its file names durable.
    fn sync(&self) -> io::Result<()>;
}

/// An open file; it stays readable after it was removed.
pub trait LogFile: Debug + Send + Sync + 'static {
    fn size(&self) -> io::Result<u64>;
    /// Fills the whole buffer or fails.
    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()>;
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    fn truncate(&self, size: u64) -> io::Result<()>;
    /// Makes all earlier writes durable.
    fn sync(&self) -> io::Result<()>;
}

/// A [`LogDisk`] backed by a folder of the real file system.
#[derive(Debug)]
pub struct FolderDisk {
    folder: PathBuf,
    /// A file that only reserves space. It is deleted when a write finds the disk full.
    ballast: Option<PathBuf>,
}

impl FolderDisk {
    /// Opens the folder, and creates it if it is missing.
    pub fn open(folder: &Path) -> io::Result<FolderDisk> {
        create_folder(folder)?;
        Ok(FolderDisk { folder: folder.to_owned(), ballast: None })
    }

    #[must_use]
    pub(crate) fn with_ballast(self, ballast: PathBuf) -> FolderDisk {
        FolderDisk { ballast: Some(ballast), ..self }
    }

    fn file(&self, wrap_file: std::fs::File) -> Arc<dyn LogFile> {
        match &self.ballast {
            Some(ballast) => {
                Arc::new(FileWithBallast { file: wrap_file, ballast: ballast.clone() })
            }
            None => Arc::new(wrap_file),
        }
    }
}

/// A file wrapper that frees reserved space (the ballast file) when a write finds the disk full. It
/// is needed because another program may fill the disk between two checks of the free space.
#[derive(Debug)]
struct FileWithBallast<F> {
    file: F,
    ballast: PathBuf,
}

impl<F: LogFile> LogFile for FileWithBallast<F> {
    fn size(&self) -> io::Result<u64> {
        self.file.size()
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.file.read_at(offset, into)
    }

    /// If the disk is full, deletes the space-reserving (ballast) file and repeats the whole write
    /// at the same offset.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        match self.file.write_at(offset, bytes) {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                if std::fs::remove_file(&self.ballast).is_err() {
                    return Err(error);
                }
                tracing::error!(
                    "the disk is full; the Raft log is using the space that was reserved for it"
                );
                self.file.write_at(offset, bytes)
            }
            result => result,
        }
    }

    fn truncate(&self, size: u64) -> io::Result<()> {
        self.file.truncate(size)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }
}

/// Creates a folder and its parents. Each folder is durable before anything is put into it.
pub fn create_folder(folder: &Path) -> io::Result<()> {
    if folder.is_dir() {
        return Ok(());
    }

    let parent = match folder.parent() {
        Some(parent) if parent != Path::new("") => parent,
        _ => Path::new("."),
    };

    create_folder(parent)?;
    match std::fs::create_dir(folder) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => sync_folder(parent),
    }
}

/// Makes the names in a folder durable.
pub fn sync_folder(folder: &Path) -> io::Result<()> {
    std::fs::File::open(folder)?.sync_all()
}

impl LogDisk for FolderDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(&self.folder)? {
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
        }
        names.sort();
        Ok(names)
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn LogFile>> {
        let path = self.folder.join(name);
        Ok(self.file(private_file::create(&path)?))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn LogFile>> {
        let path = self.folder.join(name);
        let file = OpenOptions::new().read(true).write(true).open(&path)?;
        private_file::restrict(&path);
        Ok(self.file(file))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        std::fs::rename(self.folder.join(from), self.folder.join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        std::fs::remove_file(self.folder.join(name))
    }

    fn sync(&self) -> io::Result<()> {
        sync_folder(&self.folder)
    }
}

impl LogFile for std::fs::File {
    fn size(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.read_exact_at(into, offset)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    fn truncate(&self, size: u64) -> io::Result<()> {
        self.set_len(size)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()?;
        // Fail if the file was deleted: writes to it succeed, but the next start would not find
        // them.
        match self.metadata()?.nlink() {
            0 => Err(io::Error::new(
                io::ErrorKind::NotFound,
                "the file was deleted while this coordinator was using it",
            )),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A mock file that reports a full disk while the space-reserving (ballast) file exists.
    #[derive(Debug)]
    struct Full {
        file: std::fs::File,
        ballast: PathBuf,
    }

    impl LogFile for Full {
        fn size(&self) -> io::Result<u64> {
            self.file.size()
        }

        fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
            <std::fs::File as LogFile>::read_at(&self.file, offset, into)
        }

        fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
            if self.ballast.exists() {
                <std::fs::File as LogFile>::write_at(
                    &self.file,
                    offset,
                    &bytes[..bytes.len() / 2],
                )?;
                return Err(io::ErrorKind::StorageFull.into());
            }
            <std::fs::File as LogFile>::write_at(&self.file, offset, bytes)
        }

        fn truncate(&self, size: u64) -> io::Result<()> {
            self.file.truncate(size)
        }

        fn sync(&self) -> io::Result<()> {
            LogFile::sync(&self.file)
        }
    }

    #[test]
    fn a_write_that_finds_the_disk_full_takes_the_ballasts_bytes() {
        let folder = tempfile::tempdir().unwrap();
        let ballast = folder.path().join("ballast");
        std::fs::write(&ballast, b"nothing").unwrap();
        let full = Full { file: tempfile::tempfile().unwrap(), ballast: ballast.clone() };
        let file = FileWithBallast { file: full, ballast: ballast.clone() };
        file.write_at(3, b"entry").unwrap();
        assert!(!ballast.exists());
        let mut found = [0; 5];
        file.read_at(3, &mut found).unwrap();
        assert_eq!(&found, b"entry");
        // If the space-reserving file cannot be deleted, the write fails.
        std::fs::create_dir(&ballast).unwrap();
        assert_eq!(file.write_at(3, b"entry").unwrap_err().kind(), io::ErrorKind::StorageFull);
    }
}
