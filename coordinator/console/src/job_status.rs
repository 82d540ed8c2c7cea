//! The pages that find jobs, and that show how they progress and why they wait or fail.

pub(super) mod job;
pub(super) mod job_charts;
pub(super) mod job_failures;
pub(super) mod job_labels;
pub(super) mod job_overview;
pub(super) mod job_tabs;
pub(super) mod jobs;
pub(super) mod search;
pub(super) mod specs;
pub(super) mod stored_job_warnings;
pub(super) mod wait_reasons;
