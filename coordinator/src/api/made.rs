//! The released paths of items that have moved.

pub use super::blob::reserved::RESULTS;
pub use super::native::results::store_query;
pub use lote_api::azure_pool::{machine, pool_of_machines, set_cores, start_task};
pub use lote_shared::model::file::FILES_PREFIX;
