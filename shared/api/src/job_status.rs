//! Requests and answers that find jobs, and that say how they progress and why they wait or fail.

pub mod events;
pub mod failure_kinds;
pub mod inspect_job_and_task;
pub mod job_filter;
pub mod job_mentions;
pub mod job_names;
pub mod job_overview;
pub mod job_views;
pub mod jobs;
pub mod released_shapes;
