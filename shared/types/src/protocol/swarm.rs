//! `/lote/swarm/1` and `/lote/swarm/2`: peer-to-peer distribution of content between hosts.
//!
//! The first request selects one of two kinds of stream. On the first kind, a host asks a
//! coordinator for one file ([`SwarmRequest::Want`]) and gets a list of sources, best first; it
//! then reports its progress and failed sources, and gets new lists. On the second kind, it asks
//! any holder, host or coordinator, for chunks by id ([`SwarmRequest::Pull`]), several ahead; they
//! are answered in order. A holder that is still receiving a chunk passes on each unit as it has
//! verified it, and sends a keep-alive every [`KEEP_ALIVE_INTERVAL`] while it has nothing to pass
//! on.
//!
//! From version 17 on, a host reports its progress by repeating `Want`. The answer is an empty
//! list, or an offer of other sources. The host probes the first, and reports it as slow unless it
//! changes to it. An older coordinator answers `Invalid`, and then gets [`SwarmRequest::Progress`].
//!
//! ```text
//!  Pull ─►  [Waiting …] Chunk { length, trailer }  then for each unit of 64 KiB:
//!                                                    [0 …] 1 and its bytes
//!                       Missing                    not here, and not on its way
//! ```
//! Frames are those of [`super::content_transfer`].
//!
//! On `/lote/swarm/2` a unit may also be sent as the marker 2, a length of two bytes, big-endian,
//! and a zstd frame of that length, which must be shorter than the unit. This needs a name of its
//! own, because older hosts take an unknown marker for a keep-alive. Hosts ask for sources on
//! `/lote/swarm/1`, and pull on it only from members that do not serve `/lote/swarm/2`.

use crate::content::ChunkId;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The minimum size for peer-to-peer transfer. Smaller files come straight from the coordinator,
/// singly or in bundles.
pub const SWARM_BYTES_MIN: u64 = 256 * 1024;
/// While a source has no data ready, it tells the downloading host at this interval to keep
/// waiting.
pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(200);
/// The marker byte that precedes a unit's bytes.
pub const UNIT_FOLLOWS: u8 = 1;
/// The marker byte that precedes a compressed unit.
pub const COMPRESSED_UNIT_FOLLOWS: u8 = 2;
/// The keep-alive byte that is sent while no unit is ready.
pub const KEEP_ALIVE: u8 = 0;
/// The maximum number of sources in one answer.
pub const SOURCES_MAX: usize = 8;
/// The maximum number of addresses per host.
pub const ADDRESSES_MAX: usize = 8;
/// Maximum accepted length of an address.
pub const ADDRESS_MAX: usize = 256;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SwarmRequest {
    /// The host needs this content and holds `have` bytes of it; it can be reached at these
    /// multiaddresses.
    Want { content: ChunkId, length: u64, have: u64, addresses: Vec<String> },
    /// Reports how many bytes the host has by now. Gets no answer.
    Progress { have: u64 },
    /// Reports a failed source. The answer lists other sources.
    Failed { source: Option<String>, why: SourceFault },
    /// The host has the whole content. Gets no answer, and ends the stream.
    Done,
    /// Fetches a chunk.
    Pull { id: ChunkId },
}

/// Why a source failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SourceFault {
    /// The source is unreachable, closed the stream, or fell silent.
    Dead,
    /// The source responds, but has had no data to send for a long time.
    Slow,
    /// The source does not hold the content.
    Missing,
    /// The source sent bytes that do not match the chunk's hash.
    Lying,
}

/// A peer from which a host can download content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SwarmSource {
    /// The coordinator that sent this list.
    Coordinator,
    Host {
        peer: String,
        addresses: Vec<String>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SwarmResponse {
    /// The sources to download from, best first. The last source is always the coordinator.
    Sources(Vec<SwarmSource>),
    Chunk {
        length: u32,
        trailer: Vec<u8>,
    },
    Waiting,
    Missing,
    /// The request is not valid on this stream.
    Invalid(String),
}
