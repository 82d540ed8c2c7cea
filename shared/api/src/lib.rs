//! What coordinators and their clients agree on: Lote's own [`routes`] with their requests and
//! answers, error codes and credentials.

pub mod access;
pub mod actions;
pub mod capacity;
pub mod cluster;
pub mod command_codes;
pub mod errors;
pub mod file_storage;
pub mod job_control;
pub mod job_status;
pub mod routes;
pub mod states;
pub mod stored_jobs;
pub mod task_details;
pub mod wording;
