//! Splits a stream of bytes into chunks, in bounded memory.
//!
//! [`FileWriter`] blocks; [`AsyncFileWriter`] is its asynchronous form: one buffer fills while the
//! chunk before it is hashed and written on another thread, so a slow disk slows the sender down
//! and an upload holds about three chunks.

use super::chunk_lists::{ChunkListBuilder, ChunkListEntry};
use super::store::ChunkWriteGroup;
use super::{ChunkStore, Error};
use lote_types::content::Md5Hasher;
use lote_types::content::hash_tree::{CHUNK, ChunkId, ChunkPosition, HashFold};
use lote_types::content::manifest::{ChunkLayout, Manifest};
use tokio::task::JoinHandle;

/// Observes all bytes of a file in order, on the hashing thread, for example to compute an MD5
/// hash.
pub trait ByteObserver: Send + 'static {
    fn data(&mut self, bytes: &[u8]);
}

impl ByteObserver for () {
    fn data(&mut self, _bytes: &[u8]) {}
}

impl ByteObserver for Md5Hasher {
    fn data(&mut self, bytes: &[u8]) {
        self.update(bytes);
    }
}

/// Takes the chunks of a file, and the nodes of its list.
pub trait ChunkSink {
    fn add(&mut self, chunk: &[u8], position: ChunkPosition) -> Result<ChunkId, Error>;
    /// Is called after the file's last chunk.
    fn commit(&mut self) -> Result<(), Error>;
}

impl ChunkSink for ChunkWriteGroup {
    fn add(&mut self, chunk: &[u8], position: ChunkPosition) -> Result<ChunkId, Error> {
        ChunkWriteGroup::add(self, chunk, position)
    }

    fn commit(&mut self) -> Result<(), Error> {
        ChunkWriteGroup::commit(self)
    }
}

/// Writes one file chunk by chunk.
#[derive(Debug)]
pub struct FileWriter<T, S = ChunkWriteGroup> {
    sink: S,
    list: ChunkListBuilder,
    hash_fold: HashFold,
    observer: T,
}

impl<T: ByteObserver> FileWriter<T> {
    pub fn new(store: &ChunkStore, observer: T) -> FileWriter<T> {
        FileWriter {
            sink: store.group(),
            list: ChunkListBuilder::default(),
            hash_fold: HashFold::default(),
            observer,
        }
    }

    /// As [`FileWriter::new`], but nothing is flushed: see [`ChunkStore::cache_group`].
    pub fn cached(store: &ChunkStore, observer: T) -> FileWriter<T> {
        FileWriter { sink: store.cache_group(), ..FileWriter::new(store, observer) }
    }
}

impl<T: ByteObserver, S: ChunkSink> FileWriter<T, S> {
    /// Adds a full chunk that is not the last one.
    fn add_full_chunk(&mut self, chunk: &[u8]) -> Result<(), Error> {
        debug_assert_eq!(chunk.len(), CHUNK);
        self.observer.data(chunk);
        self.add_part(chunk)
    }

    fn add_part(&mut self, chunk: &[u8]) -> Result<(), Error> {
        let position = ChunkPosition::Part { offset: self.list.length() };
        let id = self.sink.add(chunk, position)?;
        self.hash_fold.push(id);

        let sink = &mut self.sink;
        let entry = ChunkListEntry { id, length: chunk.len() as u64 };
        self.list.push(entry, &mut |node: Vec<u8>| sink.add(&node, ChunkPosition::Whole))
    }

    /// Adds the last bytes, at most a chunk, and returns once everything is durable.
    fn finish(mut self, last: &[u8]) -> Result<(Manifest, T), Error> {
        debug_assert!(last.len() <= CHUNK);
        self.observer.data(last);

        if self.list.entries() == 0 {
            if last.is_empty() {
                return Ok((Manifest::empty(), self.observer));
            }
            let root = self.sink.add(last, ChunkPosition::Whole)?;
            self.sink.commit()?;
            return Ok((
                Manifest { length: last.len() as u64, root, tree: ChunkLayout::Chunk },
                self.observer,
            ));
        }

        if !last.is_empty() {
            self.add_part(last)?;
        }

        let length = self.list.length();
        let sink = &mut self.sink;
        let top = self.list.finish(&mut |node: Vec<u8>| sink.add(&node, ChunkPosition::Whole))?;
        self.sink.commit()?;

        // The fallbacks are never used: at least one chunk was pushed, so the top node and the root
        // hash exist.
        let (top, depth) = top.unwrap_or((ChunkId([0; 32]), 0));
        let Some(root) = self.hash_fold.root() else { return Err(Error::Stopped) };
        Ok((Manifest { length, root, tree: ChunkLayout::List { top, depth } }, self.observer))
    }

    /// Writes everything from a reader.
    pub fn copy_from(mut self, mut reader: impl std::io::Read) -> Result<(Manifest, T), Error> {
        // Read one byte beyond the chunk, to detect whether the file ends with this chunk.
        let mut buffer = Vec::with_capacity(CHUNK + 1);
        loop {
            let missing = (CHUNK + 1 - buffer.len()) as u64;
            let mut limited = std::io::Read::take(&mut reader, missing);
            std::io::Read::read_to_end(&mut limited, &mut buffer)
                .map_err(Error::io("reading the data to be stored"))?;

            if buffer.len() <= CHUNK {
                return self.finish(&buffer);
            }
            self.add_full_chunk(&buffer[..CHUNK])?;
            buffer.drain(..CHUNK);
        }
    }
}

/// A [`FileWriter`] for code that produces the bytes itself.
#[derive(Debug)]
pub struct ChunkWriter<S> {
    writer: FileWriter<(), S>,
    buffer: Vec<u8>,
}

impl<S: ChunkSink> ChunkWriter<S> {
    pub fn new(sink: S) -> ChunkWriter<S> {
        let writer = FileWriter {
            sink,
            list: ChunkListBuilder::default(),
            hash_fold: HashFold::default(),
            observer: (),
        };
        ChunkWriter { writer, buffer: Vec::new() }
    }

    pub fn finish(self) -> Result<Manifest, Error> {
        Ok(self.writer.finish(&self.buffer)?.0)
    }
}

impl<S: ChunkSink> std::io::Write for ChunkWriter<S> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        // A full chunk waits for the next byte, because the last chunk of a file is hashed
        // differently.
        if self.buffer.len() == CHUNK && !bytes.is_empty() {
            self.writer.add_full_chunk(&self.buffer).map_err(std::io::Error::other)?;
            self.buffer.clear();
        }

        let taken = bytes.len().min(CHUNK - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// An asynchronous writer of one file. Dropped before [`AsyncFileWriter::finish`], it leaves only
/// unreferenced chunks.
#[derive(Debug)]
pub struct AsyncFileWriter<T: ByteObserver> {
    store: ChunkStore,
    /// The writer, unless another thread is using it.
    idle: Option<FileWriter<T>>,
    busy: Option<JoinHandle<Result<FileWriter<T>, Error>>>,
    buffer: Vec<u8>,
    length: u64,
}

impl<T: ByteObserver> AsyncFileWriter<T> {
    pub fn new(store: &ChunkStore, observer: T) -> AsyncFileWriter<T> {
        let idle = Some(FileWriter::new(store, observer));
        AsyncFileWriter { store: store.clone(), idle, busy: None, buffer: Vec::new(), length: 0 }
    }

    /// The number of bytes written so far.
    pub fn length(&self) -> u64 {
        self.length
    }

    /// Appends bytes, and waits if the disk cannot keep up.
    pub async fn write(&mut self, mut bytes: &[u8]) -> Result<(), Error> {
        self.length += bytes.len() as u64;
        while !bytes.is_empty() {
            if self.buffer.len() == CHUNK {
                self.write_in_background().await?;
            }
            let (head, rest) = bytes.split_at(bytes.len().min(CHUNK - self.buffer.len()));
            self.buffer.extend_from_slice(head);
            bytes = rest;
        }
        Ok(())
    }

    /// Hands the full buffer, which is not the last chunk, to another thread.
    async fn write_in_background(&mut self) -> Result<(), Error> {
        let mut writer = self.take_writer().await?;
        let chunk = std::mem::replace(&mut self.buffer, Vec::with_capacity(CHUNK));
        self.busy = Some(tokio::task::spawn_blocking(move || {
            writer.add_full_chunk(&chunk)?;
            Ok(writer)
        }));
        Ok(())
    }

    async fn take_writer(&mut self) -> Result<FileWriter<T>, Error> {
        if let Some(busy) = self.busy.take() {
            return self.store.unless_stalled(busy).await?.map_err(|_| Error::Stopped)?;
        }
        // The writer is missing only after an error, when the caller should have stopped.
        self.idle.take().ok_or(Error::Stopped)
    }

    /// Returns once every byte is on stable storage.
    pub async fn finish(mut self) -> Result<(Manifest, T), Error> {
        let writer = self.take_writer().await?;
        let last = std::mem::take(&mut self.buffer);
        self.store.run_blocking(move |_| writer.finish(&last)).await
    }
}
