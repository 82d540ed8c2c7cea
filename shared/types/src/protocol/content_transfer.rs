//! Transfers content between members: resolves URLs of the cluster's own storage, moves chunks by
//! id, and commits uploads.
//!
//! The caller writes one [`DataRequest`] frame at a time, or pipelines several; the other side
//! answers each in order with one [`DataResponse`] frame. Where a frame announces bytes they follow
//! it raw. A chunk's bytes are preceded by its trailer (`chunks::seal`), whose unit hashes combine
//! to the chunk's id, so every 64 KiB are verified as they arrive.
//!
//! Access control: a URL carries its own credentials, which are checked exactly as over HTTP. Any
//! member that knows a chunk's id may fetch it; only the manifest reveals that 256-bit id. Only a
//! coordinator may store chunks without a commit. A coordinator is served from the local store
//! only, because it asks the other coordinators itself.
//!
//! Downloads use `/lote/data/1`, and uploads `/lote/commit/1`. `/lote/data/2` carries the short
//! exchanges, for which opening a stream would double the time, so its streams stay open.
//!
//! Frames: length of four bytes, big-endian, then the codec's bytes; length 0 ends the
//! conversation.

use super::log_ends::LogEnds;
use super::output_archives::{ArchivedTask, MissingOutput, OutputPart, OutputQuery};
use super::snapshot_results::{ResultKind, ResultMetadata, ResultTicket};
use crate::content::{ChunkId, ChunkLayout, Manifest};
use crate::model::{NodeKey, Producer};
use serde::{Deserialize, Serialize};

/// Version of the messages.
pub const VERSION: u8 = 1;
/// The maximum size of a frame, in bytes.
pub const FRAME_MAX: u32 = 1024 * 1024;
/// The maximum number of chunk ids in one [`DataRequest::Have`].
pub const HAVE_MAX: usize = 1024;
/// The maximum number of entries in one answer to [`DataRequest::List`].
pub const LIST_MAX: u32 = 1000;
/// The maximum length of a small file. It is sent without asking whether the receiver has it.
pub const SMALL_FILE_BYTES_MAX: u64 = 64 * 1024;
/// The maximum number of files in a batch. Each side holds all of them in memory.
pub const BATCH_FILES_MAX: usize = 32;

/// Whether this content is a single chunk of at most [`SMALL_FILE_BYTES_MAX`].
pub fn is_small_file(content: &Manifest) -> bool {
    content.tree == ChunkLayout::Chunk && (1..=SMALL_FILE_BYTES_MAX).contains(&content.length)
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataRequest {
    /// Looks up the blob at this URL. Needs read permission.
    Resolve {
        url: String,
    },
    /// Lists a container's blobs in name order, starting at `from`. Needs list permission.
    List {
        url: String,
        prefix: String,
        from: String,
        max: u32,
    },
    /// Fetches a chunk.
    Chunk {
        id: ChunkId,
    },
    /// Asks which of these chunks the receiver stores. The stored chunks are then protected from
    /// garbage collection for a while.
    Have {
        ids: Vec<ChunkId>,
    },
    /// Uploads a chunk; `length` raw bytes follow.
    Put {
        id: ChunkId,
        length: u32,
        trailer: Vec<u8>,
    },
    /// The retired variants are no longer sent. They keep the numbers of the later ones.
    Retired1,
    /// Makes durable the chunks that this stream has uploaded or found with `Have`. Only for
    /// coordinators: a worker's chunks become durable with its `Commit`, which needs a right.
    Keep,
    Retired2,
    Retired3,
    Retired4,
    /// Asks before an upload whether the job's owner has room for it; answered by `Kept`.
    ResultAnnounced {
        ticket: ResultTicket,
        bytes: u64,
    },
    /// Says that the host keeps a result which it could not store; answered by `Kept`.
    ResultUnsent {
        ticket: ResultTicket,
        kind: ResultKind,
        reason: String,
    },
    Retired5,
    /// Like `Resolve`, but a small file is answered by `SmallFile`, unless its root is `known`.
    Read {
        url: String,
        known: Option<ChunkId>,
    },
    /// Asks whether the receiver could store this many bytes at the URL, with all their copies;
    /// answered by `Kept` or [`Error::Busy`]. Needs the right to write.
    HasRoom {
        url: String,
        bytes: u64,
    },
    /// Asks whether the blob at this URL has exactly this content, with all its copies. Answered by
    /// `Kept`, by [`Error::BlobNotFound`] if the blob is gone or has other content, and by
    /// [`Error::Busy`] while copies are missing. It needs no signature, because the caller knows
    /// the content already.
    IsStored {
        url: String,
        manifest: Manifest,
    },
    /// Answered by `MissingOutput`.
    MissingOutput(OutputQuery),
    /// Makes up to [`BATCH_FILES_MAX`] contents durable, and records them; answered by `Committed`.
    /// The attached files follow as raw bytes, in this order.
    Commit(Vec<Commit>),
}

/// One content, and what it becomes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commit {
    pub content: Manifest,
    /// Whether the content is a small file that comes with the request. Otherwise the receiver must
    /// already have all its chunks.
    pub is_attached: bool,
    pub target: CommitTarget,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommitTarget {
    Blob(Box<BlobTarget>),
    /// An attempt's changes to its job's snapshot. With a ticket, they are accepted even after the
    /// cluster has given the attempt up.
    Changes {
        producer: Producer,
        ticket: Option<ResultTicket>,
        facts: Box<ResultMetadata>,
    },
    LogEnds {
        producer: Producer,
        ends: LogEnds,
    },
    /// The output of tasks that is to outlive their node.
    OutputArchive {
        node: NodeKey,
        part: OutputPart,
        tasks: Vec<ArchivedTask>,
    },
    /// A further copy of content that the calling coordinator records itself.
    Copy,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlobTarget {
    /// Needs the right to write.
    pub url: String,
    pub headers: BlobHeaders,
    pub metadata: Vec<(String, String)>,
    /// The value of [`TAGS_HEADER`].
    pub tags: Option<String>,
    /// The caller's attempt that wrote the content. The commit is accepted only while a report of
    /// that attempt would be.
    pub producer: Option<Producer>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataResponse {
    Resolved(ResolvedBlob),
    /// One page of blobs. `next` is the name at which the next page starts.
    Entries {
        blobs: Vec<(String, ResolvedBlob)>,
        next: Option<String>,
    },
    /// The requested chunk; `length` raw bytes follow this frame.
    Chunk {
        length: u32,
        trailer: Vec<u8>,
    },
    /// Whether each chunk is present, in the order of the request.
    Have(Vec<bool>),
    /// The chunk was accepted. It becomes durable with the next `Commit`.
    Stored,
    /// Is no longer sent, and keeps the numbers of the later variants.
    Retired,
    Error(Error),
    Kept,
    /// A whole file; `length` raw bytes follow this frame, and `root` is their hash.
    SmallFile {
        root: ChunkId,
        length: u32,
    },
    MissingOutput(Vec<MissingOutput>),
    /// The outcome of each commit, in the order of the request.
    Committed(Vec<Result<(), Error>>),
}

/// The properties of a blob that a node needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResolvedBlob {
    pub manifest: Manifest,
    pub etag: String,
    pub content_md5: Option<[u8; 16]>,
}

/// The header with a blob's tags.
pub const TAGS_HEADER: &str = "x-ms-tags";

/// Headers to store with a blob.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlobHeaders {
    pub content_type: Option<String>,
    pub content_encoding: Option<String>,
    pub content_language: Option<String>,
    pub content_disposition: Option<String>,
    pub cache_control: Option<String>,
    pub content_md5: Option<[u8; 16]>,
}

/// Why a request was refused; the stream stays usable, except after a `Put` whose bytes fail
/// verification.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Error {
    #[error("the URL does not belong to this cluster's storage")]
    NotOurs,
    #[error("no such container")]
    ContainerNotFound,
    #[error("no such blob")]
    BlobNotFound,
    #[error("access denied: {0}")]
    Denied(String),
    #[error("chunk {0} is not stored on this machine")]
    Missing(ChunkId),
    #[error("invalid request: {0}")]
    Invalid(String),
    /// A temporary failure; the caller may retry.
    #[error("temporarily unavailable: {0}")]
    Busy(String),
    #[error("the request failed: {0}")]
    Failed(String),
    #[error("the cluster has abandoned this attempt of the task, and no longer accepts its output")]
    Fenced,
    /// Only a commit with a result's stamp gets this answer.
    #[error("the blob exists, and is not a result of this task")]
    NotOwnResult,
}
