//! The tables of tasks, and the page of a single task with its attempts and files.

pub(super) mod job_tasks;
pub(super) mod last_lines;
pub(super) mod log_redaction;
pub(super) mod retried_tasks;
pub(super) mod shown_tasks;
pub(super) mod stuck_tasks;
pub(super) mod sweep_columns;
pub(super) mod task;
pub(super) mod task_attempts;
pub(super) mod task_charts;
pub(super) mod task_files;
pub(super) mod task_inputs;
