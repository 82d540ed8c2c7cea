//! Tells users and programs what has failed, what was changed, and what to do next.

pub mod api_error;
pub mod applied_changes;
pub mod error_report;
pub mod hints;
