//! The local inputs of a stored job. They are copied to a private container of the job, its mirror,
//! and are stored inputs from then on.

pub mod changes;
pub mod listing;
pub mod mirror;

/// Names the cache of the inputs' checksums.
const CHECKSUM_KIND: &str = "inputs";
