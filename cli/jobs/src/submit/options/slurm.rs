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
mod job_resources;
mod options;
pub mod rare_options;
mod request;
pub mod timestamps;

pub use directives::{
    Directive, Directives, find_foreign_array, find_foreign_directive, parse_directives,
};
pub use job_resources::{JobSize, SizeRequest, parse_gpus, parse_node_range};
pub use options::OPTIONS;
pub use request::{ArrayRequest, JobRequest, RequestDefaults};
