//! Measures whether a source that the coordinator offers is much faster than the present one.
//!
//! The download keeps running, and the probe's bytes are discarded. Changing the source to find out
//! would repeat the current chunk twice, which takes seconds on a slow link.

use lote_shared::chunks::ChunkId;
use lote_shared::network::{Network, PeerId, Protocol};
use lote_shared::protocol_io::data;
use lote_types::protocol::swarm::SwarmRequest;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::Instant;

/// The maximum number of chunks that a probe asks for.
pub(super) const PROBE_CHUNKS_MAX: usize = 64;
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// A fast source must deliver at least what the download would get in this time, times the factor.
const COMPARED_TIME_MIN: Duration = Duration::from_millis(500);
/// Fewer bytes may pass a slow link in one burst.
const PROBE_BYTES_MIN: u64 = 256 * 1024;
/// How many times faster the offered source must be.
const GAIN_FACTOR: u64 = 3;

/// The running download, with which a probe is compared.
pub(super) struct DownloadPace {
    pub received_bytes: Arc<AtomicU64>,
    /// In bytes per second, before the probe.
    pub recent_rate: u64,
}

/// Whether `peer` sends these chunks much faster than the download receives its own.
pub(super) async fn is_much_faster(
    network: &Network,
    peer: PeerId,
    ids: &[ChunkId],
    pace: &DownloadPace,
) -> bool {
    let probe = outruns_download(network, peer, ids, pace);
    matches!(tokio::time::timeout(PROBE_TIMEOUT, probe).await, Ok(Some(())))
}

/// Returns as soon as the probe has outrun the download; `None` if its stream ends or fails.
async fn outruns_download(
    network: &Network,
    peer: PeerId,
    ids: &[ChunkId],
    pace: &DownloadPace,
) -> Option<()> {
    // This protocol does not compress, so the bytes need no decoding to be counted.
    let mut stream = network.open(peer, Protocol::Swarm).await.ok()?;
    for id in ids {
        data::send(&mut stream, &SwarmRequest::Pull { id: *id }).await.ok()?;
    }
    stream.flush().await.ok()?;

    let started = Instant::now();
    let received_before = pace.received_bytes.load(Ordering::Relaxed);
    let mut buffer = vec![0; 64 * 1024];
    let mut probe_bytes = 0;
    loop {
        let length = stream.read(&mut buffer).await.ok().filter(|length| *length > 0)?;
        probe_bytes += length as u64;

        // The download slows down if it shares a link with the probe, and speeds up if its source
        // has recovered. So the larger of both amounts counts.
        let elapsed_ms = started.elapsed().max(COMPARED_TIME_MIN).as_millis() as u64;
        let usual_bytes = pace.recent_rate.saturating_mul(elapsed_ms) / 1_000;
        let actual_bytes = pace.received_bytes.load(Ordering::Relaxed) - received_before;
        let required = usual_bytes.max(actual_bytes).saturating_mul(GAIN_FACTOR);
        if probe_bytes >= required.max(PROBE_BYTES_MIN) {
            return Some(());
        }
    }
}
