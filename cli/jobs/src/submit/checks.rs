//! Finds mistakes in a job's files and script.

pub mod common_inputs;
pub mod file_warnings;
pub(super) mod ignored_array;
