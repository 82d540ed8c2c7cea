//! Pools and their nodes: their states, sizes, rules and operating systems.

pub mod node;
pub mod node_system;
pub mod pool;
pub(super) mod pool_rules;
pub mod size_catalogue;
