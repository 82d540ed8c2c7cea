//! As whom a command acts, and how its credentials are stored and kept secret.

pub mod env_file;
pub mod private_file;
pub mod run_as_submitter;
pub mod secret_arguments;
pub mod selected_account;
pub mod sign_in;
pub mod withhold_credentials;
