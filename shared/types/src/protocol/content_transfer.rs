//! `/lote/data/1`: transfers content between members. It resolves URLs of the cluster's own
//! storage, and moves chunks by id.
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
//! `/lote/data/2` adds [`DataRequest::Read`], and its streams may stay open between transfers. It
//! carries the short exchanges, for which opening a stream would double the time.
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

/// Whether this content is a single chunk of at most [`SMALL_FILE_BYTES_MAX`].
pub fn is_small_file(content: &Manifest) -> bool {
    content.tree == ChunkLayout::Chunk && (1..=SMALL_FILE_BYTES_MAX).contains(&content.length)
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataRequest {
    /// Looks up the blob at this URL. Needs read permission.
    Resolve { url: String },
    /// Lists a container's blobs in name order, starting at `from`. Needs list permission.
    List { url: String, prefix: String, from: String, max: u32 },
    /// Fetches a chunk.
    Chunk { id: ChunkId },
    /// Asks which of these chunks the receiver stores. The stored chunks are then protected from
    /// garbage collection for a while.
    Have { ids: Vec<ChunkId> },
    /// Uploads a chunk; `length` raw bytes follow.
    Put { id: ChunkId, length: u32, trailer: Vec<u8> },
    /// Sets the content of the blob at this URL; needs the right to write. All chunks of the
    /// manifest must already be stored at the receiver.
    Commit {
        url: String,
        manifest: Manifest,
        headers: BlobHeaders,
        metadata: Vec<(String, String)>,
    },
    /// Makes durable the chunks that this stream has uploaded or found with `Have`. Only for
    /// coordinators: a worker's chunks become durable with its `Commit`, which needs a signature.
    Keep,
    /// Like `Commit`, for an output of one of the caller's attempts. Accepted only while a report
    /// of that attempt would be accepted.
    Output {
        producer: Producer,
        url: String,
        manifest: Manifest,
        headers: BlobHeaders,
        metadata: Vec<(String, String)>,
    },
    /// Records in the cluster the archive of this attempt's changes to its job's folder snapshot;
    /// answered by `Kept`. `is_log` means that the attempt still runs, and the archive holds the
    /// new lines of the attempt's output files. Since protocol 11.
    Result { producer: Producer, manifest: Manifest, is_log: bool },
    /// Like `Result`, also for rounds of `--sync`, and for an attempt that the cluster has given
    /// up. Since protocol 12, as the next two.
    ResultWithFacts { ticket: ResultTicket, manifest: Manifest, facts: ResultMetadata },
    /// Asks before an upload whether the job's owner has room for it; answered by `Kept`.
    ResultAnnounced { ticket: ResultTicket, bytes: u64 },
    /// Says that the host keeps a result which it could not store; answered by `Kept`.
    ResultUnsent { ticket: ResultTicket, kind: ResultKind, reason: String },
    /// Records in the cluster the ends of this attempt's logs; answered by `Kept`. Since
    /// protocol 13.
    LogEnds { producer: Producer, manifest: Manifest, ends: LogEnds },
    /// Like `Resolve`, but a small file is answered by `SmallFile`, unless its root is `known`.
    /// Only on `/lote/data/2`.
    Read { url: String, known: Option<ChunkId> },
    /// Asks whether the receiver could store this many bytes at the URL, with all their copies;
    /// answered by `Kept` or [`Error::Busy`]. Needs the right to write. Since protocol 15, as the
    /// next; an older coordinator ends the stream.
    HasRoom { url: String, bytes: u64 },
    /// Asks whether the blob at this URL has exactly this content, with all its copies. Answered by
    /// `Kept`, by [`Error::BlobNotFound`] if the blob is gone or has other content, and by
    /// [`Error::Busy`] while copies are missing. It needs no signature, because the caller knows
    /// the content already.
    IsStored { url: String, manifest: Manifest },
    /// Answered by `MissingOutput`. Since protocol 19, as the next.
    MissingOutput(OutputQuery),
    /// Records an archive of output in the cluster; answered by `Kept`.
    OutputArchive { node: NodeKey, part: OutputPart, manifest: Manifest, tasks: Vec<ArchivedTask> },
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
    Committed {
        etag: String,
    },
    Error(Error),
    Kept,
    /// A whole file; `length` raw bytes follow this frame, and `root` is their hash.
    SmallFile {
        root: ChunkId,
        length: u32,
    },
    MissingOutput(Vec<MissingOutput>),
}

/// The properties of a blob that a node needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResolvedBlob {
    pub manifest: Manifest,
    pub etag: String,
    pub content_md5: Option<[u8; 16]>,
}

/// The header with a blob's tags. [`BlobHeaders`] cannot grow, so a commit carries the tags among
/// its metadata, under this name, which no real metadata can have. Coordinators before version 17
/// refuse such a commit.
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
