//! What coordinators and their clients agree on: the requests and answers of Lote's own routes,
//! error codes and credentials.

pub mod accounts;
pub mod applications;
pub mod azure_pool;
pub mod backups;
pub mod change_resources;
pub mod command_codes;
pub mod credentials;
pub mod errors;
pub mod events;
pub mod hosts;
pub mod inspect_job_and_task;
pub mod inspect_pool_and_node;
pub mod job_cleanup;
pub mod job_files;
pub mod job_filter;
pub mod job_mentions;
pub mod job_names;
pub mod job_overview;
pub mod job_views;
pub mod jobs;
pub mod members;
pub mod partitions;
pub mod people;
pub mod pools;
mod released_paths;
pub mod remotes;
pub mod resource_usage;
pub mod retry;
pub mod running_tasks;
pub mod schedule;
pub mod size_limits;
pub mod slurm_options;
pub mod states;
pub mod status;
pub mod storage;
pub mod storage_room;
pub mod stored_jobs;
pub mod submission;
pub mod submitter_folder;
pub mod task_history;
pub mod task_table;
pub mod upgrade;
pub mod usage;
pub mod websocket_fragments;
pub mod wording;

#[doc(hidden)]
pub use crate::released_paths::root::*;
