//! The routes for stored files, application packages and users' folders.

pub mod applications;
pub mod chunk_status;
pub mod download_links;
pub mod folder_probe;
pub mod folder_snapshots;
pub mod job_files;
mod lost_output;
pub mod provenance;
pub mod results_container;
