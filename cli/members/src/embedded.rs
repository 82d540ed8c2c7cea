//! The embedded cluster of `lote up`: its process, its data folder and its settings.

pub mod allow_join;
pub(super) mod child_command;
pub(super) mod detach;
pub mod down;
pub mod https;
pub mod locked_data_dir;
pub(super) mod other_instances;
pub(crate) mod remembered_options;
pub mod temp_data_dir;
pub mod up;
pub(super) mod up_process;
pub mod up_settings;
pub mod up_with_command;
pub(super) mod workers_after_init;
pub mod write_env_file;
