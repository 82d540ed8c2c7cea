//! What a job was submitted with, as its own processes and the other commands need it.

pub use lote_shared::spec::slurm::*;
