//! Removed keys and former Blob endpoints, which are remembered only after the raise.

use super::is_raised;
use lote_core::state::testing::*;

/// More keys are removed than are remembered, and one of them twice.
pub fn removed_keys(w: &mut World) {
    for number in (0..18).chain([10, 18]) {
        w.rotate_key(&[number]);
    }

    let remembered = w.cluster.removed_keys(ACCOUNT).concat();
    if is_raised(w) {
        assert_eq!(remembered, [10, 17, 16, 15, 14, 13, 12, 11, 9, 8, 7, 6, 5, 4, 3, 2]);
    } else {
        assert!(remembered.is_empty());
    }
}

/// A coordinator keeps its endpoint, moves, and is replaced.
pub fn former_endpoints(w: &mut World) {
    w.found_cluster("first", "https://a:1");
    w.found_cluster("first", "https://a:1");
    w.found_cluster("first", "https://b:1");
    w.found_cluster("restored", "https://c:1");

    let remembered = w.cluster.former_blob_endpoints();
    if is_raised(w) {
        // The oldest one belongs to the coordinator that was restored before the raise.
        assert_eq!(remembered, ["https://b:1", "https://a:1", "https://c:1"]);
    } else {
        assert!(remembered.is_empty());
    }
}
