//! The pages about pools and their nodes, and about who uses them when.

pub(super) mod nodes;
pub(super) mod pool_actions;
pub(super) mod pool_history;
pub(super) mod pools;
pub(super) mod timeline;
pub(super) mod usage;
