//! Finds the cluster, the personal queue and the worker of this machine.

pub mod data_dir;
pub mod hidden_queue;
pub mod local_worker;
pub mod personal_queue;
