//! How many coordinators store each file. A cluster that has fewer stores it on all of them.

use crate::state::ClusterVersion;

/// The fewest copies with which a file survives the loss of a coordinator.
pub const REDUNDANT_COPIES: u8 = 2;

/// The copies of an account that has not asked for a number: a majority of the coordinators that
/// stay, so that the files survive every loss that the cluster survives.
pub fn default_copies(staying: usize, version: ClusterVersion) -> u8 {
    if version < ClusterVersion::V19 {
        return REDUNDANT_COPIES;
    }
    u8::try_from(staying / 2 + 1).unwrap_or(u8::MAX).max(REDUNDANT_COPIES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_is_a_majority_once_all_coordinators_know_that() {
        let defaults = |version| [1, 2, 3, 4, 5].map(|staying| default_copies(staying, version));
        assert_eq!(defaults(ClusterVersion::V19), [2, 2, 2, 3, 3]);
        assert_eq!(defaults(ClusterVersion::V18), [2; 5]);
    }
}
