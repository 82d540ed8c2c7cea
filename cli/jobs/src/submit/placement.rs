//! Decides in which pool a job's tasks run, as whom, and where their results go.

pub mod default_pool;
pub mod destination;
pub(super) mod result_store;
pub(super) mod script_variables;
