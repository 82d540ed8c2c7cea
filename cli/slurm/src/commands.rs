//! Slurm's commands, each in a module of its own.

pub(super) mod install_links;
pub(super) mod interactive;
pub(super) mod reports;
pub(super) mod sacct;
pub(super) mod sbatch;
pub(super) mod scancel;
pub(super) mod scontrol;
pub(super) mod scontrol_update;
pub(super) mod sinfo;
pub(super) mod squeue;
pub(super) mod srun;
