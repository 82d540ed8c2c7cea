//! The pages and forms that change, retry and schedule jobs.

pub(super) mod job_actions;
pub(super) mod job_resources;
pub(super) mod retry;
pub(super) mod schedules;
pub(super) mod task_selection;
