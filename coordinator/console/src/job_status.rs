//! The pages that find jobs, and that show how they progress and why they wait or fail.

mod graph_layout;
pub(super) mod job;
pub(super) mod job_charts;
pub(super) mod job_failures;
pub(super) mod job_labels;
pub(super) mod job_overview;
pub(super) mod job_tabs;
pub(super) mod jobs;
mod pipeline_graph;
pub(super) mod search;
pub(super) mod shown_job;
pub(super) mod specs;
pub(super) mod stored_job_cache;
pub(super) mod stored_job_warnings;
pub(super) mod wait_reasons;
