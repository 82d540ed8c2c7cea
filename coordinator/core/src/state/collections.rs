//! Compact collections and encodings, which know no rule of jobs or pools.

pub mod delta_encoding;
pub(super) mod dense_map;
pub(super) mod dirty_set;
pub(super) mod interval_set;

pub(super) mod lazy_box;
pub mod task_set;

use std::collections::BTreeSet;

/// Inserts `key` into the set if `is_member`, else removes it.
pub(super) fn set_membership<K: Ord>(set: &mut BTreeSet<K>, key: K, is_member: bool) {
    if is_member {
        set.insert(key);
    } else {
        set.remove(&key);
    }
}
