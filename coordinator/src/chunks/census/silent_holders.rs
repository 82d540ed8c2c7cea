//! Decides when the silence of a coordinator calls for a pass of repair. Pure.

use crate::chunks::repair::UnreachableSince;
use lote_shared::network::PeerId;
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
}
