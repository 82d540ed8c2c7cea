//! What coordinators and their clients agree on: Lote's own [`routes`] with their requests and
//! answers, error codes and credentials.

mod access;
mod capacity;
mod cluster;
pub mod command_codes;
pub mod errors;
mod file_storage;
mod job_control;
mod job_status;
mod released_paths;
pub mod routes;
pub mod states;
pub mod stored_jobs;
mod task_details;
pub mod wording;

pub use self::access::{accounts, credentials, people};
pub use self::capacity::{azure_pool, inspect_pool_and_node, partitions, pools, usage};
pub use self::cluster::{backups, hosts, members, remotes, status, upgrade};
pub use self::file_storage::{applications, job_files, storage, storage_room, submitter_folder};
pub use self::job_control::{
    change_resources, job_cleanup, retry, schedule, size_limits, slurm_options, submission,
};
pub use self::job_status::{
    events, inspect_job_and_task, job_filter, job_mentions, job_names, job_overview, job_views,
    jobs,
};
pub use self::task_details::{
    resource_usage, running_tasks, task_history, task_table, websocket_fragments,
};

#[doc(hidden)]
pub use crate::released_paths::root::*;
