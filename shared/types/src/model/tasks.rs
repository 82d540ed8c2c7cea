//! Tasks and their attempts: how their processes run, and what they use.

pub(super) mod attempt_details;
pub mod container;
pub(super) mod dependency;
pub(super) mod output_redirection;
pub(super) mod signals;
pub mod task;
pub(super) mod terminal;
pub(super) mod usage;
pub(super) mod usage_series;
pub(super) mod user;
