//! The options with which a job was submitted, for its own processes and for Slurm's other
//! commands.

pub use lote_shared::spec::slurm::*;
