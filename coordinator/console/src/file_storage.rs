//! The pages about stored files, application packages and results.

pub(super) mod applications;
pub(super) mod delete_files;
pub(super) mod package_contents;
pub(super) mod results;
pub(super) mod storage;
pub(super) mod upload;
