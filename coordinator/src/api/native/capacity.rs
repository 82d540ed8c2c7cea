//! The routes for pools and their nodes, and for the usage and limits of their resources.

pub(super) mod core_quota;
pub mod inspect_pools;
pub mod limits;
pub(super) mod node_failures;
pub mod node_removal;
pub mod nodes;
pub mod partitions;
pub mod pool_rules;
pub mod usage;
