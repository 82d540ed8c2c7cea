//! The members of a cluster, and what workers report about their machines.

pub(super) mod host_health;
pub(super) mod host_survey;
pub(super) mod idle_gpus;
pub(super) mod machine_boot;
pub(super) mod machine_cards;
pub(super) mod machine_load;
pub mod member;
pub(super) mod remote;
mod sync_mark;
pub(super) mod temporary_worker;
