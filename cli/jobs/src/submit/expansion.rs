//! The second step of a submission: turns a command and its lists or table into tasks.

pub mod command_source;
pub(super) mod list_file;
pub mod lists;
pub mod selected_files;
pub mod stdin;
pub mod table_rows;
pub mod task_command;
pub mod task_set;
