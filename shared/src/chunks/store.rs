//! [`ChunkStore`]: chunk files in a folder, and their group commit.
//!
//! ```text
//!   <root>/chunks/ab/abcdef…      a chunk file: data and trailer (`seal`)
//!   <root>/tmp/                   being written; emptied at open
//!   <root>/damaged/               chunks that failed verification, for a person to look at
//! ```
//!
//! Calls block; asynchronous callers use [`super::write::AsyncFileWriter`] and [`super::read`],
//! which work on other threads. The store keeps no index: the folder is the only record of the
//! stored chunks.

mod disk_gate;
mod faults;

use self::disk_gate::DiskGate;
use super::file_trailer::{self, Seal};
use super::read_from_task_files::BorrowedChunks;
use super::{CHUNK, Error};
use crate::disk_monitor::DiskMonitor;
use crate::sparse::SparseWriter;
use lote_types::content::hash_tree::{ChunkId, ChunkPosition, UNIT};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::Notify;

/// The read size for comparing a stored chunk with new bytes.
const COMPARE_BUFFER_BYTES: usize = 64 * 1024;
/// The maximum number of chunk files that are synced together. Limits a writer's open files.
const GROUP_CHUNKS_MAX: usize = 32;
/// The number of threads that sync one group. File systems merge concurrent syncs into few journal
/// commits.
const FLUSH_THREADS: usize = 4;

/// A source for chunks that are missing locally.
pub trait RemoteChunkSource: Send + Sync + std::fmt::Debug {
    /// Fetches a verified chunk; `None` if no peer delivers it in time. Blocks.
    fn fetch(&self, id: ChunkId) -> Option<(Vec<u8>, Seal)>;
}

/// A guard that reserves part of the disk for data other than chunks.
pub trait DiskReservation: Send + Sync + std::fmt::Debug {
    /// Fails with [`Error::Full`] unless `bytes` more may be written.
    fn ask(&self, bytes: u64) -> Result<(), Error>;
}

/// A handle to a folder of chunks. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ChunkStore {
    inner: Arc<ChunkStoreInner>,
    remote: Option<Arc<dyn RemoteChunkSource>>,
    /// Whether a read saves a chunk in this store after fetching it from a peer.
    stores_fetched: bool,
    reservation: Option<Arc<dyn DiskReservation>>,
    gate: DiskGate,
}

#[derive(Debug)]
pub(super) struct ChunkStoreInner {
    root: PathBuf,
    /// Makes temporary names unique in this process; `tmp/` is emptied at open.
    next_temporary: AtomicU64,
    /// Held while a chunk file is renamed into place, or a damaged one is moved aside.
    rename_lock: Mutex<()>,
    holds: Mutex<LiveHolds>,
    /// Notified when a chunk is refused for lack of disk space.
    refused: Notify,
    /// Notified when a chunk is found to be damaged or unreadable, or has recovered.
    faults_changed: Notify,
    unreadable: Mutex<BTreeSet<ChunkId>>,
    /// How often a chunk has been found damaged or unreadable.
    chunk_faults: AtomicU64,
    added: Mutex<AddedChunks>,
    pub(super) borrowed: BorrowedChunks,
}

/// The start times of the live [`ChunkHold`] guards, oldest first. A guard's owner may use chunks
/// that no record refers to yet.
#[derive(Debug, Default)]
struct LiveHolds {
    next: u64,
    started: BTreeMap<u64, Instant>,
}

/// Until dropped, protects the chunks written or reused since [`ChunkStore::hold`] from garbage
/// collection.
#[derive(Debug)]
pub struct ChunkHold {
    inner: Arc<ChunkStoreInner>,
    number: u64,
}

impl Drop for ChunkHold {
    fn drop(&mut self) {
        self.inner.holds.lock().started.remove(&self.number);
    }
}

/// A chunk's entry in a listing of the store's folder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListedChunk {
    pub id: ChunkId,
    /// When the chunk was last written or reused by a writer.
    pub written: SystemTime,
    /// The size of the chunk's file.
    pub bytes: u64,
}

/// The chunks that durable writes have added to a store since it was opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AddedChunks {
    pub count: u64,
    /// The size of the chunks' files.
    pub bytes: u64,
}

impl ChunkStore {
    /// Opens or makes the folder. Only one process may use it.
    pub fn open(root: &Path) -> Result<ChunkStore, Error> {
        let temporary = root.join("tmp");
        match fs::remove_dir_all(&temporary) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(Error::io("emptying the temporary folder")(error));
            }
            _ => {}
        }

        for folder in ["tmp", "damaged", "chunks"] {
            fs::create_dir_all(root.join(folder))
                .map_err(Error::io("creating the chunk folder"))?;
        }
        for byte in 0..=255_u8 {
            let folder = root.join("chunks").join(format!("{byte:02x}"));
            match fs::create_dir(&folder) {
                Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                    return Err(Error::io("creating the chunk folder")(error));
                }
                _ => {}
            }
        }

        sync_folder(&root.join("chunks"))?;
        sync_folder(root)?;
        Ok(ChunkStore::for_reading(root))
    }

    /// Uses an existing store without preparing it for writes, so its disk may be read-only.
    pub fn for_reading(root: &Path) -> ChunkStore {
        let inner = ChunkStoreInner {
            root: root.to_owned(),
            next_temporary: AtomicU64::new(0),
            rename_lock: Mutex::new(()),
            holds: Mutex::default(),
            refused: Notify::new(),
            faults_changed: Notify::new(),
            unreadable: Mutex::default(),
            chunk_faults: AtomicU64::new(0),
            added: Mutex::default(),
            borrowed: BorrowedChunks::default(),
        };
        ChunkStore {
            inner: Arc::new(inner),
            remote: None,
            stores_fetched: true,
            reservation: None,
            gate: DiskGate::default(),
        }
    }

    /// Whether a chunk store exists at `root`.
    pub fn is_at(root: &Path) -> bool {
        root.ends_with("chunks")
            && ["chunks", "damaged"].iter().all(|part| root.join(part).is_dir())
    }

    /// Returns a handle whose reads fetch missing or damaged chunks from `remote`, and store
    /// them if possible.
    pub fn with_remote_source(&self, remote: Arc<dyn RemoteChunkSource>) -> ChunkStore {
        ChunkStore { remote: Some(remote), ..self.clone() }
    }

    /// Returns a handle whose reads store the chunks that they fetch.
    #[must_use]
    pub fn with_keeping(&self) -> ChunkStore {
        ChunkStore { stores_fetched: true, ..self.clone() }
    }

    /// Returns a handle whose reads store a fetched chunk only to replace a damaged one.
    #[must_use]
    pub fn without_keeping(&self) -> ChunkStore {
        ChunkStore { stores_fetched: false, ..self.clone() }
    }

    /// Returns a handle whose durable write batches ([`ChunkWriteGroup`]) check `reservation`
    /// before they write a chunk.
    #[must_use]
    pub fn with_disk_reservation(self, reservation: Arc<dyn DiskReservation>) -> ChunkStore {
        ChunkStore { reservation: Some(reservation), ..self }
    }

    /// Returns a handle that refuses writes, and prefers remote copies, while the disk is bad.
    #[must_use]
    pub fn with_disk_monitor(self, monitor: DiskMonitor) -> ChunkStore {
        ChunkStore { gate: DiskGate::new(monitor), ..self }
    }

    /// Fails while the disk is known to have failed or stalled. Does not block.
    pub fn check_readable(&self) -> Result<(), Error> {
        self.gate.check_readable()
    }

    /// Has the disk's monitor look at the folder now. Does not block.
    pub fn request_probe(&self) {
        self.gate.request_probe();
    }

    /// Awaits `work`, but fails once the disk has stalled, because its thread may never return.
    pub async fn unless_stalled<T>(&self, work: impl Future<Output = T>) -> Result<T, Error> {
        tokio::select! {
            biased;
            result = work => Ok(result),
            error = self.gate.stalled() => Err(error),
        }
    }

    /// Runs `work` on a blocking thread, [unless the disk stalls](ChunkStore::unless_stalled).
    pub async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&ChunkStore) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let store = self.clone();
        let task = tokio::task::spawn_blocking(move || work(&store));
        self.unless_stalled(task).await?.map_err(|_| Error::Stopped)?
    }

    /// Returns a handle that reads only local chunks.
    pub fn local(&self) -> ChunkStore {
        ChunkStore { remote: None, ..self.clone() }
    }

    pub(super) fn inner(&self) -> &ChunkStoreInner {
        &self.inner
    }

    /// Reads locally, and falls back to a remote copy of the chunk. A bad disk is tried last.
    fn read_or_fetch<T>(
        &self,
        id: ChunkId,
        read: impl FnOnce() -> Result<T, Error>,
        from_fetched: impl FnOnce(Vec<u8>, Seal) -> Result<T, Error>,
    ) -> Result<T, Error> {
        if self.check_readable().is_err() {
            return match self.remote.as_ref().and_then(|remote| remote.fetch(id)) {
                Some((bytes, seal)) => from_fetched(bytes, seal),
                None => self.read_locally(id, read),
            };
        }

        let result = self.read_locally(id, read);
        if let (Err(fault), Some(remote)) = (&result, &self.remote)
            && (fault.lacking_chunk().is_some() || self.check_readable().is_err())
            && let Some((bytes, seal)) = remote.fetch(id)
        {
            if (self.stores_fetched || !matches!(fault, Error::Missing(_)))
                && let Err(error) = self.store_verified(id, &seal, &bytes)
            {
                tracing::debug!(
                    chunk = %id,
                    %error,
                    "could not store a fetched copy of a missing or damaged chunk; \
                     the read uses it anyway"
                );
            }
            return from_fetched(bytes, seal);
        }
        result
    }

    /// Fetches and stores a missing or damaged chunk, for callers that need its file and not just
    /// its bytes.
    pub fn fetch_missing(&self, id: ChunkId) -> Result<(), Error> {
        let mut group = self.group();
        group.fetch_missing(id)?;
        group.commit()
    }

    fn store_verified(&self, id: ChunkId, seal: &Seal, bytes: &[u8]) -> Result<(), Error> {
        let mut group = self.group();
        group.add_sealed(id, seal, bytes)?;
        group.commit()
    }

    pub fn root(&self) -> &Path {
        &self.inner.root
    }

    fn folder(&self, byte: u8) -> PathBuf {
        self.inner.root.join("chunks").join(format!("{byte:02x}"))
    }

    /// Returns the path of a chunk's file, which starts with the chunk's data.
    pub fn path(&self, id: ChunkId) -> PathBuf {
        self.folder(id.0[0]).join(id.to_string())
    }

    /// Whether the chunk is stored, and not known to be unreadable. Only reading verifies it.
    pub fn contains(&self, id: ChunkId) -> bool {
        self.inner.borrowed.contains(id) || (!self.is_unreadable(id) && self.path(id).is_file())
    }

    pub(super) async fn contains_async(&self, id: ChunkId) -> Result<bool, Error> {
        self.run_blocking(move |store| Ok(store.contains(id))).await
    }

    /// Reads and verifies a whole chunk, and returns it with its trailer.
    pub fn read(&self, id: ChunkId) -> Result<(Vec<u8>, Seal), Error> {
        let read = || {
            if let Some(read) = self.inner.borrowed.read(id, None)? {
                return Ok(read);
            }

            let file = self.open_chunk(id)?;
            let seal = self.read_seal(id, &file)?;
            let bytes = self.read_units(id, &file, &seal, 0..seal.length)?;
            self.forget_unreadable(id);
            Ok((bytes, seal))
        };
        self.read_or_fetch(id, read, |bytes, seal| Ok((bytes, seal)))
    }

    /// Reads a range of a chunk, verifying only the units that overlap it. `range` must lie within
    /// the chunk.
    pub fn read_range(&self, id: ChunkId, range: Range<usize>) -> Result<Vec<u8>, Error> {
        let read = || {
            if let Some((bytes, _)) = self.inner.borrowed.read(id, Some(range.clone()))? {
                return Ok(bytes);
            }

            let file = self.open_chunk(id)?;
            let seal = self.read_seal(id, &file)?;
            self.read_units(id, &file, &seal, range.clone())
        };
        self.read_or_fetch(id, read, |bytes, seal| {
            bytes.get(range.clone()).map(<[u8]>::to_vec).ok_or_else(|| out_of_range(&range, &seal))
        })
    }

    fn open_chunk(&self, id: ChunkId) -> Result<File, Error> {
        File::open(self.path(id)).map_err(Error::io("opening a chunk"))
    }

    fn read_seal(&self, id: ChunkId, file: &File) -> Result<Seal, Error> {
        let file_length = file.metadata().map_err(Error::io("reading a chunk"))?.len();
        let tail_length = file_length.min(file_trailer::MAX as u64);
        let mut tail = vec![0; tail_length as usize];
        read_at(file, &mut tail, file_length - tail_length)
            .map_err(Error::io("reading a chunk"))?;
        Seal::decode(id, &tail, file_length).map_err(|reason| self.quarantine(id, reason))
    }

    fn read_units(
        &self,
        id: ChunkId,
        file: &File,
        seal: &Seal,
        range: Range<usize>,
    ) -> Result<Vec<u8>, Error> {
        let bytes = read_units(file, 0, seal, range)?;
        bytes.ok_or_else(|| self.quarantine(id, "a block's checksum does not match"))
    }

    /// Calls `visit` for every chunk here with the time it was last written, in no particular
    /// order.
    pub fn for_each(&self, mut visit: impl FnMut(ChunkId, SystemTime)) -> Result<(), Error> {
        (0..=255_u8).try_for_each(|byte| self.list(byte, |chunk| visit(chunk.id, chunk.written)))
    }

    /// Calls `visit` for every chunk whose name begins with this byte, in no particular order.
    pub fn list(&self, byte: u8, mut visit: impl FnMut(ListedChunk)) -> Result<(), Error> {
        let entries = fs::read_dir(self.folder(byte)).map_err(Error::io("listing chunks"))?;
        for entry in entries {
            let entry = entry.map_err(Error::io("listing chunks"))?;
            let Some(id) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else {
                continue;
            };

            // Skip a chunk that was removed during the listing, or is unreadable.
            let metadata =
                entry.metadata().map_err(|error| self.on_read_error(id, "listing chunks", error));
            let Ok(metadata) = metadata else { continue };
            if let Ok(written) = metadata.modified() {
                visit(ListedChunk { id, written, bytes: metadata.len() });
            }
        }
        Ok(())
    }

    /// Protects chunks that are written or reused from now on from garbage collection. A caller
    /// that will make a record refer to chunks keeps the hold until that change is acknowledged or
    /// has failed.
    #[expect(
        clippy::disallowed_methods,
        reason = "holds are compared with one another and with their age only"
    )]
    pub fn hold(&self) -> ChunkHold {
        let mut holds = self.inner.holds.lock();
        holds.next += 1;
        let number = holds.next;
        holds.started.insert(number, Instant::now());
        ChunkHold { inner: Arc::clone(&self.inner), number }
    }

    /// The age of the oldest live [`ChunkHold`] guard.
    pub fn oldest_hold(&self) -> Option<Duration> {
        // Holds are numbered under the lock, so the lowest number is the oldest.
        self.inner.holds.lock().started.first_key_value().map(|(_, since)| since.elapsed())
    }

    /// Fails unless the disk reservation allows `bytes` more.
    pub fn ask_for_room(&self, bytes: u64) -> Result<(), Error> {
        let Some(reservation) = &self.reservation else { return Ok(()) };
        self.gate.write(|| reservation.ask(bytes).inspect_err(|_| self.inner.refused.notify_one()))
    }

    pub fn added(&self) -> AddedChunks {
        *self.inner.added.lock()
    }

    /// Waits until a chunk is refused for lack of disk space. A refusal since the last call counts
    /// too.
    pub async fn refused(&self) {
        self.inner.refused.notified().await;
    }

    /// Removes a chunk if it was last written before `before`. A writer that reuses a chunk
    /// refreshes that time.
    pub fn remove_older(&self, id: ChunkId, before: SystemTime) -> Result<bool, Error> {
        let _guard = self.inner.rename_lock.lock();
        let path = self.path(id);
        match fs::metadata(&path).and_then(|metadata| metadata.modified()) {
            Ok(modified) if modified < before => {
                fs::remove_file(&path).map_err(Error::io("removing a chunk"))?;
                self.forget_unreadable(id);
                Ok(true)
            }
            _ => Ok(false),
        }
    }

    /// Reads a chunk's trailer without verifying its units.
    pub fn seal(&self, id: ChunkId) -> Result<Seal, Error> {
        let read = || match self.inner.borrowed.seal(id) {
            Some(seal) => Ok(seal),
            None => self.read_seal(id, &self.open_chunk(id)?),
        };
        self.read_or_fetch(id, read, |_, seal| Ok(seal))
    }

    /// Starts a batch of chunk writes that become durable together.
    pub fn group(&self) -> ChunkWriteGroup {
        ChunkWriteGroup {
            store: self.clone(),
            durable: true,
            pending: Vec::new(),
            unsynced_folders: BTreeSet::new(),
        }
    }

    /// Like [`ChunkStore::group`], but without syncing, for a cache of chunks that are durable
    /// elsewhere. A chunk that a crash corrupts fails verification on the next read, and is fetched
    /// again.
    pub fn cache_group(&self) -> ChunkWriteGroup {
        let mut group = self.group();
        group.durable = false;
        group
    }
}

/// Reads from a chunk at this offset of a file; `None` if a unit fails verification.
pub(super) fn read_units(
    file: &File,
    offset: u64,
    seal: &Seal,
    range: Range<usize>,
) -> Result<Option<Vec<u8>>, Error> {
    if range.start > range.end || range.end > seal.length {
        return Err(out_of_range(&range, seal));
    }

    let first = range.start / UNIT;
    let end_unit = range.end.div_ceil(UNIT).max(first + 1);
    let start = seal.unit_range(first).start;
    let end = seal.unit_range(end_unit - 1).end;
    let mut bytes = vec![0; end - start];
    read_at(file, &mut bytes, offset + start as u64).map_err(Error::io("reading a chunk"))?;

    for index in first..end_unit.min(seal.units.len()) {
        let unit = seal.unit_range(index);
        if !seal.check_unit(index, &bytes[unit.start - start..unit.end - start]) {
            return Ok(None);
        }
    }

    bytes.truncate(range.end - start);
    bytes.drain(..range.start - start);
    Ok(Some(bytes))
}

fn out_of_range(range: &Range<usize>, seal: &Seal) -> Error {
    Error::OutOfRange {
        start: range.start as u64,
        end: range.end as u64,
        length: seal.length as u64,
    }
}

#[cfg(test)]
thread_local! {
    /// An error that tests inject into this thread's reads of chunk files.
    pub(super) static READ_FAULT: std::cell::Cell<Option<rustix::io::Errno>> =
        const { std::cell::Cell::new(None) };
}

/// Every read of a chunk file goes through this function.
fn read_at(file: &File, bytes: &mut [u8], offset: u64) -> io::Result<()> {
    #[cfg(test)]
    if let Some(fault) = READ_FAULT.get() {
        return Err(fault.into());
    }
    file.read_exact_at(bytes, offset)
}

fn sync_folder(path: &Path) -> Result<(), Error> {
    File::open(path)
        .and_then(|folder| folder.sync_all())
        .map_err(Error::io("flushing a folder to disk"))
}

/// A batch of chunk writes. They are not durable until [`ChunkWriteGroup::commit`] returns; a
/// dropped group leaves unreferenced chunks for garbage collection.
#[derive(Debug)]
pub struct ChunkWriteGroup {
    store: ChunkStore,
    /// Whether [`ChunkWriteGroup::commit`] flushes.
    durable: bool,
    /// Chunks that are written, but not yet flushed and renamed into place.
    pending: Vec<UnflushedChunk>,
    /// Folders whose new entries may not be durable yet.
    unsynced_folders: BTreeSet<u8>,
}

impl Drop for ChunkWriteGroup {
    fn drop(&mut self) {
        // An async task drops the group of a broken upload, and removing files can hang.
        if !self.pending.is_empty()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let abandoned = std::mem::take(&mut self.pending);
            runtime.spawn_blocking(move || drop(abandoned));
        }
    }
}

#[derive(Debug)]
struct UnflushedChunk {
    id: ChunkId,
    bytes: u64,
    path: PathBuf,
    file: Option<File>,
}

impl Drop for UnflushedChunk {
    fn drop(&mut self) {
        if self.file.is_some() {
            let _ = fs::remove_file(&self.path);
        }
    }
}

impl ChunkWriteGroup {
    /// Adds a chunk at this position of its file, and returns its id.
    pub fn add(&mut self, chunk: &[u8], position: ChunkPosition) -> Result<ChunkId, Error> {
        debug_assert!(chunk.len() <= CHUNK);
        let (id, seal) = Seal::of(chunk, position);
        self.add_sealed(id, &seal, chunk)?;
        Ok(id)
    }

    /// Adds a chunk whose bytes, seal and id are already verified.
    pub fn add_sealed(&mut self, id: ChunkId, seal: &Seal, chunk: &[u8]) -> Result<(), Error> {
        self.add_units(id, seal, &[chunk])
    }

    /// Fetches a missing or damaged chunk from a peer, and adds it to the group.
    pub fn fetch_missing(&mut self, id: ChunkId) -> Result<(), Error> {
        let fetched = self.store.remote.as_ref().and_then(|remote| remote.fetch(id));
        let (bytes, seal) = fetched.ok_or(Error::Missing(id))?;
        self.add_sealed(id, &seal, &bytes)
    }

    /// Like [`ChunkWriteGroup::add_sealed`], for bytes that are split into units.
    pub(crate) fn add_units(
        &mut self,
        id: ChunkId,
        seal: &Seal,
        units: &[impl AsRef<[u8]>],
    ) -> Result<(), Error> {
        self.unsynced_folders.insert(id.0[0]);
        let is_pending = self.pending.iter().any(|pending| pending.id == id);
        let reuse = || Ok(self.is_stored_intact(id, seal, units) && self.touch(id, seal));
        if is_pending || self.store.gate.write(reuse)? {
            return Ok(());
        }

        self.write(id, seal, units)
    }

    /// Whether the stored chunk has exactly these bytes. If not, the caller overwrites the chunk
    /// with these verified bytes.
    fn is_stored_intact(&self, id: ChunkId, seal: &Seal, units: &[impl AsRef<[u8]>]) -> bool {
        if !self.durable && self.store.inner.borrowed.contains(id) {
            return true;
        }

        let Ok(mut file) = File::open(self.store.path(id)) else { return false };
        let mut buffer = vec![0; COMPARE_BUFFER_BYTES];
        let mut matches_next = |part: &[u8]| {
            let read = &mut buffer[..part.len()];
            file.read_exact(read).is_ok() && *read == *part
        };

        let pieces = units.iter().map(AsRef::as_ref);
        pieces.flat_map(|piece| piece.chunks(COMPARE_BUFFER_BYTES)).all(&mut matches_next)
            && seal.encode().chunks(COMPARE_BUFFER_BYTES).all(matches_next)
    }

    /// Writes a chunk, even if it is already stored.
    pub(super) fn write(
        &mut self,
        id: ChunkId,
        seal: &Seal,
        units: &[impl AsRef<[u8]>],
    ) -> Result<(), Error> {
        let bytes = file_trailer::file_length(seal.length);
        if self.durable {
            self.store.ask_for_room(bytes)?;
        }

        let pending = self.store.gate.write(|| self.write_temporary(id, seal, units, bytes))?;
        self.pending.push(pending);
        if self.pending.len() >= GROUP_CHUNKS_MAX {
            self.flush()?;
        }
        Ok(())
    }

    fn write_temporary(
        &self,
        id: ChunkId,
        seal: &Seal,
        units: &[impl AsRef<[u8]>],
        bytes: u64,
    ) -> Result<UnflushedChunk, Error> {
        let number = self.store.inner.next_temporary.fetch_add(1, Ordering::Relaxed);
        let path = self.store.inner.root.join("tmp").join(format!("{number:016x}"));
        let file = File::create_new(&path).map_err(Error::io("creating a temporary file"))?;
        let mut pending = UnflushedChunk { id, bytes, path, file: Some(file) };
        if let Some(file) = &mut pending.file {
            for unit in units {
                SparseWriter(file)
                    .write_all(unit.as_ref())
                    .map_err(Error::io("writing a chunk"))?;
            }
            file.write_all(&seal.encode()).map_err(Error::io("writing a chunk"))?;
        }
        Ok(pending)
    }

    /// Adds an already stored chunk to the group, and returns its trailer. The chunk is durable
    /// after the commit, and safe from garbage collection for the grace period.
    pub fn adopt(&mut self, id: ChunkId) -> Result<Seal, Error> {
        self.store.check_readable()?;
        let seal = self.store.seal(id)?;
        if self.store.gate.write(|| Ok(self.touch(id, &seal)))? {
            self.unsynced_folders.insert(id.0[0]);
            Ok(seal)
        } else {
            Err(Error::Missing(id))
        }
    }

    /// Refreshes a chunk's modification time, to protect it from garbage collection. Returns
    /// whether the chunk is stored.
    #[expect(
        clippy::disallowed_methods,
        reason = "a renewed chunk takes the time the file system would give to a new one; only \
                  the collector's grace period compares it"
    )]
    fn touch(&self, id: ChunkId, seal: &Seal) -> bool {
        // Accept a borrowed chunk only for a cache, since it is not durable. It needs no refresh:
        // garbage collection does not see it.
        if !self.durable && self.store.inner.borrowed.contains(id) {
            return true;
        }

        let _guard = self.store.inner.rename_lock.lock();
        let Ok(file) = File::open(self.store.path(id)) else { return false };
        let expected = file_trailer::file_length(seal.length);
        !self.store.is_unreadable(id)
            && file.metadata().is_ok_and(|metadata| metadata.len() == expected)
            && file.set_modified(SystemTime::now()).is_ok()
    }

    /// Syncs the pending chunks and renames them into place, so that they can be read. Their names
    /// are durable only after [`ChunkWriteGroup::commit`].
    pub fn flush(&mut self) -> Result<(), Error> {
        let gate = self.store.gate.clone();
        gate.write(|| self.sync_and_rename())
    }

    fn sync_and_rename(&mut self) -> Result<(), Error> {
        if self.durable {
            self.sync_pending()?;
        }

        for mut pending in self.pending.drain(..) {
            let _guard = self.store.inner.rename_lock.lock();
            let path = self.store.path(pending.id);
            let is_added = self.durable && !path.exists();
            fs::rename(&pending.path, path).map_err(Error::io("renaming a chunk"))?;
            pending.file = None;
            self.store.forget_unreadable(pending.id);

            if is_added {
                let mut added = self.store.inner.added.lock();
                added.count += 1;
                added.bytes += pending.bytes;
            }
        }
        Ok(())
    }

    fn sync_pending(&self) -> Result<(), Error> {
        let per_thread = self.pending.len().div_ceil(FLUSH_THREADS).max(1);
        let mut parts = self.pending.chunks(per_thread);
        // This thread takes a part too, so a single chunk needs no other thread.
        let Some(own_part) = parts.next() else { return Ok(()) };

        let flush =
            |chunk: &UnflushedChunk| chunk.flush().inspect(|()| self.store.gate.note_sync());
        std::thread::scope(|scope| {
            let flushers: Vec<_> =
                parts.map(|part| scope.spawn(|| part.iter().try_for_each(flush))).collect();
            own_part.iter().try_for_each(flush)?;
            flushers
                .into_iter()
                .try_for_each(|flusher| flusher.join().unwrap_or(Err(Error::Stopped)))
        })
    }

    /// Returns once every chunk of the group is on stable storage under its name.
    pub fn commit(&mut self) -> Result<(), Error> {
        self.flush()?;

        if !self.durable {
            self.unsynced_folders.clear();
        }
        while let Some(byte) = self.unsynced_folders.first().copied() {
            self.store.gate.write(|| sync_folder(&self.store.folder(byte)))?;
            self.unsynced_folders.remove(&byte);
        }
        Ok(())
    }
}

impl UnflushedChunk {
    fn flush(&self) -> Result<(), Error> {
        match &self.file {
            Some(file) => file.sync_data().map_err(Error::io("flushing a chunk to disk")),
            None => Ok(()),
        }
    }
}
