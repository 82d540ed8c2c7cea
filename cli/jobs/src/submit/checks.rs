//! The last step before a submission is sent: finds mistakes in it, or prints it for a dry run.

pub mod common_inputs;
pub mod dry_run;
pub mod file_warnings;
pub(super) mod ignored_array;
pub(super) mod sweep_checks;
