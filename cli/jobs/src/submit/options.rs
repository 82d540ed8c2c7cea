//! Reads the options of a submission, from the command line and from scripts.

pub(super) mod availability;
pub mod env_file;
pub(super) mod file_options;
pub mod getopt;
pub mod list_options;
pub mod observe_options;
pub mod output;
pub mod place_options;
pub(super) mod remote_option;
pub mod resources;
pub mod script;
pub mod slurm;
pub mod slurm_settings;
pub mod start_conditions;
pub(super) mod store_option;
pub mod typed_options;
mod withheld_secrets;
