//! Decides which chunks garbage collection may remove. Pure; [`super::maintenance`] lists, marks
//! and removes.
//!
//! An unreferenced chunk is first *condemned* (scheduled for removal). A later collection pass
//! removes the chunk if it has stayed condemned for the whole grace period: no pass found a
//! reference, and no write reused it. These rules make that safe
//! (`docs/development/decisions/0010-upkeep-of-chunks.md`):
//!
//! * A write holds the store ([`lote_shared::chunks::store::ChunkHold`]) before it writes or reuses
//!   its first chunk, and each such chunk gets the current time. A chunk is condemned only if it is
//!   older than every open hold. So any write that used the chunk has ended by then, and its record
//!   has a grace period to be applied.
//! * References are marked after the chunks were listed, from a state with every acknowledged write
//!   ([`crate::engine`] linearizes). A chunk that is reused between listing and removal is too
//!   young to be removed.
//! * The holds of all coordinators count: another coordinator may have sent chunks here long ago,
//!   and not have proposed their record yet.
//! * When space is needed now, [`SHORT_GRACE_MS`] replaces the grace period ([`Pace::Soon`]). Every
//!   entry of any log must then be applied before the marking, acknowledged or not.
//! * File times come from the wall clock. If that clock jumps, the list of condemned chunks is
//!   dropped. No chunk is condemned until all holds from before the jump have ended and a grace
//!   period has passed.

use super::maintenance::ClockReading;
use lote_shared::chunks::ChunkId;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// Maximum number of chunks scheduled for removal (condemned) at a time; the list then takes about
/// 24 MiB. Further chunks wait for a later pass.
pub(crate) const CONDEMNED_MAX: usize = 512 * 1024;
/// The shortened grace period, used when disk space is needed now. It is safe because a connection
/// between coordinators that answers no ping is closed after 20 s, so a finished write's proposal
/// reaches the log within this time or never. A bulk connection may lag for longer, but carries no
/// proposals, and a write whose chunks it carries still holds the store.
pub(crate) const SHORT_GRACE_MS: u64 = 30_000;
/// Safety margin for file timestamps, which may be this much earlier than the write because kernels
/// use a coarse clock.
pub(crate) const MARGIN_MS: u64 = 1_000;
/// The wall clock has jumped if it drifts more than this from the monotonic clock between two
/// readings.
pub(crate) const CLOCK_JUMP_MS: u64 = 10_000;

/// Half of a chunk's hash, which is enough to identify the chunk.
type ChunkKey = [u8; 16];

fn chunk_key(id: ChunkId) -> ChunkKey {
    let mut key = [0; 16];
    key.copy_from_slice(&id.0[..16]);
    key
}

/// A chunk that garbage collection found on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScannedChunk {
    pub id: ChunkId,
    /// The wall-clock time of the last write, in ms.
    pub written_ms: u64,
    /// The size of the chunk's file.
    pub bytes: u32,
    /// Whether the mark phase found a reference to the chunk.
    pub referenced: bool,
}

/// A chunk that may be removed, unless it was written at or after `before_ms` (wall clock).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChunkRemoval {
    pub id: ChunkId,
    pub bytes: u32,
    pub before_ms: u64,
}

/// How soon unreferenced chunks are removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pace {
    /// After the grace period, so that running downloads can finish.
    Usual,
    /// After [`SHORT_GRACE_MS`].
    Soon,
}

/// The time limits for collecting one slice (a range of chunk folders). They are fixed before the
/// slice's chunks are listed.
#[derive(Debug, Clone, Copy)]
pub struct SliceLimits {
    started_at: ClockReading,
    /// Chunks written at or after this wall-clock time are left alone.
    limit_ms: u64,
    /// A chunk is removed after it has stayed unreferenced for this long.
    grace_ms: u64,
}

impl SliceLimits {
    /// Returns a copy with limits under which no chunk is removed. Chunks that are scheduled for
    /// removal stay scheduled.
    #[must_use]
    pub(crate) fn without_removals(self) -> SliceLimits {
        SliceLimits { grace_ms: u64::MAX, ..self }
    }

    /// Whether these time limits are still valid, that is, the wall clock has not jumped. Checked
    /// again before each removal.
    pub fn is_valid(&self, now: ClockReading) -> bool {
        !has_jumped(self.started_at, now)
    }
}

fn has_jumped(before: ClockReading, after: ClockReading) -> bool {
    let wall_elapsed_ms = i128::from(after.wall_ms) - i128::from(before.wall_ms);
    let monotonic_elapsed_ms = i128::from(after.monotonic_ms) - i128::from(before.monotonic_ms);
    (wall_elapsed_ms - monotonic_elapsed_ms).unsigned_abs() > u128::from(CLOCK_JUMP_MS)
}

/// When an unreferenced chunk was scheduled for removal. Both times are in ms of the monotonic
/// clock.
#[derive(Debug, Clone, Copy)]
struct Condemned {
    since_ms: u64,
    /// When the mark phase that found the chunk unreferenced ended. The grace period for readers
    /// starts at this time; the grace period for writers starts at `since_ms`, before the chunks
    /// were listed.
    marked_ms: u64,
}

/// The garbage collector's state: the unreferenced chunks that wait for the end of their grace
/// period.
#[derive(Debug)]
pub struct Collector {
    grace_ms: u64,
    condemned: BTreeMap<ChunkKey, Condemned>,
    last_clock: Option<ClockReading>,
    /// When a jump of the clock was last noticed, by the monotonic clock.
    jumped_ms: Option<u64>,
}

impl Collector {
    pub fn new(grace_ms: u64) -> Collector {
        Collector { grace_ms, condemned: BTreeMap::new(), last_clock: None, jumped_ms: None }
    }

    /// How long a chunk must stay unreferenced before it is removed.
    pub fn grace_ms(&self, pace: Pace) -> u64 {
        match pace {
            Pace::Usual => self.grace_ms,
            Pace::Soon => self.grace_ms.min(SHORT_GRACE_MS),
        }
    }

    /// Starts collecting a range of chunk folders; `None` if nothing may be collected now.
    /// `oldest_hold_ms` is the age of the oldest unfinished write on any coordinator. The caller
    /// must query that age after reading `now`, and before listing chunks.
    pub fn begin(
        &mut self,
        now: ClockReading,
        pace: Pace,
        oldest_hold_ms: Option<u64>,
    ) -> Option<SliceLimits> {
        if self.last_clock.is_some_and(|last| has_jumped(last, now)) {
            self.condemned.clear();
            self.jumped_ms = Some(now.monotonic_ms);
        }
        self.last_clock = Some(now);

        if let Some(jumped) = self.jumped_ms {
            let since_jump_ms = now.monotonic_ms.saturating_sub(jumped);
            if since_jump_ms < self.grace_ms
                || oldest_hold_ms.is_some_and(|age| age >= since_jump_ms)
            {
                return None;
            }
        }

        let min_age_ms = match pace {
            // Keep chunks younger than the grace period, in case a writer forgot to protect its
            // chunks with a `ChunkHold`.
            Pace::Usual => self.grace_ms,
            Pace::Soon => 0,
        };
        let age = oldest_hold_ms.unwrap_or(0).max(min_age_ms).saturating_add(MARGIN_MS);
        let limit_ms = now.wall_ms.saturating_sub(age);
        Some(SliceLimits { started_at: now, limit_ms, grace_ms: self.grace_ms(pace) })
    }

    /// Chooses the chunks to remove from a range of folders. `scanned` lists all chunks in these
    /// folders, and `marked` is when the mark phase ended.
    pub fn decide(
        &mut self,
        slice: SliceLimits,
        marked: ClockReading,
        folders: RangeInclusive<u8>,
        scanned: &[ScannedChunk],
    ) -> Vec<ChunkRemoval> {
        let mut first = [0; 16];
        first[0] = *folders.start();
        let mut last = [0xff; 16];
        last[0] = *folders.end();

        // Forget chunks that were scheduled for removal but are no longer on the disk.
        let previous: BTreeMap<ChunkKey, Condemned> =
            self.condemned.range(first..=last).map(|(key, condemned)| (*key, *condemned)).collect();
        for key in previous.keys() {
            self.condemned.remove(key);
        }

        if !slice.is_valid(marked) {
            return Vec::new();
        }

        let mut removals = Vec::new();
        for chunk in
            scanned.iter().filter(|chunk| !chunk.referenced && chunk.written_ms < slice.limit_ms)
        {
            let now_ms = slice.started_at.monotonic_ms;
            let entry = previous.get(&chunk_key(chunk.id)).filter(|entry| {
                // Restart the grace period of a chunk that was reused after it was scheduled for
                // removal.
                chunk.written_ms < self.to_wall_ms(slice.started_at, entry.since_ms)
            });

            match entry {
                Some(entry) if entry.marked_ms.saturating_add(slice.grace_ms) <= now_ms => {
                    let before_ms =
                        self.to_wall_ms(slice.started_at, entry.since_ms).min(slice.limit_ms);
                    removals.push(ChunkRemoval { id: chunk.id, bytes: chunk.bytes, before_ms });
                }
                Some(entry) => {
                    self.condemned.insert(chunk_key(chunk.id), *entry);
                }
                None if self.condemned.len() < CONDEMNED_MAX => {
                    let condemned = Condemned { since_ms: now_ms, marked_ms: marked.monotonic_ms };
                    self.condemned.insert(chunk_key(chunk.id), condemned);
                }
                None => {}
            }
        }

        removals
    }

    /// The number of chunks that wait for the end of their grace period.
    pub fn waiting(&self) -> usize {
        self.condemned.len()
    }

    /// Converts a monotonic time to wall-clock time, minus a safety margin.
    fn to_wall_ms(&self, now: ClockReading, monotonic_ms: u64) -> u64 {
        let ago = now.monotonic_ms.saturating_sub(monotonic_ms);
        now.wall_ms.saturating_sub(ago.saturating_add(MARGIN_MS))
    }
}

#[cfg(test)]
mod crash_tests;
#[cfg(test)]
mod tests;
