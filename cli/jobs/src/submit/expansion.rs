//! Turns a job's command and its lists or table into tasks.

pub mod selected_files;
pub mod stored_spec;
pub mod task_command;
pub mod task_set;
