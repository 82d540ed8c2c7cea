//! The second step of a submission: turns a command and its lists or table into tasks.

pub(super) mod column_names;
pub(super) mod command_source;
pub(super) mod list_file;
pub mod lists;
pub(super) mod selected_files;
pub mod stdin;
pub mod table;
pub mod table_rows;
pub(super) mod task_command;
pub(super) mod task_set;
