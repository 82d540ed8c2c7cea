//! Writes a file from the host's chunk cache, during or after its download.
//!
//! On XFS, btrfs and bcachefs, the file shares its blocks with the cache (reflink). Elsewhere,
//! downloaded chunks go straight into the file and the cache reads ("borrows") them from there
//! (`chunks::read_from_task_files`); cached chunks are copied. The file is never a link through which a task
//! could change the cache.

use super::Error;
use crate::disk::space;
use lote_shared::chunks::in_flight::InFlightChunks;
use lote_shared::chunks::read_from_task_files::TargetFile;
use lote_shared::chunks::{self, ChunkSpan, ChunkStore, ChunkWalk, Manifest};
use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// How often to poll for new chunks of a file that is still downloading.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// The minimum size of a file that is downloaded directly to its destination. Smaller files are
/// copied from the cache, because the cache keeps a descriptor open for each directly downloaded
/// file.
const DIRECT_BYTES_MIN: u64 = 8 * 1024 * 1024;
/// The magic numbers of the file systems that support reflinks.
const REFLINK_FILE_SYSTEMS: [u64; 3] = [0x5846_5342, 0x9123_683e, 0xca45_1a4e];

/// Signals that missing chunks may still arrive. Dropping it clears the flag, so a cancelled
/// download leaves no thread waiting.
pub struct ChunksPending(Arc<AtomicBool>);

/// The reading side of [`ChunksPending`]: shows whether more chunks may arrive.
pub struct ChunksPendingReader(Arc<AtomicBool>);

impl ChunksPending {
    pub fn new() -> ChunksPending {
        ChunksPending(Arc::new(AtomicBool::new(true)))
    }

    pub fn reader(&self) -> ChunksPendingReader {
        ChunksPendingReader(Arc::clone(&self.0))
    }

    /// Returns a flag that says the download has already finished.
    pub fn finished() -> ChunksPendingReader {
        ChunksPending::new().reader()
    }
}

impl Drop for ChunksPending {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

/// Creates a new file. An existing file is replaced and not truncated, because the cache may still
/// read chunks from the old file.
pub fn create(path: &Path, mode: u32) -> Result<File, Error> {
    let mode = mode & 0o777;
    let mut options = File::options();
    options.write(true).mode(mode).custom_flags(libc::O_NOFOLLOW);

    let file = match options.create_new(true).open(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            if std::fs::symlink_metadata(path).is_ok_and(|file| file.is_file()) {
                std::fs::remove_file(path).map_err(Error::Create)?;
            }
            options.create_new(false).create(true).truncate(true).open(path)
        }
        file => file,
    };
    let file = file.map_err(Error::Create)?;

    // Set the mode again, because the umask may have cleared some bits.
    file.set_permissions(Permissions::from_mode(mode)).map_err(Error::Create)?;
    Ok(file)
}

/// Makes downloaded chunks go straight into this file; `None` if copying them from the cache is
/// better.
pub fn direct_target(path: &Path, file: &File, manifest: &Manifest) -> Option<Arc<TargetFile>> {
    if manifest.length < DIRECT_BYTES_MIN || supports_reflink(file) {
        return None;
    }
    Some(Arc::new(TargetFile::new(file.try_clone().ok()?, File::open(path).ok()?)))
}

/// A file to fill from the cache.
pub struct Destination<'a> {
    pub file: File,
    /// The same file as a [`direct_target`], if a download writes to it too.
    pub direct: Option<&'a TargetFile>,
}

/// Writes the cached chunks that the file lacks, and waits for the rest while the download runs.
pub fn write_file(
    cache: &ChunkStore,
    in_flight: &InFlightChunks,
    manifest: &Manifest,
    destination: Destination<'_>,
    pending: &ChunksPendingReader,
) -> Result<(), Error> {
    // Report cache errors as transient: the next try fetches any missing or damaged chunks.
    let broken =
        |error: chunks::Error| Error::Broken(format!("the download cache failed: {error}"));
    space::ensure_free(&destination.file, manifest.length).map_err(Error::Write)?;

    let can_reflink = supports_reflink(&destination.file);
    let mut writer = CachedFileWriter::new(cache, in_flight, manifest, can_reflink, destination);
    loop {
        // Read the flag before the cache, so that the last chunks of a finished download are not
        // missed.
        let is_pending = pending.0.load(Ordering::Acquire);
        match writer.write_available() {
            Ok(()) => return Ok(()),
            Err(CopyError::Write(error)) => return Err(Error::Write(error)),
            Err(CopyError::Read(chunks::Error::Missing(_))) if is_pending => {
                std::thread::sleep(POLL_INTERVAL)
            }
            Err(CopyError::Read(error)) => return Err(broken(error)),
        }
    }
}

enum CopyError {
    Read(chunks::Error),
    Write(io::Error),
}

/// The progress of writing one file.
struct CachedFileWriter<'a> {
    cache: &'a ChunkStore,
    in_flight: &'a InFlightChunks,
    manifest: &'a Manifest,
    file: File,
    /// Receives downloaded chunks directly, so they need not be copied.
    target: Option<&'a TargetFile>,
    can_reflink: bool,
    /// The current position in the manifest.
    walk: Option<ChunkWalk>,
    /// The next chunk to write, if known.
    piece: Option<ChunkSpan>,
    written: u64,
}

impl<'a> CachedFileWriter<'a> {
    fn new(
        cache: &'a ChunkStore,
        in_flight: &'a InFlightChunks,
        manifest: &'a Manifest,
        can_reflink: bool,
        destination: Destination<'a>,
    ) -> CachedFileWriter<'a> {
        CachedFileWriter {
            cache,
            in_flight,
            manifest,
            file: destination.file,
            target: destination.direct,
            can_reflink,
            walk: None,
            piece: None,
            written: 0,
        }
    }

    /// Writes the chunks that are available. After an error, the next call resumes at the same
    /// position.
    fn write_available(&mut self) -> Result<(), CopyError> {
        while let Some(piece) = self.next_piece().map_err(CopyError::Read)? {
            self.write_piece(piece)?;
            self.piece = None;
            self.written += piece.length;
        }
        Ok(())
    }

    fn next_piece(&mut self) -> Result<Option<ChunkSpan>, chunks::Error> {
        if self.piece.is_none() {
            let mut walk = match self.walk.take() {
                Some(walk) => walk,
                None => {
                    ChunkWalk::new(self.cache, self.manifest, self.written..self.manifest.length)?
                }
            };
            self.piece = walk.next_piece()?;
            self.walk = Some(walk);
        }
        Ok(self.piece)
    }

    fn write_piece(&self, piece: ChunkSpan) -> Result<(), CopyError> {
        let is_written = || self.target.is_some_and(|target| target.take(piece.start));
        if is_written() {
            return Ok(());
        }

        // Every chunk is verified, either on arrival or when it is read from the cache.
        let in_memory = match self.target {
            Some(_) => None,
            None => self.in_flight.get(piece.id).and_then(|chunk| chunk.whole()),
        };
        let units = match in_memory {
            Some(units) => units,
            None => {
                let bytes = self.cache.read_range(piece.id, 0..piece.length as usize);
                vec![bytes.map_err(CopyError::Read)?.into()]
            }
        };

        // Check again: the download may just have written the chunk into the file.
        if is_written() {
            return Ok(());
        }
        if self.can_reflink && reflink(self.cache, piece, &self.file).is_ok() {
            return Ok(());
        }

        space::ensure_free(&self.file, piece.length).map_err(CopyError::Write)?;
        let mut offset = piece.start;
        for unit in units {
            self.file.write_all_at(&unit, offset).map_err(CopyError::Write)?;
            offset += unit.len() as u64;
        }
        Ok(())
    }
}

/// Whether this file's file system supports reflinks.
fn supports_reflink(file: &File) -> bool {
    rustix::fs::fstatfs(file)
        .is_ok_and(|system| REFLINK_FILE_SYSTEMS.contains(&(system.f_type as u64 & 0xffff_ffff)))
}

/// Reflinks the chunk's whole blocks from the cache into the file (copy-on-write), and copies the
/// rest.
fn reflink(cache: &ChunkStore, piece: ChunkSpan, file: &File) -> io::Result<()> {
    let chunk = File::open(cache.path(piece.id))?;
    let mut from = 0;
    let mut to = piece.start;
    let mut remaining = piece.length as usize;
    while remaining > 0 {
        match rustix::fs::copy_file_range(&chunk, Some(&mut from), file, Some(&mut to), remaining)?
        {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => remaining = remaining.saturating_sub(count),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_shared::chunks::{ByteObserver, CHUNK, FileWriter};

    struct Nothing;

    impl ByteObserver for Nothing {
        fn data(&mut self, _: &[u8]) {}
    }

    #[test]
    fn a_file_is_the_same_whichever_way_its_chunks_come() {
        let folder = tempfile::tempdir().unwrap();
        let cache = ChunkStore::open(&folder.path().join("cache")).unwrap();
        for length in [0, 1, 4_095, CHUNK, CHUNK + 1, 3 * CHUNK + 77] {
            let content: Vec<u8> = (0..length).map(|n| (n * 7 + n / 251) as u8).collect();
            let (manifest, _) =
                FileWriter::cached(&cache, Nothing).copy_from(content.as_slice()).unwrap();
            for shares in [false, true] {
                let path = folder.path().join(format!("{length}-{shares}"));
                let file = File::create_new(&path).unwrap();
                let laid = CachedFileWriter::new(
                    &cache,
                    &InFlightChunks::default(),
                    &manifest,
                    shares,
                    Destination { file, direct: None },
                )
                .write_available();
                assert!(laid.is_ok(), "{length} bytes");
                assert!(
                    std::fs::read(&path).unwrap() == content,
                    "{length} bytes, shared: {shares}"
                );
            }
        }
    }

    #[test]
    fn a_damaged_chunk_is_laid_down_in_neither_way() {
        let folder = tempfile::tempdir().unwrap();
        let cache = ChunkStore::open(&folder.path().join("cache")).unwrap();
        for shares in [true, false] {
            // The cache quarantines a damaged chunk, so write it again each time.
            let (manifest, _) =
                FileWriter::cached(&cache, Nothing).copy_from([7; 5_000].as_slice()).unwrap();
            let mut bytes = std::fs::read(cache.path(manifest.root)).unwrap();
            bytes[3] ^= 1;
            std::fs::write(cache.path(manifest.root), bytes).unwrap();
            let file = File::create(folder.path().join("file")).unwrap();
            let laid = CachedFileWriter::new(
                &cache,
                &InFlightChunks::default(),
                &manifest,
                shares,
                Destination { file, direct: None },
            )
            .write_available();
            assert!(matches!(laid, Err(CopyError::Read(_))));
        }
    }
}
