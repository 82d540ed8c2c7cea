//! Finds the processes of running attempts, and measures what they use.

pub mod measure_usage;
pub(super) mod memory_watch;
pub mod process_stat;
pub(super) mod process_tree;
pub mod sample_usage;
