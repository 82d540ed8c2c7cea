//! Routes and responses for the CLI of earlier releases. Each adapts a current route to the
//! release's format.

pub mod job;
pub mod job_dependencies;
pub mod queue;
pub mod submit;
