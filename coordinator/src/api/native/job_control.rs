//! The routes that submit, change, retry and delete jobs.

pub mod arrays;
pub mod cancel_tasks;
pub mod change_resources;
pub mod job_cleanup;
pub mod retention;
pub mod retry;
pub mod slurm_options;
pub mod start_conditions;
pub mod submission;
pub mod vouched_tasks;
