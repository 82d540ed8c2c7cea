//! Follows a job after its submission.

pub mod delays;
pub mod endless_wait;
mod failure_origin;
pub mod failures;
pub(crate) mod full_disk;
pub(crate) mod gpu_note;
mod last_output;
pub mod progress;
pub mod pruning;
pub mod stored_files;
pub mod task;
mod task_events;
mod time_left;
pub mod usage_summary;
