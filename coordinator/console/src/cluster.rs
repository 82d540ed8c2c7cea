//! The pages about the cluster itself, and operators' actions on it.

pub(super) mod admin_actions;
pub(super) mod alerts;
pub(super) mod cluster_page;
