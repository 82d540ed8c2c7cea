//! The files of tasks: inputs, outputs, application packages and the stamps of results.

pub mod application;
pub mod file;
pub mod result_stamp;
