//! Parsers for the values that users type in commands and forms.

pub mod duration;
pub mod hostlist;
pub mod lists;
mod memory;
pub mod numbers;
pub mod patterns;
pub mod script;
pub mod shell;
pub mod timestamp;

pub use memory::MemorySize;
