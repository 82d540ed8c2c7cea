//! Ranks coordinators as the places for content, by rendezvous hashing. Pure.
//!
//! Workers rank as coordinators do, so a worker sends a blob to the coordinator that should
//! keep it, and finds it there again. The rank depends on the blob's name alone. The blocks of a
//! blob and the commit of their list thus go to the same places, and make no further copy.

use crate::network::PeerId;
use std::cmp::Reverse;

/// The score of a coordinator as the place for `key`; the highest wins. Other builds calculate it
/// too, so the formula must not change.
pub fn score(key: &[u8], peer: &[u8]) -> u64 {
    let hash = blake3::Hasher::new().update(key).update(peer).finalize();
    hash.as_bytes().first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

/// Sorts the coordinators for the blob `container/name`, the best place first.
pub fn sort_for_blob(coordinators: &mut [PeerId], blob: &str) {
    coordinators.sort_by_cached_key(|peer| Reverse(score(blob.as_bytes(), &peer.to_bytes())));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blobs_spread_evenly_and_a_coordinator_ranks_the_others_as_a_worker_does() {
        let coordinators = [(); 3].map(|()| PeerId::random());
        let mut firsts = Vec::new();
        for number in 0..3_000 {
            let blob = format!("frames/{number}.exr");
            let mut all = coordinators;
            sort_for_blob(&mut all, &blob);

            let mut others = [all[2], all[1]];
            sort_for_blob(&mut others, &blob);
            assert_eq!(others, all[1..]);
            firsts.push(all[0]);
        }

        for coordinator in coordinators {
            let count = firsts.iter().filter(|first| **first == coordinator).count();
            assert!((800..1_200).contains(&count), "{count}");
        }
    }
}
