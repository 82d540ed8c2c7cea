//! Compact collections and encodings, which know nothing of jobs or pools.

pub mod delta_encoding;
pub(super) mod dense_map;
pub(super) mod dirty_set;
pub(super) mod interval_set;
