//! The routes that find jobs, and that say how they progress and why they wait or fail.

pub mod events;
pub mod failures;
pub mod gpu_notes;
pub mod inspect;
pub mod job_names;
pub mod job_overview;
pub mod job_search;
pub mod job_views;
pub mod jobs;
pub mod queue;
pub mod queue_position;
pub mod released_routes;
