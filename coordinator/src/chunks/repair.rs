//! Decides which coordinator copies a chunk that has too few copies. Pure; [`super::maintenance`]
//! does the I/O.
//!
//! No record says which coordinator holds a chunk. So each coordinator asks the others about every
//! referenced chunk, and all apply the same rule: the chunk's hash ranks the reachable coordinators
//! that lack it, and the first ones copy it. A disagreement only makes a harmless extra copy.
//! Leaving coordinators are asked too: their copy does not count, but may be the only one.
//!
//! A cluster that grows gives all its files a further copy. That must not take the room for
//! uploads, so a disk that is nearly full copies only the chunks that lack a second copy.

use lote_core::state::blobs::copies::REDUNDANT_COPIES;
use lote_shared::chunks::{CHUNK, ChunkId, placement};
use lote_types::protocol::storage::CopyRoom;
use std::collections::BTreeMap;

/// A disk that is this full takes no copy beyond a chunk's second.
pub(crate) const SCARCE_FROM_PERCENT: u64 = 80;
/// A coordinator with less spare space may have no room for a chunk and its trailer.
const FULL_BELOW_BYTES: u64 = 2 * CHUNK as u64;

/// `spare_bytes` is the part of the disk's `free_bytes` that chunks may take.
pub(crate) fn copy_room(spare_bytes: u64, free_bytes: u64, total_bytes: u64) -> CopyRoom {
    if spare_bytes < FULL_BELOW_BYTES {
        CopyRoom::Full
    } else if free_bytes <= total_bytes / 100 * (100 - SCARCE_FROM_PERCENT) {
        CopyRoom::Scarce
    } else {
        CopyRoom::Ample
    }
}

/// How many of a chunk's `copies` there is room for, given each coordinator's answer and room.
pub(super) fn copies_with_room(copies: u8, answers: &[ChunkPresence], rooms: &[CopyRoom]) -> u8 {
    let is_place = |(answer, room): &(&ChunkPresence, &CopyRoom)| {
        **answer != ChunkPresence::Lacks || **room == CopyRoom::Ample
    };
    let places = answers.iter().zip(rooms).filter(is_place).count();
    if places == answers.len() {
        return copies;
    }
    copies.min(u8::try_from(places).unwrap_or(u8::MAX).max(REDUNDANT_COPIES))
}

/// One coordinator's answer about a chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChunkPresence {
    Holds,
    Lacks,
    /// The coordinator did not answer, but does not count as gone yet. It is assumed to hold its
    /// copies.
    Silent,
}

/// The decision about one chunk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RepairVerdict {
    Enough,
    /// Each of these coordinators makes a copy. The numbers are indexes into `peers` of [`decide`].
    Copy(Vec<usize>),
    /// No coordinator that answered has the chunk, and at least one did not answer.
    Unknown,
    /// No coordinator has the chunk.
    Lost,
}

/// Decides how to repair a chunk that needs `copies` copies (at most one per coordinator).
/// `answers` holds the answer of each of `peers`, this coordinator included, and `leaving` holds
/// the answers of leaving coordinators. The caller omits coordinators that count as gone.
pub fn decide(
    id: ChunkId,
    copies: u8,
    peers: &[&[u8]],
    answers: &[ChunkPresence],
    leaving: &[ChunkPresence],
) -> RepairVerdict {
    decide_with_room(id, copies, peers, answers, leaving, &[])
}

/// Like [`decide`], with the room of each of `peers`. Those with more room copy a chunk first.
pub(super) fn decide_with_room(
    id: ChunkId,
    copies: u8,
    peers: &[&[u8]],
    answers: &[ChunkPresence],
    leaving: &[ChunkPresence],
    rooms: &[CopyRoom],
) -> RepairVerdict {
    let count =
        |presence: ChunkPresence| answers.iter().filter(|holding| **holding == presence).count();
    let holding = count(ChunkPresence::Holds);
    let silent = count(ChunkPresence::Silent);
    if holding == 0 && !leaving.contains(&ChunkPresence::Holds) {
        // Report the chunk as lost only if all coordinators answered, because an unresponsive
        // coordinator may hold it.
        let is_known = silent == 0 && !leaving.contains(&ChunkPresence::Silent);
        return if is_known { RepairVerdict::Lost } else { RepairVerdict::Unknown };
    }

    // Make at least one copy if only leaving coordinators are known to hold the chunk, even if an
    // unresponsive coordinator may hold it too.
    let min_missing = usize::from(holding == 0);
    let missing =
        peers.len().min(usize::from(copies)).saturating_sub(holding + silent).max(min_missing);
    if missing == 0 {
        return RepairVerdict::Enough;
    }

    let mut lacking: Vec<usize> = (0..peers.len())
        .filter(|index| answers.get(*index) == Some(&ChunkPresence::Lacks))
        .collect();
    lacking.sort_by_key(|index| {
        let score = placement::score(&id.0, peers[*index]);
        (rooms.get(*index), std::cmp::Reverse((score, *index)))
    });
    lacking.truncate(missing);
    RepairVerdict::Copy(lacking)
}

/// Whether a leaving coordinator must stay for a chunk, given its `answer` about that chunk.
pub fn is_needed(verdict: &RepairVerdict, answer: ChunkPresence) -> bool {
    match verdict {
        RepairVerdict::Enough | RepairVerdict::Lost => false,
        RepairVerdict::Copy(_) => answer == ChunkPresence::Holds,
        RepairVerdict::Unknown => answer == ChunkPresence::Silent,
    }
}

/// Records when each coordinator stopped answering, in ms of the monotonic clock. A coordinator
/// that stays silent too long counts as gone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnreachableSince<P> {
    since: BTreeMap<P, u64>,
}

impl<P> Default for UnreachableSince<P> {
    fn default() -> UnreachableSince<P> {
        UnreachableSince { since: BTreeMap::new() }
    }
}

impl<P: Ord + Copy> UnreachableSince<P> {
    /// Forgets the peers that are not in `peers`.
    pub fn keep(&mut self, peers: &[P]) {
        self.since.retain(|peer, _| peers.contains(peer));
    }

    pub fn answered(&mut self, peer: P) {
        self.since.remove(&peer);
    }

    /// Records that `peer` did not answer. Returns whether it has been silent for `max_ms`, and so
    /// counts as gone.
    pub fn is_gone(&mut self, peer: P, now_ms: u64, max_ms: u64) -> bool {
        let since = *self.since.entry(peer).or_insert(now_ms);
        now_ms.saturating_sub(since) >= max_ms
    }
}

#[cfg(test)]
mod tests {
    use super::ChunkPresence::{Holds, Lacks, Silent};
    use super::*;
    use CopyRoom::{Ample, Full, Scarce};

    fn id(n: u32) -> ChunkId {
        ChunkId(*blake3::hash(&n.to_le_bytes()).as_bytes())
    }

    #[test]
    fn whoever_is_silent_for_long_counts_as_gone_until_it_answers() {
        let mut silence = UnreachableSince::default();
        assert!(!silence.is_gone("a", 1_000, 600));
        assert!(!silence.is_gone("a", 1_599, 600));
        assert!(silence.is_gone("a", 1_600, 600));
        assert!(!silence.is_gone("b", 1_600, 600), "each has its own");
        silence.answered("a");
        assert!(!silence.is_gone("a", 9_000, 600));
        silence.keep(&["b"]);
        assert!(!silence.is_gone("a", 9_999, 600), "a newcomer begins again");
    }

    #[test]
    fn enough_copies_are_left_alone_and_missing_ones_made_by_one() {
        let peers: [&[u8]; 3] = [b"a", b"b", b"c"];
        for (said, expected) in [
            ([Holds, Holds, Lacks], Some(0)),
            ([Holds, Lacks, Lacks], Some(1)),
            ([Holds, Silent, Lacks], Some(0)),
            ([Lacks, Silent, Lacks], Some(0)),
            ([Holds, Holds, Holds], Some(0)),
            ([Lacks, Lacks, Lacks], None),
        ] {
            let copies = match decide(id(1), 2, &peers, &said, &[]) {
                RepairVerdict::Enough | RepairVerdict::Unknown => Some(0),
                RepairVerdict::Copy(who) => {
                    assert!(who.iter().all(|index| said[*index] == Lacks));
                    Some(who.len())
                }
                RepairVerdict::Lost => None,
            };
            assert_eq!(copies, expected, "{said:?}");
        }
        assert_eq!(decide(id(1), 2, &[b"a"], &[Holds], &[]), RepairVerdict::Enough);
        assert_eq!(decide(id(1), 2, &[b"a"], &[Lacks], &[]), RepairVerdict::Lost);
    }

    #[test]
    fn whoever_leaves_is_a_source_and_no_copy() {
        let peers: [&[u8]; 2] = [b"a", b"b"];
        // Columns: the answers of two staying coordinators, the answer of a leaving one, copies
        // wanted, copies made, and whether the leaving one must wait.
        for (said, leaving, copies, made, needed) in [
            ([Holds, Holds], Holds, 2, 0, false),
            ([Holds, Lacks], Holds, 2, 1, true),
            ([Holds, Lacks], Holds, 1, 0, false),
            ([Lacks, Lacks], Holds, 1, 1, true),
            ([Lacks, Lacks], Holds, 2, 2, true),
            ([Lacks, Lacks], Holds, 3, 2, true),
            // Repair does not rely on a silent coordinator.
            ([Lacks, Silent], Holds, 1, 1, true),
            ([Holds, Silent], Holds, 2, 0, false),
            // If the leaving coordinator does not answer, only chunks that may exist nowhere else
            // delay its removal.
            ([Holds, Lacks], Silent, 2, 1, false),
            ([Lacks, Lacks], Silent, 2, 0, true),
            ([Lacks, Silent], Silent, 2, 0, true),
            ([Lacks, Lacks], Lacks, 2, 0, false),
            ([Lacks, Silent], Lacks, 2, 0, false),
        ] {
            let verdict = decide(id(1), copies, &peers, &said, &[leaving]);
            let copied = if let RepairVerdict::Copy(who) = &verdict { who.len() } else { 0 };
            let told = (copied, is_needed(&verdict, leaving));
            assert_eq!(told, (made, needed), "{said:?}, {leaving:?} for {copies}: {verdict:?}");
        }
    }

    #[test]
    fn as_many_copies_are_made_as_are_asked_for_and_there_is_room_for() {
        let peers: [&[u8]; 4] = [b"a", b"b", b"c", b"d"];
        for (copies, missing) in [(1, 0), (2, 1), (3, 2), (4, 3), (9, 3)] {
            let made = match decide(id(7), copies, &peers, &[Lacks, Holds, Lacks, Lacks], &[]) {
                RepairVerdict::Copy(who) => who.len(),
                _ => 0,
            };
            assert_eq!(made, missing, "of {copies}");
        }
    }

    #[test]
    fn a_full_coordinator_copies_only_what_no_other_can() {
        let peers: [&[u8]; 3] = [b"a", b"b", b"c"];
        let rooms = [Ample, Full, Scarce];
        for n in 0..20 {
            let with = |copies| {
                decide_with_room(id(n), copies, &peers, &[Holds, Lacks, Lacks], &[], &rooms)
            };
            assert_eq!(with(2), RepairVerdict::Copy(vec![2]));
            assert_eq!(with(3), RepairVerdict::Copy(vec![2, 1]));
        }
    }

    #[test]
    fn only_copies_beyond_the_second_need_ample_room() {
        for (answers, rooms, expected) in [
            ([Holds, Holds, Lacks, Lacks], [Scarce, Full, Scarce, Ample], 3),
            ([Holds, Holds, Lacks, Lacks], [Ample, Ample, Scarce, Full], 2),
            ([Holds, Lacks, Lacks, Lacks], [Scarce; 4], 2),
            ([Holds, Holds, Silent, Lacks], [Scarce; 4], 3),
        ] {
            assert_eq!(copies_with_room(3, &answers, &rooms), expected, "{answers:?} {rooms:?}");
        }

        let room = |free: u64| copy_room((free - 1) << 30, free << 30, 100 << 30);
        assert_eq!([21, 20, 1].map(room), [Ample, Scarce, Full]);
    }

    #[test]
    fn the_copies_of_many_chunks_spread_over_those_that_lack_them() {
        let peers: [&[u8]; 5] = [b"a", b"b", b"c", b"d", b"e"];
        let mut made = [0; 5];
        for n in 0..4_000 {
            let RepairVerdict::Copy(who) =
                decide(id(n), 2, &peers, &[Holds, Lacks, Lacks, Lacks, Lacks], &[])
            else {
                panic!("a copy is missing");
            };
            who.iter().for_each(|index| made[*index] += 1);
        }
        assert_eq!(made[0], 0);
        assert!(made[1..].iter().all(|count| (850..1_150).contains(count)), "{made:?}");
    }
}
