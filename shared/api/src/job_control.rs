//! Requests and answers that submit, change, retry and delete jobs.

pub mod change_resources;
pub mod description;
pub mod job_cleanup;
pub mod retry;
pub mod schedule;
pub mod size_limits;
pub mod slurm_options;
pub mod submission;
pub mod task_ranges;
