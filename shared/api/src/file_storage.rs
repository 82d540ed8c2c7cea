//! Requests and answers about stored files, application packages and users' folders.

pub mod applications;
pub mod job_files;
pub mod storage;
pub mod storage_room;
pub mod submitter_folder;
