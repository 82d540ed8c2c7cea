//! Parsers for the values that users type in commands and forms.

pub mod array_ranges;
pub mod braces;
pub mod duration;
pub mod file_templates;
pub mod glob;
pub mod hostlist;
mod memory;
pub mod parallel_placeholders;
pub mod shell;
pub mod slurm_file_patterns;
pub mod timestamp;

pub use memory::MemorySize;
