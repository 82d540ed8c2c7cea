//! `/lote/data/1`: content between members: what a URL of our own storage names, and chunks by name.
//!
//! The caller writes one [`Request`] frame at a time, or several ahead; the other side answers each in order with one
//! [`Response`] frame. Where a frame announces bytes they follow it raw. A chunk's bytes are preceded by its trailer
//! (`chunks::seal`), whose unit values fold to the chunk's name, so every 64 KiB are verified as they arrive.
//!
//! Who may what: a URL carries its own credentials, which are checked exactly as over HTTP. Chunks are given to any
//! member that knows their name; the name is 256 bits that only the manifest tells. Only a coordinator may have chunks
//! kept without committing anything, and is answered only from what is here: it asks the others itself.
//!
//! Frames: length of four bytes, big-endian, then the codec's bytes; length 0 ends the conversation.

use crate::content::{ChunkId, Manifest};
use crate::model::Producer;
use serde::{Deserialize, Serialize};

/// Version of the messages.
pub const VERSION: u8 = 1;
/// Largest frame.
pub const FRAME_MAX: u32 = 1024 * 1024;
/// Most names in one [`Request::Have`].
pub const HAVE_MAX: usize = 1024;
/// Most entries of one answer to [`Request::List`].
pub const LIST_MAX: u32 = 1000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// What does this URL name? Needs the right to read.
    Resolve { url: String },
    /// The blobs of a container, by name from `from` on; needs the right to list.
    List { url: String, prefix: String, from: String, max: u32 },
    /// A chunk, please.
    Chunk { id: ChunkId },
    /// Which of these do you have? Those you have stay for a while.
    Have { ids: Vec<ChunkId> },
    /// Here is a chunk; `length` raw bytes follow.
    Put { id: ChunkId, length: u32, trailer: Vec<u8> },
    /// The blob at this URL is now this; needs the right to write. All chunks of the manifest must be there.
    Commit { url: String, manifest: Manifest, headers: BlobHeaders, metadata: Vec<(String, String)> },
    /// Put what this conversation gave, and what it was told to have, on stable storage. For coordinators: what a
    /// worker gives becomes durable with its `Commit`, which needs a signature.
    Keep,
    /// As `Commit`, but an output of this attempt of the caller's: taken only as long as a report of it would be.
    Output {
        producer: Producer,
        url: String,
        manifest: Manifest,
        headers: BlobHeaders,
        metadata: Vec<(String, String)>,
    },
    /// Stores the tree with this attempt's changes to its job's snapshot; answered by `Kept`. `is_log`: the attempt still runs, and the
    /// tree has the new lines of its output files. Since protocol 11.
    Result { producer: Producer, manifest: Manifest, is_log: bool },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    Resolved(Blob),
    /// `next` is the name at which to go on.
    Entries {
        blobs: Vec<(String, Blob)>,
        next: Option<String>,
    },
    /// `length` raw bytes follow.
    Chunk {
        length: u32,
        trailer: Vec<u8>,
    },
    /// In the order asked.
    Have(Vec<bool>),
    /// Taken; durable after the next `Commit`.
    Stored,
    Committed {
        etag: String,
    },
    Error(Error),
    Kept,
}

/// A blob as a node needs it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blob {
    pub manifest: Manifest,
    pub etag: String,
    pub content_md5: Option<[u8; 16]>,
}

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

/// Why a request was refused; the conversation goes on, except after a `Put` whose bytes do not fit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Error {
    #[error("the URL is not one of this storage")]
    NotOurs,
    #[error("no such container")]
    ContainerNotFound,
    #[error("no such blob")]
    BlobNotFound,
    #[error("access denied: {0}")]
    Denied(String),
    #[error("chunk {0} is not here")]
    Missing(ChunkId),
    #[error("the request makes no sense: {0}")]
    Invalid(String),
    /// Worth another try.
    #[error("busy: {0}")]
    Busy(String),
    #[error("failed: {0}")]
    Failed(String),
    #[error("the attempt has been given up, so its output is not taken")]
    Fenced,
}
