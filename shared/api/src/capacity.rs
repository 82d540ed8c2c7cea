//! Requests and answers about pools and their nodes, and the usage and limits of their resources.

pub mod azure_pool;
pub mod inspect_pool_and_node;
pub mod partitions;
pub mod pools;
pub mod usage;
