//! The commands that run coordinators and workers, with their settings and data folders.

pub mod allow_join;
pub mod announce;
pub mod cluster;
pub mod coordinator;
pub mod discover;
pub mod folder;
pub mod fresh;
pub mod https;
pub mod init;
mod kept_workers;
pub mod member_settings;
pub mod settings;
pub mod stop;
pub mod temporary;
pub mod up;
pub mod worker;
