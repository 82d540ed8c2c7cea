//! What follows when the chunks of a coordinator are out of reach. Pure.

use crate::chunks::repair::UnreachableSince;
use lote_shared::network::PeerId;
use lote_types::protocol::coordinator_health::CopiesHealth;
use std::collections::BTreeSet;

/// A shorter silence, as on an overloaded machine, is not worth a scan of all chunks.
const LASTING_AFTER_MS: u64 = 5_000;

/// Filters out short silences.
#[derive(Debug, Default)]
pub(super) struct SilenceFilter(UnreachableSince<PeerId>);

impl SilenceFilter {
    pub fn lasting(&mut self, mut silent: BTreeSet<PeerId>, now_ms: u64) -> BTreeSet<PeerId> {
        self.0.keep(&Vec::from_iter(silent.iter().copied()));
        silent.retain(|peer| self.0.is_gone(*peer, now_ms, LASTING_AFTER_MS));
        silent
    }
}

/// What the last pass of repair could not confirm.
#[derive(Debug, Default)]
pub(super) struct UnconfirmedCopies {
    pub silent_holders: BTreeSet<PeerId>,
    /// The number of chunks that have too few copies without those coordinators.
    pub chunks: u64,
}

impl UnconfirmedCopies {
    /// Stops counting the copies of the coordinators that are `silent` now. The stored findings do
    /// not change, so that they hold again as soon as a restarted coordinator answers.
    pub fn discount(&self, copies: CopiesHealth, silent: &BTreeSet<PeerId>) -> CopiesHealth {
        if silent.is_empty() {
            return copies;
        }

        let are_dispensable = self.chunks == 0 && silent.is_subset(&self.silent_holders);
        CopiesHealth {
            are_whole: copies.are_whole && are_dispensable,
            missing: copies.missing.max(self.chunks),
            ..copies
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_answer_ends_a_silence() {
        let silent = BTreeSet::from([PeerId::random()]);
        let mut filter = SilenceFilter::default();
        assert!(filter.lasting(silent.clone(), 0).is_empty());
        assert!(filter.lasting(BTreeSet::new(), 4_000).is_empty());
        assert!(filter.lasting(silent.clone(), 5_000).is_empty());
        assert_eq!(filter.lasting(silent.clone(), 10_000), silent);
    }

    #[test]
    fn copies_are_whole_only_once_a_pass_has_done_without_the_silent_holder() {
        let whole = CopiesHealth { are_whole: true, ..CopiesHealth::default() };
        let silent = BTreeSet::from([PeerId::random()]);
        let after_pass = |chunks| UnconfirmedCopies { silent_holders: silent.clone(), chunks };

        assert!(!UnconfirmedCopies::default().discount(whole, &silent).are_whole);
        let lacking = CopiesHealth { missing: 7, ..CopiesHealth::default() };
        assert_eq!(after_pass(7).discount(whole, &silent), lacking);
        assert_eq!(after_pass(7).discount(whole, &BTreeSet::new()), whole);
        assert_eq!(after_pass(0).discount(whole, &silent), whole);
    }
}
