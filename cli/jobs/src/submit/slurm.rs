//! The one reader of `sbatch`'s options, whether they are `#SBATCH` lines, variables or arguments.
//! Pure.
//!
//! ```text
//! script ──► Directives ──► JobRequest ──► JobSize, for a number of machines
//! ```
//!
//! `sbatch`, `salloc`, `srun` and `lote job submit` differ only in the directives that they pass,
//! and in their [`RequestDefaults`].

pub mod dependency;
mod directives;
pub mod export;
pub mod hosts;
pub mod moments;
mod options;
pub mod rare;
mod request;
mod size;

pub use directives::{Directive, Directives, directives, foreign_directive};
pub use options::OPTIONS;
pub use request::{ArrayRequest, JobRequest, RequestDefaults};
pub use size::{JobSize, SizeRequest, gpus, node_range};
