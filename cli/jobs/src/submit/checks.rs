//! The last step before a submission is sent: finds mistakes in it, or prints it for a dry run.

pub(super) mod common_inputs;
pub(super) mod dry_run;
pub(super) mod file_warnings;
pub(super) mod ignored_array;
pub(super) mod sweep_checks;
